//! Shortens input that a message quotes.

use std::borrow::Cow;

/// How many characters are kept at each end.
const KEPT: usize = 400;

/// Replaces the middle of a text of more than 800 characters with `[...]`.
pub fn excerpt(text: &str) -> Cow<'_, str> {
    let mut offsets = text.char_indices().map(|(offset, _)| offset);
    match (offsets.nth(KEPT), offsets.nth_back(KEPT - 1)) {
        (Some(head), Some(tail)) => format!("{}[...]{}", &text[..head], &text[tail..]).into(),
        _ => text.into(),
    }
}
