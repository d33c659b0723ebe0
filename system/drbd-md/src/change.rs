//! Changes of a superblock: one block, replaced atomically.

use crate::create::{place, write_superblock};
use crate::device::{Access, Buffer, Device};
use crate::error::{Cause, Error, Result};
use crate::features::Features;
use crate::layout::Layout;
use crate::placement::{BLOCK, Placement, Target, bitmap_bytes, superblock_offset};
use crate::probe;
use crate::slots;
use crate::superblock::{DRBD_PEERS_MAX, Flags, Format, Peer, PeerFlags, Superblock};
use crate::units::{Sectors, Uuid};

struct Opened {
    device: Device,
    at: u64,
    sb: Superblock,
    layout: Layout,
}

fn open(target: &Target, op: &'static str) -> Result<Opened> {
    let device = Device::open(&target.path, Access::Exclusive, op)?;
    let at = superblock_offset(target.placement, device.size());
    let sb =
        probe::superblock(target, &device)?.ok_or_else(|| device.error(at, Cause::NoMetadata))?;
    let outside = "log or bitmap are outside of the device";
    let layout = Layout::of(&sb, target.placement, device.size())
        .ok_or_else(|| device.error(at, Cause::Corrupt(outside.into())))?;
    Ok(Opened {
        at: layout.superblock,
        device,
        sb,
        layout,
    })
}

impl Opened {
    /// Writes the changed superblock, as drbdmeta does: with a size that is not larger than the device.
    fn write(mut self) -> Result<Superblock> {
        self.sb.effective_size = Sectors(self.sb.effective_size.0.min(self.layout.usable));
        write_superblock(&self.device, self.at, &self.sb)?;
        Ok(self.sb)
    }

    fn state(&self, text: impl Into<String>) -> Error {
        self.device.error(Some(self.at), Cause::State(text.into()))
    }
}

/// Marks the data as outdated: it must not be used while a peer may have newer data.
///
/// Returns the superblock as written.
///
/// # Errors
/// `WrongState` if the data is inconsistent, which is worse than outdated; `NoMetadata`, `Corrupt`,
/// `InUse` while the device is attached, and the errors of opening, reading and writing.
///
/// # Privileges
/// Permission to write the device.
pub fn outdate(target: &Target) -> Result<Superblock> {
    let mut o = open(target, "outdate")?;
    if !o.sb.flags.contains(Flags::CONSISTENT) {
        return Err(o.state("the data is inconsistent, which is worse than outdated"));
    }
    o.sb.flags -= Flags::WAS_UP_TO_DATE;
    o.write()
}

/// Marks the data as inconsistent: all of it has to be synchronised from a peer.
///
/// # Errors
/// `NoMetadata`, `Corrupt`, `InUse`, and the errors of opening, reading and writing.
///
/// # Privileges
/// Permission to write the device.
pub fn invalidate(target: &Target) -> Result<Superblock> {
    let mut o = open(target, "invalidate")?;
    o.sb.flags -= Flags::CONSISTENT | Flags::WAS_UP_TO_DATE;
    match o.sb.format {
        Format::V09 => {
            for peer in &mut o.sb.peers {
                peer.flags |= PeerFlags::FULL_SYNC.bits();
            }
        }
        _ => o.sb.flags |= Flags::FULL_SYNC,
    }
    o.write()
}

/// Forgets a peer (v09): its bitmap slot becomes free for another node.
///
/// As with drbdmeta 9.36, the slot becomes a copy of a free one, or has all bits set if none is free. Its generation
/// is copied from a node id that was never used. The superblock is written last; after a crash, call this again.
///
/// # Errors
/// `WrongState` for format v08, which has one peer only; `InvalidOption` for a node id above 31 or this node's own; and
/// the errors of [`invalidate`].
///
/// # Privileges
/// Permission to write the device.
pub fn forget_peer(target: &Target, node_id: u8) -> Result<Superblock> {
    let mut o = open(target, "forget peer on")?;
    if o.sb.format != Format::V09 {
        return Err(o.state(format!("format {} knows one peer only", o.sb.format)));
    }
    if o.sb.node_id == Some(node_id) {
        let text = format!("{node_id} is this node's own id");
        return Err(o.device.error(None, Cause::InvalidOption(text)));
    }
    let never = never_used(&o.sb).last().map(|at| o.sb.peers[at]);
    let Some(at) = o.sb.peers.iter().position(|p| p.node_id == Some(node_id)) else {
        let text = format!("node id {node_id} (0 to 31 are possible)");
        return Err(o.device.error(None, Cause::InvalidOption(text)));
    };
    if let Some(slot) = o.sb.peers[at].bitmap_index
        && slot < o.sb.max_peers
    {
        slots::reset(&o.device, &o.layout, &o.sb, slot)?;
    }
    let peer = &mut o.sb.peers[at];
    peer.bitmap_index = None;
    peer.flags = 0;
    peer.bitmap_uuid = never.and_then(|p| p.bitmap_uuid);
    peer.bitmap_dagtag = never.map_or(0, |p| p.bitmap_dagtag);
    o.write()
}

/// The slots (v09) that were never used by a peer. Their generation is that of new metadata. Drivers before 9.1.15
/// could overwrite it in the first ones.
fn never_used(sb: &Superblock) -> impl DoubleEndedIterator<Item = usize> {
    let is = |p: &Peer| p.node_id != sb.node_id && p.bitmap_index.is_none() && p.flags == 0;
    let all = sb.peers.iter().enumerate();
    all.filter(move |(_, p)| is(p)).map(|(at, _)| at)
}

/// A correction by [`repair`]: a slot that no peer ever used, with a generation that is not that of new metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Repair {
    /// The node id of the slot.
    pub node_id: u8,
    /// The existing generation.
    pub found: Option<Uuid>,
    /// The expected generation.
    pub expected: Option<Uuid>,
}

fn repairs(sb: &Superblock) -> Vec<Repair> {
    if sb.format != Format::V09 {
        return Vec::new();
    }
    let Some(day0) = never_used(sb).last().map(|at| sb.peers[at].bitmap_uuid) else {
        return Vec::new();
    };
    let of = |at: usize| {
        let peer = &sb.peers[at];
        (peer.bitmap_uuid != day0).then_some(Repair {
            node_id: peer.node_id?,
            found: peer.bitmap_uuid,
            expected: day0,
        })
    };
    never_used(sb).filter_map(of).collect()
}

/// Returns what [`repair`] would correct (`drbdmeta repair-md --tentative`).
///
/// # Errors
/// As [`read`](crate::read()).
///
/// # Privileges
/// Permission to read the device.
pub fn check_repair(target: &Target) -> Result<Vec<Repair>> {
    Ok(repairs(&probe::read(target)?))
}

/// Corrects the metadata (v09) after drivers before 9.1.15 freed the slot of a diskless peer: slots that were never
/// used can have a wrong generation, and a peer that gets such a slot would be taken for unrelated. Returns the
/// corrections; writes nothing if there are none.
///
/// # Errors
/// The errors of [`invalidate`].
///
/// # Privileges
/// Permission to write the device.
///
/// # Source
/// `meta_repair_md` in drbd-utils v9.34.0, user/shared/drbdmeta.c.
pub fn repair(target: &Target) -> Result<Vec<Repair>> {
    let mut o = open(target, "repair")?;
    let all = repairs(&o.sb);
    if all.is_empty() {
        return Ok(all);
    }
    for repair in &all {
        let of = |p: &&mut Peer| p.node_id == Some(repair.node_id);
        if let Some(peer) = o.sb.peers.iter_mut().find(of) {
            peer.bitmap_uuid = repair.expected;
        }
    }
    o.write()?;
    Ok(all)
}

/// Generation identifiers to set. `None` keeps the current value.
///
/// They decide which node overwrites which when two nodes connect. A wrong value loses data without a warning.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct Generations {
    /// Generation of the data.
    pub current: Option<Uuid>,
    /// The generation since which the peer's bitmap records differences; `Some(None)` clears it.
    pub bitmap: Option<Option<Uuid>>,
    /// Former generations, newest first.
    pub history: Option<Vec<Uuid>>,
    /// State of the device.
    pub flags: Option<Flags>,
    /// State of the peer (v09).
    pub peer_flags: Option<PeerFlags>,
}

/// Sets generation identifiers. `peer` is the node id of the peer in v09, and `None` in v08.
///
/// # Errors
/// `InvalidOption` if `peer` does not fit the format, or if there are more former generations than the format can
/// store; and the errors of [`invalidate`].
///
/// # Privileges
/// Permission to write the device.
pub fn set_generations(target: &Target, peer: Option<u8>, to: &Generations) -> Result<Superblock> {
    let mut o = open(target, "set generation of")?;
    let most = if o.sb.format == Format::V09 { 32 } else { 2 };
    let invalid = |text: String| Err(o.device.error(None, Cause::InvalidOption(text)));
    if let Some(history) = to.history.as_ref().filter(|h| h.len() > most) {
        let text = format!("{} former generations, {most} are possible", history.len());
        return invalid(text);
    }
    if o.sb.format != Format::V09 && to.peer_flags.is_some() {
        return invalid("format v08 has no flags of a peer".into());
    }
    let Some(at) = o.sb.peers.iter().position(|p| p.node_id == peer) else {
        return invalid(match peer {
            Some(id) => format!("format {} has no peer with node id {id}", o.sb.format),
            None => "format v09 needs the node id of the peer".into(),
        });
    };
    if let Some(current) = to.current {
        o.sb.current_uuid = Some(current);
    }
    if let Some(bitmap) = to.bitmap {
        o.sb.peers[at].bitmap_uuid = bitmap;
    }
    if let Some(history) = &to.history {
        o.sb.history_uuids.clone_from(history);
    }
    if let Some(flags) = to.flags {
        o.sb.flags = flags;
    }
    if let Some(flags) = to.peer_flags {
        o.sb.peers[at].flags = flags.bits();
    }
    o.write()
}

/// Removes the superblock. Its content is lost; log and bitmap remain as bytes without meaning.
///
/// Returns the old superblock.
///
/// # Errors
/// `NoMetadata` if there is none, so that other data is not erased by mistake; `Corrupt`, `InUse`, and the errors of
/// opening, reading and writing.
///
/// # Privileges
/// Permission to write the device.
pub fn wipe(target: &Target) -> Result<Superblock> {
    let o = open(target, "wipe metadata of")?;
    let zeros = Buffer::zeroed(BLOCK as usize);
    o.device.write(o.at, &zeros)?;
    o.device.flush_and_verify(o.at, &zeros)?;
    Ok(o.sb)
}

/// Converts between the formats of DRBD 8.4 (v08) and 9 (v09, with room for one peer).
///
/// Keeps identifiers and flags; the driver sets the node id at the first attach. The superblock is replaced in one
/// block, so a crash leaves one format or the other. Returns the new superblock. Does nothing if the format is already
/// right.
///
/// A crashed Primary stays one. Towards v09, every node id inherits the peer's state. Towards v08, the peer is the
/// owner of a bitmap slot; with several owners, it is outdated only if all are.
///
/// # Errors
/// `WrongState` if the activity log was not applied, or if blocks are marked out of sync in a v09 bitmap with room for
/// several peers, which v08 does not support, or while changed blocks are tracked; `Unsupported` for other formats and
/// for other than 4 KiB per bitmap bit; and the errors of [`invalidate`].
///
/// # Privileges
/// Permission to write the device.
pub fn convert(target: &Target, to: Format) -> Result<Superblock> {
    let mut o = open(target, "convert metadata of")?;
    if o.sb.format == to {
        return Ok(o.sb);
    }
    if o.sb.needs_activity_log_applied() {
        return Err(o.state("the activity log has to be applied first"));
    }
    let old = &mut o.sb;
    match to {
        Format::V09 => {
            let flag = |on: Flags, peer: PeerFlags| {
                if old.flags.contains(on) {
                    peer
                } else {
                    PeerFlags::empty()
                }
            };
            let flags = flag(Flags::CONNECTED_IND, PeerFlags::CONNECTED)
                | flag(Flags::FULL_SYNC, PeerFlags::FULL_SYNC)
                | flag(Flags::PEER_OUT_DATED, PeerFlags::OUTDATED);
            old.flags -= Flags::CONNECTED_IND | Flags::FULL_SYNC | Flags::PEER_OUT_DATED;
            // DRBD 8.4 infers a crash from the first flag, DRBD 9 from the second.
            if old.flags.contains(Flags::PRIMARY_IND) {
                old.flags |= Flags::CRASHED_PRIMARY;
            }
            let bitmap_uuid = old.peers.first().and_then(|peer| peer.bitmap_uuid);
            old.peers = (0..DRBD_PEERS_MAX as u8)
                .map(|id| Peer {
                    node_id: Some(id),
                    bitmap_uuid,
                    bitmap_dagtag: 0,
                    flags: flags.bits(),
                    bitmap_index: None,
                })
                .collect();
            old.node_id = None;
        }
        Format::V08 => {
            if old.bm_bytes_per_bit != 4096 {
                let text = format!("{} bytes per bitmap bit in v08", old.bm_bytes_per_bit);
                return Err(o.device.error(None, Cause::Unsupported(text)));
            }
            if old.bookmark.is_some_and(|bookmark| bookmark.is_in_use()) {
                return Err(o.state("changed blocks are tracked; run `drbdsetup cbt-stop` first"));
            }
            // The single bitmap will be where the end of the others is now.
            let whole = bitmap_bytes(o.device.size() >> 9, old.bm_bytes_per_bit, old.max_peers);
            let whole = match target.placement {
                Placement::Internal => whole,
                _ => whole.min(o.layout.bitmap_room(old)),
            };
            if old.max_peers > 1 && !is_zero(&o.device, o.layout.bitmap, whole)? {
                let text = "blocks are marked out of sync in bitmaps for several peers";
                return Err(o.state(format!("{text}; synchronise them first")));
            }
            let (flags, bitmap_uuid) = single_peer(&old.peers);
            for (peer, own) in [
                (PeerFlags::CONNECTED, Flags::CONNECTED_IND),
                (PeerFlags::FULL_SYNC, Flags::FULL_SYNC),
                (PeerFlags::OUTDATED, Flags::PEER_OUT_DATED),
            ] {
                if flags.contains(peer) {
                    old.flags |= own;
                }
            }
            old.peers.truncate(1);
            for peer in &mut old.peers {
                (peer.node_id, peer.flags, peer.bitmap_index) = (None, 0, Some(0));
                (peer.bitmap_uuid, peer.bitmap_dagtag) = (bitmap_uuid, 0);
            }
            old.history_uuids.truncate(2);
            (old.members, old.node_id, old.max_peers) = (0, None, 1);
            (old.features, old.bookmark) = (Features::empty(), None);
        }
        Format::V07 => {
            let text = "conversion to format v07".into();
            return Err(o.device.error(None, Cause::Unsupported(text)));
        }
    }
    o.sb.format = to;
    o.layout = place(target, &o.device, &mut o.sb)?;
    o.write()
}

/// The flags and bitmap generation that are safe to assume for whichever peer connects with v08.
fn single_peer(peers: &[Peer]) -> (PeerFlags, Option<Uuid>) {
    let state = |peer: &Peer| (PeerFlags::from_bits_retain(peer.flags), peer.bitmap_uuid);
    let owners = peers.iter().filter(|peer| peer.bitmap_index.is_some());
    let merged = owners.map(state).reduce(|(a, a_uuid), (b, b_uuid)| {
        let mut flags = a | b;
        flags.set(PeerFlags::OUTDATED, (a & b).contains(PeerFlags::OUTDATED));
        (flags, a_uuid.filter(|_| a_uuid == b_uuid))
    });
    merged
        .or(peers.first().map(state))
        .unwrap_or((PeerFlags::empty(), None))
}

/// Tells whether a range is all zero.
fn is_zero(device: &Device, from: u64, len: u64) -> Result<bool> {
    const AT_ONCE: u64 = 1 << 20;
    let mut at = from;
    while at < from + len {
        let n = AT_ONCE.min(from + len - at);
        if device.read(at, n as usize)?.iter().any(|b| *b != 0) {
            return Ok(false);
        }
        at += n;
    }
    Ok(true)
}
