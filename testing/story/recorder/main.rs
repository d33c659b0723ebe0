//! In the nodes of the demo, this program takes the place of every program that the project
//! replaces, to show that none of them is called. It appends its own name and arguments, as one
//! line, to a file that survives the node, and exits with 127, as if the program did not exist.

use std::fs::OpenOptions;
use std::io::Write;

/// A directory of the node that survives its loss.
const RECORD: &str = "/var/lib/foreign-tools/called";

fn main() {
    let words: Vec<String> = std::env::args().map(|word| word.replace(['\n', '\\'], "?")).collect();
    let line = format!("{}\n", words.join(" "));
    let written = OpenOptions::new()
        .append(true)
        .create(true)
        .open(RECORD)
        .and_then(|mut file| file.write_all(line.as_bytes()));
    if let Err(error) = written {
        eprintln!("recorder: {RECORD}: {error}");
        std::process::exit(126);
    }
    std::process::exit(127);
}
