//! Escapes names of processes, containers and files for printing on a terminal.

use std::ffi::OsStr;
use std::fmt::{self, Write};
use std::os::unix::ffi::OsStrExt;

/// Prints a name, or another text from outside, without characters that affect a terminal: control
/// characters, line breaks and characters that change the direction of writing are escaped (`\x1b`,
/// `\n`, `\u{202e}`), and so are bytes that are not UTF-8 (`\xff`).
///
/// ```
/// assert_eq!(node_ops::shown("evil\x1b[2J").to_string(), r"evil\x1b[2J");
/// ```
///
/// The result is for people: the original name cannot be restored from it.
pub fn shown<T: AsRef<OsStr> + ?Sized>(name: &T) -> Shown<'_> {
    Shown {
        name: name.as_ref(),
        lines: false,
    }
}

/// As [`shown`], but keeps line breaks and tabs: for messages with several lines.
pub fn shown_lines<T: AsRef<OsStr> + ?Sized>(text: &T) -> Shown<'_> {
    Shown {
        name: text.as_ref(),
        lines: true,
    }
}

/// A name that is escaped when printed; see [`shown`].
#[derive(Clone, Copy, Debug)]
pub struct Shown<'a> {
    name: &'a OsStr,
    lines: bool,
}

impl fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for chunk in self.name.as_bytes().utf8_chunks() {
            for c in chunk.valid().chars() {
                match c {
                    '\n' | '\t' if self.lines => f.write_char(c)?,
                    '\n' | '\r' | '\t' => write!(f, "{}", c.escape_default())?,
                    c if c.is_ascii_control() => write!(f, "\\x{:02x}", u32::from(c))?,
                    c if c.is_control() || turns(c) => write!(f, "{}", c.escape_unicode())?,
                    c => f.write_char(c)?,
                }
            }
            for byte in chunk.invalid() {
                write!(f, "\\x{byte:02x}")?;
            }
        }
        Ok(())
    }
}

/// Characters that change the direction of writing, or break lines.
fn turns(c: char) -> bool {
    matches!(c, '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_and_invalid_utf8_are_escaped() {
        for (name, expected) in [
            (&b"web1"[..], "web1"),
            ("caf\u{e9} \u{1f980}".as_bytes(), "caf\u{e9} \u{1f980}"),
            (b"a\x1b]0;title\x07b", r"a\x1b]0;title\x07b"),
            (b"one\ntwo\r\t", r"one\ntwo\r\t"),
            (b"\xff\xfe", r"\xff\xfe"),
            (
                "\u{9b}2J\u{202e}txt\u{7f}".as_bytes(),
                r"\u{9b}2J\u{202e}txt\x7f",
            ),
        ] {
            assert_eq!(shown(OsStr::from_bytes(name)).to_string(), expected);
        }
        assert_eq!(shown_lines("a\n\tb\x1b").to_string(), "a\n\tb\\x1b");
    }
}
