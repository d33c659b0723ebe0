//! The result of a program.

use std::process::ExitStatus;

/// The result of a program: exit status and output.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Output {
    /// Exit code or signal.
    pub status: ExitStatus,
    /// Standard output, without parts that were already read.
    pub stdout: Vec<u8>,
    /// Standard error, without parts that were already read.
    pub stderr: Vec<u8>,
}

impl Output {
    /// Returns standard output as text, invalid UTF-8 replaced.
    #[must_use]
    pub fn stdout_text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }

    /// Returns standard error as text, invalid UTF-8 replaced.
    #[must_use]
    pub fn stderr_text(&self) -> String {
        String::from_utf8_lossy(&self.stderr).into_owned()
    }
}
