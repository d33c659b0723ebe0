//! Copies examples from the documentation of the libraries into the program `doc-example`.
//!
//! It takes the first `no_run` example of each function or variant that has a search alias with a
//! tool's command. rustdoc only compiles those, because they need a cluster.

use std::error::Error;
use std::fmt::Write as _;
use std::path::PathBuf;
use std::{env, fs};

/// The directory of each crate, and how the commands of the tools that it replaces begin.
const CRATES: [(&str, &str); 5] = [
    ("drbd-nl", "drbd"),
    ("lxc-rs", "lxc-"),
    ("btrfs-ops", "btrfs "),
    ("failover/ha-core", "failover "),
    ("failover/ha-failover", "failover "),
];

fn first_word(text: &str) -> &str {
    let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
    text.split(is_separator).next().unwrap_or_default()
}

/// The code of the first `no_run` block, with its hidden lines.
fn example_in(comment: &[&str]) -> Option<String> {
    let lines = comment.iter().filter_map(|line| line.strip_prefix("///"));
    let block = lines.skip_while(|line| *line != " ```no_run").skip(1);
    let code = block.take_while(|line| *line != " ```");
    // The examples of ha-core name it as its users do.
    let code = code.filter(|line| *line != " # use ha_core as ha_failover;");
    let code: Vec<_> = code.map(|line| line.trim_start_matches(" # ")).collect();
    (!code.is_empty()).then(|| code.join("\n"))
}

/// The examples of a source file, by the name of their item.
fn examples_of<'a>(source: &'a str, tool: &str) -> Vec<(&'a str, String)> {
    let (mut examples, mut above) = (Vec::new(), Vec::new());
    for line in source.lines().map(str::trim) {
        if ["///", "#[", "alias = ", ")]"]
            .iter()
            .any(|start| line.starts_with(start))
        {
            above.push(line);
            continue;
        }
        let alias = format!("alias = \"{tool}");
        if !line.starts_with("pub struct")
            && above.iter().any(|line| line.contains(&alias))
            && let Some(code) = example_in(&above)
        {
            examples.push((first_word(line.trim_start_matches("pub fn ")), code));
        }
        above.clear();
    }
    examples
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut table = String::from("&[\n");
    for (directory, tool) in CRATES {
        let name = directory.trim_start_matches("failover/");
        println!("cargo::rerun-if-changed=../../{directory}/src");
        for file in glob::glob(&format!("../../{directory}/src/**/*.rs"))? {
            let file = file?;
            let module = file.with_extension("");
            let module = module
                .strip_prefix(format!("../../{directory}/src"))?
                .display();
            for (item, code) in examples_of(&fs::read_to_string(&file)?, tool) {
                writeln!(
                    table,
                    "(\"{name}/{module}::{item}\", || Ok((|| {{\n{code}\n}})()?)),"
                )?;
            }
        }
    }
    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?);
    Ok(fs::write(out.join("examples.rs"), table + "]")?)
}
