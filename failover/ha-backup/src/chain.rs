//! Dependencies between incremental streams, and the snapshots two repositories have in common.

use std::collections::{HashMap, HashSet};
use std::hash::Hash;

use btrfs_ops::{Generation, SubvolumeInfo, Uuid, incremental};

use crate::catalogue::{Entry, State, components, corrupt_file};
use crate::error::{Result, ensure, error};
use crate::layout::parse_part_name;

/// An index of one container's stream files. Years of hourly backups must not take quadratic time.
pub(crate) struct Chains<'a> {
    states: HashMap<String, &'a State>,
    /// The possible parents; `None` if several fit that may differ.
    ///
    /// The key has the transaction, because all snapshots of a subvolume with a received UUID may have been sent under
    /// that UUID. Each is also listed without it, for hosts whose listing lacks the parent's transaction.
    by_origin: HashMap<(Uuid, Option<Generation>), Option<String>>,
    /// The same for each snapshot, by UUID alone.
    by_snapshot: HashMap<(String, Uuid), Option<String>>,
    /// Whether a parent is accepted although its transaction differs.
    assumes_parents: bool,
    corrupt: HashSet<&'a str>,
}

impl<'a> Chains<'a> {
    pub(crate) fn new(entries: &'a [Entry]) -> Self {
        let (mut states, mut by_origin) = (HashMap::new(), HashMap::new());
        let mut by_snapshot = HashMap::new();
        for entry in entries {
            let mut in_entry = HashSet::new();
            for (name, state) in components(std::slice::from_ref(entry)) {
                if let Some((uuid, ctransid)) = identity_as_parent(state) {
                    insert_unless_ambiguous(&mut by_origin, (uuid, None), &name);
                    insert_unless_ambiguous(&mut by_snapshot, (entry.name.clone(), uuid), &name);
                    let exact = by_origin.entry((uuid, ctransid));
                    let exact = exact.or_insert_with(|| Some(name.clone()));
                    // In two snapshots it is one unchanged subvolume, but within a snapshot these are different ones.
                    if !in_entry.insert((uuid, ctransid)) {
                        *exact = None;
                    }
                }
                states.entry(name).or_insert(state);
            }
        }
        Self {
            states,
            by_origin,
            by_snapshot,
            assumes_parents: true,
            corrupt: (entries.iter().flat_map(|it| &it.corrupt))
                .map(String::as_str)
                .collect(),
        }
    }

    /// Treats a chain as broken if one of its parents is only [assumed](Self::is_parent_assumed).
    pub(crate) fn without_assumptions(mut self) -> Self {
        self.assumes_parents = false;
        self
    }

    /// Whether no file has the transaction that a stream names for its parent.
    ///
    /// Releases up to 0.2.2 wrote such streams in two ways, which the files do not tell apart. Either the parent was sent
    /// from a Btrfs copy, and has the copy's transaction. Or it was never sent, and an older snapshot has its UUID.
    pub(crate) fn is_parent_assumed(&self, name: &str) -> bool {
        matches!(self.states.get(name), Some(State::Stream { parent: Some(parent), parent_ctransid, .. })
            if !self.by_origin.contains_key(&(*parent, *parent_ctransid)))
    }

    /// The stream files that are needed to receive these entries; `None` if a chain is broken.
    pub(crate) fn needed_by(
        &self,
        entries: impl Iterator<Item = &'a Entry>,
    ) -> Option<HashSet<String>> {
        let mut needed = HashSet::new();
        for entry in entries.filter(|entry| matches!(entry.state, State::Stream { .. })) {
            for (name, _) in components(std::slice::from_ref(entry)) {
                let more = self.walk(&name, |name| needed.contains(name)).ok()?;
                needed.extend(more);
            }
        }
        Some(needed)
    }

    /// How often a restore of `entry` needs each stream file: as one of its parts, and as the parent of another file.
    pub(crate) fn uses(&self, entry: &Entry) -> Result<HashMap<String, usize>> {
        let (mut uses, mut seen) = (HashMap::<String, usize>::new(), HashSet::new());
        for (name, state) in components(std::slice::from_ref(entry)) {
            if let State::Stream { .. } = state {
                for step in self.walk(&name, |step| seen.contains(step))? {
                    if let Some(parent) = self.parent(&step)? {
                        *uses.entry(parent.to_owned()).or_default() += 1;
                    }
                    seen.insert(step);
                }
                *uses.entry(name).or_default() += 1;
            }
        }
        Ok(uses)
    }

    /// The full stream at the start of each chain that is whole.
    pub(crate) fn starts(&self) -> HashMap<String, String> {
        let mut starts = HashMap::<String, String>::new();
        for name in self.states.keys() {
            let path = self
                .walk(name, |name| starts.contains_key(name))
                .unwrap_or_default();
            let Some(oldest) = path.last() else { continue };
            let known = self
                .parent(oldest)
                .ok()
                .flatten()
                .and_then(|parent| starts.get(parent));
            let start = known.unwrap_or(oldest).clone();
            starts.extend(path.into_iter().map(|name| (name, start.clone())));
        }
        starts
    }

    /// `name` and its ancestors, up to the full stream or the first that is `known`.
    pub(crate) fn walk(&self, name: &str, known: impl Fn(&str) -> bool) -> Result<Vec<String>> {
        let (mut path, mut next) = (Vec::new(), Some(name));
        while let Some(at) = next.filter(|at| !known(at)) {
            next = self.parent(at)?;
            path.push(at.to_owned());
            ensure!(
                path.len() <= self.states.len(),
                Damaged,
                "{at}: the chain of incremental streams has a cycle"
            );
        }
        Ok(path)
    }

    /// Whether a stream file is damaged, or based on one that is.
    pub(crate) fn is_spoiled(&self, name: &str) -> bool {
        let Ok(path) = self.walk(name, |step| self.corrupt.contains(step)) else {
            return false;
        };
        // The walk has ended either at a full stream, or before a damaged one.
        let has_parent = |oldest: &String| self.parent(oldest).is_ok_and(|it| it.is_some());
        path.last().is_none_or(has_parent)
    }

    pub(crate) fn parent(&self, name: &str) -> Result<Option<&str>> {
        ensure!(
            !self.corrupt.contains(name),
            Damaged,
            "{}",
            corrupt_file(name)
        );
        match self.states.get(name) {
            Some(State::Stream { parent: None, .. }) => Ok(None),
            Some(State::Stream {
                uuid,
                parent: Some(parent),
                parent_ctransid,
                ..
            }) => match (self.by_origin.get(&(*parent, *parent_ctransid)))
                .or_else(|| self.assumed_parent(name, *parent, *uuid == Some(*parent)))
            {
                Some(Some(base)) => Ok(Some(base)),
                Some(None) => Err(error!(
                    Damaged,
                    "{name} is based on {parent}, which is the UUID of several stream files"
                )),
                None => Err(error!(
                    Damaged,
                    "{name} is based on {parent}, which is missing or cannot be read"
                )),
            },
            Some(State::Unreadable { error }) => Err(error!(Damaged, "{error}")),
            _ => Err(error!(Damaged, "{name}: no such stream file")),
        }
    }

    /// The file that fits a stream's parent by its UUID alone. `is_shared`: the stream has that UUID too.
    ///
    /// The UUID may be that of a whole series of snapshots. So a nested subvolume's parent must belong to the snapshot on
    /// which its root file system is based.
    fn assumed_parent(&self, name: &str, uuid: Uuid, is_shared: bool) -> Option<&Option<String>> {
        if !self.assumes_parents {
            return None;
        }
        let previous = parse_part_name(name).and_then(|(root, _)| self.parent(root).ok()?);
        match previous.filter(|previous| parse_part_name(previous).is_none()) {
            Some(previous) => self.by_snapshot.get(&(previous.to_owned(), uuid)),
            None => self.by_origin.get(&(uuid, None)).filter(|_| !is_shared),
        }
    }
}

/// Records a possible parent, or `None` if another one has the same key.
fn insert_unless_ambiguous<K: Eq + Hash>(map: &mut HashMap<K, Option<String>>, key: K, name: &str) {
    map.entry(key)
        .and_modify(|other| *other = None)
        .or_insert_with(|| Some(name.to_owned()));
}

/// How incremental streams refer to this one; `None` if it only repeats its parent, which they then use instead.
fn identity_as_parent(state: &State) -> Option<(Uuid, Option<Generation>)> {
    match *state {
        State::Stream {
            uuid,
            ctransid,
            parent,
            parent_ctransid,
            ..
        } if parent_ctransid.is_none() || (uuid, ctransid) != (parent, parent_ctransid) => {
            Some((uuid?, ctransid))
        }
        _ => None,
    }
}

/// Adds to the damage of the entries whose stream files lack a parent.
pub(crate) fn mark_broken(entries: &mut [Entry]) {
    let chains = Chains::new(entries);
    let whole = chains.starts();
    let is_broken = |(name, state): &(String, &State)| {
        matches!(state, State::Stream { .. }) && !whole.contains_key(name)
    };
    let broken = entries
        .iter()
        .map(|entry| Some(components(std::slice::from_ref(entry)).find(is_broken)?.0));
    for (name, entry) in Vec::from_iter(broken).into_iter().zip(entries) {
        let damage =
            name.map(|name| format!("{name} is based on a stream file that is missing or damaged"));
        entry.damage.extend(damage);
    }
}

/// The stream files that are needed to receive `name`, in order.
pub(crate) fn chain(all: &[Entry], name: &str) -> Result<Vec<String>> {
    let mut chain = Chains::new(all).walk(name, |_| false)?;
    chain.reverse();
    Ok(chain)
}

/// The subvolumes that can be parents. An inherited UUID does not tell a receiver which snapshot is meant.
pub(crate) fn possible_parents(entries: &[Entry]) -> Vec<SubvolumeInfo> {
    components(entries)
        .filter_map(|(_, state)| match state {
            State::Subvolume(info) if !info.inherits_received_uuid() => Some((**info).clone()),
            _ => None,
        })
        .collect()
}

/// Whether a snapshot is among the [`target_infos`], unchanged on both sides.
fn is_received(info: &SubvolumeInfo, received: &[SubvolumeInfo]) -> bool {
    incremental(info, &[], received).already.is_some()
}

/// The name of the newest snapshot that the target has too, unchanged on both sides.
pub(crate) fn last_common<'a>(target: &[Entry], source: &'a [Entry]) -> Option<&'a str> {
    let received = target_infos(&possible_parents(source), target);
    let origins: HashSet<_> = components(target)
        .filter_map(|(_, state)| state.origin())
        .collect();
    let is_common = |entry: &&Entry| match &entry.state {
        State::Subvolume(info) => !info.inherits_received_uuid() && is_received(info, &received),
        State::Stream { uuid, .. } => uuid.is_some_and(|uuid| origins.contains(&uuid)),
        State::Unreadable { .. } | State::Absent => false,
    };
    let dated = source.iter().filter(|e| !e.is_in_future()).rfind(is_common);
    // Otherwise one from the future still shows that the target is this repository's.
    let common = dated.or_else(|| source.iter().rfind(is_common));
    common.map(|entry| entry.name.as_str())
}

/// A target's entries in the form that the planner needs. A stream file counts as the subvolume that it would create,
/// if all files that it is based on exist.
pub(crate) fn target_infos(source: &[SubvolumeInfo], target: &[Entry]) -> Vec<SubvolumeInfo> {
    let (chains, mut restorable) = (Chains::new(target), HashSet::new());
    let by_origin: HashMap<_, _> = source
        .iter()
        .rev()
        .filter_map(|info| Some((btrfs_ops::origin(info)?, info)))
        .collect();
    let of = |(name, state): (String, &State)| match state {
        State::Subvolume(info) => Some((**info).clone()),
        State::Unreadable { .. } | State::Absent => None,
        State::Stream { uuid, ctransid, .. } => {
            let mut same = SubvolumeInfo::clone(by_origin.get(uuid.as_ref()?)?);
            let more = chains.walk(&name, |name| restorable.contains(name)).ok()?;
            restorable.extend(more);
            (same.received_uuid, same.uuid) = (*uuid, None);
            // As it was when it was sent; the file does not change.
            same.stransid = ctransid.or(Some(same.ctransid));
            same.rtransid = Some(same.ctransid.max(same.otransid));
            Some(same)
        }
    };
    components(target).filter_map(of).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn stream(id: u128, parent: u128) -> Entry {
        let uuid = |id: u128| Uuid::from_bytes(id.to_le_bytes());
        let state = State::Stream {
            bytes: 0,
            uuid: uuid(id),
            parent: uuid(parent),
            ctransid: None,
            parent_ctransid: None,
        };
        Entry::new(&id.to_string(), state)
    }

    #[test]
    fn a_chain_starts_with_the_full_stream() {
        let all = [stream(1, 0), stream(2, 1), stream(3, 1), stream(4, 3)];
        assert_eq!(chain(&all, "4").unwrap(), ["1", "3", "4"]);
    }

    /// A UUID and a transaction.
    type Identity = (u8, u64);

    /// Stream files, each with its identity and that of its parent.
    fn files(files: &[(&str, Identity, Option<Identity>)]) -> Vec<Entry> {
        let uuid = |id| Uuid::from_bytes([id; 16]);
        let states = files.iter().map(|&(name, own, parent)| {
            let state = State::Stream {
                bytes: 0,
                uuid: uuid(own.0),
                parent: parent.and_then(|parent| uuid(parent.0)),
                ctransid: Some(Generation(own.1)),
                parent_ctransid: parent.map(|parent| Generation(parent.1)),
            };
            (name.to_owned(), state)
        });
        crate::catalogue::assemble(
            states.collect(),
            |_| Ok(Default::default()),
            |_| false,
            &[].into(),
        )
    }

    /// Stream files with one UUID, each with its transaction and that of its parent.
    fn namesakes(all: &[(&str, u64, Option<u64>)]) -> Vec<Entry> {
        let file =
            |&(name, own, parent): &(_, _, Option<u64>)| (name, (7, own), parent.map(|at| (7, at)));
        files(&Vec::from_iter(all.iter().map(file)))
    }

    #[test]
    fn streams_that_share_a_uuid_are_chained_by_transaction_id() {
        let mut all = namesakes(&[
            ("a", 1, None),
            ("b", 2, Some(1)),
            ("c", 2, Some(2)),
            ("d", 3, Some(2)),
        ]);
        assert_eq!(chain(&all, "c").unwrap(), ["a", "b", "c"]);
        assert_eq!(chain(&all, "d").unwrap(), ["a", "b", "d"]);
        all.remove(1);
        let error = chain(&all, "d").unwrap_err();
        assert_eq!(error.kind(), crate::error::ErrorKind::Damaged);
    }

    #[test]
    fn parent_with_another_transaction_id_is_chained_and_marked_as_assumed() {
        let all = files(&[
            ("20200101T000000Z", (1, 7), None),
            ("20200101T000000Z.1", (9, 6), None),
            ("20210101T000000Z", (2, 91), Some((1, 90))),
            ("20210101T000000Z.1", (9, 91), Some((9, 90))),
        ]);
        let exact = Chains::new(&all).without_assumptions().starts();
        for part in ["", ".1"] {
            let names =
                ["20200101T000000Z", "20210101T000000Z"].map(|name| format!("{name}{part}"));
            assert_eq!(chain(&all, &names[1]).unwrap(), names);
            let chains = Chains::new(&all);
            assert_eq!(
                names.each_ref().map(|name| chains.is_parent_assumed(name)),
                [false, true]
            );
            assert_eq!(names.map(|name| exact.contains_key(&name)), [true, false]);
        }
    }

    #[test]
    fn an_older_snapshot_does_not_replace_the_missing_parent_of_a_nested_subvolume() {
        let all = files(&[
            ("20200101T000000Z", (1, 10), None),
            ("20200101T000000Z.1", (9, 10), None),
            ("20210101T000000Z", (2, 20), Some((1, 10))),
            ("20220101T000000Z", (3, 30), Some((2, 20))),
            ("20220101T000000Z.1", (4, 30), Some((9, 20))),
        ]);
        let error = chain(&all, "20220101T000000Z.1").unwrap_err();
        assert_eq!(error.kind(), crate::error::ErrorKind::Damaged);
    }

    #[test]
    fn ambiguous_parent_subvolume_is_reported_as_damage() {
        let all = namesakes(&[
            ("20200101T000000Z.1", 1, None),
            ("20200101T000000Z.2", 1, None),
            ("20210101T000000Z.2", 2, Some(1)),
        ]);
        let error = chain(&all, "20210101T000000Z.2").unwrap_err();
        assert_eq!(error.kind(), crate::error::ErrorKind::Damaged);
    }

    #[test]
    fn needed_streams_are_found_in_a_chain_of_ten_years_of_hourly_backups() {
        let all: Vec<_> = (1..=87_600).map(|id| stream(id, id - 1)).collect();
        assert_eq!(
            Chains::new(&all).needed_by(all.iter()).unwrap().len(),
            all.len()
        );
    }

    #[test]
    fn chain_with_a_gap_or_a_cycle_is_reported_as_damaged() {
        for all in [[stream(1, 0), stream(3, 2)], [stream(2, 3), stream(3, 2)]] {
            assert_eq!(
                chain(&all, "3").unwrap_err().kind(),
                crate::error::ErrorKind::Damaged
            );
        }
    }
}
