//! Indexes of the snapshots on both sides of a send, so that thousands of nested subvolumes take linear time.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use btrfs_ops::retention::Item;
use btrfs_ops::{Access, Generation, SendPlan, SubvolId, SubvolumeInfo, Uuid, incremental, origin};
use jiff::Zoned;

use crate::catalogue::{Entry, State, components, newest};
use crate::chain::{Chains, possible_parents, target_infos};
use crate::target::Target;

/// The sender's subvolumes.
pub(crate) struct Source {
    infos: Vec<SubvolumeInfo>,
    /// The name of each, and the transaction of its last change.
    names: HashMap<SubvolId, (String, Generation)>,
    /// Each under its own UUID, and under that of its original.
    by_uuid: HashMap<Uuid, Vec<usize>>,
}

/// What a target has of one container.
#[derive(Default)]
pub(crate) struct Stored {
    pub(crate) entries: Vec<Entry>,
    states: HashMap<String, State>,
    /// Each under its own UUID, and under the one that it was received from.
    by_uuid: HashMap<Uuid, Vec<SubvolumeInfo>>,
    /// The full stream at the start of each stream file's chain.
    starts: HashMap<String, String>,
    /// The same for the chains in which no parent is only assumed.
    exact_starts: HashMap<String, String>,
    /// What its stream files are based on.
    parents: HashSet<Uuid>,
    /// The stream files that are damaged, or based on one that is.
    spoiled: HashSet<String>,
}

impl Source {
    pub(crate) fn new(entries: &[Entry]) -> Self {
        let infos = possible_parents(entries);
        let mut by_uuid: HashMap<_, Vec<_>> = HashMap::new();
        for (at, info) in infos.iter().enumerate() {
            for uuid in info.uuid.into_iter().chain(info.parent_uuid) {
                by_uuid.entry(uuid).or_default().push(at);
            }
        }
        let names = components(entries).filter_map(|(name, state)| match state {
            State::Subvolume(info) => Some((info.id, (name, info.ctransid))),
            _ => None,
        });
        Self {
            infos,
            names: names.collect(),
            by_uuid,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    pub(crate) fn name_of(&self, id: SubvolId) -> Option<String> {
        Some(self.names.get(&id)?.0.clone())
    }

    /// Whether a restore would certainly get this parent. A stream file that was sent from a copy has that copy's
    /// transaction, and a chain with an assumed parent may lack changes.
    pub(crate) fn is_parent_on(&self, id: SubvolId, target: &Stored) -> bool {
        self.names
            .get(&id)
            .is_some_and(|(name, own)| match target.state(name) {
                Some(State::Stream { ctransid, .. }) => {
                    ctransid.is_none_or(|sent| sent == *own)
                        && target.exact_starts.contains_key(name)
                }
                _ => true,
            })
    }

    /// Chooses among the other snapshots of the same subvolume.
    pub(crate) fn plan(&self, info: &SubvolumeInfo, target: &Stored) -> SendPlan {
        let uuids = info.uuid.into_iter().chain(info.parent_uuid);
        let related = uuids.filter_map(|uuid| self.by_uuid.get(&uuid)).flatten();
        let related: BTreeMap<_, _> = related.map(|at| (at, self.infos[*at].clone())).collect();
        let here: Vec<_> = related.into_values().collect();
        let there: Vec<_> = here
            .iter()
            .flat_map(|info| target.copies(info))
            .cloned()
            .collect();
        incremental(info, &here, &there)
    }
}

impl Stored {
    pub(crate) fn new(entries: Vec<Entry>, source: &Source) -> Self {
        let (mut by_uuid, mut states) = (HashMap::<_, Vec<_>>::new(), HashMap::new());
        for info in target_infos(&source.infos, &entries) {
            for uuid in info.uuid.into_iter().chain(info.received_uuid) {
                by_uuid.entry(uuid).or_default().push(info.clone());
            }
        }
        for (name, state) in components(&entries) {
            states.entry(name).or_insert_with(|| state.clone());
        }
        let parents = states.values().filter_map(|state| match state {
            State::Stream { parent, .. } => *parent,
            _ => None,
        });
        let chains = Chains::new(&entries);
        let starts = chains.starts();
        let broken = states.keys().filter(|name| !starts.contains_key(*name));
        Self {
            parents: parents.collect(),
            spoiled: broken.filter(|it| chains.is_spoiled(it)).cloned().collect(),
            starts,
            exact_starts: chains.without_assumptions().starts(),
            entries,
            states,
            by_uuid,
        }
    }

    pub(crate) fn state(&self, name: &str) -> Option<&State> {
        self.states.get(name)
    }

    pub(crate) fn is_spoiled(&self, name: &str) -> bool {
        self.spoiled.contains(name)
    }

    pub(crate) fn start_of_chain(&self, name: &str) -> Option<&str> {
        self.starts.get(name).map(String::as_str)
    }

    /// Whether it has the snapshot `name`, unchanged on both sides.
    pub(crate) fn has(&self, name: &str, info: &SubvolumeInfo) -> bool {
        if !info.inherits_received_uuid() {
            return incremental(info, &[], self.copies(info)).already.is_some();
        }
        // Other snapshots have the same UUID, so the name and the transaction must agree too.
        let sent = (info.received_uuid, Some(info.ctransid));
        match self.state(name) {
            Some(State::Stream { uuid, ctransid, .. }) => {
                (*uuid, *ctransid) == sent && self.starts.contains_key(name)
            }
            Some(State::Subvolume(copy)) => {
                (copy.received_uuid, copy.stransid) == sent
                    && copy.access == Access::ReadOnly
                    && copy.is_as_made()
            }
            _ => false,
        }
    }

    /// Whether it lacks a subvolume of this snapshot.
    pub(crate) fn lacks(&self, entry: &Entry) -> bool {
        let lacks = |(name, state): (String, &State)| matches!(state, State::Subvolume(info) if !self.has(&name, info));
        components(std::slice::from_ref(entry)).any(lacks)
    }

    /// Whether it lacks this snapshot, and an inherited UUID means that it could only be sent in full.
    pub(crate) fn lacks_ambiguous(&self, entry: &Entry) -> bool {
        entry.inherits_received_uuid() && self.lacks(entry)
    }

    /// The sender's snapshots that the target's policy does not keep. They would be sent again after each pruning.
    pub(crate) fn expired(&self, source: &[Entry], target: &Target) -> BTreeSet<String> {
        let Some(policy) = &target.retention else {
            return BTreeSet::new();
        };
        let both = source.iter().chain(&self.entries);
        let times: BTreeMap<_, _> = both
            .filter(|entry| entry.defect().is_none())
            .filter_map(|entry| Some((&entry.name, entry.time()?)))
            .collect();
        let items = Vec::from_iter(times.into_iter().map(|(name, time)| Item::new(name, time)));
        let newest = newest(source).map(|entry| &entry.name);
        let is_last = |name: &String| source.iter().any(|it| it.removed && it.name == *name);
        let verdicts = policy.judge(&items, &Zoned::now()).into_iter();
        verdicts
            .filter(|it| !it.keep() && Some(it.key) != newest && !is_last(it.key))
            .map(|verdict| verdict.key.clone())
            .collect()
    }

    /// Whether a stream file is based on this snapshot.
    pub(crate) fn is_needed(&self, info: &SubvolumeInfo) -> bool {
        origin(info).is_some_and(|uuid| self.parents.contains(&uuid))
    }

    fn copies(&self, info: &SubvolumeInfo) -> &[SubvolumeInfo] {
        origin(info)
            .and_then(|uuid| self.by_uuid.get(&uuid))
            .map_or(&[], Vec::as_slice)
    }
}
