//! `AGENT_HISTORIES` sets the number of histories, and `FIRST_SEED` the first. `SEED` traces one.

#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::history::play;
use super::limits;
use super::regression::Regression;
use super::scenario::{KINDS, Kind, Scenario};
use super::world::{Counts, Verdict, World};

/// How many failures are reduced and shown.
const SHOWN: usize = 30;

fn setting(name: &str) -> Option<u64> {
    Some(std::env::var(name).ok()?.parse().unwrap())
}

fn violation(world: &World) -> Option<Verdict> {
    world
        .verdict
        .filter(|verdict| *verdict != Verdict::WriteLostAtLimit)
}

/// Leaves out each fault that the verdict does not depend on.
fn reduce(mut scenario: Scenario, verdict: Verdict) -> Scenario {
    for index in (0..scenario.faults.len()).rev() {
        let mut simpler = scenario.clone();
        simpler.faults.remove(index);
        if play(&simpler, false).verdict == Some(verdict) {
            scenario = simpler;
        }
    }
    scenario
}

fn trace(seed: u64) {
    let mut scenario = Scenario::new(seed);
    if let Some(verdict) = play(&scenario, false).verdict {
        scenario = reduce(scenario, verdict);
    }
    let world = play(&scenario, true);
    println!("{:?}\n{}", scenario.cluster, world.trace.as_ref().unwrap());
    assert_eq!(violation(&world), None);
}

#[test]
fn random_histories_of_faults_cause_no_lost_write_split_brain_or_other_violation() {
    if let Some(seed) = setting("SEED") {
        return trace(seed);
    }
    let (first, histories) = (
        setting("FIRST_SEED").unwrap_or(0),
        setting("AGENT_HISTORIES").unwrap_or(300),
    );
    let (mut total, mut seconds) = (Counts::default(), 0);
    let (mut kinds, mut failures) = (BTreeSet::new(), Vec::new());
    let mut excused = BTreeMap::<_, Vec<_>>::new();
    for seed in first..first + histories {
        let world = std::panic::catch_unwind(|| play(&Scenario::new(seed), false));
        let world = world.unwrap_or_else(|_| panic!("SEED={seed} panics"));
        kinds.extend(world.faults.iter().map(|(fault, _)| fault.kind));
        failures.extend(violation(&world).map(|verdict| (seed, verdict)));
        for limit in &world.limits {
            excused.entry(*limit).or_default().push(seed);
        }
        seconds += world.now / 1000;
        total.steps += world.counts.steps;
        total.starts += world.counts.starts;
        total.fenced += world.counts.fenced;
        total.power_ons += world.counts.power_ons;
        total.resets += world.counts.resets;
        total.longest_outage = total.longest_outage.max(world.counts.longest_outage);
    }
    println!("{histories} histories, {seconds} simulated seconds, {total:?}");
    let mut too_frequent = Vec::new();
    for (limit, _, _, in_10_000) in limits::ALL {
        let seeds = excused.remove(&limit).unwrap_or_default();
        // Few histories vary more.
        let most = 2 + in_10_000 * (histories + 500) / 10_000;
        let first = &seeds[..seeds.len().min(5)];
        println!(
            "limit {limit:?}: {} histories of at most {most}, such as {first:?}",
            seeds.len()
        );
        too_frequent.extend((seeds.len() as u64 > most).then_some(limit));
    }
    for &(seed, verdict) in failures.iter().take(SHOWN) {
        let Scenario {
            cluster, faults, ..
        } = reduce(Scenario::new(seed), verdict);
        let faults: Vec<_> = faults
            .iter()
            .map(|fault| format!("{:?}@{}", fault.kind, fault.node))
            .collect();
        println!(
            "{verdict:?} {:?} {} SEED={seed}",
            cluster.topology,
            faults.join(" ")
        );
    }
    assert!(
        failures.is_empty(),
        "{} histories violate an invariant",
        failures.len()
    );
    assert_eq!(too_frequent, []);
    if histories >= 300 {
        assert_eq!(kinds.len(), KINDS.len(), "every kind of fault occurs");
        assert!(total.starts > 0 && total.fenced > 0 && total.power_ons > 0 && total.resets > 0);
    }
}

/// The periodic test of the fence device finds the node off before DRBD has noticed its loss.
#[test]
fn a_node_that_is_confirmed_off_by_a_distrusted_device_is_switched_on_again() {
    let mut scenario = Scenario::new(55593);
    scenario.faults.truncate(1);
    let world = play(&scenario, true);
    assert_eq!(violation(&world), None, "{:?}", world.trace);
    assert_eq!(world.counts.power_ons, 1);
}

#[test]
fn each_limit_of_the_simulation_has_a_row_in_the_manual() {
    for (limit, page, row, _) in limits::ALL {
        let path = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../docs")
            .join(page);
        let text = std::fs::read_to_string(path).unwrap();
        assert!(text.contains(&format!("\n| {row}")), "{limit:?}");
    }
}

#[test]
fn the_same_seed_replays_the_same_simulation_with_or_without_tracing() {
    for scenario in (0..20).map(Scenario::new) {
        let [one, other] = [false, true].map(|traced| play(&scenario, traced));
        assert_eq!(
            (one.now, one.counts, one.rng),
            (other.now, other.counts, other.rng)
        );
    }
}

/// Each is found by a history that is sound without it. To save time, only scenarios with the
/// fault that triggers the bug are played.
#[test]
fn simulation_finds_each_reintroduced_bug_of_release_0_2() {
    use Kind::*;
    use Regression::*;
    use Verdict::*;
    let mut missed = Vec::new();
    for (bug, trigger, expected) in [
        (PolicyFromFile, WeakFencing, WriteLost),
        (HolderBlocksStepDown, ShellInStore, TwoActiveNodes),
        (FencesAnyPeer, AllLinksCut, HealthyNodeFenced),
        (VerifyIsResync, Verify, NoService),
        (HungDiskIgnored, DiskHung, NoService),
        (RenewalNeedsReading, NetlinkHung, HealthyNodeReset),
        (RenewalsFirst, EtcdSlow, NoService),
        (WatchdogNotInherited, AgentKilled, HealthyNodeReset),
        (DepartedPeerIsRival, WitnessDown, HealthyServiceStopped),
        (StaysFenced, KernelHang, FencedNodeLeftOff),
        (TwoLeases, KernelHang, LateFailover),
        (LeaseFailsOpen, AgentFrozen, TwoActiveNodes),
    ] {
        let found = (0..10_000).map(Scenario::new).find(|scenario| {
            scenario.cluster.uses_etcd()
                && scenario.faults.iter().any(|fault| fault.kind == trigger)
                && bug.during(|| play(scenario, false)).verdict == Some(expected)
                && play(scenario, false).verdict.is_none()
        });
        match found {
            Some(scenario) => println!("{bug:?}: {expected:?} with seed {}", scenario.seed),
            None => missed.push(bug),
        }
    }
    assert_eq!(missed, []);
}

#[test]
fn wedged_drbd_handshake_is_recovered_without_violating_an_invariant() {
    let is_wedged = |world: &World| {
        world
            .trace
            .iter()
            .any(|trace| trace.contains("handshake is wedged"))
    };
    let mut scenarios = (0..100_000).map(Scenario::new).filter(|scenario| {
        let has = |kind| scenario.faults.iter().any(|fault| fault.kind == kind);
        has(Kind::AllLinksCut) && has(Kind::EtcdDown)
    });
    let wedged = scenarios.find_map(|scenario| {
        Some(Regression::ResumesInHandshake.during(|| play(&scenario, true))).filter(is_wedged)
    });
    assert_eq!(violation(&wedged.unwrap()), None);
}
