//! The interface between the peer protocol and the byte stream that carries it.

use std::fmt;
use std::io::{Read, Write};
use std::process::Child;

use crate::base::error::Result;

/// Connects to another node.
pub trait Peer: Send + Sync {
    /// The node's name in the placement.
    fn node(&self) -> &str;

    /// Opens the connection.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Peer`] when the connection cannot be started. A node that does not answer is noticed later.
    fn connect(&self) -> Result<Line>;

    /// A resource, and a container that moves with it although the placement does not have it.
    fn guest(&self) -> Option<(String, String)> {
        None
    }
}

/// An open connection to another node.
pub struct Line {
    /// Its output.
    pub from: Box<dyn Read + Send>,
    /// Its input.
    pub to: Box<dyn Write + Send>,
    /// Error messages of the connection; read after it has ended.
    pub complaints: Option<Box<dyn Read + Send>>,
    /// The program that keeps the connection open; killed with it.
    pub program: Option<Child>,
}

impl Line {
    /// Creates a connection from its two halves. Dropping `to` must signal end of file to the peer.
    pub fn new(from: impl Read + Send + 'static, to: impl Write + Send + 'static) -> Self {
        Line {
            from: Box::new(from),
            to: Box::new(to),
            complaints: None,
            program: None,
        }
    }
}

impl fmt::Debug for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Line").finish_non_exhaustive()
    }
}
