//! A configuration file, line by line: read, edited and written without losing anything.
//!
//! liblxc's own save rewrites the whole file from memory. This type changes only the requested
//! lines and keeps every other byte. It also finds errors in a file that liblxc rejects as a whole:
//! the line, and the right key ([`ConfigFile::check`], [`ConfigFile::modernize`]).
//!
//! ```
//! use lxc_rs::ConfigFile;
//!
//! let mut file = ConfigFile::parse(b"# web\nlxc.uts.name = m1\nlxc.environment = A=1\n");
//! file.set("lxc.uts.name", "web");
//! file.push("lxc.environment", "B=2");
//! assert_eq!(
//!     file.to_bytes(),
//!     b"# web\nlxc.uts.name = web\nlxc.environment = A=1\nlxc.environment = B=2\n",
//! );
//! ```

use std::ffi::OsStr;
use std::fmt;
use std::fs;
use std::io;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use bounded_read::Limit;

#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::{Error, Result};
use crate::files::replace_with;

/// The lines of a configuration file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfigFile {
    pub(crate) lines: Vec<Line>,
}

/// A line with its end, and the positions of key and value in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Line {
    bytes: Vec<u8>,
    item: Option<(Range<usize>, Range<usize>)>,
    /// It comes after a NUL byte, where liblxc stops reading.
    unread: bool,
}

/// An item and its line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Item<'a> {
    /// Number of the line, from 1.
    pub line: usize,
    /// The key.
    pub key: &'a str,
    /// The value, without surrounding blanks and without one pair of quotes.
    pub value: &'a OsStr,
}

impl ConfigFile {
    /// Parses any bytes; lines that are not items are kept. Blanks, quotes, comments and line ends
    /// are handled as in liblxc: there are no comments after a value.
    #[must_use]
    pub fn parse(text: &[u8]) -> Self {
        let end = text.iter().position(|byte| *byte == 0);
        let (read, unread) = text.split_at(end.unwrap_or(text.len()));
        let mut lines = Vec::new();
        let mut rest = read;
        while !rest.is_empty() {
            // A single carriage return also ends a line.
            let end = rest.iter().position(|byte| b"\r\n".contains(byte));
            let end = match (end, end.and_then(|at| rest.get(at..at + 2))) {
                (Some(at), Some(b"\r\n")) => at + 2,
                (Some(at), _) => at + 1,
                (None, _) => rest.len(),
            };
            let (line, after) = rest.split_at(end);
            lines.push(Line::parse(line));
            rest = after;
        }
        if !unread.is_empty() {
            lines.push(Line {
                bytes: unread.to_vec(),
                item: None,
                unread: true,
            });
        }
        Self { lines }
    }

    /// Reads a file.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Io`] or [`ErrorKind::NoPermission`].
    pub fn read(file: impl AsRef<Path>) -> Result<Self> {
        let file = file.as_ref();
        let text = bounded_read::read(file, Limit::CONFIG)
            .map_err(|error| Error::io("config file", "cannot be read", error).at(file))?;
        Ok(Self::parse(&text))
    }

    /// Writes a file atomically; it is on disk when this returns. An existing file keeps its mode
    /// and owner; a new one is readable by root only.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Io`] or [`ErrorKind::NoPermission`].
    pub fn write(&self, file: impl AsRef<Path>) -> Result<()> {
        let file = file.as_ref();
        let written = match replace_with(file, &self.to_bytes()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => fs::File::options()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(file)
                .and_then(|_| replace_with(file, &self.to_bytes())),
            written => written,
        };
        written.map_err(|error| {
            let error = Error::io("config file", "cannot be written", error).at(file);
            // Other errors may come from the flush after the rename.
            let denied = error.kind() == crate::ErrorKind::NoPermission;
            error.with_effect(!denied && crate::files::exists(file))
        })
    }

    /// The bytes of the file.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        self.lines
            .iter()
            .flat_map(|line| line.bytes.iter().copied())
            .collect()
    }

    /// A line by its number, without its end; `None` after the last one.
    #[must_use]
    pub fn line(&self, number: usize) -> Option<String> {
        let line = self.lines.get(number.checked_sub(1)?)?;
        let end = line.bytes.iter().rposition(|byte| !b"\r\n".contains(byte));
        let text = &line.bytes[..end.map_or(0, |at| at + 1)];
        Some(String::from_utf8_lossy(text).into_owned())
    }

    /// All items, in the order of the lines.
    pub fn items(&self) -> impl Iterator<Item = Item<'_>> {
        let numbered = (1..).zip(&self.lines);
        numbered.filter_map(|(line, text)| {
            let (key, value) = text.item()?;
            Some(Item { line, key, value })
        })
    }

    /// The value of a key with a single value: the last line counts. An empty value counts as not
    /// set.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&OsStr> {
        self.list(key).last()
    }

    /// All values of a list. An empty value clears the list before it.
    pub fn list(&self, key: &str) -> impl DoubleEndedIterator<Item = &OsStr> {
        let values = self.lines.iter().filter_map(Line::item);
        let values: Vec<_> = values
            .filter(|(own, _)| *own == key)
            .map(|(_, value)| value)
            .collect();
        let cleared = values.iter().rposition(|value| value.is_empty());
        values.into_iter().skip(cleared.map_or(0, |at| at + 1))
    }

    /// Sets a key with a single value: its last line is changed, earlier ones are removed; if there
    /// is none, a line is added. Line ends and NUL bytes in the value are dropped, because liblxc
    /// does not support them.
    pub fn set(&mut self, key: &str, value: impl AsRef<OsStr>) {
        let is = |line: &Line| line.item().is_some_and(|(own, _)| own == key);
        let Some(last) = self.lines.iter().rposition(is) else {
            return self.push(key, value);
        };
        if let Some(line) = self.lines.get_mut(last) {
            line.set(value.as_ref());
        }
        let mut index = 0;
        self.lines.retain(|line| {
            index += 1;
            !is(line) || index - 1 == last
        });
    }

    /// Adds a line, after the last one of the same key or at the end.
    pub fn push(&mut self, key: &str, value: impl AsRef<OsStr>) {
        let is = |line: &Line| line.item().is_some_and(|(own, _)| own == key);
        let at = self
            .lines
            .iter()
            .rposition(is)
            .or(self.lines.iter().rposition(|line| !line.unread))
            .map_or(0, |at| at + 1);
        self.insert(at, key, value.as_ref());
    }

    fn insert(&mut self, at: usize, key: &str, value: &OsStr) {
        if let Some(before) = at.checked_sub(1).and_then(|at| self.lines.get_mut(at))
            && !before.bytes.ends_with(b"\n")
            && !before.bytes.ends_with(b"\r")
        {
            before.bytes.push(b'\n');
        }
        let value = one_line(value);
        let text = [key.as_bytes(), b" = ", &value, b"\n"].concat();
        self.lines.insert(at, Line::parse(&text));
    }

    /// Adds a line at the end, whatever is before it.
    pub fn append(&mut self, key: &str, value: impl AsRef<OsStr>) {
        let end = self.lines.iter().rposition(|line| !line.unread);
        self.insert(end.map_or(0, |at| at + 1), key, value.as_ref());
    }

    /// Removes all lines of a key; returns how many there were.
    pub fn remove(&mut self, key: &str) -> usize {
        let before = self.lines.len();
        self.lines
            .retain(|line| line.item().is_none_or(|(own, _)| own != key));
        before - self.lines.len()
    }

    /// Lines that liblxc silently ignores: lines that are neither item nor comment, keys that do
    /// not begin with `lxc.`, and everything after a NUL byte. Number and text.
    pub fn passed_over(&self) -> impl Iterator<Item = (usize, String)> {
        let numbered = (1..).zip(&self.lines);
        numbered.filter_map(|(number, line)| {
            let text = line.text();
            let passed = match line.sort() {
                Sort::Nothing => line.unread,
                Sort::Foreign => true,
                Sort::Broken | Sort::Item => false,
            };
            passed.then(|| (number, String::from_utf8_lossy(text).into_owned()))
        })
    }
}

impl fmt::Display for ConfigFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.to_bytes()))
    }
}

/// How liblxc treats a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sort {
    /// Empty, a comment, or after the end.
    Nothing,
    /// Does not begin with `lxc.`: ignored.
    Foreign,
    /// Begins with `lxc.` and has no `=`: rejected.
    Broken,
    Item,
}

/// The characters that liblxc considers blank.
const BLANK: &[u8] = b" \t";

/// Removes blanks on both sides; returns the number of leading blanks and the rest.
fn trimmed(bytes: &[u8]) -> (usize, &[u8]) {
    let front = bytes.iter().take_while(|byte| BLANK.contains(byte)).count();
    let rest = &bytes[front..];
    let back = rest.iter().rev().take_while(|byte| BLANK.contains(byte));
    (front, &rest[..rest.len() - back.count()])
}

impl Line {
    pub(crate) fn parse(bytes: &[u8]) -> Self {
        Self {
            item: Self::split(bytes),
            bytes: bytes.to_vec(),
            unread: false,
        }
    }

    /// Without its end and the blanks around it.
    pub(crate) fn text(&self) -> &[u8] {
        let end = self.bytes.iter().rposition(|byte| !b"\r\n".contains(byte));
        trimmed(&self.bytes[..end.map_or(0, |at| at + 1)]).1
    }

    pub(crate) fn sort(&self) -> Sort {
        match self.text() {
            _ if self.unread => Sort::Nothing,
            [] | [b'#', ..] => Sort::Nothing,
            text if !text.starts_with(b"lxc.") => Sort::Foreign,
            text if !text.contains(&b'=') => Sort::Broken,
            _ => Sort::Item,
        }
    }

    /// Where key and value are.
    fn split(bytes: &[u8]) -> Option<(Range<usize>, Range<usize>)> {
        let end = bytes.iter().position(|byte| b"\r\n".contains(byte));
        let bytes = &bytes[..end.unwrap_or(bytes.len())];
        let (start, _) = trimmed(bytes);
        let equals = bytes.iter().position(|byte| *byte == b'=')?;
        let key = start..start + trimmed(bytes.get(start..equals)?).1.len();
        let name = str::from_utf8(bytes.get(key.clone())?).ok()?;
        if name.is_empty() || name.starts_with('#') || name.contains(char::is_whitespace) {
            return None;
        }
        Some((key, Self::value(bytes, equals + 1)))
    }

    /// The range of the value in the text from `from` on, without surrounding blanks and one pair
    /// of quotes.
    fn value(bytes: &[u8], from: usize) -> Range<usize> {
        let (front, value) = trimmed(&bytes[from..]);
        let begin = from + front;
        match value {
            [first @ (b'"' | b'\''), inside @ .., last] if first == last => {
                begin + 1..begin + 1 + inside.len()
            }
            value => begin..begin + value.len(),
        }
    }

    /// Key and value of an item whose key liblxc does not know.
    pub(crate) fn odd(&self) -> (&[u8], &[u8]) {
        let text = self.text();
        let equals = text.iter().position(|byte| *byte == b'=');
        let equals = equals.unwrap_or(text.len());
        let from = (equals + 1).min(text.len());
        (trimmed(&text[..equals]).1, &text[Self::value(text, from)])
    }

    /// Changes the key of the line.
    pub(crate) fn rename(&mut self, key: &str) {
        if let Some((old, _)) = self.item.clone() {
            self.bytes.splice(old, key.bytes());
            self.item = Self::split(&self.bytes);
        }
    }

    /// Turns the line into a comment.
    pub(crate) fn silence(&mut self) {
        self.bytes.splice(0..0, *b"# ");
        self.item = None;
    }

    pub(crate) fn item(&self) -> Option<(&str, &OsStr)> {
        let (key, value) = self.item.clone()?;
        let key = str::from_utf8(self.bytes.get(key)?).ok()?;
        Some((key, OsStr::from_bytes(self.bytes.get(value)?)))
    }

    pub(crate) fn set(&mut self, value: &OsStr) {
        let Some((_, old)) = self.item.clone() else {
            return;
        };
        let new = one_line(value);
        let quoted = old.start.checked_sub(1).and_then(|at| self.bytes.get(at));
        if old.is_empty() && !matches!(quoted, Some(b'"' | b'\'')) {
            let sign = self.bytes.iter().position(|byte| *byte == b'=');
            let sign = sign.map_or(old.start, |at| at + 1);
            let spaces = self.bytes[sign..].iter();
            let spaces = spaces.take_while(|byte| b" \t".contains(byte)).count();
            self.bytes
                .splice(sign..sign + spaces, [b" ", &new[..]].concat());
        } else {
            self.bytes.splice(old, new);
        }
        self.item = Self::split(&self.bytes);
    }
}

fn one_line(value: &OsStr) -> Vec<u8> {
    let bytes = value.as_bytes().iter().copied();
    bytes.filter(|byte| !b"\r\n\0".contains(byte)).collect()
}

impl std::str::FromStr for ConfigFile {
    type Err = std::convert::Infallible;

    fn from_str(text: &str) -> std::result::Result<Self, Self::Err> {
        Ok(Self::parse(text.as_bytes()))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic, reason = "tests")]
mod tests {
    use super::*;

    const TEXT: &[u8] = b"# head\n\nlxc.uts.name=m1\r\n\tlxc.net.0.type = veth # not a remark\n\
        lxc.environment = A=1\nrubbish \xff\nlxc.environment = \"B = 2\"\nlxc.uts.name = m2";

    #[test]
    fn parsing_and_writing_a_file_preserves_every_byte() {
        for text in [TEXT, b"", b"\n", b"no end", b"\0\xff=\n=x\n = \n"] {
            assert_eq!(ConfigFile::parse(text).to_bytes(), text);
        }
        let file = ConfigFile::parse(TEXT);
        let items: Vec<_> = file.items().map(|item| (item.line, item.key)).collect();
        assert_eq!(
            items,
            [
                (3, "lxc.uts.name"),
                (4, "lxc.net.0.type"),
                (5, "lxc.environment"),
                (7, "lxc.environment"),
                (8, "lxc.uts.name")
            ]
        );
        assert_eq!(file.get("lxc.uts.name").unwrap(), "m2");
        assert_eq!(file.get("lxc.net.0.type").unwrap(), "veth # not a remark");
        assert_eq!(
            file.list("lxc.environment").collect::<Vec<_>>(),
            ["A=1", "B = 2"]
        );
        assert_eq!(file.get("lxc.none"), None);
    }

    #[test]
    fn set_push_and_remove_change_only_the_lines_of_their_key() {
        let mut file = ConfigFile::parse(TEXT);
        file.set("lxc.net.0.type", "empty");
        file.push("lxc.environment", "C=\n3");
        file.push("lxc.new", "x");
        file.set("lxc.uts.name", "web");
        assert_eq!(file.remove("lxc.none"), 0);
        assert_eq!(
            file.to_bytes(),
            b"# head\n\n\tlxc.net.0.type = empty\nlxc.environment = A=1\nrubbish \xff\n\
            lxc.environment = \"B = 2\"\nlxc.environment = C=3\nlxc.uts.name = web\nlxc.new = x\n"
        );
        assert_eq!(file.remove("lxc.environment"), 3);
        let mut file =
            ConfigFile::parse(b"lxc.environment=A=1\nlxc.environment =\nlxc.environment= B=2\n");
        assert_eq!(file.list("lxc.environment").collect::<Vec<_>>(), ["B=2"]);
        file.set("lxc.environment", "C=3");
        assert_eq!(file.to_bytes(), b"lxc.environment= C=3\n");
        let mut file = ConfigFile::parse(b"lxc.uts.name =\n");
        file.set("lxc.uts.name", "m1");
        assert_eq!(file.to_bytes(), b"lxc.uts.name = m1\n");
        let mut file = ConfigFile::parse(b"lxc.uts.name = ''");
        assert_eq!(file.get("lxc.uts.name"), None);
        file.set("lxc.uts.name", "m1");
        assert_eq!(file.get("lxc.uts.name").unwrap(), "m1");
    }

    #[test]
    #[cfg_attr(miri, ignore = "Miri has no fchown")]
    fn write_replaces_the_file_and_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("config");
        let mut config = ConfigFile::parse(TEXT);
        config.write(&file).unwrap();
        assert_eq!(ConfigFile::read(&file).unwrap(), config);
        config.set("lxc.uts.name", "web");
        config.write(&file).unwrap();
        assert_eq!(fs::read(&file).unwrap(), config.to_bytes());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        let error = config.write(dir.path().join("no/config")).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::ENOENT));
        assert!(ConfigFile::read(dir.path()).is_err());
    }
}
