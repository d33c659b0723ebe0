//! Reads the settings of scheduled backups.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use bounded_read::Limit;
use ha_admin::backup_settings::{self, Value};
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
    /// Each with its line, or 0 if it is from the environment.
    values: BTreeMap<String, (usize, Value)>,
    /// Descriptions of the lines that have no effect.
    pub(crate) ignored: Vec<String>,
}

impl Settings {
    /// Reads `/etc/ha-failover/backup/NAME.conf`, or a path with a slash.
    pub(crate) fn load(name: &str) -> Result<Self> {
        let path = match name.contains('/') {
            true => PathBuf::from(name),
            false => Path::new(DIR).join(format!("{name}.conf")),
        };
        let bytes = bounded_read::read(&path, Limit::CONFIG)
            .with_context(|| format!("cannot read {}", shown(&path)))?;
        let text = backup_settings::decode(&bytes);
        ensure!(
            !text.contains('\0'),
            "{} contains NUL bytes; save it as UTF-8",
            shown(&path)
        );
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
                let mut value = Value::default();
                value.text = text;
                self.values.entry(key.to_owned()).or_insert((0, value));
            }
        }
    }

    fn parse(path: PathBuf, text: &str) -> Self {
        let (mut values, mut ignored) = (BTreeMap::new(), Vec::new());
        for assignment in backup_settings::assignments(text) {
            let (line, key) = (assignment.line, assignment.key.as_str());
            // Other variables are for ssh and hooks.
            let is_variable = key.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
                && !KEYS
                    .iter()
                    .any(|known| strsim::damerau_levenshtein(known, &key.to_uppercase()) <= 1);
            match assignment.value {
                Some(value) if KEYS.contains(&key) => {
                    values.insert(key.to_owned(), (line, value));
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
        match self.values.get(key).filter(|(line, _)| *line > 0) {
            Some((line, _)) => format!("{}:{line}: {key}", shown(&self.path)),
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
        let comment = self.values.get(key).map_or("", |(_, value)| &value.comment);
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
        backup_settings::words(self.text(key)?).with_context(|| {
            format!(
                "{} has a comment inside its value; put it after the closing quote",
                self.place(key)
            )
        })
    }

    fn text(&self, key: &str) -> Result<&str> {
        if let Some((open, _)) = self.values.iter().find(|(_, (_, value))| value.runs_on)
            && (open == key || !self.values.contains_key(key))
        {
            bail!("{} has a quote that is never closed", self.place(open));
        }
        match self.values.get(key).map(|(_, value)| value) {
            Some(value) if value.text.contains(char::REPLACEMENT_CHARACTER) => Err(anyhow!(
                "{} is not valid UTF-8; save the file as UTF-8",
                self.place(key)
            )),
            value => Ok(value.map_or("", |value| &value.text)),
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
