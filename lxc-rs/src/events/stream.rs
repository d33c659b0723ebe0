//! The events for programs that use tokio.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use tokio::io::unix::AsyncFd;

use super::{StateEvent, StateEvents};
use crate::error::Result;
use crate::state::State;

/// [`StateEvents`] as a [`Stream`]. It never ends, not even after an error.
///
/// It has the same events, including those for killed monitors. Polling it never blocks.
///
/// # Examples
///
/// ```no_run
/// # async fn example() -> Result<(), lxc_rs::Error> {
/// let mut events = lxc_rs::StateEvents::open_path("/srv/store1/containers")?.into_stream()?;
/// loop {
///     println!("{:?}", events.next_event().await?);
/// }
/// # }
/// ```
#[derive(Debug)]
#[must_use = "dropping this ends the stream"]
pub struct StateStream {
    events: StateEvents,
    fd: AsyncFd<OwnedFd>,
}

impl StateEvents {
    /// Converts this into an asynchronous stream.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Io`](crate::ErrorKind::Io) if the runtime does not accept the descriptor.
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime with I/O enabled.
    pub fn into_stream(self) -> Result<StateStream> {
        let fd = crate::asynchronous::register(&self);
        let fd = fd.map_err(|error| self.failed("cannot register with tokio", error))?;
        Ok(StateStream { events: self, fd })
    }
}

impl StateStream {
    /// Waits for the next event. No event is lost if the future is dropped.
    ///
    /// # Errors
    ///
    /// As [`StateEvents::next`].
    pub async fn next_event(&mut self) -> Result<StateEvent> {
        poll_fn(|context| self.poll_event(context)).await
    }

    /// As [`StateEvents::states`].
    #[must_use]
    pub fn states(&self) -> &BTreeMap<String, State> {
        self.events.states()
    }

    /// As [`StateEvents::state`].
    #[must_use]
    pub fn state(&self, container: &str) -> Option<State> {
        self.events.state(container)
    }

    fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<Result<StateEvent>> {
        loop {
            if let Some(event) = self.events.pop() {
                return Poll::Ready(event);
            }
            match ready!(self.fd.poll_read_ready(context)) {
                Ok(mut guard) => guard.clear_ready(),
                Err(error) => return Poll::Ready(Err(self.events.failed("poll failed", error))),
            }
        }
    }
}

impl Stream for StateStream {
    type Item = Result<StateEvent>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_event(context).map(Some)
    }
}
