//! The files that were read, and places in them.

use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

/// A longer line is cut off in messages.
const QUOTED_CHARS_MAX: usize = 1000;

/// A range of bytes in one of the files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Span {
    pub(crate) file: u32,
    pub(crate) start: u32,
    pub(crate) end: u32,
}

impl Span {
    /// From the start of this one to the end of `other`.
    pub(crate) fn to(self, other: Span) -> Span {
        Span {
            end: other.end.max(self.end),
            ..self
        }
    }
}

struct SourceFile {
    name: PathBuf,
    text: Arc<String>,
    index: OnceLock<Index>,
}

/// An index of a text, made when the first place in it is shown.
struct Index {
    /// Where each line starts.
    lines: Vec<u32>,
    /// What is masked when a line is shown.
    secrets: Vec<Range<usize>>,
}

impl SourceFile {
    fn index(&self) -> &Index {
        self.index.get_or_init(|| {
            let starts = self.text.match_indices('\n').map(|(i, _)| i as u32 + 1);
            Index {
                lines: std::iter::once(0).chain(starts).collect(),
                secrets: secret_values(&self.text),
            }
        })
    }
}

impl fmt::Debug for SourceFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The text can contain secrets.
        self.name.fmt(f)
    }
}

/// All files of one configuration, in the order in which they were opened.
#[derive(Debug, Default)]
pub(crate) struct Sources(Vec<SourceFile>);

/// A place in a configuration file, with the line it is in.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Location {
    /// The file, by the name given to [`Config::load`](crate::Config::load) or found by an include.
    pub file: PathBuf,
    /// Line, counted from 1.
    pub line: usize,
    /// Column in characters, counted from 1.
    pub column: usize,
    /// The number of characters it covers; at least 1.
    pub width: usize,
    /// The line, up to 1000 characters. A shared secret in it is replaced by asterisks.
    pub text: String,
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.file.display(), self.line, self.column)
    }
}

impl Sources {
    /// Adds a file. `None` if it is too large to be addressed (4 GiB).
    pub(crate) fn add(&mut self, name: &Path, text: Arc<String>) -> Option<u32> {
        u32::try_from(text.len()).ok()?;
        let id = u32::try_from(self.0.len()).ok()?;
        self.0.push(SourceFile {
            name: name.to_owned(),
            text,
            index: OnceLock::new(),
        });
        Some(id)
    }

    pub(crate) fn text(&self, file: u32) -> &str {
        &self.0[file as usize].text
    }

    pub(crate) fn name(&self, file: u32) -> &Path {
        &self.0[file as usize].name
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &Path> {
        self.0.iter().map(|f| f.name.as_path())
    }

    /// Finds line and column of a span.
    pub(crate) fn location(&self, span: Span) -> Location {
        let text = self.text(span.file);
        let start = (span.start as usize).min(text.len());
        let Index { lines, secrets } = self.0[span.file as usize].index();
        let line = lines.partition_point(|l| *l as usize <= start);
        let line_start = lines[line - 1] as usize;
        let line_end = lines
            .get(line)
            .map_or(text.len(), |next| *next as usize - 1);
        let end = (span.end as usize).clamp(start, line_end);
        Location {
            file: self.name(span.file).to_owned(),
            line,
            column: 1 + text[line_start..start].chars().count(),
            width: text[start..end].chars().count().max(1),
            text: masked(text, line_start..line_end, secrets),
        }
    }
}

fn masked(text: &str, line: Range<usize>, secrets: &[Range<usize>]) -> String {
    let hidden = |at| {
        secrets
            .get(secrets.partition_point(|s| s.end <= at))
            .is_some_and(|s| s.contains(&at))
    };
    let chars = text[line.clone()].char_indices();
    chars
        .take(QUOTED_CHARS_MAX)
        .map(|(i, c)| if hidden(line.start + i) { '*' } else { c })
        .collect()
}

/// Whether a word is `shared-secret`, or a likely misspelling of it.
pub(crate) fn is_secret_keyword(word: &str) -> bool {
    (11..=15).contains(&word.len())
        && strsim::levenshtein(&word.to_ascii_lowercase(), "shared-secret") <= 2
}

/// Finds the byte ranges of the values of `shared-secret` in a text, with their quotes, in ascending order.
///
/// The text need not be valid: a misspelt keyword counts, and an unquoted value extends to the `;` or the line's end.
#[must_use]
pub fn secret_values(text: &str) -> Vec<Range<usize>> {
    let separates = |c: char| !(c.is_ascii_alphanumeric() || c == '-' || c == '_');
    let mut found: Vec<Range<usize>> = Vec::new();
    let (mut next, mut previous, mut in_comment) = (0, "", false);
    for piece in text.split_inclusive(separates) {
        let word = piece.trim_end_matches(separates);
        let after = next + word.len();
        next += piece.len();
        if found.last().is_some_and(|value| after < value.end) {
            continue;
        }
        if is_secret_keyword(word) || (previous, word) == ("shared", "secret") {
            let blank = |c| matches!(c, ' ' | '\t' | '\r' | '=' | ':') || c == '\n' && !in_comment;
            let value = text[after..].trim_start_matches(blank);
            let start = text.len() - value.len();
            found.push(start..start + value_length(value));
        }
        in_comment = piece.ends_with('#') || in_comment && !piece.ends_with('\n');
        previous = word;
    }
    found.retain(|value| !value.is_empty());
    found
}

fn value_length(value: &str) -> usize {
    let quoted = value.starts_with('"');
    let mut escaped = false;
    for (at, c) in value.char_indices().skip(usize::from(quoted)) {
        match c {
            '\n' => return at,
            ';' if !quoted => return at,
            '{' if at == 0 => return at,
            ' ' if !quoted && value[at..].starts_with(" }") => return at,
            '"' if quoted && !escaped => return at + 1,
            _ => escaped = c == '\\' && !escaped,
        }
    }
    value.len()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]
    use super::*;

    fn at(text: &str, what: &str) -> Location {
        let mut s = Sources::default();
        let file = s.add(Path::new("f"), Arc::new(text.into())).unwrap();
        let start = text.find(what).unwrap() as u32;
        s.location(Span {
            file,
            start,
            end: start + what.len() as u32,
        })
    }

    #[test]
    fn error_columns_count_characters_instead_of_bytes() {
        let l = at("a\n  \u{e4}\u{f6} xyz;\n", "xyz");
        assert_eq!((l.line, l.column, l.width), (2, 6, 3));
        assert_eq!(l.text, "  \u{e4}\u{f6} xyz;");
    }

    #[test]
    fn a_syntax_error_in_a_shared_secret_statement_masks_the_secret() {
        for statement in [
            "shared_secret HUSH;",
            "Shared-Secert \"HUSH\"",
            "shared secret HUSH;",
            "shared-secret = \"HUSH\";",
            "shared-secret a HUSH;",
            "shared-secret \"a\\\";HUSH\"; oops;",
            "shared-secret \"HUSH;",
        ] {
            let dir = tempfile::tempdir().unwrap();
            let file = dir.path().join("drbd.conf");
            std::fs::write(&file, format!("resource r0 {{ net {{ {statement} }} }}")).unwrap();
            let error = crate::Config::load(&file).unwrap_err();
            assert!(!format!("{error} {error:?}").contains("HUSH"), "{error}");
        }
        assert_eq!(
            at("shared-secret hunter2 oops;", "oops").text,
            "shared-secret ************;"
        );
        assert_eq!(
            at("shared-secret \"a b\u{e4}\"; x", "x").text,
            "shared-secret ******; x"
        );
        assert_eq!(
            at("shared-secret\n  hunter2;\n", "hunter2").text,
            "  *******;"
        );
        let two = at("{ shared-secret \u{e4}\u{e4}; shared-secret b; x }", "x");
        assert_eq!(two.text, "{ shared-secret **; shared-secret *; x }");
    }
}
