//! Changes of a replica's data generations that DRBD has no request for, so that its next handshake reports a split brain.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use drbd_md::{Flags, Generations, Target, Uuid};
use drbd_nl::{Minor, Operation as DrbdOperation};

use crate::node::Node;
use crate::node::Operation;
use crate::node::Records;
use crate::node::step::{Performed, Retry, failed};
use ha_core::done::Done;
use ha_core::error::chain;
use ha_core::files::{read_json, write_json};
use ha_core::model::facts::{Disk, Drbd};
use ha_core::stored;

/// The file in the state directory with each volume's generation from before an unconfirmed resync.
const BEFORE_RESYNC_FILE: &str = stored::BEFORE_RESYNC.name;
/// How many former generations DRBD 9 keeps.
const HISTORY_LENGTH: usize = 32;

impl Node {
    /// Records the generations that a resync is about to replace, for a later promotion. Does not call into
    /// DRBD, which waits for its handler. A record that exists stays, because its resync is still unconfirmed.
    pub fn record_generations_before_resync(&self) -> ha_core::error::Result<()> {
        let path = self.records.state.path().join(BEFORE_RESYNC_FILE);
        if self.resource.data_nodes().len() < 3 || path.exists() {
            return Ok(());
        }
        let generations = self.conf.targets.iter().filter_map(|(volume, target)| {
            let current = drbd_md::read(target).ok()?.current_uuid?;
            (!current.same_generation(Uuid::JUST_CREATED)).then_some((*volume, current.0 & !1))
        });
        write_json(&path, &BTreeMap::from_iter(generations))
    }
}

impl Records {
    /// Drops that record, because the source has confirmed the end of the resync.
    pub(in crate::node) fn forget_generations_before_resync(&self) {
        // It may not exist.
        let _ = self.tidy(|| fs::remove_file(self.state.path().join(BEFORE_RESYNC_FILE)));
    }
}

impl Operation<'_> {
    /// Makes outdated disks UpToDate, in a generation of their own. A forced promotion would begin two generations at
    /// once, and DRBD 8.4 would then find none in common with the peer ("Unrelated data").
    pub(super) fn make_up_to_date(&self, seen: &Drbd, deadline: Duration) -> Performed {
        if !seen.has_own_generation() {
            self.begin_generation(seen, deadline)?;
        }
        self.change_detached(seen, deadline, |_, target| {
            let flags = drbd_md::read(target)?.flags;
            let to = Generations {
                flags: Some(flags | Flags::WAS_UP_TO_DATE | Flags::PEER_OUT_DATED),
                ..Generations::default()
            };
            drbd_md::set_generations(target, None, &to).map(drop)
        })
    }

    /// Gives data that is declared current a generation of its own, which descends from the one before its last resync,
    /// unless that resync was confirmed.
    ///
    /// The target of a resync adopts the source's generation. If the source misses that end, it
    /// continues to write in the same generation. After a promotion here, DRBD would take those
    /// writes for merely older, and overwrite them. A single replica that has them refuses that by
    /// its ahead record. Two replicas that share them cannot, because to each it looks as if the
    /// other had passed them on. Only this node knows better.
    pub(super) fn disown_generation(&self, seen: &Drbd, deadline: Duration) -> Performed {
        let path = self.records.state.path().join(BEFORE_RESYNC_FILE);
        // A connected replica has passed its writes on, and an inconsistent disk has not adopted the generation.
        if !path.exists()
            || seen.copies().any(|(_, peer)| peer.connected())
            || seen.volumes.values().any(|it| it.disk < Disk::Outdated)
        {
            return Ok(Done::already());
        }
        // Without a common ancestor, DRBD may call the data unrelated, and then refuses a resync as well.
        let ancestors: BTreeMap<u16, u64> = read_json(&path).ok().flatten().unwrap_or_default();
        let random =
            getrandom::u64().map_err(|e| failed(format!("cannot get random bytes: {e}")))?;
        // The lowest bit marks a Primary.
        let own = Uuid(random & !1);
        let done = self.change_detached(seen, deadline, |volume, target| {
            let ancestor = ancestors.get(&volume).copied().map(Uuid);
            branch_off(target, ancestor, own)
        })?;
        self.records.forget_generations_before_resync();
        Ok(done)
    }

    /// Detaches all disks, changes their metadata, and attaches them again.
    fn change_detached(
        &self,
        seen: &Drbd,
        deadline: Duration,
        change: impl Fn(u16, &Target) -> drbd_md::Result<()>,
    ) -> Performed {
        let operations = seen.volumes.values().map(|volume| DrbdOperation::Detach {
            minor: Minor(volume.minor),
        });
        self.run_all(&Vec::from_iter(operations), deadline)?;
        for (number, volume) in &self.node.conf.facts.volumes {
            // DRBD releases the disk some time after it has detached it.
            let mut retry = Retry::within(self.resource.deadlines.drbd);
            while let Err(failure) = self.apply_activity_log(*number, &volume.disk) {
                if !retry.again(self.node) {
                    return Err(failure);
                }
            }
            let target = self.target(*number, &volume.disk)?;
            self.change("metadata", || change(*number, &target))?
                .map_err(|e| failed(chain(&e)))?;
        }
        self.attach(deadline)
    }
}

/// Replaces the current generation by `own`, as a child of `ancestor`. The replicas that have the replaced generation
/// know `ancestor` from their bitmap for this node or from their history, and DRBD reports a split brain in both cases.
fn branch_off(target: &Target, ancestor: Option<Uuid>, own: Uuid) -> drbd_md::Result<()> {
    let superblock = drbd_md::read(target)?;
    let is_replaced = |it: &Uuid| {
        superblock
            .current_uuid
            .is_some_and(|now| now.same_generation(*it))
    };
    // A resync within one generation has no such ancestor.
    let ancestor = ancestor.filter(|it| !is_replaced(it));
    let history = ancestor.into_iter().chain(superblock.history_uuids);
    let history = Vec::from_iter(history.take(HISTORY_LENGTH));
    for peer in superblock
        .peers
        .iter()
        .filter(|it| it.bitmap_index.is_some())
    {
        let to = Generations {
            current: Some(own),
            // A peer that has a bitmap generation already is behind, and stays so.
            bitmap: Some(peer.bitmap_uuid.or(ancestor)),
            history: Some(history.clone()),
            ..Generations::default()
        };
        drbd_md::set_generations(target, peer.node_id, &to)?;
    }
    Ok(())
}
