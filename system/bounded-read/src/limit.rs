//! The size limit for each kind of input.

use std::{fmt, io};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// The largest accepted size of one kind of input. Displayed as that size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    subject: &'static str,
    bytes: u64,
}

impl Limit {
    /// A file that an administrator edits.
    pub const CONFIG: Self = Self::new("a configuration file", 16 * MIB);
    /// A key, a certificate bundle or a token.
    pub const CREDENTIAL: Self = Self::new("a key or certificate file", 4 * MIB);
    /// A file in which a program keeps its state.
    pub const STATE: Self = Self::new("a state file", 16 * MIB);
    /// A file that grows until it is rotated.
    pub const LOG: Self = Self::new("a log file", 64 * MIB);
    /// A file of `/proc` or `/sys`, a kernel module or a module index.
    pub const KERNEL: Self = Self::new("a kernel file", 256 * MIB);
    /// What a child process prints.
    pub const OUTPUT: Self = Self::new("a program's output", 64 * MIB);
    /// A request on a local socket, or an answer at a prompt.
    pub const REQUEST: Self = Self::new("a request", MIB);
    /// A message between programs, which may describe a whole cluster.
    pub const MESSAGE: Self = Self::new("a message", 64 * MIB);

    /// A limit for another kind of input. `subject` completes "the limit for ...".
    pub const fn new(subject: &'static str, bytes: u64) -> Self {
        Self { subject, bytes }
    }

    /// The kind of input, with its article.
    pub const fn subject(self) -> &'static str {
        self.subject
    }

    /// The largest accepted size.
    pub const fn bytes(self) -> u64 {
        self.bytes
    }

    /// Checks a size in bytes.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::FileTooLarge`], with a message that states the limit.
    pub fn check(self, size: u64) -> io::Result<()> {
        if size <= self.bytes {
            return Ok(());
        }
        let message = format!("larger than {self}, the limit for {}", self.subject);
        Err(io::Error::new(io::ErrorKind::FileTooLarge, message))
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.bytes {
            bytes if bytes.is_multiple_of(MIB) => write!(f, "{} MiB", bytes / MIB),
            bytes if bytes.is_multiple_of(KIB) => write!(f, "{} KiB", bytes / KIB),
            bytes => write!(f, "{bytes} bytes"),
        }
    }
}
