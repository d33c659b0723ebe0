//! Probes each client network once for all stores. A change of a network's state counts only after
//! it has lasted for [`NETWORK_SETTLE_TIME`], so that a brief outage moves no store.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ha_failover::placement::ClientNetwork;

use crate::host::{Job, JobResult, Output};

const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// How long a network must stay down, or up again, before the change counts.
const NETWORK_SETTLE_TIME: Duration = Duration::from_secs(10);

/// How long a probe result is valid. After that, the network's state is unknown.
const MAX_PROBE_AGE: Duration = Duration::from_secs(8);

#[derive(Default)]
pub(crate) struct NetworkProbes(BTreeMap<ClientNetwork, ProbedNetwork>);

#[derive(Default)]
struct ProbedNetwork {
    fault: Option<String>,
    /// When the network's current state, up or down, will have lasted for [`NETWORK_SETTLE_TIME`].
    stable_at: Duration,
    result_expires_at: Duration,
    next_probe_at: Duration,
    /// When the running probe began.
    running_probe_began_at: Duration,
    /// When the last completed probe began.
    last_probe_began_at: Duration,
    /// A store waits for a probe that begins after this time.
    probe_wanted_after: Option<Duration>,
}

/// The interfaces of a store's client networks, sorted by whether they have been up or down for at
/// least [`NETWORK_SETTLE_TIME`].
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
        if fault.is_some() != state.fault.is_some() {
            state.stable_at = now + NETWORK_SETTLE_TIME;
            match &fault {
                Some(fault) => tracing::warn!("{fault}"),
                None => tracing::info!("the client network on {} is back", network.interface),
            }
        }
        (state.fault, state.result_expires_at) = (fault, now + MAX_PROBE_AGE);
        store_awaits_probe
    }

    /// The first fault that the latest probes of `networks` have found, even if it has only just
    /// begun.
    pub(crate) fn latest_probe_fault(
        &self,
        now: Duration,
        networks: &[ClientNetwork],
    ) -> Option<&str> {
        let states = networks.iter().filter_map(|network| self.0.get(network));
        states
            .filter(|state| now < state.result_expires_at)
            .find_map(|state| state.fault.as_deref())
    }

    /// The first fault among `networks` that has lasted for at least [`NETWORK_SETTLE_TIME`].
    pub(crate) fn persistent_network_fault(
        &self,
        now: Duration,
        networks: &[ClientNetwork],
    ) -> Option<&str> {
        networks
            .iter()
            .find_map(|network| self.stable_state(now, network)?.fault.as_deref())
    }

    /// Whether all `networks` are known to work, and none has recovered within
    /// [`NETWORK_SETTLE_TIME`].
    pub(crate) fn all_networks_up(&self, now: Duration, networks: &[ClientNetwork]) -> bool {
        networks.iter().all(|network| {
            self.stable_state(now, network)
                .is_some_and(|state| state.fault.is_none())
        })
    }

    /// Sorts the interfaces of `networks` into up and down. A network whose state is unknown or has
    /// only just changed is in neither set.
    pub(crate) fn interface_states(
        &self,
        now: Duration,
        networks: &[ClientNetwork],
    ) -> NetworkStates {
        let interfaces_with_fault = |has_fault| {
            let matching_networks = networks.iter().filter(|network| {
                self.stable_state(now, network)
                    .is_some_and(|state| state.fault.is_some() == has_fault)
            });
            BTreeSet::from_iter(matching_networks.map(|network| network.interface.clone()))
        };
        let down_interfaces = interfaces_with_fault(true);
        NetworkStates {
            up_interfaces: &interfaces_with_fault(false) - &down_interfaces,
            down_interfaces,
        }
    }

    fn stable_state(&self, now: Duration, network: &ClientNetwork) -> Option<&ProbedNetwork> {
        self.0
            .get(network)
            .filter(|state| (state.stable_at..state.result_expires_at).contains(&now))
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
