//! Dependencies between incremental streams, and the snapshots two repositories have in common.

use btrfs_ops::{SubvolumeInfo, incremental};

use crate::catalogue::{Entry, State, components};
use crate::error::{Result, ensure, error};

/// The stream files that are needed to receive `name`, in order.
pub(crate) fn chain(all: &[Entry], name: &str) -> Result<Vec<String>> {
    let all: Vec<_> = components(all).collect();
    let mut needed = vec![name.to_owned()];
    let mut at = name.to_owned();
    loop {
        let parent = match all
            .iter()
            .find(|(name, _)| *name == at)
            .map(|(_, state)| state)
        {
            Some(State::Stream { parent, .. }) => parent,
            Some(State::Unreadable { error }) => return Err(error!(Damaged, "{error}")),
            _ => return Err(error!(Damaged, "{at}: no such stream file")),
        };
        let Some(parent) = parent else { break };
        let base = all
            .iter()
            .find(|(_, state)| state.origin() == Some(*parent));
        let (base, _) = base.ok_or_else(|| {
            error!(
                Damaged,
                "{at} is based on {parent}, which is missing or cannot be read"
            )
        })?;
        ensure!(
            !needed.contains(base),
            Damaged,
            "{at}: the chain of incremental streams has a cycle"
        );
        at.clone_from(base);
        needed.push(at.clone());
    }
    needed.reverse();
    Ok(needed)
}

/// The stream files that are needed to receive an entry with its parts.
pub(crate) fn chains(all: &[Entry], entry: &Entry) -> Result<Vec<String>> {
    let mut needed = Vec::new();
    for (name, _) in components(std::slice::from_ref(entry)) {
        needed.extend(chain(all, &name)?);
    }
    Ok(needed)
}

pub(crate) fn subvolume_infos(entries: &[Entry]) -> Vec<SubvolumeInfo> {
    components(entries)
        .filter_map(|(_, state)| match state {
            State::Subvolume(info) => Some((**info).clone()),
            State::Stream { .. } | State::Unreadable { .. } | State::Absent => None,
        })
        .collect()
}

/// Whether the target has the content of `entry`, unchanged on both sides.
pub(crate) fn is_on_target(target: &[Entry], source: &[Entry], entry: &Entry) -> bool {
    match &entry.state {
        State::Subvolume(info) => {
            let infos = subvolume_infos(source);
            let received = target_infos(&infos, target);
            incremental(info, &infos, &received).already.is_some()
        }
        State::Stream { uuid, .. } => {
            uuid.is_some() && components(target).any(|(_, state)| state.origin() == *uuid)
        }
        State::Unreadable { .. } | State::Absent => false,
    }
}

/// A target's entries in the form that the planner needs. A stream file counts as the subvolume that it would create,
/// if all files that it is based on exist.
pub(crate) fn target_infos(source: &[SubvolumeInfo], target: &[Entry]) -> Vec<SubvolumeInfo> {
    let of = |(name, state): (String, &State)| match state {
        State::Subvolume(info) => Some((**info).clone()),
        State::Unreadable { .. } | State::Absent => None,
        State::Stream { uuid, ctransid, .. } => {
            chain(target, &name).ok()?;
            let mut same = source
                .iter()
                .find(|info| uuid.is_some() && btrfs_ops::origin(info) == *uuid)?
                .clone();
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

    fn stream(id: u8, parent: u8) -> Entry {
        let uuid = |byte| btrfs_ops::Uuid::from_bytes([byte; 16]);
        Entry {
            name: id.to_string(),
            state: State::Stream {
                bytes: 0,
                uuid: uuid(id),
                parent: uuid(parent),
                ctransid: None,
            },
            parts: Vec::new(),
            damage: Vec::new(),
        }
    }

    #[test]
    fn a_chain_starts_with_the_full_stream() {
        let all = [stream(1, 0), stream(2, 1), stream(3, 1), stream(4, 3)];
        assert_eq!(chain(&all, "4").unwrap(), ["1", "3", "4"]);
    }

    #[test]
    fn gaps_and_cycles_are_damage() {
        for all in [[stream(1, 0), stream(3, 2)], [stream(2, 3), stream(3, 2)]] {
            assert_eq!(
                chain(&all, "3").unwrap_err().kind(),
                crate::error::ErrorKind::Damaged
            );
        }
    }
}
