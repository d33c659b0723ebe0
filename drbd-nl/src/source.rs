//! Lets the type `Drbd` stand for the kernel and for a simulated one alike.

use crate::dialect::Release;
use crate::model::Sectors;
use crate::socket::{Connector, Deadline, Received, Socket, Transport};
#[cfg(feature = "testing")]
use crate::testing::{FakeNode, FakeSocket};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

/// Where a handle gets its sockets.
#[derive(Debug)]
pub(crate) enum Source<C: Connector> {
    Given(C),
    /// The function gives the node's sockets the type of the connector's.
    #[cfg(feature = "testing")]
    Simulated(FakeNode, fn(FakeSocket) -> C::Transport),
}

impl<C: Connector> Connector for Source<C> {
    type Transport = C::Transport;

    fn open(&self) -> io::Result<C::Transport> {
        match self {
            Self::Given(connector) => connector.open(),
            #[cfg(feature = "testing")]
            Self::Simulated(node, wrap) => node.open().map(wrap),
        }
    }

    fn open_member(&self, groups: &[u32]) -> io::Result<C::Transport> {
        match self {
            Self::Given(connector) => connector.open_member(groups),
            #[cfg(feature = "testing")]
            Self::Simulated(node, wrap) => node.open_member(groups).map(wrap),
        }
    }

    fn release(&self) -> Option<Release> {
        match self {
            Self::Given(connector) => connector.release(),
            #[cfg(feature = "testing")]
            Self::Simulated(node, _) => node.release(),
        }
    }
}

/// The socket of a [`Drbd`](crate::Drbd) without a type argument.
#[derive(Debug)]
#[non_exhaustive]
#[allow(clippy::large_enum_variant, reason = "the large one is the real one")]
pub enum Endpoint {
    /// To the kernel.
    Kernel(Socket),
    /// To a simulated kernel.
    #[cfg(feature = "testing")]
    Simulated(FakeSocket),
}

macro_rules! on_socket {
    ($endpoint:expr, $socket:ident => $call:expr) => {
        match $endpoint {
            Endpoint::Kernel($socket) => $call,
            #[cfg(feature = "testing")]
            Endpoint::Simulated($socket) => $call,
        }
    };
}

impl Transport for Endpoint {
    fn send(&mut self, datagram: &[u8]) -> io::Result<()> {
        on_socket!(self, it => it.send(datagram))
    }

    fn receive(&mut self, buffer: &mut Vec<u8>, deadline: Deadline) -> io::Result<Received> {
        on_socket!(self, it => it.receive(buffer, deadline))
    }

    fn join(&mut self, group: u32) -> io::Result<()> {
        on_socket!(self, it => it.join(group))
    }

    fn leave(&mut self, group: u32) -> io::Result<()> {
        on_socket!(self, it => it.leave(group))
    }

    fn is_drained(&self) -> bool {
        on_socket!(self, it => it.is_drained())
    }

    fn core_release(&self) -> Option<Release> {
        on_socket!(self, it => it.core_release())
    }

    fn disk_size(&self, path: &Path) -> Option<Sectors> {
        on_socket!(self, it => it.disk_size(path))
    }

    fn port(&self) -> u32 {
        on_socket!(self, it => it.port())
    }

    fn set_receive_buffer(&mut self, bytes: usize) {
        on_socket!(self, it => it.set_receive_buffer(bytes));
    }

    fn share(&self) -> Option<Box<dyn Transport + Send>> {
        on_socket!(self, it => it.share())
    }
}

impl AsFd for Endpoint {
    fn as_fd(&self) -> BorrowedFd<'_> {
        on_socket!(self, it => it.as_fd())
    }
}
