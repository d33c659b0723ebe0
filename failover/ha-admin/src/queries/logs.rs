//! Reads a container's console log.

use std::io::{ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ha_failover::{Resource, Result};

use crate::base::error::{Context, failed};

/// More than both files hold.
const LARGEST_READ: u64 = 4 << 20;
/// A console that prints no line break is shown in pieces of this size.
const LONGEST_LINE: usize = 16 << 10;

/// The console of a container, and the record of its starts. No file stays open, because that would prevent a switchover.
#[derive(Debug)]
pub struct ConsoleLog<'a> {
    resource: &'a Resource,
    /// The older one first.
    files: [PathBuf; 2],
    /// The inode of the file that was read last, and how far.
    position: Option<(u64, u64)>,
    unfinished_line: Vec<u8>,
}

impl<'a> ConsoleLog<'a> {
    pub(crate) fn of(resource: &'a Resource, container: &str) -> Self {
        ConsoleLog {
            resource,
            files: ha_node::node::console_logs(resource, container),
            position: None,
            unfinished_line: Vec::new(),
        }
    }

    /// The complete lines since the last call, without blank ones and without the terminal's control sequences.
    ///
    /// # Errors
    ///
    /// If the store is not mounted on this node, or a file cannot be read.
    pub fn new_lines(&mut self) -> Result<Vec<String>> {
        let name = &self.resource.name;
        let mounts = node_ops::mounts::table().context("cannot read the mounts")?;
        if mounts
            .iter()
            .all(|it| it.mount_point != self.resource.mount)
        {
            return Err(
                failed(format!("{name} is not active on this node")).remedy(format!(
                    "run the command again when `failover status {name}` shows an active node"
                )),
            );
        }
        let inodes = self
            .files
            .each_ref()
            .map(|path| Some(path.metadata().ok()?.ino()));
        let known = self
            .position
            .and_then(|(inode, _)| inodes.iter().position(|it| *it == Some(inode)));
        for path in &self.files[known.unwrap_or(0)..] {
            match read_on(path, self.position, &mut self.unfinished_line) {
                Err(e) if e.kind() == ErrorKind::NotFound => {}
                read => {
                    self.position = Some(read.context(format!("cannot read {}", path.display()))?)
                }
            }
        }
        let text = &mut self.unfinished_line;
        let end = text
            .iter()
            .rposition(|byte| *byte == b'\n')
            .map_or(0, |at| at + 1);
        let end = if text.len() - end > LONGEST_LINE {
            text.len()
        } else {
            end
        };
        Ok(plain_lines(text.drain(..end).as_slice()))
    }

    /// What follows the last line break, such as a login prompt.
    #[must_use]
    pub fn into_rest(self) -> Vec<String> {
        plain_lines(&self.unfinished_line)
    }
}

/// Appends what the file has beyond `position`, or all of another file. Returns the new position.
fn read_on(
    path: &Path,
    position: Option<(u64, u64)>,
    text: &mut Vec<u8>,
) -> std::io::Result<(u64, u64)> {
    let mut file = std::fs::File::open(path)?;
    let metadata = file.metadata()?;
    let same =
        position.filter(|(inode, offset)| *inode == metadata.ino() && *offset <= metadata.len());
    let offset = file.seek(SeekFrom::Start(same.map_or(0, |(_, offset)| offset)))?;
    let read = file.take(LARGEST_READ).read_to_end(text)?;
    Ok((metadata.ino(), offset + read as u64))
}

/// Drops the sequences for colours and the cursor. Whoever prints the lines must escape what other control characters remain.
fn plain_lines(bytes: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(bytes);
    let mut pieces = text.split("\x1b[");
    let first = pieces.next().unwrap_or_default();
    let rest = pieces.map(|piece| {
        let after_parameters = piece.trim_start_matches(|c| (' '..='?').contains(&c));
        after_parameters
            .strip_prefix(|c| ('@'..='~').contains(&c))
            .unwrap_or(after_parameters)
    });
    let text = String::from_iter([first].into_iter().chain(rest));
    let lines = text
        .split(['\r', '\n'])
        .filter(|line| !line.trim().is_empty());
    lines.map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn console_logs_are_stripped_of_escape_sequences_and_blank_lines() {
        let console = b"[\x1b[0;32m  OK  \x1b[0m] Started\r\r\n\n\x1b[K\x1b[?25hlogin: \x1b[";
        assert_eq!(plain_lines(console), ["[  OK  ] Started", "login: "]);
    }
}
