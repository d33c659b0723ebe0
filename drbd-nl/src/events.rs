//! What DRBD announces: the raw stream of events.
//!
//! To get a consistent picture, use a [`Watcher`](crate::Watcher); this is the
//! layer below it.

use crate::error::{ALL_RESOURCES, Cause, Error, ErrorKind, Result, STALE_FAMILY};
use crate::event_socket::EventSocket;
use crate::family::{self, Family};
use crate::message::decode::Message;
use crate::message::request::Request;
use crate::model::{Event, EventKind, ResourceName, Text};
use crate::schema::{self, cmd, ctrl};
use crate::socket::{Connector, Deadline, Kernel, Received, Transport};
use crate::trace;
use crate::wire::{Attrs, Control, GenlHeader, Messages, Native, NlMsg, WireError};
use std::collections::BTreeSet;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

/// An item of [`RawEvents`]: an event, or a notice about the stream.
#[derive(Clone, Debug, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
#[allow(clippy::large_enum_variant, reason = "as for `EventKind`")]
pub enum RawEvent {
    /// An event.
    Event(Event),
    /// The receive buffer overflowed: at least one event is lost. The stream
    /// goes on. More events can be lost without notice until all waiting events
    /// have been read, i.e. until [`RawEvents::try_next`] gives `None`. Read
    /// the state again after that.
    Overrun,
    /// The module was unloaded. The stream goes on when it is loaded again.
    ModuleUnloaded,
    /// The module was loaded again: the family has another id. The stream
    /// has joined its events; read the state.
    ModuleLoaded,
}

/// The stream of events as the kernel sends them.
///
/// The stream joins the event group before it asks for the initial state, so no
/// change is missed between the two. The initial state comes first, as
/// [`Action::Exists`](crate::Action::Exists) events that end with
/// [`EventKind::InitialStateDone`]. Live events may come between them and may
/// repeat what they say.
///
/// Wait for it with `AsFd` and poll, or with [`RawEvents::next_event`].
#[derive(Debug)]
#[must_use = "dropping this leaves the event group"]
pub struct RawEvents<T: Transport = <Kernel as Connector>::Transport> {
    socket: EventSocket<T>,
    family: Family,
    request: u32,
    /// A dump was requested, and nothing was received since.
    unread_dump: bool,
    /// The last datagram, and where its next message begins.
    buffer: Vec<u8>,
    at: usize,
    filter: Filter,
}

/// The resources whose events are wanted; follows their renaming.
#[derive(Clone, Debug, Default)]
pub(crate) struct Filter(Option<BTreeSet<ResourceName>>);

impl Filter {
    pub(crate) fn names(&self) -> Option<&BTreeSet<ResourceName>> {
        self.0.as_ref()
    }

    pub(crate) fn only(names: impl IntoIterator<Item = ResourceName>) -> Self {
        Self(Some(names.into_iter().collect()))
    }

    /// The resources, as the target of an error.
    pub(crate) fn target(&self) -> String {
        match &self.0 {
            None => ALL_RESOURCES.to_owned(),
            Some(names) if names.is_empty() => "no resources".to_owned(),
            Some(names) => {
                let names: Vec<_> = names.iter().map(ToString::to_string).collect();
                names.join(", ")
            }
        }
    }

    /// Whether an event is about one of them, or about no resource.
    pub(crate) fn passes(&mut self, event: &Event) -> bool {
        let Some(names) = &mut self.0 else {
            return true;
        };
        let passes = event
            .kind
            .resource()
            .is_none_or(|name| names.contains(name));
        if let EventKind::Resource {
            resource,
            new_name: Some(new_name),
            ..
        } = &event.kind
            && passes
        {
            names.remove(resource);
            names.insert(new_name.clone());
        }
        passes
    }
}

/// What a socket of events gives, dumps included.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "as for `EventKind`")]
pub(crate) enum Item {
    Event(RawEvent),
    /// The dump with this sequence number has ended.
    DumpDone(u32),
}

const OP: &str = "events";

/// The time that reading the state gets, however short the caller's timeout is.
pub(crate) const GRACE: Duration = Duration::from_secs(1);

impl<T: Transport> RawEvents<T> {
    pub(crate) fn open<C: Connector<Transport = T>>(
        connector: &C,
        family: &Family,
    ) -> Result<Self> {
        let mut events = Self::join(connector, family)?;
        events.request_state()?;
        Ok(events)
    }

    /// Joins the group without asking for the initial state.
    pub(crate) fn join<C: Connector<Transport = T>>(
        connector: &C,
        family: &Family,
    ) -> Result<Self> {
        // Generic netlink itself announces when a module is unloaded. Join both
        // groups before asking for anything.
        let groups = [u32::from(ctrl::GENL_ID_CTRL), family.events_group()];
        let mut transport =
            connector
                .open_member(&groups)
                .map_err(Error::system(OP, ALL_RESOURCES, "socket"))?;
        transport.set_receive_buffer(RECEIVE_BUFFER);
        Ok(Self {
            socket: EventSocket::new(transport),
            family: family.clone(),
            request: 1,
            unread_dump: false,
            buffer: Vec::new(),
            at: 0,
            filter: Filter::default(),
        })
    }

    /// Asks the kernel for the whole state again; it comes as
    /// [`Action::Exists`](crate::Action::Exists) events. Blocks while the kernel
    /// carries out another DRBD request.
    ///
    /// # Errors
    /// When the request cannot be sent. While an earlier dump is still running,
    /// the kernel answers with `EBUSY`, which [`RawEvents::next_event`]
    /// returns.
    pub fn request_state(&mut self) -> Result<()> {
        let sent = self.ask_for_state(false).map_err(|error| self.name(error));
        trace::query(OP, || self.filter.target(), &sent);
        sent
    }

    /// Requests the state; with `fetch` on another thread, if the transport allows it.
    pub(crate) fn ask_for_state(&mut self, fetch: bool) -> Result<()> {
        let bytes = self.next_request()?;
        if fetch && self.start_fetch(Some(bytes.clone()))? {
            return Ok(());
        }
        self.send(&bytes)
    }

    fn next_request(&mut self) -> Result<Vec<u8>> {
        self.request = self.request.wrapping_add(1).max(2);
        Request::<Native>::dump(self.family.dialect, cmd::GET_INITIAL_STATE)
            .bytes(self.family.id, self.request, self.socket.transport.port())
            .map_err(wire)
    }

    fn send(&mut self, request: &[u8]) -> Result<()> {
        let sent = self.socket.transport.send(request);
        self.unread_dump |= sent.is_ok();
        sent.map_err(Error::system(OP, ALL_RESOURCES, "send"))
    }

    fn start_fetch(&mut self, request: Option<Vec<u8>>) -> Result<bool> {
        let started = self.socket.start_fetch(request);
        started.map_err(Error::system(OP, ALL_RESOURCES, "thread"))
    }

    /// Whether another thread is reading the state.
    pub(crate) fn is_fetching(&self) -> bool {
        self.socket.is_fetching()
    }

    /// Waits for that thread; false if it is still running.
    pub(crate) fn finish_fetch(&mut self, deadline: Deadline) -> Result<bool> {
        let finished = self.socket.finish_fetch(deadline);
        finished.map_err(Error::system(OP, ALL_RESOURCES, "read the state"))
    }

    /// Names the resources of this stream in an error.
    pub(crate) fn name(&self, error: Error) -> Error {
        error.named(OP, self.filter.target())
    }

    /// Asks for a receive buffer of this many bytes instead of 1 MiB. Without
    /// CAP_NET_ADMIN the kernel gives at most `net.core.rmem_max`. A larger
    /// buffer overflows later.
    pub fn set_receive_buffer(&mut self, bytes: usize) {
        self.socket.transport.set_receive_buffer(bytes);
    }

    /// Limits the stream to events about these resources, and events about no
    /// resource. A resource that is renamed is still included.
    pub fn only(mut self, names: impl IntoIterator<Item = ResourceName>) -> Self {
        self.filter = Filter::only(names);
        self
    }

    /// The next event if one is waiting. For poll loops over `AsFd`: call it
    /// until it gives `None`.
    ///
    /// It does not wait for events. The kernel produces the initial state
    /// inside this call, which blocks while another DRBD request is carried out.
    ///
    /// # Errors
    /// As [`RawEvents::next_event`].
    pub fn try_next(&mut self) -> Result<Option<RawEvent>> {
        // The descriptor would not signal the end of a dump that a thread reads.
        let finished = if self.is_fetching() {
            self.finish_fetch(Deadline::after(Duration::MAX))
        } else {
            Ok(true)
        };
        finished
            .and_then(|_| self.next_before(Deadline::PASSED))
            .map_err(|error| self.name(error))
    }

    /// The next event; `None` when there was none before the timeout.
    ///
    /// The initial state is read on another thread and gets at least a second,
    /// unless [`RawEvents::try_next`] has begun to read it.
    ///
    /// # Errors
    /// When the socket fails or the kernel sends an invalid message. The stream
    /// can still be used after [`ErrorKind::Malformed`](crate::ErrorKind).
    pub fn next_event(&mut self, timeout: Duration) -> Result<Option<RawEvent>> {
        let deadline = Deadline::after(timeout);
        self.fetch_dump(timeout.max(GRACE))
            .and_then(|()| self.next_before(deadline))
            .map_err(|error| self.name(error))
    }

    /// Leaves a running dump to a thread, and waits for it.
    fn fetch_dump(&mut self, limit: Duration) -> Result<()> {
        if std::mem::take(&mut self.unread_dump) && self.start_fetch(None)? {
            self.finish_fetch(Deadline::after(limit))?;
        }
        Ok(())
    }

    pub(crate) fn family(&self) -> &Family {
        &self.family
    }

    /// Sequence number of the last request.
    pub(crate) fn request(&self) -> u32 {
        self.request
    }

    pub(crate) fn next_before(&mut self, deadline: Deadline) -> Result<Option<RawEvent>> {
        let mut others = 0;
        loop {
            match self.next_item(deadline)? {
                Some(Item::Event(RawEvent::Event(event))) if !self.filter.passes(&event) => {
                    // Bounds the time spent on events of other resources.
                    others += 1;
                    if others > OTHERS && deadline.passed() {
                        return Ok(None);
                    }
                }
                Some(Item::Event(event)) => return Ok(Some(event)),
                Some(Item::DumpDone(_)) => {}
                None => return Ok(None),
            }
        }
    }

    pub(crate) fn next_item(&mut self, deadline: Deadline) -> Result<Option<Item>> {
        self.next_unclaimed(deadline, |_| Ok(false))
    }

    /// Like [`Self::next_item`], but skips the messages that `claim` consumes.
    pub(crate) fn next_unclaimed(
        &mut self,
        deadline: Deadline,
        mut claim: impl FnMut(&Message<'_, Native>) -> std::result::Result<bool, WireError>,
    ) -> Result<Option<Item>> {
        let mut strangers = 0;
        loop {
            let mut messages = Messages::<Native>::resume(&self.buffer, self.at);
            while let Some(msg) = messages.next() {
                self.at = messages.at();
                let msg = msg.map_err(wire)?;
                if msg.kind == self.family.id {
                    let message = Message::read(self.family.dialect, &msg).map_err(wire)?;
                    if claim(&message).map_err(wire)? {
                        continue;
                    }
                    // Decoded in place: an event is large, and moving it costs
                    // time.
                    return match message.event() {
                        Ok(event) => Ok(Some(Item::Event(RawEvent::Event(event)))),
                        Err(error) => Err(wire(error)),
                    };
                }
                return Ok(Some(match other(&self.family, &msg)? {
                    Other::Nothing => continue,
                    Other::DumpDone => Item::DumpDone(msg.seq),
                    Other::Overrun => Item::Event(RawEvent::Overrun),
                    Other::ModuleUnloaded => Item::Event(RawEvent::ModuleUnloaded),
                    Other::Family(family) => {
                        self.family_is_back(family)?;
                        Item::Event(RawEvent::ModuleLoaded)
                    }
                }));
            }
            self.buffer.clear();
            (self.at, self.unread_dump) = (0, false);
            let received = self
                .socket
                .receive(&mut self.buffer, deadline)
                .map_err(Error::system(OP, ALL_RESOURCES, "receive"))?;
            match received {
                Received::TimedOut => return Ok(None),
                Received::Overrun => return Ok(Some(Item::Event(RawEvent::Overrun))),
                Received::Datagram(datagram) => {
                    // Other processes can send to our port; only the kernel has port 0.
                    if datagram.sender != 0 {
                        self.buffer.clear();
                        strangers += 1;
                        if strangers > STRANGERS && deadline.passed() {
                            return Ok(None);
                        }
                        continue;
                    }
                    if datagram.truncated {
                        self.buffer.clear();
                        return Err(malformed("datagram: truncated"));
                    }
                }
            }
        }
    }

    /// The module was loaded again: its family has another id and perhaps
    /// another version, and its group must be joined again.
    fn family_is_back(&mut self, family: Family) -> Result<()> {
        self.family = family;
        self.family.identify_core(&self.socket.transport);
        let group = self.family.events_group();
        self.socket.transport.join(group).map_err(Error::system(
            OP,
            ALL_RESOURCES,
            "join group of events",
        ))
    }
}

fn wire(error: WireError) -> Error {
    Error::new(OP, ALL_RESOURCES, Cause::Malformed(error))
}

/// What a message of another family means.
enum Other {
    Nothing,
    DumpDone,
    Overrun,
    ModuleUnloaded,
    /// DRBD's family, registered again.
    Family(Family),
}

fn other(family: &Family, msg: &NlMsg<'_>) -> Result<Other> {
    if msg.kind == ctrl::GENL_ID_CTRL {
        return announced(family, msg);
    }
    Ok(match msg.control::<Native>().map_err(wire)? {
        Some(Control::Done(_)) => Other::DumpDone,
        // The dump found the receive buffer full; it continues when there is
        // room.
        Some(Control::Error(code, _)) if code.wrapping_neg() == libc::ENOBUFS => Other::Overrun,
        Some(Control::Error(code, _)) if code.wrapping_neg() == libc::ENOENT => {
            return Err(Error::local(
                OP,
                ALL_RESOURCES,
                ErrorKind::ModuleNotLoaded,
                STALE_FAMILY,
            ));
        }
        Some(Control::Error(code, extack)) if code != 0 => {
            let errno = std::io::Error::from_raw_os_error(code.wrapping_neg());
            let extack = extack.map(|text| Text::from_bytes(&text));
            return Err(Error::new(
                OP,
                ALL_RESOURCES,
                Cause::Netlink { errno, extack },
            ));
        }
        _ => Other::Nothing,
    })
}

/// What generic netlink announces about its families.
fn announced(family: &Family, msg: &NlMsg<'_>) -> Result<Other> {
    let genl = GenlHeader::read(msg.body).map_err(wire)?;
    let attr = |number| Attrs::<Native>::new(genl.body).find(number).map_err(wire);
    match genl.command {
        ctrl::CTRL_CMD_DELFAMILY => {
            let id = attr(ctrl::CTRL_ATTR_FAMILY_ID)?;
            if id.is_some_and(|id| id.payload == family.id.to_ne_bytes()) {
                return Ok(Other::ModuleUnloaded);
            }
        }
        ctrl::CTRL_CMD_NEWFAMILY => {
            let name = attr(ctrl::CTRL_ATTR_FAMILY_NAME)?;
            if name.is_some_and(|name| name.string() == schema::FAMILY.as_bytes()) {
                return family::read(genl.body)
                    .map_err(wire)?
                    .map(Other::Family)
                    .map_err(|text| Error::local(OP, ALL_RESOURCES, ErrorKind::Unsupported, text));
            }
        }
        _ => {}
    }
    Ok(Other::Nothing)
}

/// Waits for the next event without a limit. An error does not end the
/// iterator. After [`RawEvent::ModuleUnloaded`] it waits until the module is
/// loaded again.
impl<T: Transport> Iterator for RawEvents<T> {
    type Item = Result<RawEvent>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.next_event(Duration::from_secs(3600)) {
                Ok(Some(event)) => return Some(Ok(event)),
                Ok(None) => {}
                Err(error) => return Some(Err(error)),
            }
        }
    }
}

impl<T: Transport + AsFd> AsFd for RawEvents<T> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.transport.as_fd()
    }
}

/// How many filtered events are read after the deadline: more than fit into a
/// receive buffer of usual size.
const OTHERS: usize = 100_000;

/// How many datagrams of other processes are skipped after the deadline.
const STRANGERS: usize = 64;

/// The same size as drbdsetup uses.
const RECEIVE_BUFFER: usize = 1 << 20;

fn malformed(what: &'static str) -> Error {
    Error::new(
        OP,
        ALL_RESOURCES,
        Cause::Malformed(WireError { what, at: 0 }),
    )
}
