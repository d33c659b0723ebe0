//! Makes text safe for a remote shell and for `authorized_keys`.

use ha_failover::Result;

use crate::base::error::failed;

/// Quotes a word for the remote shell.
pub(crate) fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// The type and data of a public key, without anything that could add options or lines.
pub(crate) fn bare_key(line: &str) -> Result<String> {
    let words: Vec<_> = line.split_whitespace().take(2).collect();
    let valid = words.len() == 2
        && words
            .concat()
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "+/=-@.".contains(c));
    valid
        .then(|| words.join(" "))
        .ok_or_else(|| failed("invalid ssh public key"))
}
