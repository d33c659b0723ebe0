//! The commands of a set-up, as an operator would type them.

use std::path::Path;

use bounded_read::Limit;

use super::error::{Error, Result};
use super::report::Position;

/// One command on one node.
#[derive(Clone, Debug)]
pub(super) struct Command {
    pub(super) node: String,
    /// Words, without `sudo`.
    pub(super) words: Vec<String>,
    pub(super) place: Position,
}

impl Command {
    /// The program's name, without its directory.
    pub(super) fn program(&self) -> &str {
        let first = self.words.first().map_or("", String::as_str);
        first.rsplit('/').next().unwrap_or(first)
    }

    /// The arguments that are not options.
    pub(super) fn arguments(&self) -> impl Iterator<Item = &str> {
        let words = self.words.iter().skip(1).map(String::as_str);
        words.filter(|w| !w.starts_with('-'))
    }

    /// Whether one of these options is given, with or without an attached
    /// value.
    pub(super) fn has(&self, short: &str, long: &str) -> bool {
        let attached = format!("{long}=");
        self.words.iter().skip(1).any(|w| {
            w == long || w.starts_with(&attached) || (!w.starts_with("--") && w.starts_with(short))
        })
    }

    /// The minor of the first `/dev/drbdN` among the arguments.
    pub(super) fn minor(&self) -> Option<u32> {
        self.arguments()
            .find_map(|w| w.strip_prefix("/dev/drbd")?.parse().ok())
    }

    /// Whether it makes a resource primary, and which.
    pub(super) fn promotes(&self) -> Option<&str> {
        if self.program() != "drbdadm" {
            return None;
        }
        let mut words = self.arguments().skip_while(|w| *w != "primary");
        words.next()?;
        words.next()
    }
}

/// Reads `NODE: COMMAND` lines; `all` stands for every node.
pub(super) fn read<'a>(
    path: &Path,
    nodes: impl Iterator<Item = &'a str> + Clone,
) -> Result<Vec<Command>> {
    let text = bounded_read::read_text(path, Limit::CONFIG).map_err(|e| Error::io(path, e))?;
    let mut out = Vec::new();
    for (n, line) in text.lines().enumerate() {
        let syntax_error = || Error::CommandSyntax {
            path: path.to_owned(),
            line: n + 1,
        };
        // With bare CR line ends, a first comment would hide all commands.
        if line.contains('\r') {
            return Err(syntax_error());
        }
        let body = line.split_once(" #").map_or(line, |(body, _)| body).trim();
        if body.is_empty() || body.starts_with('#') {
            continue;
        }

        let (who, command) = body.split_once(':').ok_or_else(syntax_error)?;
        let who = who.trim();
        if who != "all" && !nodes.clone().any(|n| n == who) {
            return Err(Error::UnknownNode {
                path: path.to_owned(),
                line: n + 1,
                node: who.to_owned(),
            });
        }
        let words: Vec<String> = command
            .split_whitespace()
            .skip_while(|w| *w == "sudo")
            .map(str::to_owned)
            .collect();
        let offset = line.find(command.trim()).unwrap_or(0);
        let place = Position {
            file: path.display().to_string(),
            line: n + 1,
            column: 1 + line[..offset].chars().count(),
            text: line.to_owned(),
        };
        for node in nodes.clone().filter(|n| who == "all" || *n == who) {
            out.push(Command {
                node: node.to_owned(),
                words: words.clone(),
                place: place.clone(),
            });
        }
    }
    Ok(out)
}
