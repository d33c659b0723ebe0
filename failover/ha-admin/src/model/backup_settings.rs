//! The syntax of the settings of scheduled backups, which `backup` reads and the operations edit.
//!
//! It is that of systemd's `EnvironmentFile`, which read the files of earlier releases, with comments at the end of a line.

use std::ops::Range;
use std::str::Chars;

/// A line that is neither blank nor a comment, with the lines that continue it.
#[derive(Debug)]
#[non_exhaustive]
pub struct Assignment {
    /// The number of its first line, from 1.
    pub line: usize,
    /// What precedes the `=`.
    pub key: String,
    /// `None` without a `=`.
    pub value: Option<Value>,
    /// Its bytes in the file, with its comment.
    span: Range<usize>,
}

/// What follows the `=` of an [`Assignment`].
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Value {
    /// The value without its outer quotes and escapes.
    pub text: String,
    /// What follows `text` in an unquoted value, from the blanks before the comment on.
    pub comment: String,
    /// A quote is never closed, and has swallowed later lines.
    pub runs_on: bool,
}

/// Decodes a file for [`assignments`]. Its comments may be in any 8-bit encoding, and for systemd a CR ends a line.
#[must_use]
pub fn decode(bytes: &[u8]) -> String {
    let (text, ..) = encoding_rs::UTF_8.decode(bytes);
    text.replace("\r\n", "\n").replace('\r', "\n")
}

/// Parses a file. Of several assignments to one key, the last counts.
#[must_use]
pub fn assignments(text: &str) -> Vec<Assignment> {
    let mut scanner = Scanner {
        chars: text.chars(),
        line: 1,
    };
    let offset = |scanner: &Scanner<'_>| text.len() - scanner.chars.as_str().len();
    let mut all = Vec::new();
    loop {
        scanner.take_while(char::is_whitespace);
        match scanner.peek() {
            None => return all,
            Some('#' | ';') => drop(scanner.rest_of_line()),
            Some(_) => {
                let (line, start) = (scanner.line, offset(&scanner));
                let key = scanner.take_while(|c| c != '=' && c != '\n');
                let value = (scanner.next() == Some('=')).then(|| scanner.value());
                all.push(Assignment {
                    line,
                    key: key.trim_end().to_owned(),
                    value,
                    span: start..offset(&scanner),
                });
            }
        }
    }
}

/// Splits the text of a value as systemd splits `$KEY` in a command. Returns `None` if a word begins with `#`.
#[must_use]
pub fn words(text: &str) -> Option<Vec<String>> {
    let words = spelled_words(text)?.into_iter();
    Some(words.map(|(word, _)| word).collect())
}

/// Returns each word with its spelling in `text`.
fn spelled_words(text: &str) -> Option<Vec<(String, &str)>> {
    let mut words = Vec::new();
    let mut rest = text.trim_ascii_start();
    while !rest.is_empty() {
        if rest.starts_with('#') {
            return None;
        }
        let (mut word, mut quote, mut end) = (String::new(), None, rest.len());
        let mut chars = rest.char_indices();
        while let Some((at, c)) = chars.next() {
            match (c, quote) {
                ('\\', _) => word.extend(chars.next().map(|(_, escaped)| escaped)),
                (_, Some(open)) if c == open => quote = None,
                ('\'' | '"', None) => quote = Some(c),
                (_, None) if c.is_ascii_whitespace() => {
                    end = at;
                    break;
                }
                _ => word.push(c),
            }
        }
        words.push((word, &rest[..end]));
        rest = rest[end..].trim_ascii_start();
    }
    Some(words)
}

struct Scanner<'a> {
    chars: Chars<'a>,
    line: usize,
}

impl Scanner<'_> {
    fn peek(&self) -> Option<char> {
        self.chars.clone().next()
    }

    fn next(&mut self) -> Option<char> {
        let c = self.chars.next();
        self.line += usize::from(c == Some('\n'));
        c
    }

    fn take_while(&mut self, wanted: impl Fn(char) -> bool) -> String {
        let mut text = String::new();
        while self.peek().is_some_and(&wanted) {
            text.extend(self.next());
        }
        text
    }

    fn rest_of_line(&mut self) -> String {
        self.take_while(|c| c != '\n')
    }

    fn blanks(&mut self) -> String {
        self.take_while(|c| c == ' ' || c == '\t')
    }

    /// Any number of quoted parts, and then unquoted text.
    fn value(&mut self) -> Value {
        let (mut value, mut quoted) = (Value::default(), false);
        loop {
            let apart = !self.blanks().is_empty() || quoted;
            match self.peek() {
                Some(quote @ ('\'' | '"')) => self.quoted(quote, &mut value),
                Some('#' | ';') if apart => {
                    self.rest_of_line();
                    return value;
                }
                _ => {
                    self.unquoted(&mut value);
                    return value;
                }
            }
            quoted = true;
        }
    }

    fn quoted(&mut self, quote: char, value: &mut Value) {
        self.next();
        while let Some(c) = self.next() {
            match c {
                _ if c == quote => return,
                '\\' if quote == '"' => match self.next() {
                    Some('\n') | None => {}
                    Some(c @ ('"' | '\\' | '`' | '$')) => value.text.push(c),
                    Some(c) => value.text.extend(['\\', c]),
                },
                _ => value.text.push(c),
            }
        }
        value.text.truncate(value.text.trim_end().len());
        value.runs_on = value.text.contains('\n');
    }

    /// Quotes are kept for the splitting into words, and a `#` between them begins no comment.
    fn unquoted(&mut self, value: &mut Value) {
        let mut quote = None;
        loop {
            let blanks = self.blanks();
            match self.peek() {
                None | Some('\n') => return,
                Some('#' | ';') if quote.is_none() && !blanks.is_empty() => {
                    value.comment = blanks + self.rest_of_line().trim_end();
                    return;
                }
                Some(_) => value.text.push_str(&blanks),
            }
            match self.next() {
                Some('\\') => value.text.extend(self.next().filter(|c| *c != '\n')),
                c => value.text.extend(c),
            }
            match (value.text.chars().next_back(), quote) {
                (last @ Some('\'' | '"'), None) => quote = last,
                (last, _) if last == quote => quote = None,
                _ => {}
            }
        }
    }
}

/// The assignment to `key` that counts: its bytes in the file, and its value.
fn find(text: &str, key: &str) -> Option<(Range<usize>, Value)> {
    let to_key = assignments(text).into_iter().filter(|it| it.key == key);
    to_key.rev().find_map(|it| Some((it.span, it.value?)))
}

/// The value of `key` as the file spells it, with its quotes and its comment.
pub(crate) fn spelling_in<'t>(text: &'t str, key: &str) -> Option<&'t str> {
    let (span, _) = find(text, key).filter(|(_, value)| !value.runs_on)?;
    Some(text[span].split_once('=')?.1.trim())
}

/// Sets keys to values that are spelled for the file, and keeps all other lines.
pub(crate) fn with_values(text: &str, values: &[(&str, String)]) -> String {
    let end_line = |text: &mut String| {
        if !text.is_empty() && !text.ends_with('\n') {
            text.push('\n');
        }
    };
    let mut text = text.to_owned();
    end_line(&mut text);
    for (key, value) in values {
        let span = find(&text, key).map_or(text.len()..text.len(), |(span, _)| span);
        text.replace_range(span, &format!("{key}={value}"));
        end_line(&mut text);
    }
    text
}

/// Spells the text of a value for the file.
pub(crate) fn spelled(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', r"\\").replace('"', "\\\""))
}

/// The text of `TARGET`, which is empty if that is not set. `None` if a quote that is never closed may hide it.
pub(crate) fn target(settings: &str) -> Option<String> {
    let mut values = assignments(settings).into_iter().filter_map(|it| it.value);
    let text = find(settings, "TARGET").map_or_else(String::new, |(_, value)| value.text);
    values.all(|value| !value.runs_on).then_some(text)
}

/// Whether the target is on another host.
pub(crate) fn has_remote_target(settings: &str) -> bool {
    let words = find(settings, "TARGET").and_then(|(_, value)| words(&value.text));
    (words.iter().flatten()).any(|word| word == "--via" || word.starts_with("--via="))
}

/// The options in the text of `TARGET` that say where it is, and the others; each after a space. `None` as for [`words`].
fn place_and_options(target: &str) -> Option<(String, String)> {
    let mut words = spelled_words(target)?.into_iter();
    let (mut place, mut options) = (String::new(), String::new());
    while let Some((word, spelling)) = words.next() {
        let name = word.split('=').next().unwrap_or_default();
        match name {
            "--to" | "--via" | "--files" => place.extend([" ", spelling]),
            _ => options.extend([" ", spelling]),
        }
        if matches!(&*word, "--to" | "--via") {
            place.extend(words.next().into_iter().flat_map(|(_, value)| [" ", value]));
        }
    }
    Some((place, options))
}

/// The options in the text of `TARGET` that do not say where it is, each after a space. `None` as for [`words`].
pub(crate) fn other_options(target: &str) -> Option<String> {
    Some(place_and_options(target)?.1)
}

/// The keys that say what is kept, beside the options in `TARGET`.
const RETENTION_KEYS: [&str; 3] = ["CONTAINERS", "POLICY", "MAX_AGE"];

/// Gives a settings file the [`retention`] that was `saved`, and keeps its paths and its target.
pub(crate) fn with_retention(settings: &str, saved: &str) -> String {
    let parts = |text| place_and_options(&target(text)?);
    let joined = parts(settings).zip(parts(saved));
    let joined = joined.filter(|((place, _), _)| !place.is_empty());
    let target =
        joined.map(|((place, _), (_, options))| spelled(&format!("{}{options}", place.trim())));
    let kept = RETENTION_KEYS.into_iter();
    let kept = kept.filter_map(|key| Some((key, spelling_in(saved, key)?.to_owned())));
    with_values(
        settings,
        &Vec::from_iter(kept.chain(target.map(|it| ("TARGET", it)))),
    )
}

/// The lines of a settings file that say what is kept, without the place of the target or a login.
pub(crate) fn retention(settings: &str) -> String {
    let options = find(settings, "TARGET")
        .filter(|(_, value)| !value.runs_on)
        .and_then(|(_, value)| other_options(&value.text))
        .unwrap_or_default();
    // A value that lacks its closing quote ends at the next quote, and may have swallowed a login.
    let has_login = |value: &str| value.contains('\n') && value.contains("--via");
    let kept = RETENTION_KEYS.into_iter().filter_map(|key| {
        let value = spelling_in(settings, key).filter(|value| !has_login(value))?;
        Some((key, value.to_owned()))
    });
    let target = ("TARGET", spelled(&format!("--files{options}")));
    with_values("", &Vec::from_iter(kept.chain([target])))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn words_of_target(settings: &str) -> Vec<String> {
        words(&target(settings).unwrap()).unwrap()
    }

    #[test]
    fn changing_the_backup_target_keeps_the_other_backup_options() {
        #[rustfmt::skip]
        let table = [
            ("\"--to /a --files --full-every week\"", Some(" --full-every week")),
            ("\"--via='ssh -p 2 nas' --target-policy='min 2d, *y' --to=/a\"", Some(" --target-policy='min 2d, *y'")),
            ("--to /a --via ssh # it's far", Some("")),
            ("--to /a --via ssh ; far", Some("")),
            ("\"--to /a --target-policy 'min no'\" # far", Some(" --target-policy 'min no'")),
            ("'--to /a --target-policy \"14d 8w\"'", Some(" --target-policy \"14d 8w\"")),
            ("\"--to /a \\\n --full-every week\"", Some(" --full-every week")),
            ("\"--to /a # far\"", None),
            ("\"--to /a\nPOLICY=14d", None),
        ];
        for (value, expected) in table {
            let options = target(&format!("TARGET={value}\n")).and_then(|it| other_options(&it));
            assert_eq!(options.as_deref(), expected, "{value}");
        }
    }

    #[test]
    fn byte_order_mark_latin1_comment_and_line_ends_do_not_change_the_settings() {
        let text = decode(b"\xef\xbb\xbf# caf\xe9\rA=1\r\nB=2\\\r\n3\r\n");
        let values = ["A", "B"].map(|key| find(&text, key).map(|(_, value)| value.text));
        assert_eq!(values, [Some("1".into()), Some("23".into())]);
    }

    #[test]
    fn edit_replaces_the_whole_last_assignment_and_keeps_all_other_lines() {
        let old = "# é\nTARGET=x\nTARGET=\"--to /a \\\n  --files\" # far\n#TARGET=y\nTZ=UTC";
        let text = r#"--run "echo \"$a\" \\ 'b'""#;
        let new = with_values(old, &[("TARGET", spelled(text)), ("STORE", "/s".into())]);
        let line = format!("TARGET={}", spelled(text));
        assert_eq!(
            new,
            format!("# é\nTARGET=x\n{line}\n#TARGET=y\nTZ=UTC\nSTORE=/s\n")
        );
        assert_eq!(words_of_target(&new), ["--run", r#"echo "$a" \ 'b'"#]);
    }

    #[test]
    fn retention_keeps_the_policies_and_never_the_login() {
        let written = "STORE=/srv/r0\nTARGET=\"--to /b/r0 --files --via 'ssh nas' --target-policy 'min 2d, *y'\"\n\
                       POLICY=\"min 2d, 14d\"\n";
        let kept = "POLICY=\"min 2d, 14d\"\nTARGET=\"--files --target-policy 'min 2d, *y'\"\n";
        assert_eq!(retention(written), kept);
        assert!(has_remote_target(written) && !has_remote_target(kept));
        for damaged in [
            "POLICY=\"14d\nTARGET=\"--to /b --via 'ssh nas'\"\n",
            "POLICY=\"14d\nTARGET=--to /b --via nas\n",
        ] {
            assert_eq!(retention(damaged), "TARGET=\"--files\"\n");
        }
    }
}
