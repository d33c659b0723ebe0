//! Reads text files and directories that may be missing.

use std::fs;
use std::path::{Path, PathBuf};

use bounded_read::Limit;

use super::error::{Error, Result};
use super::report::Position;

/// A text file with its significant lines.
pub(super) struct TextFile {
    pub(super) file: PathBuf,
    pub(super) text: String,
}

impl TextFile {
    pub(super) fn read(file: PathBuf) -> Result<Option<TextFile>> {
        match bounded_read::read(&file, Limit::CONFIG) {
            Ok(bytes) => Ok(Some(TextFile {
                text: String::from_utf8_lossy(&bytes).into_owned(),
                file,
            })),
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(Error::io(&file, e)),
        }
    }

    /// Lines that are neither empty nor a comment: number, and text without
    /// surrounding white space.
    pub(super) fn each(&self) -> impl Iterator<Item = (usize, &str)> {
        let lines = self.text.lines().enumerate();
        lines
            .map(|(n, l)| (n + 1, l.trim()))
            .filter(|(_, l)| !l.is_empty() && !l.starts_with('#'))
    }

    /// The position of `what` in a line.
    pub(super) fn place(&self, line: usize, what: &str) -> Position {
        let text = self.text.lines().nth(line.saturating_sub(1)).unwrap_or("");
        let before = text.find(what).map_or(text, |at| &text[..at]);
        Position {
            file: self.file.display().to_string(),
            line,
            column: 1 + before.chars().count(),
            text: bounded_read::excerpt(text).into_owned(),
        }
    }
}

pub(super) fn sorted_entries(dir: &Path) -> Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(e) => return Err(Error::io(dir, e)),
    };
    let mut paths = Vec::new();
    for entry in entries {
        paths.push(entry.map_err(|e| Error::io(dir, e))?.path());
    }
    paths.sort();
    Ok(paths)
}
