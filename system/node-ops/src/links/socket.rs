//! The only place that talks to rtnetlink.
//!
//! The kernel handles a request while it is being sent, so the answer is there
//! when `sendmsg` returns. No deadline is needed, and none would help, because
//! waiting for the kernel's lock happens inside `sendmsg`.

use std::io::IoSliceMut;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use neli::consts::nl::NlmF;
use neli::consts::rtnl::Rtm;
use neli::{Size, ToBytes};
use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recvmsg, sendto,
    socket,
};

use super::wire::{self, Message};
use crate::error::{Error, ErrorKind, Result};
use crate::sys;

/// How often an interrupted dump is repeated.
const DUMP_TRIES: usize = 10;
/// The number of the only request on a socket.
const SEQUENCE: u32 = 1;

/// Sends a request that changes something, and returns the kernel's answer:
/// success, or an errno with its text.
pub(crate) fn change(
    op: &'static str,
    target: &str,
    kind: Rtm,
    flags: NlmF,
    payload: impl Size + ToBytes,
) -> Result<()> {
    let fail = |errno| Error::os(op, target, errno);
    let socket = open().map_err(fail)?;
    let request = wire::request(kind, flags | NlmF::ACK, payload, SEQUENCE);
    send(&socket, &request).map_err(fail)?;
    let mut answer = None;
    while answer.is_none() {
        receive(op, target, &socket, &mut |message| {
            match message {
                Message::Answer { errno, text } => answer = Some((errno, text)),
                Message::Overrun => return Err(Errno::ENOBUFS),
                // Echoes were not asked for.
                Message::Part { .. } | Message::Done { .. } => {}
            }
            Ok(())
        })
        .map_err(Error::after_change)?;
    }
    match answer {
        Some((0, _)) | None => Ok(()),
        Some((errno, text)) => {
            let error = fail(Errno::from_raw(errno));
            Err(match text {
                Some(text) => error.with_text(text),
                None => error,
            })
        }
    }
}

/// Requests all objects of a kind. `read` gets the body of each message of type
/// `part`, and returns `None` if something is missing in it.
pub(crate) fn dump<T>(
    op: &'static str,
    kind: Rtm,
    payload: impl Size + ToBytes,
    part: Rtm,
    read: fn(&[u8]) -> Option<T>,
) -> Result<Vec<T>> {
    query(op, kind, NlmF::DUMP, payload, part, read)
}

/// As [`dump`], but with `NlmF::ACK` it requests a single object.
pub(crate) fn query<T>(
    op: &'static str,
    kind: Rtm,
    flags: NlmF,
    payload: impl Size + ToBytes,
    part: Rtm,
    read: fn(&[u8]) -> Option<T>,
) -> Result<Vec<T>> {
    let target = "all";
    let fail = |errno| Error::os(op, target, errno);
    let request = wire::request(kind, flags, payload, SEQUENCE);
    for _ in 0..DUMP_TRIES {
        let socket = open().map_err(fail)?;
        send(&socket, &request).map_err(fail)?;
        let mut found = Vec::new();
        let (mut ended, mut whole) = (false, true);
        while !ended {
            receive(op, target, &socket, &mut |message| {
                match message {
                    Message::Part {
                        kind,
                        body,
                        interrupted,
                    } => {
                        whole &= !interrupted;
                        if kind == part {
                            found.push(read(body));
                        }
                    }
                    Message::Done { errno, interrupted } => {
                        whole &= !interrupted;
                        ended = true;
                        if errno != 0 {
                            return Err(Errno::from_raw(errno));
                        }
                    }
                    Message::Answer { errno, .. } => {
                        ended = true;
                        if errno != 0 {
                            return Err(Errno::from_raw(errno));
                        }
                    }
                    Message::Overrun => whole = false,
                }
                Ok(())
            })?;
        }
        let found: Option<Vec<T>> = found.into_iter().collect();
        let found =
            found.ok_or_else(|| malformed(op, target, "a message lacks a part of its body"))?;
        if whole {
            return Ok(found);
        }
        // Something changed meanwhile: entries may be missing or duplicated.
    }
    let text = format!("links changed during each of {DUMP_TRIES} tries to list them");
    Err(Error::message(ErrorKind::Other, op, target, text))
}

fn malformed(op: &'static str, target: &str, text: impl Into<String>) -> Error {
    Error::message(ErrorKind::Malformed, op, target, text)
}

fn open() -> Result<OwnedFd, Errno> {
    let protocol = SockProtocol::NetlinkRoute;
    let fd = socket(
        AddressFamily::Netlink,
        SockType::Raw,
        SockFlag::SOCK_CLOEXEC,
        protocol,
    )?;
    bind(fd.as_raw_fd(), &NetlinkAddr::new(0, 0))?;
    // The texts are optional; kernels before 4.12 have none.
    let _ = sys::netlink_ext_ack(fd.as_fd());
    Ok(fd)
}

fn send(socket: &OwnedFd, bytes: &[u8]) -> Result<(), Errno> {
    let kernel = NetlinkAddr::new(0, 0);
    let sent = loop {
        match sendto(socket.as_raw_fd(), bytes, &kernel, MsgFlags::empty()) {
            Err(Errno::EINTR) => {}
            other => break other?,
        }
    };
    if sent == bytes.len() {
        Ok(())
    } else {
        Err(Errno::EMSGSIZE)
    }
}

/// Receives one datagram from the kernel and passes on its messages.
fn receive(
    op: &'static str,
    target: &str,
    socket: &OwnedFd,
    each: &mut dyn FnMut(Message<'_>) -> Result<(), Errno>,
) -> Result<()> {
    // The kernel sends at most 32 KiB at a time.
    let mut buffer = vec![0u8; 64 << 10];
    let length = loop {
        let mut space = [IoSliceMut::new(&mut buffer)];
        match recvmsg::<NetlinkAddr>(socket.as_raw_fd(), &mut space, None, MsgFlags::empty()) {
            Err(Errno::EINTR) => {}
            Err(errno) => return Err(Error::os(op, target, errno)),
            Ok(message) => {
                // Any process may send to this socket: only the kernel has port 0.
                if message.address.is_none_or(|from| from.pid() != 0) {
                    continue;
                }
                if message.flags.contains(MsgFlags::MSG_TRUNC) {
                    return Err(malformed(op, target, "an answer does not fit in 64 KiB"));
                }
                break message.bytes;
            }
        }
    };
    let messages = wire::messages(&buffer[..length], SEQUENCE).map_err(|wire::Malformed(at)| {
        malformed(
            op,
            target,
            format!("an answer breaks the protocol at byte {at}"),
        )
    })?;
    for message in messages {
        each(message).map_err(|errno| Error::os(op, target, errno))?;
    }
    Ok(())
}
