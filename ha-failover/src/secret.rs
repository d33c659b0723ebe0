//! Values that must not appear in any output or record.
//!
//! A password that is read from a file is a [`Secret`]. A configured command line can hold one in
//! any argument, so [`command_line`] shows only the arguments that are known to be harmless. A
//! [`Redactor`] removes both from the output of the program that received them.
//! [`Withheld`] does the same for logs and the values that were masked in configuration files.

mod withheld;

use std::fmt;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use bounded_read::Limit;

pub use withheld::Withheld;

/// What is shown in place of a secret.
pub const MASK: &str = "***";

const PASSWORD_FILE: Limit = Limit::new("a password file", 16 << 10);

/// A password or token. It has no `Display` and no `Serialize`, and `Debug` prints [`MASK`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Secret(String);

impl Secret {
    /// Wraps a value.
    pub fn new(value: impl Into<String>) -> Self {
        Secret(value.into())
    }

    /// Reads a file that holds one line. A byte order mark and surrounding white space are ignored.
    ///
    /// # Errors
    ///
    /// The system's error, or [`io::ErrorKind::InvalidData`] if it is not a regular file with one
    /// line of text of at most 16 KiB. The error never quotes the content.
    pub fn read(path: &Path) -> io::Result<Self> {
        let invalid = |why: &str| io::Error::new(io::ErrorKind::InvalidData, why);
        // Opening a FIFO would block.
        let file = File::options()
            .read(true)
            .custom_flags(libc::O_NONBLOCK)
            .open(path)?;
        if !file.metadata()?.is_file() {
            return Err(invalid("it is not a regular file"));
        }
        let text = bounded_read::read_from(file, PASSWORD_FILE)
            .and_then(bounded_read::decode_text)
            .map_err(|e| match e.kind() {
                io::ErrorKind::FileTooLarge => invalid(&e.to_string()),
                _ => e,
            })?;
        match text.trim() {
            "" => Err(invalid("it is empty")),
            line if line.contains('\n') => Err(invalid("it has more than one line")),
            line => Ok(Secret::new(line)),
        }
    }

    /// Returns the value, for the program or protocol that needs it.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(MASK)
    }
}

/// Formats a configured command for messages: the program, option names, fence actions and `{node}`
/// are shown.
///
/// ```
/// let argv = ["/usr/sbin/power", "off", "{node}", "--password=x", "-px", "-p", "x"];
/// assert_eq!(
///     ha_failover::secret::command_line(&argv),
///     "/usr/sbin/power off {node} --password=*** *** -p ***"
/// );
/// ```
pub fn command_line(argv: &[impl AsRef<str>]) -> String {
    masked_arguments(argv).join(" ")
}

pub(crate) fn masked_arguments(argv: &[impl AsRef<str>]) -> Vec<String> {
    let mut argv = argv.iter().map(AsRef::as_ref);
    let program = argv.next().map(|program| match program.split_once(' ') {
        // A whole command line that was written as one string.
        Some((program, _)) => format!("{program} {MASK}"),
        None => program.to_owned(),
    });
    program
        .into_iter()
        .chain(argv.map(masked_argument))
        .collect()
}

fn masked_argument(argument: &str) -> String {
    let harmless = |word| matches!(word, "{node}" | "status" | "off");
    match argument.split_once('=') {
        None if harmless(argument) || is_option(argument) => argument.to_owned(),
        Some((name, value)) if is_option(name) => {
            format!("{name}={}", if harmless(value) { value } else { MASK })
        }
        _ => MASK.to_owned(),
    }
}

/// Whether a word is an option name without a value: `-x` or `--long-name`.
fn is_option(word: &str) -> bool {
    match word.as_bytes() {
        [b'-', b'-', name @ ..] => name.iter().all(|b| b.is_ascii_lowercase() || *b == b'-'),
        [b'-', letter] => letter.is_ascii_alphabetic(),
        _ => false,
    }
}

/// Formats a URL without its user and password.
#[must_use]
pub fn url(url: &str) -> String {
    let Some((login, host)) = url.rsplit_once('@') else {
        return url.to_owned();
    };
    match login.split_once("://") {
        Some((scheme, _)) => format!("{scheme}://{MASK}@{host}"),
        None => format!("{MASK}@{host}"),
    }
}

/// Removes the value that serde quotes when it has the wrong type:
/// `invalid type: string "x", expected a sequence`. The result is one short line, whatever else it quotes.
pub(crate) fn without_found_value(message: &str) -> String {
    let shortened = || {
        let (found, expected) = message.rsplit_once(", expected ")?;
        let (kind, _) = found.strip_prefix("invalid ")?.split_once(['"', '`'])?;
        Some(format!("invalid {}, expected {expected}", kind.trim_end()))
    };
    let message = shortened().unwrap_or_else(|| message.to_owned());
    node_ops::shown(&*bounded_read::excerpt(&message)).to_string()
}

/// Formats an error in the TOML document `text` with its position, and without quoting the line.
#[must_use]
pub fn syntax_error(text: &str, at: Option<Range<usize>>, message: &str) -> String {
    let before = text.get(..at.map_or(0, |at| at.start)).unwrap_or(text);
    let line = before.matches('\n').count() + 1;
    let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
    format!(
        "line {line}, column {column}: {}{}",
        without_found_value(message),
        pasted_text(text, before.len())
    )
}

/// Names what copying from a web page may have left in the line of a syntax error, as the end of a
/// message.
pub(crate) fn pasted_text(text: &str, at: usize) -> &'static str {
    let start = text
        .get(..at)
        .and_then(|before| before.rfind('\n'))
        .map_or(0, |i| i + 1);
    let line = text[start..].split(['\n', '#']).next().unwrap_or_default();
    if line.contains(|c: char| c.is_whitespace() && !c.is_ascii()) {
        " (the line has a non-breaking or other special space; use a plain one)"
    } else if line.contains(|c| ('\u{2018}'..='\u{201e}').contains(&c)) {
        " (the line has typographic quotes; use plain ones)"
    } else if line.starts_with("```") {
        " (the line is a Markdown code fence; delete it)"
    } else {
        ""
    }
}

/// Removes known secrets from the output of a program, which may echo its arguments or its input.
#[derive(Clone, Debug, Default)]
pub struct Redactor(Vec<Secret>);

impl Redactor {
    /// Covers the arguments that [`command_line`] hides, and the option values inside them.
    pub fn for_command(argv: &[impl AsRef<str>]) -> Self {
        let mut redactor = Redactor::default();
        let arguments = argv.iter().skip(1).map(AsRef::as_ref);
        for argument in arguments.filter(|a| masked_argument(a) != *a) {
            redactor.add_candidate(argument);
            redactor.add_candidate(argument.split_once('=').map_or("", |(_, value)| value));
            // The argument may be a shell script.
            let mut previous = "";
            for word in argument.split_whitespace() {
                let value = match word.split_once('=') {
                    _ if is_option(word) => "",
                    Some((_, value)) => value,
                    None if word.starts_with('-') => word.get(2..).unwrap_or_default(),
                    None if is_option(previous) || word.contains("://") => word,
                    None if matches!(previous, "Bearer" | "Basic") => word,
                    None => "",
                };
                redactor.add_candidate(value.trim_matches(['"', '\'', ';']));
                previous = word;
            }
        }
        redactor
    }

    /// Covers another command, as [`Redactor::for_command`] does.
    pub fn add_command(&mut self, argv: &[impl AsRef<str>]) {
        self.0.extend(Self::for_command(argv).0);
    }

    /// Covers one more secret.
    pub fn add(&mut self, secret: &Secret) {
        let escaped = node_ops::shown(secret.expose()).to_string();
        self.0.extend([secret.clone(), Secret(escaped)]);
    }

    /// Covers a value that may be a secret, unless it is so short that masking it would garble the
    /// output.
    pub fn add_candidate(&mut self, value: &str) {
        for part in value.split("{node}").filter(|part| part.len() > 3) {
            self.add(&Secret::new(part));
        }
    }

    /// Masks the secrets in a text, such as [`node_ops::program::Ran::said`].
    #[must_use]
    pub fn redact(&self, text: &str) -> String {
        const CUT: &str = "...";
        // Marked first and replaced afterwards, because secrets can overlap.
        let mut hidden = vec![false; text.len()];
        for Secret(secret) in &self.0 {
            for (at, _) in text.match_indices(secret.as_str()) {
                hidden[at..at + secret.len()].fill(true);
            }
            // Truncated output may begin in the middle of a secret.
            let mut tails = secret.char_indices().map(|(at, _)| &secret[at..]);
            if let Some(rest) = text.strip_prefix(CUT)
                && let Some(tail) = tails.find(|tail| rest.starts_with(tail))
            {
                hidden[CUT.len()..][..tail.len()].fill(true);
            }
        }
        let mut redacted = String::new();
        for (at, c) in text.char_indices() {
            if !hidden[at] {
                redacted.push(c);
            } else if at == 0 || !hidden[at - 1] {
                redacted.push_str(MASK);
            }
        }
        redacted
    }
}

#[cfg(test)]
mod tests;
