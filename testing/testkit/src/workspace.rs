//! The workspace's files and built programs.

use std::path::Path;

/// The directory of the built programs. Tests outside `tools` need `cargo build -p tools` first.
pub const PROGRAM_DIR: &str = env!("PROGRAM_DIR");
/// The path of `failover`.
pub const FAILOVER: &str = concat!(env!("PROGRAM_DIR"), "/failover");
/// The path of `failover-agent`.
pub const AGENT: &str = concat!(env!("PROGRAM_DIR"), "/failover-agent");

/// The top directory of the checkout.
pub fn workspace_root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .unwrap()
}

/// Reads a file of the checkout. Unlike `include_str!`, editing the file causes no rebuild.
pub fn read_workspace_file(path: &str) -> &'static str {
    let text = std::fs::read_to_string(workspace_root().join(path));
    text.unwrap_or_else(|error| panic!("{path}: {error}"))
        .leak()
}

/// The number of commands that a part of README.md announces, and those commands, each with its node.
pub fn readme_commands(part: &str) -> (&'static str, Vec<(&'static str, &'static str)>) {
    let readme = read_workspace_file("README.md");
    let (_, after) = readme.split_once(&format!("**{part}**")).unwrap();
    let (text, block) = after.split_once("```console\n").unwrap();
    let lines = block.split("```").next().unwrap().lines();
    let command = |line: &'static str| line.split("  #").next().unwrap().split_once("# ");
    let commands: Vec<_> = lines.map(|line| command(line).unwrap()).collect();
    const NUMBERS: [&str; 8] = [
        "Three", "Four", "Five", "Six", "Seven", "Eight", "Nine", "Ten",
    ];
    let number = NUMBERS[commands.len() - 3];
    assert!(
        text.contains(&format!("{number} commands")),
        "{number}: {text}"
    );
    (number, commands)
}
