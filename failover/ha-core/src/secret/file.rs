//! Reads a password file.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use bounded_read::Limit;

use super::Secret;

pub(super) const PASSWORD_FILE: Limit = Limit::new("a password file", 16 << 10);

impl Secret {
    /// Reads a file that holds one line. A byte order mark and surrounding white space are ignored.
    ///
    /// # Errors
    ///
    /// The system's error, or [`io::ErrorKind::InvalidData`] if it is not a regular file with one
    /// line of text of at most 16 KiB. The error never quotes the content.
    pub fn read(path: &Path) -> io::Result<Self> {
        let invalid = |why: &str| io::Error::new(io::ErrorKind::InvalidData, why);
        // Opening a FIFO would block.
        let file = File::options()
            .read(true)
            .custom_flags(libc::O_NONBLOCK)
            .open(path)?;
        if !file.metadata()?.is_file() {
            return Err(invalid("it is not a regular file"));
        }
        let text = bounded_read::read_from(file, PASSWORD_FILE)
            .and_then(bounded_read::decode_text)
            .map_err(|e| match e.kind() {
                io::ErrorKind::FileTooLarge => invalid(&e.to_string()),
                _ => e,
            })?;
        match text.trim() {
            "" => Err(invalid("it is empty")),
            line if line.contains('\0') => Err(invalid("it contains NUL bytes; save it as UTF-8")),
            line if line.contains(['\n', '\r']) => Err(invalid("it has more than one line")),
            line => Ok(Secret::new(line)),
        }
    }
}
