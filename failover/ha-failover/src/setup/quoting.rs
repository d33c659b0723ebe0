//! Quotes the strings of a draft.

use toml::Value;

/// As TOML writes a string.
pub(super) fn quoted(text: &str) -> String {
    Value::from(text).to_string()
}
