//! Values that must not appear in any output or record.
//!
//! A password that is read from a file is a [`Secret`]. A configured command line can hold one in
//! any argument, so [`command_line`] shows only the arguments that are known to be harmless. A
//! [`Redactor`] removes both from the output of the program that received them.
//! [`Withheld`] does the same for logs and the values that were masked in configuration files.

mod channel;
#[cfg(any(test, feature = "host"))]
mod file;
mod withheld;

use std::fmt;
use std::ops::Range;

use node_ops::mask;
pub(crate) use node_ops::mask::masked_arguments;

pub use channel::{Channel, nonce};
pub use withheld::Withheld;

/// What is shown in place of a secret.
pub const MASK: &str = mask::MASK;

/// A password or token. It has no `Display` and no `Serialize`, and `Debug` prints [`MASK`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Secret(String);

impl Secret {
    /// Wraps a value.
    pub fn new(value: impl Into<String>) -> Self {
        Secret(value.into())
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
///     ha_core::secret::command_line(&argv),
///     "/usr/sbin/power off {node} --password=*** *** -p ***"
/// );
/// ```
pub fn command_line(argv: &[impl AsRef<str>]) -> String {
    mask::command_line(argv)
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
pub struct Redactor(mask::Redactor);

impl Redactor {
    /// Covers the arguments that [`command_line`] hides, and the option values inside them.
    pub fn for_command(argv: &[impl AsRef<str>]) -> Self {
        Self(mask::Redactor::for_command(argv))
    }

    /// Covers another command, as [`Redactor::for_command`] does.
    pub fn add_command(&mut self, argv: &[impl AsRef<str>]) {
        self.0.add_command(argv);
    }

    /// Covers one more secret.
    pub fn add(&mut self, secret: &Secret) {
        self.0.add(secret.expose());
    }

    /// Covers a value that may be a secret, unless it is so short that masking it would garble the
    /// output.
    pub fn add_candidate(&mut self, value: &str) {
        self.0.add_candidate(value);
    }

    /// Masks the secrets in a text, such as [`node_ops::program::Ran::said`].
    #[must_use]
    pub fn redact(&self, text: &str) -> String {
        self.0.redact(text)
    }
}

#[cfg(test)]
mod tests;
