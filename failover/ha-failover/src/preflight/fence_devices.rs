//! Tests the fence devices of connected peers without letting a slow device delay `status`.

use std::collections::BTreeMap;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use super::cache::{self, Entry};
use super::report::{Reports, Subject};
use crate::control::cluster::Cluster;
use ha_core::finding::{Code, Finding};
use ha_core::model::preflight::Reuse;
use ha_core::placement::{Fence, Resource};

/// The wait for a test when an expired result can be shown instead.
const REFRESH_WAIT: Duration = Duration::from_secs(1);
/// The wait of `status` for the first test.
const FIRST_WAIT: Duration = Duration::from_secs(8);
/// The wait of commands that need a current result. It is below the time that a peer waits for an
/// answer.
const FULL_WAIT: Duration = Duration::from_secs(45);

/// The cache entry behind [`take_unfinished`].
const UNFINISHED: &str = "unfinished";

/// Whether a fence device test has outlasted the status query that started it. Returns true once
/// for each such test.
///
/// The test ends with its process. A program that is about to exit should then run
/// [`setup::check`](crate::setup::check) in the background, which stores the result for the next
/// query.
#[must_use]
pub fn take_unfinished() -> bool {
    cache::remove(UNFINISHED)
}

/// Tests each device once, however many resources share it, and all devices in parallel.
pub(super) fn check(
    cluster: &Cluster,
    subjects: &[Subject<'_>],
    reuse: Reuse,
    reports: &mut Reports,
) {
    let mut devices: BTreeMap<_, (&Resource, Vec<&Resource>)> = BTreeMap::new();
    for &(resource, facts) in subjects {
        if resource.fence == Fence::Operator || !resource.has_data(&facts.node) {
            continue;
        }

        for peer in resource.others(&facts.node) {
            let link = facts.drbd.as_ref().and_then(|d| d.peers.get(peer));
            let shares = |r: &&Resource| r.fence == resource.fence && r.has_data(peer);
            let first = cluster
                .placement()
                .resources
                .iter()
                .find(shares)
                .unwrap_or(resource);
            let (_, users) = devices
                .entry((peer, &first.name))
                .or_insert((first, Vec::new()));
            users.extend(link.is_some_and(|p| p.connected()).then_some(resource));
        }
    }
    let mut tests = Vec::new();
    for ((peer, _), (first, users)) in devices {
        let name = format!("fence-{:016x}", cache::hash((peer, &first.name)));
        if users.is_empty() {
            // The device may have lost power with its node.
            cache::remove(&name);
        } else {
            tests.push((Test::start(name, first, peer, reuse), users));
        }
    }
    let begun = Instant::now();
    for (test, users) in tests {
        let result = test.finish(begun, reuse);
        for resource in users {
            let report = reports.entry(resource.name.clone()).or_default();
            report.findings.extend(result.findings.iter().cloned());
            report.fence_age_s = report.fence_age_s.max(Some(result.age_s()));
        }
    }
}

fn run(resource: &Resource, peer: &str, inputs: u64) -> Entry {
    let failed = |f: &Finding| Entry::new(inputs, vec![finding(peer, &f.evidence, &f.remedy)]);
    // The test runs only the program that reads the power state.
    if let Some(missing) = super::installed::fence_programs(resource).first() {
        return failed(missing);
    }
    match ha_node::fence::device_fault(resource, peer) {
        // DRBD shows a failed peer as connected until it has timed out.
        Some(fault) => failed(&fault.finding).volatile(fault.reported_off),
        None => Entry::new(inputs, Vec::new()),
    }
}

fn finding(peer: &str, evidence: &str, remedy: &str) -> Finding {
    Finding::error(
        Code::FenceDeviceUnusable,
        format!("fence device of {peer}"),
        evidence,
        remedy,
    )
}

struct Test<'a> {
    name: String,
    peer: &'a str,
    inputs: u64,
    cached: Option<Entry>,
    running: Option<Receiver<Entry>>,
}

impl<'a> Test<'a> {
    fn start(name: String, resource: &Resource, peer: &'a str, reuse: Reuse) -> Self {
        let mut files = resource.fence.programs();
        if let Fence::Agent { nodes, .. } = &resource.fence
            && let Some(device) = nodes.get(peer)
        {
            files.extend(device.secret_files.values().map(|file| file.as_path()));
        }
        let stamps: Vec<_> = files.into_iter().map(cache::stamp).collect();
        let inputs = cache::hash((resource.digest(), stamps));
        let cached = Entry::read(&name, inputs);
        let slow = format!("{name}-slow");
        let under_way = || Entry::read(&slow, inputs).is_some_and(|e| e.is_usable(reuse));
        let due = !cached.as_ref().is_some_and(|e| e.is_usable(reuse)) && !under_way();
        let running = due.then(|| {
            let (sender, result) = mpsc::channel();
            let (name, resource, peer) = (name.clone(), resource.clone(), peer.to_owned());
            // Without a thread the test counts as unanswered.
            let _ = thread::Builder::new().spawn(move || {
                let entry = run(&resource, &peer, inputs).store(&name);
                if cache::remove(&slow) {
                    cache::remove(UNFINISHED);
                }
                let _ = sender.send(entry);
            });
            result
        });
        Test {
            name,
            peer,
            inputs,
            cached,
            running,
        }
    }

    fn finish(self, begun: Instant, reuse: Reuse) -> Entry {
        let unanswered = finding(
            self.peer,
            "it has not answered the test yet",
            "check the device and the network to it; `failover init --check` tests it again",
        );
        let unanswered = Entry::new(self.inputs, vec![unanswered]);
        if let Some(running) = self.running {
            let wait = match (reuse, &self.cached) {
                (Reuse::Recent, Some(_)) => REFRESH_WAIT,
                (Reuse::Recent, None) => FIRST_WAIT,
                _ => FULL_WAIT,
            };
            if let Ok(result) = running.recv_timeout(wait.saturating_sub(begun.elapsed())) {
                return result;
            }
            if reuse != Reuse::Recent {
                return unanswered.store(&self.name);
            }
            let marker = unanswered.clone().store(&format!("{}-slow", self.name));
            marker.store(UNFINISHED);
        }
        self.cached.unwrap_or(unanswered)
    }
}
