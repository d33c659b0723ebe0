//! The interface between the peer protocol and the byte stream that carries it.

use std::fmt;
use std::io::{Read, Write};
use std::process::Child;

use ha_core::error::Result;

/// A transport to one node. See [`Cluster::with_transport`](crate::Cluster::with_transport).
pub trait Peer: Send + Sync {
    /// The node's name in the placement.
    fn node(&self) -> &str;

    /// Opens the connection.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Peer`](crate::ErrorKind::Peer) if the connection cannot be opened. An
    /// unresponsive node is detected later, by the handshake.
    fn connect(&self) -> Result<Line>;

    /// The resource and name of a [guest container](crate::Cluster::hosting) to announce to the
    /// node.
    fn guest(&self) -> Option<(String, String)> {
        None
    }
}

/// An open connection to another node.
pub struct Line {
    /// The bytes from the node.
    pub from: Box<dyn Read + Send>,
    /// The bytes to the node.
    pub to: Box<dyn Write + Send>,
    /// The transport's diagnostics, quoted in the error if the connection fails.
    pub complaints: Option<Box<dyn Read + Send>>,
    /// The transport's process, which is killed when the connection is closed.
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
