//! Probes each client network once for all stores. [`Outages`] decides when a fault counts, so that
//! a brief one moves no store.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ha_failover::placement::ClientNetwork;

use super::outages::{Outages, Verdict};
use crate::host::{Job, JobResult, Output};

const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// How long a probe result is valid. After that, the network's state is unknown.
const MAX_PROBE_AGE: Duration = Duration::from_secs(8);

#[derive(Default)]
pub(crate) struct NetworkProbes(BTreeMap<ClientNetwork, ProbedNetwork>);

#[derive(Default)]
struct ProbedNetwork {
    /// The last fault that a probe has found, which may have ended since.
    last_fault: String,
    outages: Outages,
    result_expires_at: Duration,
    next_probe_at: Duration,
    /// When the running probe began.
    running_probe_began_at: Duration,
    /// When the last completed probe began.
    last_probe_began_at: Duration,
    /// A store waits for a probe that begins after this time.
    probe_wanted_after: Option<Duration>,
}

/// The interfaces of a store's client networks, sorted by their [`Verdict`].
#[derive(Debug, Default)]
pub(crate) struct NetworkStates {
    pub(crate) up_interfaces: BTreeSet<String>,
    down_interfaces: BTreeSet<String>,
}

impl NetworkStates {
    /// Whether a peer with the working interfaces `peer_interfaces_up` is the better place for a
    /// store that uses `networks`. The peer is better if it reaches all of those networks, or if it
    /// reaches a network that is down here and lacks only networks that are down here too.
    pub(crate) fn is_peer_better(
        &self,
        peer_interfaces_up: &BTreeSet<String>,
        networks: &[ClientNetwork],
    ) -> bool {
        let mut networks_peer_lacks = networks
            .iter()
            .filter(|network| !peer_interfaces_up.contains(&network.interface))
            .peekable();
        networks_peer_lacks.peek().is_none()
            || (!self.down_interfaces.is_disjoint(peer_interfaces_up)
                && networks_peer_lacks
                    .all(|network| self.down_interfaces.contains(&network.interface)))
    }
}

impl NetworkProbes {
    pub(crate) fn set_probed_networks<'a>(
        &mut self,
        used_networks: impl Iterator<Item = &'a ClientNetwork>,
    ) {
        let mut previous_states = std::mem::take(&mut self.0);
        for network in used_networks {
            let previous_or_new_state = || previous_states.remove(network).unwrap_or_default();
            self.0
                .entry(network.clone())
                .or_insert_with(previous_or_new_state);
        }
    }

    pub(crate) fn due_jobs(&mut self, now: Duration) -> Vec<Job> {
        let mut jobs = Vec::new();
        for (network, state) in self
            .0
            .iter_mut()
            .filter(|(_, state)| now >= state.next_probe_at)
        {
            (state.next_probe_at, state.running_probe_began_at) = (Duration::MAX, now);
            jobs.push(Job::ProbeNetwork(network.clone()));
        }
        jobs
    }

    pub(crate) fn probe_now(&mut self, now: Duration, networks: &[ClientNetwork]) {
        for (_, state) in self
            .0
            .iter_mut()
            .filter(|(network, _)| networks.contains(network))
        {
            state.probe_wanted_after = Some(now);
            if state.next_probe_at != Duration::MAX {
                state.next_probe_at = now;
            }
        }
    }

    pub(crate) fn probed_since(&self, time: Duration, networks: &[ClientNetwork]) -> bool {
        networks
            .iter()
            .filter_map(|network| self.0.get(network))
            .all(|state| state.last_probe_began_at >= time)
    }

    /// Records the result of a probe. Returns whether a store was waiting for a probe of this
    /// network.
    pub(crate) fn probe_ended(
        &mut self,
        now: Duration,
        network: &ClientNetwork,
        result: JobResult,
    ) -> bool {
        let Some(state) = self.0.get_mut(network) else {
            return false;
        };
        let store_awaits_probe = state.probe_wanted_after.is_some();
        state.last_probe_began_at = state.running_probe_began_at;
        state
            .probe_wanted_after
            .take_if(|at| *at <= state.last_probe_began_at);
        state.next_probe_at = match state.probe_wanted_after {
            Some(_) => now,
            None => Duration::from_secs(now.as_secs()) + PROBE_INTERVAL,
        };
        let Ok(Output::Network(fault)) = result else {
            return store_awaits_probe;
        };
        if fault.is_some() != state.outages.is_down() {
            match &fault {
                Some(fault) => tracing::warn!("{fault}"),
                None => tracing::info!("the client network on {} is back", network.interface),
            }
        }
        state.outages.note_probe(now, fault.is_some());
        state.result_expires_at = now + MAX_PROBE_AGE;
        if let Some(fault) = fault {
            state.last_fault = fault;
        }
        store_awaits_probe
    }

    /// The first fault that the latest probes of `networks` have found, even if it has only just
    /// begun.
    pub(crate) fn latest_probe_fault(
        &self,
        now: Duration,
        networks: &[ClientNetwork],
    ) -> Option<&str> {
        let mut states = networks.iter().filter_map(|network| self.0.get(network));
        let down = states.find(|state| now < state.result_expires_at && state.outages.is_down());
        down.map(|state| state.last_fault.as_str())
    }

    /// The fault of the first of `networks` that has [failed](Verdict::Failed).
    pub(crate) fn persistent_network_fault(
        &self,
        now: Duration,
        networks: &[ClientNetwork],
    ) -> Option<&str> {
        let has_failed =
            |network: &&ClientNetwork| self.verdict(now, network) == Some(Verdict::Failed);
        Some(
            self.0
                .get(networks.iter().find(has_failed)?)?
                .last_fault
                .as_str(),
        )
    }

    /// Whether all `networks` are known to [work](Verdict::Works).
    pub(crate) fn all_networks_up(&self, now: Duration, networks: &[ClientNetwork]) -> bool {
        (networks.iter()).all(|network| self.verdict(now, network) == Some(Verdict::Works))
    }

    /// Sorts the interfaces of `networks` into up and down. A network whose state is unknown or has
    /// only just changed is in neither set.
    pub(crate) fn interface_states(
        &self,
        now: Duration,
        networks: &[ClientNetwork],
    ) -> NetworkStates {
        let interfaces_with = |verdict| {
            let matching_networks =
                (networks.iter()).filter(|network| self.verdict(now, network) == Some(verdict));
            BTreeSet::from_iter(matching_networks.map(|network| network.interface.clone()))
        };
        let down_interfaces = interfaces_with(Verdict::Failed);
        NetworkStates {
            up_interfaces: &interfaces_with(Verdict::Works) - &down_interfaces,
            down_interfaces,
        }
    }

    fn verdict(&self, now: Duration, network: &ClientNetwork) -> Option<Verdict> {
        let state = self.0.get(network)?;
        state
            .outages
            .verdict(now)
            .filter(|_| now < state.result_expires_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_peer_is_preferred_only_if_it_has_all_working_client_networks_and_one_more() {
        let set = |names: &str| BTreeSet::from_iter(names.split_whitespace().map(str::to_owned));
        let networks = ["a", "b", "c"].map(|it| ClientNetwork::new(it, None));
        let here = NetworkStates {
            up_interfaces: set("a"),
            down_interfaces: set("b c"),
        };
        for (theirs, is_better) in [
            ("a b c", true),
            ("a b", true),
            ("a", false),
            ("b c", false),
            ("", false),
        ] {
            assert_eq!(
                here.is_peer_better(&set(theirs), &networks),
                is_better,
                "{theirs}"
            );
        }
    }
}
