//! The readers.

use std::fs::File;
use std::io::{self, BufRead, Read};
use std::path::Path;

use crate::limit::Limit;

/// The first buffer for input of unknown size, such as a file of `/proc`.
const FIRST_BUFFER: usize = 4096;

/// [`std::fs::read`] with a limit. An oversized regular file is refused without reading it.
///
/// # Errors
///
/// The system's error, or that of [`Limit::check`].
pub fn read(path: impl AsRef<Path>, limit: Limit) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let size = file.metadata()?.len();
    limit.check(size)?;
    let known = usize::try_from(size).ok().filter(|size| *size > 0);
    read_with_capacity(file, limit, known.unwrap_or(FIRST_BUFFER))
}

/// [`std::fs::read_to_string`] with a limit. The text is not changed.
///
/// # Errors
///
/// As [`read`], and [`io::ErrorKind::InvalidData`] if the file is not UTF-8.
pub fn read_to_string(path: impl AsRef<Path>, limit: Limit) -> io::Result<String> {
    String::from_utf8(read(path, limit)?).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = valid.split(|byte| *byte == b'\n').count();
        let message = format!("the file contains invalid UTF-8 in line {line}; save it as UTF-8");
        io::Error::new(io::ErrorKind::InvalidData, message)
    })
}

/// Reads a stream to its end, consuming at most one byte more than the limit.
///
/// # Errors
///
/// The reader's error, or that of [`Limit::check`].
pub fn read_from(reader: impl Read, limit: Limit) -> io::Result<Vec<u8>> {
    read_with_capacity(reader, limit, FIRST_BUFFER)
}

/// Reads one line, including its `\n` if it has one. Returns `None` at the end of the stream.
///
/// # Errors
///
/// The reader's error, or that of [`Limit::check`]. The rest of an oversized line stays unread:
/// close the stream.
pub fn read_line(reader: &mut impl BufRead, limit: Limit) -> io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    let length = reader
        .take(limit.bytes().saturating_add(1))
        .read_until(b'\n', &mut line)?;
    limit.check(length as u64)?;
    Ok((length > 0).then_some(line))
}

/// Reads a stream to its end and discards what exceeds the limit. This suits the diagnostics of a
/// child process, which must not block on a full pipe. A read error ends the stream.
pub fn drain(mut reader: impl Read, limit: Limit) -> Vec<u8> {
    let mut kept = Vec::new();
    let _ = (reader.by_ref().take(limit.bytes()).read_to_end(&mut kept))
        .and_then(|_| io::copy(&mut reader, &mut io::sink()));
    kept
}

fn read_with_capacity(reader: impl Read, limit: Limit, capacity: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(capacity);
    let length = reader
        .take(limit.bytes().saturating_add(1))
        .read_to_end(&mut bytes)?;
    limit.check(length as u64)?;
    Ok(bytes)
}
