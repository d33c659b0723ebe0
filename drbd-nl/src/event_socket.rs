//! The socket of the events, whose dumps can be read on another thread.
//!
//! The kernel produces a dump inside the reader's `send` and `recv` calls, and
//! these wait while another DRBD request hangs. A caller with a deadline
//! therefore leaves both to a thread. Live events never block.

use crate::socket::{Deadline, Received, Transport};
use crate::wire::{Control, Messages, Native};
use crate::workers::{self, Workers};
use std::collections::VecDeque;
use std::io;
use std::time::Duration;

/// What the thread received, in order.
type Backlog = VecDeque<(Received, Vec<u8>)>;

/// How long the thread waits for the next part of a dump.
const SILENCE: Duration = Duration::from_secs(60);

/// Bounds the backlog if a dump never ends.
const MAX_DATAGRAMS: usize = 1 << 20;

#[derive(Debug)]
pub(crate) struct EventSocket<T> {
    pub(crate) transport: T,
    /// The transport has buffered nothing, so a thread would continue in order.
    drained: bool,
    fetch: Option<workers::Result<(Backlog, io::Result<()>)>>,
    backlog: Backlog,
}

impl<T: Transport> EventSocket<T> {
    pub(crate) fn new(transport: T) -> Self {
        Self {
            transport,
            drained: true,
            fetch: None,
            backlog: Backlog::new(),
        }
    }

    /// Starts a thread that sends `request`, if any, and receives the dump.
    /// False if the transport cannot be shared now; nothing was sent then.
    pub(crate) fn start_fetch(&mut self, request: Option<Vec<u8>>) -> io::Result<bool> {
        let possible = self.drained && self.fetch.is_none();
        let Some(mut transport) = possible.then(|| self.transport.share()).flatten() else {
            return Ok(false);
        };
        self.fetch = Workers::new(1).start(Deadline::after(Duration::ZERO), move || {
            let mut backlog = Backlog::new();
            let result = fetch(&mut *transport, request, &mut backlog);
            (backlog, result)
        })?;
        Ok(true)
    }

    pub(crate) fn is_fetching(&self) -> bool {
        self.fetch.is_some()
    }

    /// Waits for the thread, if there is one; false if it is still running.
    pub(crate) fn finish_fetch(&mut self, deadline: Deadline) -> io::Result<bool> {
        let Some(fetch) = &self.fetch else {
            return Ok(true);
        };
        let fetched = fetch.wait(deadline.left(), deadline);
        if fetched.is_none() && !fetch.is_over() {
            return Ok(false);
        }
        self.fetch = None;
        let (backlog, result) = fetched.ok_or_else(|| io::Error::other("the thread panicked"))?;
        self.backlog.extend(backlog);
        result.map(|()| true)
    }

    /// As [`Transport::receive`].
    pub(crate) fn receive(
        &mut self,
        buffer: &mut Vec<u8>,
        deadline: Deadline,
    ) -> io::Result<Received> {
        if self.backlog.is_empty() && !self.finish_fetch(deadline)? {
            return Ok(Received::TimedOut);
        }
        if let Some((received, bytes)) = self.backlog.pop_front() {
            *buffer = bytes;
            return Ok(received);
        }
        let received = self.transport.receive(buffer, deadline)?;
        self.drained = received == Received::TimedOut || self.transport.is_drained();
        Ok(received)
    }
}

/// Receives a dump, and then whatever this handle of the socket has buffered.
fn fetch(
    transport: &mut dyn Transport,
    request: Option<Vec<u8>>,
    backlog: &mut Backlog,
) -> io::Result<()> {
    if let Some(request) = request {
        transport.send(&request)?;
    }
    let mut wait = SILENCE;
    for _ in 0..MAX_DATAGRAMS {
        let mut bytes = Vec::new();
        let received = transport.receive(&mut bytes, Deadline::after(wait))?;
        match received {
            Received::TimedOut => return Ok(()),
            Received::Datagram(from) if from.sender == 0 && ends_dump(&bytes) => {
                wait = Duration::ZERO;
            }
            _ => {}
        }
        backlog.push_back((received, bytes));
        if wait.is_zero() && transport.is_drained() {
            return Ok(());
        }
    }
    backlog.push_back((Received::Overrun, Vec::new()));
    Ok(())
}

fn ends_dump(datagram: &[u8]) -> bool {
    let mut messages = Messages::<Native>::new(datagram).map_while(Result::ok);
    messages.any(|msg| match msg.control::<Native>() {
        Ok(Some(Control::Done(_))) => true,
        // After these two errors a dump is still running.
        Ok(Some(Control::Error(code, _))) => {
            !matches!(code.wrapping_neg(), 0 | libc::ENOBUFS | libc::EBUSY)
        }
        _ => false,
    })
}
