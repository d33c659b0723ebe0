//! DRBD's family in generic netlink: [`Family`], and how it is looked up.

use crate::dialect::{Core, Dialect, Release};
use crate::error::{Cause, Error, ErrorKind, MODULE, Result};
use crate::schema::{self, ctrl};
use crate::socket::{Connector, Deadline, Received, Transport};
use crate::trace;
use crate::wire::{
    Attrs, Control, GenlHeader, MessageBuilder, Messages, NLM_F_REQUEST, Native, WireError,
};
use std::io;
use std::time::Duration;

/// DRBD's generic netlink family as the running kernel registered it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Family {
    /// Its id. Changes when the module is loaded again.
    pub id: u16,
    /// Its version: 1 in DRBD 8.4, 2 in DRBD 9.
    pub version: u32,
    /// The interface that this version stands for.
    pub dialect: Dialect,
    /// Highest top level attribute the kernel knows.
    pub max_attr: u32,
    /// The release that the module advertises, where it is known. It determines
    /// which options the dialect has.
    pub release: Option<Release>,
    /// The implementation behind the dialect. Recognising DRBD 9 behind the 8.4
    /// dialect needs `/proc/drbd`.
    pub core: Core,
    /// The release of that implementation, where it is known.
    pub core_release: Option<Release>,
    events_group: u32,
    commands: Vec<u8>,
}

impl Family {
    /// Stands for a module that has not been loaded. No message has its id.
    pub(crate) fn absent() -> Self {
        Self {
            id: 0,
            version: 0,
            dialect: Dialect::V84,
            max_attr: 0,
            release: None,
            core: Core::V84,
            core_release: None,
            events_group: ctrl::GENL_ID_CTRL.into(),
            commands: Vec::new(),
        }
    }

    /// Whether the kernel has a command.
    #[must_use]
    pub fn has(&self, command: u8) -> bool {
        self.commands.contains(&command)
    }

    /// Whether DRBD 9 serves the interface of 8.4.
    #[must_use]
    pub fn emulates_84(&self) -> bool {
        (self.dialect, self.core) == (Dialect::V84, Core::V9)
    }

    pub(crate) fn identify_core(&mut self, transport: &impl Transport) {
        self.core_release = transport.core_release().or(self.release);
        if self.core_release.is_some_and(|release| release.major >= 9) {
            self.core = Core::V9;
        }
    }

    pub(crate) fn events_group(&self) -> u32 {
        self.events_group
    }
}

const OP: &str = "open";

/// Looks DRBD's family up.
pub(crate) fn find(connector: &impl Connector) -> Result<Family> {
    let family = look_up(connector);
    trace::query(OP, || MODULE.to_owned(), &family);
    family
}

fn look_up(connector: &impl Connector) -> Result<Family> {
    let mut transport = connector
        .open()
        .map_err(Error::system(OP, MODULE, "socket"))?;
    let unsupported = |text| Error::local(OP, MODULE, ErrorKind::Unsupported, text);
    let mut attrs = describe(&mut transport, schema::FAMILY)?;
    let release = connector.release();
    // Only with a loaded module: asking for an unknown family runs modprobe.
    if let (None, Some(release)) = (&attrs, release)
        && describe(&mut transport, schema::FAMILY_DRBD2)?.is_some()
    {
        // The module may have finished loading since the first request.
        attrs = describe(&mut transport, schema::FAMILY)?;
        if attrs.is_none() {
            return Err(unsupported(format!(
                "DRBD {release} offers only the netlink family drbd2, which is not supported: use a \
                 kernel with CONFIG_DRBD_COMPAT_84, or LINBIT's out-of-tree module"
            )));
        }
    }
    let Some(attrs) = attrs else {
        return Err(Error::local(
            OP,
            MODULE,
            ErrorKind::ModuleNotLoaded,
            "the DRBD kernel module is not loaded: load it (modprobe drbd), with \
             usermode_helper= set to a program that exists and answers",
        ));
    };
    let mut family = read(&attrs).map_err(wire)?.map_err(unsupported)?;
    family.release = release;
    family.identify_core(&transport);
    Ok(family)
}

fn wire(error: WireError) -> Error {
    Error::new(OP, MODULE, Cause::Malformed(error))
}

/// The attributes of a family, if it exists. Generic netlink answers at once,
/// so a long wait means that another request holds its lock.
fn describe(transport: &mut impl Transport, name: &str) -> Result<Option<Vec<u8>>> {
    let system = |call| Error::system(OP, MODULE, call);
    let mut builder = MessageBuilder::<Native>::genl(
        ctrl::GENL_ID_CTRL,
        NLM_F_REQUEST,
        ctrl::CTRL_CMD_GETFAMILY,
        1,
    );
    builder
        .attrs()
        .string(ctrl::CTRL_ATTR_FAMILY_NAME, name.as_bytes());
    let request = builder.finish(1, transport.port()).map_err(wire)?;
    transport.send(&request).map_err(system("send"))?;
    let deadline = Deadline::after(Duration::from_secs(120));
    let mut buffer = Vec::new();
    loop {
        match transport
            .receive(&mut buffer, deadline)
            .map_err(system("receive"))?
        {
            Received::Datagram(datagram) if datagram.sender != 0 && !deadline.passed() => continue,
            Received::Datagram(datagram) if datagram.truncated => {
                return Err(wire(WireError {
                    what: "datagram: truncated",
                    at: 0,
                }));
            }
            Received::Datagram(_) => {}
            Received::TimedOut | Received::Overrun => {
                return Err(Error::local(
                    OP,
                    MODULE,
                    ErrorKind::Timeout,
                    "generic netlink is silent",
                ));
            }
        }
        for msg in Messages::<Native>::new(&buffer) {
            let msg = msg.map_err(wire)?;
            if msg.seq != 1 {
                return Err(wire(WireError {
                    what: "answer: unexpected sequence number",
                    at: 8,
                }));
            }
            match msg.control::<Native>().map_err(wire)? {
                Some(Control::Error(code, _)) if code.wrapping_neg() == libc::ENOENT => {
                    return Ok(None);
                }
                Some(Control::Error(code, _)) if code != 0 => {
                    let errno = io::Error::from_raw_os_error(code.wrapping_neg());
                    return Err(Error::new(
                        OP,
                        MODULE,
                        Cause::Netlink {
                            errno,
                            extack: None,
                        },
                    ));
                }
                Some(_) => {}
                None if msg.kind == ctrl::GENL_ID_CTRL => {
                    return Ok(Some(
                        GenlHeader::read(msg.body).map_err(wire)?.body.to_vec(),
                    ));
                }
                None => {
                    let what = "answer: unexpected message type";
                    return Err(wire(WireError { what, at: 4 }));
                }
            }
        }
    }
}

/// Reads the family from a CTRL_CMD_NEWFAMILY, or tells why it cannot be used.
pub(crate) fn read(
    attrs: &[u8],
) -> std::result::Result<std::result::Result<Family, String>, WireError> {
    let (mut id, mut version, mut header, mut max_attr) = (0, 0, 0, 0);
    let (mut group, mut commands) = (None, Vec::new());
    for attr in Attrs::<Native>::new(attrs) {
        let attr = attr?;
        match attr.number {
            ctrl::CTRL_ATTR_FAMILY_ID => {
                let bytes = attr.payload.try_into().map_err(|_| WireError {
                    what: "family id",
                    at: 0,
                })?;
                id = u16::from_ne_bytes(bytes);
            }
            ctrl::CTRL_ATTR_VERSION => version = attr.u32()?,
            ctrl::CTRL_ATTR_HDRSIZE => header = attr.u32()?,
            ctrl::CTRL_ATTR_MAXATTR => max_attr = attr.u32()?,
            ctrl::CTRL_ATTR_OPS => {
                for op in attr.nest() {
                    if let Some(id) = op?.nest().find(ctrl::CTRL_ATTR_OP_ID)? {
                        commands.extend(u8::try_from(id.u32()?));
                    }
                }
            }
            ctrl::CTRL_ATTR_MCAST_GROUPS => {
                for entry in attr.nest() {
                    let entry = entry?.nest();
                    let name = entry.find(ctrl::CTRL_ATTR_MCAST_GRP_NAME)?;
                    let number = entry.find(ctrl::CTRL_ATTR_MCAST_GRP_ID)?;
                    if name.is_some_and(|n| n.string() == schema::GROUP_EVENTS.as_bytes()) {
                        group = number.map(|number| number.u32()).transpose()?;
                    }
                }
            }
            _ => {}
        }
    }
    let Some(dialect) = Dialect::from_version(version) else {
        return Ok(Err(format!(
            "this kernel's DRBD speaks version {version} of its interface; known are 1 (DRBD 8.4) \
             and 2 (DRBD 9)"
        )));
    };
    if header != 8 {
        return Ok(Err(format!(
            "this kernel's DRBD has a header of {header} bytes instead of 8"
        )));
    }
    let Some(events_group) = group else {
        return Ok(Err("this kernel's DRBD announces no events".into()));
    };
    Ok(Ok(Family {
        id,
        version,
        dialect,
        max_attr,
        release: None,
        core: match dialect {
            Dialect::V84 => Core::V84,
            Dialect::V9 => Core::V9,
        },
        core_release: None,
        events_group,
        commands,
    }))
}
