//! Reads the settings of scheduled backups.
//!
//! The syntax is that of systemd's `EnvironmentFile`, which read the files of earlier releases, with comments at the end of a
//! line.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::path::{Path, PathBuf};
use std::str::Chars;

use anyhow::{Context, Result, anyhow, bail, ensure};
use bounded_read::Limit;
use node_ops::shown;

const DIR: &str = "/etc/ha-failover/backup";
const KEYS: [&str; 8] = [
    "STORE",
    "LXCPATH",
    "SNAPSHOTS",
    "CONTAINERS",
    "TARGET",
    "POLICY",
    "RESTORE_TEST",
    "MAX_AGE",
];

/// A settings file. A wrong value is an error only when it is used, so that the failure can be recorded in the store.
pub(crate) struct Settings {
    pub(crate) path: PathBuf,
    values: BTreeMap<String, Value>,
    /// Descriptions of the lines that have no effect.
    pub(crate) ignored: Vec<String>,
}

#[derive(Default)]
struct Value {
    line: usize,
    text: String,
    /// What follows `text` in an unquoted value, from the blanks before the comment on.
    comment: String,
    /// A quote is never closed, and has swallowed later lines.
    runs_on: bool,
}

impl Settings {
    /// Reads `/etc/ha-failover/backup/NAME.conf`, or a path with a slash.
    pub(crate) fn load(name: &str) -> Result<Self> {
        let path = match name.contains('/') {
            true => PathBuf::from(name),
            false => Path::new(DIR).join(format!("{name}.conf")),
        };
        let text = bounded_read::read(&path, Limit::CONFIG).and_then(|bytes| {
            // Comments may be in any 8-bit encoding.
            let lossy = String::from_utf8_lossy(&bytes).into_owned();
            bounded_read::decode_text(bytes).or_else(|_| bounded_read::decode_text(lossy.into()))
        });
        let text = text.with_context(|| format!("cannot read {}", shown(&path)))?;
        let mut settings = Self::parse(path, &text);
        if std::env::var_os("INVOCATION_ID").is_some() {
            settings.add_missing(|key| std::env::var(key).ok());
        }
        Ok(settings)
    }

    /// The settings that have a store's name; `None` if there is no such file.
    pub(crate) fn of_store(resource: &str) -> Result<Option<Self>> {
        let exists = Path::new(DIR).join(format!("{resource}.conf")).exists();
        exists.then(|| Self::load(resource)).transpose()
    }

    /// Adds what only a drop-in of the unit sets with `Environment`.
    fn add_missing(&mut self, variable: impl Fn(&str) -> Option<String>) {
        for key in KEYS {
            if let Some(text) = variable(key).filter(|text| !text.is_empty()) {
                let value = Value {
                    text,
                    ..Value::default()
                };
                self.values.entry(key.to_owned()).or_insert(value);
            }
        }
    }

    fn parse(path: PathBuf, text: &str) -> Self {
        let mut scanner = Scanner {
            chars: text.chars().peekable(),
            line: 1,
        };
        let (mut values, mut ignored) = (BTreeMap::new(), Vec::new());
        loop {
            scanner.take_while(char::is_whitespace);
            let line = scanner.line;
            match scanner.chars.peek() {
                None => break,
                Some('#' | ';') => {
                    scanner.rest_of_line();
                    continue;
                }
                Some(_) => {}
            }
            let key = scanner.take_while(|c| c != '=' && c != '\n');
            let key = key.trim_end();
            let value = (scanner.next() == Some('=')).then(|| scanner.value());
            // Other variables are for ssh and hooks.
            let is_variable = key.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
                && !KEYS
                    .iter()
                    .any(|known| strsim::damerau_levenshtein(known, &key.to_uppercase()) <= 1);
            match value {
                Some(value) if KEYS.contains(&key) => {
                    values.insert(key.to_owned(), Value { line, ..value });
                }
                Some(value) if is_variable && !value.runs_on => {}
                _ => ignored.push(format!(
                    "{}:{line}: ignored; write KEY=VALUE with one of {}",
                    shown(&path),
                    KEYS.join(", ")
                )),
            }
        }
        Self {
            path,
            values,
            ignored,
        }
    }

    /// The name of the file without `.conf`.
    pub(crate) fn name(&self) -> String {
        let name = self.path.file_name().unwrap_or_default().to_string_lossy();
        name.strip_suffix(".conf").unwrap_or(&name).to_owned()
    }

    /// `FILE:LINE: KEY`, for messages.
    pub(crate) fn place(&self, key: &str) -> String {
        match self.values.get(key).filter(|value| value.line > 0) {
            Some(value) => format!("{}:{}: {key}", shown(&self.path), value.line),
            None => format!("{}: {key}", shown(&self.path)),
        }
    }

    /// A value that must be set.
    pub(crate) fn required(&self, key: &str) -> Result<&str> {
        let text = self.text(key)?;
        ensure!(!text.is_empty(), "{} is not set", self.place(key));
        Ok(text)
    }

    /// A directory that must be set.
    pub(crate) fn dir(&self, key: &str) -> Result<String> {
        let text = self.required(key)?;
        // Earlier releases took a comment for a part of the name, and may have put snapshots there.
        let comment = self.values.get(key).map_or("", |value| &value.comment);
        let literal = format!("{text}{comment}");
        if !comment.is_empty() && Path::new(&literal).is_dir() {
            return Ok(literal);
        }
        ensure!(
            !text.contains(['\u{a0}', '“', '”', '‘', '’']) || Path::new(text).is_dir(),
            "{} has a typographic quote or a non-breaking space; retype the line",
            self.place(key)
        );
        Ok(text.to_owned())
    }

    /// An optional value, split into words as systemd splits `$KEY` in a command.
    pub(crate) fn words(&self, key: &str) -> Result<Vec<String>> {
        let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
        let mut chars = self.text(key)?.chars();
        while let Some(c) = chars.next() {
            match (c, quote) {
                ('\\', _) => word.get_or_insert_default().extend(chars.next()),
                (_, Some(open)) if c == open => quote = None,
                ('\'' | '"', None) => {
                    word.get_or_insert_default();
                    quote = Some(c);
                }
                ('#', None) if word.is_none() => bail!(
                    "{} has a comment inside its value; put it after the closing quote",
                    self.place(key)
                ),
                (_, None) if c.is_ascii_whitespace() => words.extend(word.take()),
                _ => word.get_or_insert_default().push(c),
            }
        }
        words.extend(word);
        Ok(words)
    }

    fn text(&self, key: &str) -> Result<&str> {
        if let Some((open, _)) = self.values.iter().find(|(_, value)| value.runs_on)
            && (open == key || !self.values.contains_key(key))
        {
            bail!("{} has a quote that is never closed", self.place(open));
        }
        match self.values.get(key) {
            Some(value) if value.text.contains(char::REPLACEMENT_CHARACTER) => Err(anyhow!(
                "{} is not valid UTF-8; save the file as UTF-8",
                self.place(key)
            )),
            value => Ok(value.map_or("", |value| &value.text)),
        }
    }
}

struct Scanner<'a> {
    chars: Peekable<Chars<'a>>,
    line: usize,
}

impl Scanner<'_> {
    fn next(&mut self) -> Option<char> {
        let c = self.chars.next();
        self.line += usize::from(c == Some('\n'));
        c
    }

    fn take_while(&mut self, wanted: impl Fn(char) -> bool) -> String {
        let mut text = String::new();
        while self.chars.peek().is_some_and(|c| wanted(*c)) {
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
            match self.chars.peek().copied() {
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
            match self.chars.peek().copied() {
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    const EXAMPLE: &str = include_str!("../../../debian/backup.conf");

    fn parse(text: &str) -> Settings {
        Settings::parse("r0.conf".into(), text)
    }

    #[test]
    fn trailing_comments_do_not_change_the_parsed_settings() {
        let all = |text: &str| {
            let settings = parse(text);
            assert_eq!(settings.ignored, [""; 0]);
            KEYS.map(|key| settings.text(key).unwrap().to_owned())
        };
        assert_eq!(all(EXAMPLE)[0], "/srv/r0");
        for comment in [" # note", "\t#it's \"x\" = y \\", "  ; note", " "] {
            let text = EXAMPLE.replace('\n', &format!("{comment}\n"));
            assert_eq!(all(&text), all(EXAMPLE), "{comment}");
        }
    }

    #[test]
    fn quoted_values_are_split_into_words_as_by_systemd() {
        for (value, words) in [
            ("a  b", &["a", "b"][..]),
            (" \"a 'b c'\"# note", &["a", "b c"]),
            ("'a \"b c\" \"\"'", &["a", "b c", ""]),
            (
                "--run 'grep \" #\" x; true' # note",
                &["--run", "grep \" #\" x; true"],
            ),
            ("\"--run 'echo \\$a $b \\\"'\"", &["--run", "echo $a $b \""]),
            ("a#b \\\n  c", &["a#b", "c"]),
            ("\"a\n b\"", &["a", "b"]),
            ("\"a b\n", &["a", "b"]),
        ] {
            let settings = parse(&format!("TARGET=old\n TARGET ={value}\n"));
            assert_eq!(settings.words("TARGET").unwrap(), words, "{value}");
        }
    }

    #[test]
    fn settings_file_takes_precedence_over_values_from_a_systemd_drop_in() {
        let mut settings = parse("STORE=/srv/r0\nCONTAINERS=");
        settings.add_missing(|_| Some("web".into()));
        let values = ["STORE", "CONTAINERS", "TARGET"].map(|key| settings.text(key).unwrap());
        assert_eq!(values, ["/srv/r0", "", "web"]);
    }

    #[test]
    fn malformed_setting_fails_with_its_line_and_unknown_lines_are_listed() {
        for text in ["\nTARGET=\"--to x # note\"", "\nPOLICY=\"14d\nTARGET=x\n"] {
            let error = parse(text).words("TARGET").unwrap_err().to_string();
            assert!(error.starts_with("r0.conf:2: "), "{error}");
        }
        let ignored = parse("TZ=UTC\nexport STORE=/x\ncontainers=web\nweb db\nTRAGET=x").ignored;
        assert_eq!(ignored.len(), 4, "{ignored:?}");
    }

    #[test]
    fn trailing_comment_stays_in_the_path_if_that_directory_exists() {
        let dir = tempfile::tempdir().unwrap();
        let literal = format!("{}/snapshots # hourly", dir.path().display());
        let settings = parse(&format!("SNAPSHOTS={literal}"));
        assert!(settings.dir("SNAPSHOTS").unwrap().ends_with("/snapshots"));
        std::fs::create_dir(&literal).unwrap();
        assert_eq!(settings.dir("SNAPSHOTS").unwrap(), literal);
    }
}
