//! Keeps secrets in configured command lines out of messages.
//!
//! A command line can hold a secret in any argument, so [`command_line`] shows only the arguments that are known to be
//! harmless. A [`Redactor`] removes the others from the output of the program that received them.

use std::fmt;

/// What is shown in place of a secret.
pub const MASK: &str = "***";

/// Formats a configured command for messages: the program, option names, fence actions and `{node}`
/// are shown.
///
/// ```
/// let argv = ["/usr/sbin/power", "off", "{node}", "--password=x", "-px", "-p", "x"];
/// assert_eq!(
///     node_ops::mask::command_line(&argv),
///     "/usr/sbin/power off {node} --password=*** *** -p ***"
/// );
/// ```
pub fn command_line(argv: &[impl AsRef<str>]) -> String {
    masked_arguments(argv).join(" ")
}

/// The words of [`command_line`].
pub fn masked_arguments(argv: &[impl AsRef<str>]) -> Vec<String> {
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

/// Removes known secrets from the output of a program, which may echo its arguments or its input.
#[derive(Clone, Default)]
pub struct Redactor(Vec<String>);

impl fmt::Debug for Redactor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Redactor({MASK})")
    }
}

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
    pub fn add(&mut self, secret: &str) {
        let escaped = crate::shown(secret).to_string();
        self.0.extend([secret.to_owned(), escaped]);
    }

    /// Covers a value that may be a secret, unless it is so short that masking it would garble the
    /// output.
    pub fn add_candidate(&mut self, value: &str) {
        for part in value.split("{node}").filter(|part| part.len() > 3) {
            self.add(part);
        }
    }

    /// Masks the secrets in a text, such as [`Ran::said`](crate::program::Ran::said).
    #[must_use]
    pub fn redact(&self, text: &str) -> String {
        const CUT: &str = "...";
        // Marked first and replaced afterwards, because secrets can overlap.
        let mut hidden = vec![false; text.len()];
        for secret in &self.0 {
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
