//! The socket of a simulated node. Its descriptor is real, so that it can be
//! polled.

use super::FakeCluster;
use super::queue::{Item, Shared};
use crate::socket::{Datagram, Deadline, Received, Transport};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Arc, PoisonError};

/// A socket to the kernel of a [`FakeNode`](super::FakeNode).
#[derive(Debug)]
pub struct FakeSocket {
    cluster: FakeCluster,
    node: usize,
    port: u32,
    shared: Arc<Shared>,
}

impl FakeSocket {
    pub(super) fn new(
        cluster: FakeCluster,
        node: usize,
        port: u32,
        shared: Arc<Shared>,
    ) -> io::Result<Self> {
        Ok(Self {
            cluster,
            node,
            port,
            shared,
        })
    }
}

impl Transport for FakeSocket {
    fn send(&mut self, datagram: &[u8]) -> io::Result<()> {
        let delay = self.cluster.lock().delay(self.node, datagram);
        // As in the kernel, the request is carried out in this call.
        std::thread::sleep(delay);
        let answers = self.cluster.lock().request(self.node, self.port, datagram);
        for answer in answers {
            self.shared.push(Item::Datagram(answer));
        }
        Ok(())
    }

    fn receive(&mut self, buffer: &mut Vec<u8>, deadline: Deadline) -> io::Result<Received> {
        Ok(match self.shared.pop(deadline) {
            Some(Item::Datagram(datagram)) => {
                *buffer = datagram;
                Received::Datagram(Datagram {
                    sender: 0,
                    truncated: false,
                })
            }
            Some(Item::Overrun) => Received::Overrun,
            None => Received::TimedOut,
        })
    }

    fn join(&mut self, _: u32) -> io::Result<()> {
        self.shared.set_joined(true);
        Ok(())
    }

    fn leave(&mut self, _: u32) -> io::Result<()> {
        self.shared.set_joined(false);
        Ok(())
    }

    fn is_drained(&self) -> bool {
        let queue = self.shared.queue.lock();
        let queue = queue.unwrap_or_else(PoisonError::into_inner);
        queue.items.is_empty()
    }

    fn port(&self) -> u32 {
        self.port
    }

    fn share(&self) -> Option<Box<dyn Transport + Send>> {
        Some(Box::new(Self {
            cluster: self.cluster.clone(),
            shared: Arc::clone(&self.shared),
            ..*self
        }))
    }
}

impl AsFd for FakeSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.shared.ear.as_fd()
    }
}
