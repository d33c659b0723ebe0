//! Frames data of unknown length, so that more can follow it on the same connection.

use std::io::{self, Read, Write};

const PIECE: usize = 256 << 10;

/// Writes `stream` in pieces that each begin with their length. An empty piece ends it.
pub(crate) fn write_pieces(mut stream: impl Read, output: &mut dyn Write) -> io::Result<u64> {
    let (mut piece, mut total) = (vec![0; PIECE], 0);
    loop {
        let length = stream.read(&mut piece)?;
        output.write_all(&(length as u64).to_le_bytes())?;
        output.write_all(&piece[..length])?;
        total += length as u64;
        if length == 0 {
            return Ok(total);
        }
    }
}

/// Reads what [`write_pieces`] has written, and no further.
pub(crate) struct Pieces<R> {
    input: R,
    /// What is left of the current piece; `None` after the last.
    left: Option<u64>,
}

impl<R> Pieces<R> {
    pub(crate) fn new(input: R) -> Self {
        Self {
            input,
            left: Some(0),
        }
    }
}

impl<R: Read> Read for Pieces<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.left == Some(0) {
            let mut length = [0; 8];
            self.input.read_exact(&mut length)?;
            self.left = Some(u64::from_le_bytes(length)).filter(|length| *length > 0);
        }
        let Some(left) = self.left.as_mut().filter(|_| !buffer.is_empty()) else {
            return Ok(0);
        };
        match (&mut self.input).take(*left).read(buffer)? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            read => {
                *left -= read as u64;
                Ok(read)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn chunked_stream_is_read_exactly_to_its_last_chunk_and_truncation_is_an_error() {
        let mut wire = Vec::new();
        write_pieces((&b"abc"[..]).chain(&b"de"[..]), &mut wire).unwrap();
        let length = wire.len();
        wire.extend(b"next");
        let mut input = &wire[..];
        assert_eq!(
            io::read_to_string(Pieces::new(&mut input)).unwrap(),
            "abcde"
        );
        assert_eq!(input, b"next");
        for end in 0..length {
            assert!(
                io::read_to_string(Pieces::new(&wire[..end])).is_err(),
                "{end}"
            );
        }
    }
}
