//! The private decoders, for the targets in `testing/fuzz/`. A function panics if its property does not hold.

use std::ffi::OsStr;
use std::fmt::Debug;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use crate::events::record::Record;
use crate::idmap::IdMap;
use crate::legacy::Legacy;
use crate::log::LogLine;
use crate::monitors::Sockets;
use crate::rootfs::Rootfs;
use crate::wire::{self, Event, Filled, Request};

/// Reads frames between the library and its helper; both readers give the same. Returns the number of messages.
pub fn frames(mut bytes: &[u8]) -> usize {
    let mut buffer = bytes.to_vec();
    let mut count = 0;
    while let Ok(Some(frame)) = wire::split(&mut buffer) {
        assert_eq!(wire::receive(&mut bytes).ok().as_ref(), Some(&frame));
        count += usize::from(message(&frame));
    }
    assert!(wire::receive(&mut bytes).is_err());
    count
}

/// Reads a message as each of the three kinds; what is read is written and read again.
pub fn message(bytes: &[u8]) -> bool {
    again(bytes, Request::decode, Request::encode)
        | again(bytes, Event::decode, Event::encode)
        | again(bytes, Filled::decode, Filled::encode)
}

/// Reads a message of a container's monitor.
pub fn monitor_message(bytes: &[u8]) -> bool {
    Record::parse(bytes).is_some()
}

/// Reads liblxc's log. Returns the number of its entries.
pub fn log(text: &str) -> usize {
    LogLine::parse_all(text).len()
}

/// Reads `/proc/net/unix`. Returns the number of containers in `/var/lib/lxc`.
pub fn sockets(bytes: &[u8]) -> usize {
    let monitors = Sockets::parse(bytes).take_absolute().into_iter();
    monitors
        .filter(|monitor| monitor.lxcpath == Path::new("/var/lib/lxc"))
        .count()
}

/// Reads an old key, a root file system, or ranges of ids, which contain what they map to.
pub fn config_item(bytes: &[u8]) -> bool {
    let _ = Legacy::parse(&String::from_utf8_lossy(bytes));
    let _ = Rootfs::parse(OsStr::from_bytes(bytes));
    let Ok(map) = IdMap::parse(bytes.split(|byte| *byte == b'\n')) else {
        return false;
    };
    for inside in [0, 1000, u32::MAX] {
        assert!(map.user(inside).is_none_or(|id| map.has_user(id)));
    }
    true
}

fn again<T: PartialEq + Debug>(
    bytes: &[u8],
    decode: fn(&[u8]) -> Option<T>,
    encode: fn(&T) -> Vec<u8>,
) -> bool {
    let Some(message) = decode(bytes) else {
        return false;
    };
    assert_eq!(decode(&encode(&message)), Some(message));
    true
}
