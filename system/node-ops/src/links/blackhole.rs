//! Drops everything that a link sends, by a root queueing discipline.
//!
//! Unlike setting the link down, this keeps its carrier, addresses and routes, so it can be undone.

use neli::consts::nl::NlmF;
use neli::consts::rtnl::{Rtm, Tca};
use neli::rtnl::{Tcmsg, TcmsgBuilder};
use nix::errno::Errno;

use super::wire::{attr, attrs};
use super::{Link, NEW, socket};
use crate::Outcome;
use crate::error::Result;

/// `TC_H_ROOT`, linux/pkt_sched.h.
const ROOT: u32 = u32::MAX;
/// Tells this discipline from any other. `tc` shows it as `4a46:`.
const HANDLE: u32 = 0x4a46_0000;

fn message(link: &Link) -> Tcmsg {
    TcmsgBuilder::default()
        .tcm_family(0)
        .tcm_ifindex(link.index.cast_signed())
        .tcm_handle(HANDLE)
        .tcm_parent(ROOT)
        .tcm_info(0)
        .rtattrs(attrs([attr(Tca::Kind, "blackhole")]))
        .build()
        .expect("no field is left out")
}

/// Makes a link drop all frames that it would send, until [`unblock_sending`]. It may be called repeatedly.
///
/// # Errors
///
/// If the link has a root queueing discipline other than its default, which would be lost.
#[doc(alias = "blackhole")]
pub fn block_sending(link: &Link) -> Result<()> {
    let change = |flags| socket::change("block", &link.name, Rtm::Newqdisc, flags, message(link));
    // Without flags, the request succeeds only if the discipline is there already.
    change(NEW).or_else(|error| change(NlmF::empty()).map_err(|_| error))
}

/// Ends [`block_sending`]. Any other queueing discipline stays.
///
/// # Errors
///
/// If the link has disappeared, or without `CAP_NET_ADMIN`.
pub fn unblock_sending(link: &Link) -> Result<Outcome> {
    let flags = NlmF::empty();
    let is_absent = |code| [Errno::ENOENT, Errno::EINVAL].contains(&Errno::from_raw(code));
    match socket::change("unblock", &link.name, Rtm::Delqdisc, flags, message(link)) {
        Ok(()) => Ok(Outcome::Done),
        Err(error) if error.raw_os_error().is_some_and(is_absent) => Ok(Outcome::AlreadyThere),
        Err(error) => Err(error),
    }
}
