//! Keeps an operator's free text on one line, so that it cannot pass for another line of output.
//! Stored records need it too, because earlier releases kept line breaks.

use serde::{Deserialize, Deserializer};

/// Replaces line breaks with spaces. Other control characters are escaped on output.
pub fn one_line(text: &str) -> String {
    text.replace(['\n', '\r'], " ")
}

/// Deserializes a text, and applies [`one_line`] to it.
pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    String::deserialize(from).map(|text| one_line(&text))
}

pub(crate) fn deserialize_optional<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<String>, D::Error> {
    Ok(Option::<String>::deserialize(from)?
        .as_deref()
        .map(one_line))
}
