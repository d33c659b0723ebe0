//! The watcher and the raw events for programs that use tokio.

use crate::error::{ALL_RESOURCES, Error, Result};
use crate::events::{RawEvent, RawEvents};
use crate::model::{ResourceName, State};
use crate::socket::{Connector, Deadline, Kernel, Transport};
use crate::wait::{Awaited, Wait};
use crate::watch::{Reading, Update, Watcher};
use futures_core::Stream;
use std::future::poll_fn;
use std::ops::ControlFlow::{Break, Continue};
use std::os::fd::{AsFd, OwnedFd};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::{Instant, Sleep};

/// A [`Watcher`] as a stream of its updates. It never ends, not even after an
/// error.
///
/// When events were lost, another thread reads the state again, so a DRBD
/// request that hangs does not block the runtime.
///
/// # Examples
/// Prints each update as a line of JSON, with the feature `serde`:
///
/// ```no_run
/// use std::time::Duration;
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let mut updates = drbd_nl::Drbd::open()?.watch()?.into_stream()?;
/// updates
///     .wait_for(Duration::from_secs(30), |state| {
///         state.resource("r0").is_some_and(|r0| r0.is_in_sync())
///     })
///     .await?;
/// loop {
///     println!("{}", serde_json::to_string(&updates.recv().await?)?);
/// }
/// # }
/// ```
#[derive(Debug)]
#[must_use = "dropping this ends the watching"]
pub struct Updates<T: Transport + AsFd = <Kernel as Connector>::Transport> {
    watcher: Watcher<T>,
    fd: AsyncFd<OwnedFd>,
    wakeup: Option<Pin<Box<Sleep>>>,
}

/// [`RawEvents`] as a stream. It never ends, not even after an error.
///
/// Polling it may block during the initial state, as [`RawEvents::try_next`] does.
#[derive(Debug)]
#[must_use = "dropping this leaves the event group"]
pub struct EventStream<T: Transport + AsFd = <Kernel as Connector>::Transport> {
    events: RawEvents<T>,
    fd: AsyncFd<OwnedFd>,
}

/// tokio gets a duplicate of the descriptor, so that nothing else can close it.
fn register(reader: &impl AsFd, op: &'static str) -> Result<AsyncFd<OwnedFd>> {
    let system = |call| Error::system(op, ALL_RESOURCES, call);
    let fd = reader.as_fd().try_clone_to_owned().map_err(system("dup"))?;
    #[allow(
        deprecated,
        reason = "an `OwnedFd` keeps what the unsafe successor asks for, which is also too new"
    )]
    AsyncFd::with_interest(fd, Interest::READABLE).map_err(system("register with tokio"))
}

impl<T: Transport + AsFd> Watcher<T> {
    /// Converts it into a stream of updates. Call it in a runtime with I/O and
    /// time.
    ///
    /// # Errors
    /// When the runtime does not accept the descriptor.
    pub fn into_stream(self) -> Result<Updates<T>> {
        Ok(Updates {
            fd: register(&self, "watch").map_err(|error| self.name(error))?,
            watcher: self,
            wakeup: None,
        })
    }
}

impl<T: Transport + AsFd> RawEvents<T> {
    /// Converts it into a stream of events. Call it in a runtime with I/O.
    ///
    /// # Errors
    /// When the runtime does not accept the descriptor.
    pub fn into_stream(self) -> Result<EventStream<T>> {
        Ok(EventStream {
            fd: register(&self, "events").map_err(|error| self.name(error))?,
            events: self,
        })
    }
}

impl<T: Transport + AsFd> Updates<T> {
    /// The model as of the last update.
    #[must_use]
    pub fn state(&self) -> &State {
        self.watcher.state()
    }

    /// The watcher back.
    pub fn into_inner(self) -> Watcher<T> {
        self.watcher
    }

    /// Waits for the next update.
    ///
    /// Cancel-safe: no update is lost when the future is dropped.
    ///
    /// # Errors
    /// As [`Watcher::next_update`].
    #[doc(alias = "next_event")]
    pub async fn recv(&mut self) -> Result<Update> {
        poll_fn(|cx| self.poll_update(cx)).await
    }

    /// As [`Watcher::wait_for`].
    ///
    /// Cancel-safe: the updates that were read are in the model.
    ///
    /// # Errors
    /// As [`Watcher::wait_for`].
    pub async fn wait_for(
        &mut self,
        timeout: Duration,
        wanted: impl FnMut(&State) -> bool,
    ) -> Result<()> {
        self.wait(Wait::for_state(timeout, wanted)).await
    }

    /// As [`Watcher::wait_connect`]. Cancel-safe.
    ///
    /// # Errors
    /// As [`Watcher::wait_connect`].
    pub async fn wait_connect(&mut self, resource: &ResourceName, timeout: Duration) -> Result<()> {
        self.wait(Awaited::CONNECT.of(resource, timeout)).await
    }

    /// As [`Watcher::wait_sync`]. Cancel-safe.
    ///
    /// # Errors
    /// As [`Watcher::wait_sync`].
    pub async fn wait_sync(&mut self, resource: &ResourceName, timeout: Duration) -> Result<()> {
        self.wait(Awaited::SYNC.of(resource, timeout)).await
    }

    /// As [`Watcher::wait_disconnect`]. Cancel-safe.
    ///
    /// # Errors
    /// As [`Watcher::wait_disconnect`].
    pub async fn wait_disconnect(
        &mut self,
        resource: &ResourceName,
        timeout: Duration,
    ) -> Result<()> {
        self.wait(Awaited::DISCONNECT.of(resource, timeout)).await
    }

    async fn wait(&mut self, mut wait: Wait<'_, impl FnMut(&State) -> bool>) -> Result<()> {
        let (start, mut timeout) = (Instant::now(), Duration::ZERO);
        loop {
            let read = if timeout.is_zero() {
                self.try_update()
            } else {
                let next = tokio::time::timeout(timeout, self.recv()).await;
                next.ok().transpose()
            };
            match wait.step(&self.watcher, read, start.elapsed()) {
                Continue(next) => timeout = next,
                Break(result) => return result,
            }
        }
    }

    fn try_update(&mut self) -> Result<Option<Update>> {
        self.watcher.advance(Deadline::PASSED, Reading::Polled)
    }

    fn poll_update(&mut self, cx: &mut Context<'_>) -> Poll<Result<Update>> {
        loop {
            if let Some(update) = self.try_update()? {
                return Poll::Ready(Ok(update));
            }
            // An event that came early does not wait for ever.
            self.wakeup = self
                .watcher
                .wakeup()
                .map(|after| Box::pin(tokio::time::sleep(after)));
            if let Some(sleep) = &mut self.wakeup
                && sleep.as_mut().poll(cx).is_ready()
            {
                continue;
            }
            // Not readable since the last read: read once more, then wait.
            ready!(self.fd.poll_read_ready(cx))
                .map_err(Error::system("watch", ALL_RESOURCES, "poll"))
                .map_err(|error| self.watcher.name(error))?
                .clear_ready();
        }
    }
}

impl<T: Transport + AsFd + Unpin> Stream for Updates<T> {
    type Item = Result<Update>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_update(cx).map(Some)
    }
}

impl<T: Transport + AsFd + Unpin> EventStream<T> {
    /// Waits for the next event.
    ///
    /// Cancel-safe: no event is lost when the future is dropped.
    ///
    /// # Errors
    /// As [`RawEvents::try_next`].
    #[doc(alias = "next_event")]
    pub async fn recv(&mut self) -> Result<RawEvent> {
        poll_fn(|cx| self.poll_event(cx)).await
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Result<RawEvent>> {
        loop {
            if let Some(event) = self.events.try_next()? {
                return Poll::Ready(Ok(event));
            }
            ready!(self.fd.poll_read_ready(cx))
                .map_err(Error::system("events", ALL_RESOURCES, "poll"))
                .map_err(|error| self.events.name(error))?
                .clear_ready();
        }
    }
}

impl<T: Transport + AsFd + Unpin> Stream for EventStream<T> {
    type Item = Result<RawEvent>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_event(cx).map(Some)
    }
}
