//! Decodes text files as editors save them.

use std::io;
use std::path::Path;

use crate::{Limit, read};

/// Reads a file that a person has saved, decodes it with [`decode_text`], and turns CRLF into LF.
///
/// # Errors
///
/// As [`read()`] and [`decode_text`]; [`io::ErrorKind::InvalidData`] also if the text contains NUL.
pub fn read_text(path: impl AsRef<Path>, limit: Limit) -> io::Result<String> {
    let text = decode_text(read(path, limit)?)?;
    // A parser in C would end there, and drop the rest without an error.
    if text.contains('\0') {
        let message = "the file contains NUL bytes; save it as UTF-8";
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    Ok(text.replace("\r\n", "\n"))
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, and removes the mark. Line ends stay as they are.
///
/// # Errors
///
/// [`io::ErrorKind::InvalidData`] if the bytes are invalid in that encoding, with a message that names it.
pub fn decode_text(bytes: Vec<u8>) -> io::Result<String> {
    match encoding_rs::UTF_8.decode(&bytes) {
        (text, _, false) => Ok(text.into_owned()),
        (_, encoding, true) => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!(
                "the file contains invalid {}; save it as UTF-8",
                encoding.name()
            ),
        )),
    }
}
