//! Chooses the parent for an incremental send. Pure: two lists in, a plan out.

use crate::info::{Access, SubvolumeInfo};
use crate::send::SendOptions;
use crate::types::{SubvolId, Uuid};

/// How a parent is related to the snapshot to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "kebab-case"))]
#[non_exhaustive]
pub enum Relation {
    /// The last earlier snapshot of the same subvolume.
    Previous,
    /// The first later snapshot of the same subvolume; no earlier one is on
    /// both sides.
    Next,
    /// The snapshot that it was made from.
    Ancestor,
    /// This was made from it.
    Descendant,
    /// Another snapshot of the same subvolume. Used as a source of shared data,
    /// not as a parent.
    Sibling,
}

/// Why a local snapshot cannot be used for an incremental send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "kebab-case"))]
#[non_exhaustive]
pub enum Unusable {
    /// It is writable here.
    Writable,
    /// It does not exist on the target.
    NotOnTarget,
    /// It was made writable, changed, and made read-only again here after it
    /// was sent or received.
    Changed,
    /// It is writable on the target, so it may have changed there.
    WritableOnTarget,
    /// It was made writable, changed, and made read-only again on the target
    /// after it was received there.
    ChangedOnTarget,
    /// It is not related to the snapshot to send.
    Unrelated,
}

/// A snapshot that both sides have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Common {
    /// Its id here.
    pub id: SubvolId,
    /// Its id on the target.
    pub on_target: SubvolId,
    /// Its relation to the snapshot to send.
    pub relation: Relation,
}

/// How to send a snapshot; the result of [`incremental`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct SendPlan {
    /// The snapshot already exists on the target, as this subvolume.
    pub already: Option<SubvolId>,
    /// Why a subvolume on the target with the right origin is not the same
    /// snapshot: [`Unusable::Changed`], [`Unusable::WritableOnTarget`],
    /// [`Unusable::ChangedOnTarget`].
    pub not_already: Option<Unusable>,
    /// The parent of the incremental send; `None` if everything must be sent.
    pub parent: Option<Common>,
    /// Other snapshots on the target; data shared with them need not be sent.
    pub clone_sources: Vec<Common>,
    /// The other local snapshots, and why they cannot be used.
    pub unusable: Vec<(SubvolId, Unusable)>,
}

impl SendPlan {
    /// Sets parent and clone sources in `options`.
    pub fn apply(&self, options: SendOptions) -> SendOptions {
        let options = self
            .clone_sources
            .iter()
            .fold(options, |options, source| options.clone_source(source.id));
        match self.parent {
            Some(parent) => options.parent(parent.id),
            None => options,
        }
    }
}

/// Chooses parent and clone sources for sending `snapshot` to a target with the
/// subvolumes `there`; `here` are those of the sending side.
///
/// A snapshot exists on both sides if it was received there from here, received
/// here from there, or received on both from a third machine. Only read-only
/// ones are used, and on the target only complete ones, which have a received
/// UUID. They must also be unchanged: if a subvolume is made writable, changed
/// and made read-only again, the kernel keeps its received UUID, but its
/// generations show the change (see [`SubvolumeInfo::is_as_made`]). The parent
/// is the nearest one by age: the last earlier snapshot of the same subvolume,
/// or else the first later one; or else the snapshot that it was made from, or
/// one that was made from it. All other related ones become clone sources,
/// nearest first.
///
/// # Examples
///
/// ```no_run
/// use btrfs_ops::{ReceiveOptions, Scope, SendOptions, Subvolume};
///
/// let infos = |path| -> btrfs_ops::Result<Vec<_>> {
///     let below = btrfs_ops::subvolumes(Subvolume::open(path)?, Scope::Below)?;
///     below.map(|subvolume| Ok(subvolume?.info)).collect()
/// };
/// let snapshot = Subvolume::open("/srv/store1/data.2")?;
/// let (here, there) = (infos("/srv/store1")?, infos("/srv/store1/backup")?);
/// let plan = btrfs_ops::incremental(&snapshot.info()?, &here, &there);
/// if plan.already.is_none() {
///     let stream = snapshot.send(&plan.apply(SendOptions::new()))?;
///     btrfs_ops::receive(Subvolume::open("/srv/store1/backup")?, stream, &ReceiveOptions::new())?;
///     println!("incremental: {}", plan.parent.is_some());
/// }
/// # Ok::<(), btrfs_ops::Error>(())
/// ```
#[doc(alias = "btrfs send -p")]
#[must_use]
pub fn incremental(
    snapshot: &SubvolumeInfo,
    here: &[SubvolumeInfo],
    there: &[SubvolumeInfo],
) -> SendPlan {
    let whole = on_target(snapshot, there);
    let mut plan = SendPlan {
        already: whole.ok(),
        not_already: whole
            .err()
            .filter(|why| !matches!(why, Unusable::NotOnTarget | Unusable::Writable)),
        parent: None,
        clone_sources: Vec::new(),
        unusable: Vec::new(),
    };
    let mut common = Vec::new();
    for candidate in here.iter().filter(|info| info.id != snapshot.id) {
        let judged = match relation(snapshot, candidate) {
            None => Err(Unusable::Unrelated),
            Some(relation) => on_target(candidate, there).map(|on_target| Common {
                id: candidate.id,
                on_target,
                relation,
            }),
        };
        match judged {
            Ok(found) => {
                let distance = candidate.otransid.0.abs_diff(snapshot.otransid.0);
                let later = candidate.otransid > snapshot.otransid;
                common.push((rank(found.relation, later), distance, found));
            }
            Err(why) => plan.unusable.push((candidate.id, why)),
        }
    }
    common.sort_by_key(|(rank, distance, found)| (*rank, *distance, found.id));
    let mut common = common.into_iter().map(|(_, _, found)| found);
    plan.parent = common.next().map(|mut parent| {
        if parent.relation == Relation::Sibling {
            let later = here
                .iter()
                .any(|info| info.id == parent.id && info.otransid > snapshot.otransid);
            parent.relation = if later {
                Relation::Next
            } else {
                Relation::Previous
            };
        }
        parent
    });
    plan.clone_sources = common.collect();
    plan
}

/// Earlier ones come before later ones.
fn rank(relation: Relation, later: bool) -> u8 {
    match (relation, later) {
        (Relation::Sibling | Relation::Previous | Relation::Next, false) => 0,
        (Relation::Ancestor, _) => 1,
        (Relation::Sibling | Relation::Previous | Relation::Next, true) => 2,
        (Relation::Descendant, _) => 3,
    }
}

fn relation(snapshot: &SubvolumeInfo, other: &SubvolumeInfo) -> Option<Relation> {
    let made_from =
        |a: &SubvolumeInfo, b: &SubvolumeInfo| a.parent_uuid.is_some() && a.parent_uuid == b.uuid;
    if made_from(snapshot, other) {
        Some(Relation::Ancestor)
    } else if made_from(other, snapshot) {
        Some(Relation::Descendant)
    } else if snapshot.parent_uuid.is_some() && snapshot.parent_uuid == other.parent_uuid {
        Some(Relation::Sibling)
    } else {
        None
    }
}

/// The subvolume on the target that is the same snapshot as `info`. A receiver
/// looks for the sender's `received_uuid`, or else its `uuid`.
fn on_target(info: &SubvolumeInfo, there: &[SubvolumeInfo]) -> Result<SubvolId, Unusable> {
    if info.access == Access::ReadWrite {
        return Err(Unusable::Writable);
    }
    let Some(origin) = info.received_uuid.or(info.uuid) else {
        return Err(Unusable::NotOnTarget);
    };
    let is = |uuid: Option<Uuid>| uuid == Some(origin);
    // If the original changed after it was received, only the transaction tells its snapshots apart.
    let is_ambiguous = info.inherits_received_uuid() && Some(info.ctransid) > info.rtransid;
    let matching = |other: &&SubvolumeInfo| match is_ambiguous {
        true => is(other.received_uuid) && other.stransid == Some(info.ctransid),
        false => is(other.received_uuid) || is(other.uuid),
    };
    let mut why = Unusable::NotOnTarget;
    // Received subvolumes come before the one that has the UUID itself, as in
    // the receiver's search.
    let mut found: Vec<_> = there.iter().filter(matching).collect();
    found.sort_by_key(|info| (!is(info.received_uuid), info.id));
    for other in found {
        why = match same(info, other) {
            Ok(()) => return Ok(other.id),
            Err(why) => why,
        };
    }
    Err(why)
}

/// Whether two subvolumes with the same origin are still equal. Each must be
/// unchanged since it was made or received. If one changed before the other was
/// made from it, the transaction in the stream shows that.
fn same(here: &SubvolumeInfo, there: &SubvolumeInfo) -> Result<(), Unusable> {
    let received = |of: &SubvolumeInfo, from: &SubvolumeInfo| {
        from.received_uuid.is_none()
            && of.received_uuid == from.uuid
            && of.stransid == Some(from.ctransid)
    };
    if there.access == Access::ReadWrite {
        Err(Unusable::WritableOnTarget)
    } else if !(there.is_as_made() || received(here, there)) {
        Err(Unusable::ChangedOnTarget)
    } else if !(here.is_as_made() || received(there, here)) {
        Err(Unusable::Changed)
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::types::Generation;
    use proptest::prelude::*;

    fn uuid(n: u8) -> Option<Uuid> {
        Uuid::from_bytes([n; 16])
    }

    fn info(id: u64, own: u8, parent: u8, received: u8, otransid: u64) -> SubvolumeInfo {
        let mut info = SubvolumeInfo::blank(SubvolId::new(id).unwrap());
        info.access = Access::ReadOnly;
        info.uuid = uuid(own);
        info.parent_uuid = uuid(parent);
        info.received_uuid = uuid(received);
        info.otransid = Generation(otransid);
        info.ctransid = info.otransid;
        info
    }

    /// The state of `info` after it was received in transaction `at`.
    fn received(id: u64, own: u8, of: &SubvolumeInfo, at: u64) -> SubvolumeInfo {
        let mut info = info(id, own, 0, 0, at - 1);
        info.received_uuid = of.received_uuid.or(of.uuid);
        info.stransid = Some(of.ctransid);
        info.rtransid = Some(Generation(at));
        info.ctransid = Generation(at);
        info
    }

    /// Made writable, changed, and made read-only again: the UUIDs stay.
    fn touch(info: &mut SubvolumeInfo) {
        let last = info.otransid.max(info.rtransid.unwrap_or_default());
        info.ctransid = Generation(last.0 + 3);
    }

    fn ids(common: &[Common]) -> Vec<u64> {
        common.iter().map(|common| common.id.get()).collect()
    }

    #[test]
    fn the_latest_earlier_snapshot_on_both_sides_is_chosen_as_parent() {
        // Snapshots of subvolume 1; those with the UUIDs 20, 30 and 50 are on
        // the target.
        let here = [
            info(256, 2, 1, 0, 20),
            info(257, 3, 1, 0, 30),
            info(258, 4, 1, 0, 40),
            info(259, 5, 1, 0, 50),
            info(260, 6, 1, 0, 45),
            info(261, 9, 8, 0, 44),
        ];
        let there = [
            info(300, 12, 0, 2, 5),
            info(301, 13, 12, 3, 6),
            info(302, 15, 13, 5, 7),
            info(303, 19, 0, 9, 8),
        ];
        let plan = incremental(&here[4], &here, &there);
        let parent = plan.parent.unwrap();
        assert_eq!((parent.id.get(), parent.on_target.get()), (257, 301));
        assert_eq!(parent.relation, Relation::Previous);
        assert_eq!(ids(&plan.clone_sources), [256, 259]);
        assert_eq!(plan.already, None);
        let why: Vec<_> = plan
            .unusable
            .iter()
            .map(|(id, why)| (id.get(), *why))
            .collect();
        assert_eq!(
            why,
            [(258, Unusable::NotOnTarget), (261, Unusable::Unrelated)]
        );
        // Only a later one is on both sides.
        let plan = incremental(&here[4], &here, &there[2..]);
        assert_eq!(plan.parent.unwrap().relation, Relation::Next);
        assert_eq!(
            incremental(&here[0], &here, &there).already,
            SubvolId::new(300).ok()
        );
    }

    #[test]
    fn a_parent_is_found_if_both_sides_received_it_or_it_came_from_the_target() {
        // Both sides received 70 and 71 from a third machine.
        let here = [info(256, 2, 0, 70, 20), info(257, 3, 2, 71, 30)];
        let there = [info(300, 12, 0, 70, 5)];
        let plan = incremental(&here[1], &here, &there);
        let parent = plan.parent.unwrap();
        assert_eq!(
            (parent.id.get(), parent.relation),
            (256, Relation::Ancestor)
        );
        // A subvolume received from the target is sent back to it.
        let restored = [info(256, 2, 0, 12, 20), info(258, 4, 2, 0, 40)];
        let there = [info(300, 12, 11, 0, 5)];
        let plan = incremental(&restored[1], &restored, &there);
        assert_eq!(plan.parent.unwrap().on_target.get(), 300);
    }

    #[test]
    fn a_snapshot_writable_on_either_side_is_not_chosen_as_parent() {
        let mut here = [info(256, 2, 1, 0, 20), info(257, 3, 1, 0, 30)];
        let mut there = [info(300, 12, 0, 2, 5)];
        there[0].access = Access::ReadWrite;
        let plan = incremental(&here[1], &here, &there);
        assert_eq!(plan.parent, None);
        assert_eq!(plan.unusable[0].1, Unusable::WritableOnTarget);
        there[0].access = Access::ReadOnly;
        here[0].access = Access::ReadWrite;
        let plan = incremental(&here[1], &here, &there);
        assert_eq!(plan.unusable[0].1, Unusable::Writable);
    }

    #[test]
    fn a_snapshot_changed_since_the_transfer_is_not_chosen_as_parent() {
        let one = info(256, 2, 1, 0, 20);
        let two = info(257, 3, 1, 0, 30);
        let why = |here: &SubvolumeInfo, there: &SubvolumeInfo| {
            let mut next = two.clone();
            next.parent_uuid = here.uuid;
            let here = [here.clone(), next.clone()];
            let plan = incremental(&next, &here, std::slice::from_ref(there));
            let again = incremental(&here[0], &here, std::slice::from_ref(there));
            // A subvolume that cannot be a parent does not count as existing
            // either, and vice versa.
            assert_eq!(plan.parent.is_some(), again.already.is_some());
            assert_eq!(
                plan.unusable.first().map(|(_, why)| *why),
                again.not_already
            );
            again.not_already
        };
        let there = received(300, 12, &one, 40);
        assert_eq!(why(&one, &there), None);
        // On the target, under its received UUID.
        let mut changed = there.clone();
        touch(&mut changed);
        assert_eq!(why(&one, &changed), Some(Unusable::ChangedOnTarget));
        // Here, after it was sent.
        let mut later = one.clone();
        touch(&mut later);
        assert_eq!(why(&later, &there), Some(Unusable::Changed));
        // Changed here before it was sent: the target has the change.
        assert_eq!(why(&later, &received(300, 12, &later, 40)), None);
        // A second copy without changes is used.
        let plan = incremental(
            &two,
            &[one.clone(), two.clone()],
            &[changed, received(301, 13, &one, 50)],
        );
        assert_eq!(plan.parent.unwrap().on_target.get(), 301);
        // In the other direction: received here from there, and changed on
        // either side.
        let original = info(300, 12, 11, 0, 5);
        let back = received(256, 2, &original, 50);
        assert_eq!(why(&back, &original), None);
        let mut changed = back.clone();
        touch(&mut changed);
        assert_eq!(why(&changed, &original), Some(Unusable::Changed));
        let mut changed = original.clone();
        touch(&mut changed);
        assert_eq!(why(&back, &changed), Some(Unusable::ChangedOnTarget));
        // A read-only snapshot of a received one has the same properties,
        // except for its creation.
        let mut copy = there.clone();
        copy.otransid = Generation(60);
        assert_eq!(why(&one, &copy), None);
        touch(&mut copy);
        assert_eq!(why(&one, &copy), Some(Unusable::ChangedOnTarget));
    }

    #[test]
    fn snapshots_that_inherit_one_received_uuid_are_told_apart() {
        let here = [(256, 2, 20), (257, 3, 30), (258, 4, 40)].map(|(id, own, at)| {
            let mut snapshot = info(id, own, 1, 70, at);
            snapshot.rtransid = Some(Generation(10));
            snapshot
        });
        let there = [received(300, 12, &here[0], 50)];
        assert!(here[0].inherits_received_uuid() && !there[0].inherits_received_uuid());
        assert!(incremental(&here[0], &here, &there).already.is_some());
        let plan = incremental(&here[2], &here, &there);
        assert_eq!(plan.already, None);
        assert_eq!(plan.parent.unwrap().id, here[0].id);
    }

    proptest! {
        /// For any lists: a chosen snapshot is read-only and the same on both
        /// sides, and every candidate is listed exactly once.
        #[test]
        fn any_plan_chooses_only_read_only_snapshots_that_both_sides_have(
            rows in proptest::collection::vec((1u8..9, 0u8..5, 0u8..9, 0u64..50, any::<bool>()), 1..12),
            others in proptest::collection::vec((20u8..29, 0u8..9, any::<bool>()), 0..12),
        ) {
            let here: Vec<_> = rows.iter().enumerate().map(|(i, (own, parent, received, at, ro))| {
                let mut info = info(256 + i as u64, *own, *parent, *received, *at);
                info.access = if *ro { Access::ReadOnly } else { Access::ReadWrite };
                info
            }).collect();
            let there: Vec<_> = others.iter().enumerate().map(|(i, (own, received, ro))| {
                let mut info = info(400 + i as u64, *own, 0, *received, 1);
                info.access = if *ro { Access::ReadOnly } else { Access::ReadWrite };
                info
            }).collect();
            let plan = incremental(&here[0], &here, &there);
            for common in plan.parent.iter().chain(&plan.clone_sources) {
                let mine = here.iter().find(|info| info.id == common.id).unwrap();
                let theirs = there.iter().find(|info| info.id == common.on_target).unwrap();
                prop_assert_eq!(mine.access, Access::ReadOnly);
                prop_assert_eq!(theirs.access, Access::ReadOnly);
                let origin = mine.received_uuid.or(mine.uuid);
                prop_assert!(theirs.received_uuid == origin || theirs.uuid == origin);
                prop_assert!(mine.id != here[0].id);
            }
            let chosen = usize::from(plan.parent.is_some()) + plan.clone_sources.len();
            prop_assert_eq!(chosen + plan.unusable.len(), here.len() - 1);
        }
    }
}
