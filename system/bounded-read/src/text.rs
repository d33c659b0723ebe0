//! Decodes text files as editors save them.

use std::io;

/// Decodes UTF-8, or UTF-16 with a byte order mark. Removes the mark, and turns CRLF and CR line
/// ends into LF.
///
/// # Errors
///
/// [`io::ErrorKind::InvalidData`] for another encoding, with a message that says so.
pub fn decode_text(bytes: Vec<u8>) -> io::Result<String> {
    let mut text = match bytes.as_slice() {
        [0xff, 0xfe, ..] => utf16(&bytes, u16::from_le_bytes)?,
        [0xfe, 0xff, ..] => utf16(&bytes, u16::from_be_bytes)?,
        _ => utf8(bytes)?,
    };
    if text.contains('\0') {
        return Err(invalid("NUL bytes: binary data, UTF-16 or UTF-32"));
    }
    let marks = text.len() - text.trim_start_matches('\u{feff}').len();
    text.drain(..marks);
    if text.contains('\r') {
        text = text.replace("\r\n", "\n").replace('\r', "\n");
    }
    Ok(text)
}

pub(crate) fn utf8(bytes: Vec<u8>) -> io::Result<String> {
    String::from_utf8(bytes).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = valid.split(|byte| *byte == b'\n').count();
        invalid(&format!("invalid UTF-8 in line {line}"))
    })
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> io::Result<String> {
    let (pairs, rest) = bytes.as_chunks();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    text.ok()
        .filter(|_| rest.is_empty())
        .ok_or_else(|| invalid("invalid UTF-16"))
}

fn invalid(found: &str) -> io::Error {
    let message = format!("the file contains {found}; save it as UTF-8");
    io::Error::new(io::ErrorKind::InvalidData, message)
}
