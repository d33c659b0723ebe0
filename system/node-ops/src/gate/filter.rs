//! Attaches a classifier to a link, by rtnetlink.

use std::fs::File;
use std::os::fd::{AsRawFd, BorrowedFd};

use neli::consts::nl::NlmF;
use neli::consts::rtnl::{Rtm, Tca};
use neli::rtnl::TcmsgBuilder;
use neli::types::RtBuffer;

use crate::error::{Error, ErrorKind, Result};
use crate::links::wire::{self, attr, attrs};
use crate::links::{Link, socket};

/// `TC_H_CLSACT` and its handle, linux/pkt_sched.h.
const CLSACT: u32 = 0xffff_fff1;
const CLSACT_HANDLE: u32 = 0xffff_0000;
/// The first priority, so that no other filter can let a frame pass.
const PRIORITY: u32 = 1;
/// linux/pkt_cls.h.
const TCA_BPF_FD: u16 = 6;
const TCA_BPF_NAME: u16 = 7;
const TCA_BPF_FLAGS: u16 = 8;
const TCA_BPF_FLAG_ACT_DIRECT: u32 = 1;
/// linux/net_namespace.h.
const NETNSA_NSID: u16 = 1;
const NETNSA_FD: u16 = 3;

/// The frames that a filter sees, by their class below [`CLSACT`].
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub(super) enum Direction {
    Received = 0xffff_fff2,
    Sent = 0xffff_fff3,
}

/// Replaces an earlier classifier of a gate. `name` is only for errors.
pub(super) fn attach(
    link: u32,
    name: &str,
    direction: Direction,
    program: BorrowedFd<'_>,
) -> Result<()> {
    let change = |kind, flags, parent, handle, info, attributes| {
        let message = TcmsgBuilder::default()
            .tcm_family(0)
            .tcm_ifindex(link.cast_signed())
            .tcm_parent(parent)
            .tcm_handle(handle)
            .tcm_info(info)
            .rtattrs(attributes)
            .build()
            .expect("no field is left out");
        socket::change("attach a gate to", name, kind, flags, message)
    };
    let add_discipline = |flags| {
        let kind = attrs([attr(Tca::Kind, "clsact")]);
        change(Rtm::Newqdisc, flags, CLSACT, CLSACT_HANDLE, 0, kind)
    };
    match add_discipline(NlmF::CREATE | NlmF::EXCL) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
        // The older discipline `ingress` may be in its place, which never sees sent frames. This request fails for it.
        Err(_) if direction == Direction::Sent => add_discipline(NlmF::empty())?,
        _ => {}
    }
    let options = attrs([
        attr(TCA_BPF_FD, program.as_raw_fd()),
        attr(TCA_BPF_NAME, "gate"),
        attr(TCA_BPF_FLAGS, TCA_BPF_FLAG_ACT_DIRECT),
    ]);
    let filter = attrs([attr(Tca::Kind, "bpf"), attr(Tca::Options, options)]);
    let info = PRIORITY << 16 | u32::from((libc::ETH_P_ALL as u16).to_be());
    change(
        Rtm::Newtfilter,
        NlmF::CREATE,
        direction as u32,
        1,
        info,
        filter,
    )
}

/// The links of this namespace, each with the [ID](namespace_id) of another namespace that has its peer.
pub(super) fn links() -> Result<Vec<(Link, Option<i32>)>> {
    let any = wire::link(0, RtBuffer::new());
    let read = |body: &[u8]| Some((wire::read_link(body)?, wire::read_peer_namespace(body)));
    socket::dump("list links", Rtm::Getlink, any, Rtm::Newlink, read)
}

/// The number under which this namespace knows `other`. It gets one if it has none.
pub(super) fn namespace_id(other: &File) -> Result<i32> {
    const OP: &str = "identify";
    const TARGET: &str = "the host's network namespace";
    // Both messages begin with an empty `struct rtgenmsg`.
    let attribute = |kind: u16, value: i32| {
        [
            &8_u16.to_ne_bytes()[..],
            &kind.to_ne_bytes(),
            &value.to_ne_bytes(),
        ]
        .concat()
    };
    let query = [vec![0; 4], attribute(NETNSA_FD, other.as_raw_fd())].concat();
    let assignment = [query.clone(), attribute(NETNSA_NSID, -1)].concat();
    match socket::change(OP, TARGET, Rtm::Newnsid, NlmF::empty(), assignment) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    // The ID is the first attribute of the answer.
    let read = |body: &[u8]| Some(i32::from_ne_bytes(*body.get(8..)?.first_chunk()?));
    let answers = socket::query(OP, Rtm::Getnsid, NlmF::ACK, query, Rtm::Newnsid, read)?;
    let id = answers.into_iter().find(|id| *id >= 0);
    id.ok_or_else(|| Error::message(ErrorKind::Malformed, OP, TARGET, "it has no ID"))
}
