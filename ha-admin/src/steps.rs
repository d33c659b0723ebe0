//! Checks and steps that several operations share.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use ha_failover::facts::Disk;
use ha_failover::operate::EventBody;
use ha_failover::{Code, Finding, Request, Result, human};

use crate::error::{failed, refusal};
use crate::host::Host;
use crate::hosts::Hosts;
use crate::plan::{Plan, Reporter};
use crate::protocol::{Call, Inventory, SshIdentity};

/// How long a resync may make no progress before the wait fails.
const STALL: Duration = Duration::from_secs(600);
/// The same while the peer is disconnected or has no disk.
const ABSENCE: Duration = Duration::from_secs(90);

/// The action of a step that is one call, which returns notes.
pub(crate) fn call(host: &Host, call: Call) -> impl FnOnce(&mut Reporter<'_>) -> Result<()> {
    move |reporter| {
        let notes: Option<Vec<String>> = host.call(&call)?;
        notes
            .into_iter()
            .flatten()
            .for_each(|note| reporter.note(note));
        Ok(())
    }
}

pub(crate) fn require_all_nodes(plan: &mut Plan<'_>, hosts: &Hosts) {
    for (node, error) in hosts.unreachable() {
        plan.finding(refusal(Code::NodeNotReached, node, error));
    }
}

/// Checks that a node has the software to run a store.
pub(crate) fn require_software(plan: &mut Plan<'_>, host: &Host) -> Result<Inventory> {
    let inventory: Inventory = host.call(&Call::Inventory)?;
    for what in &inventory.missing {
        plan.finding(Finding::error(
            Code::ProgramMissing,
            host.name(),
            format!("it lacks {what}"),
            "install it",
        ));
    }
    Ok(inventory)
}

/// The ssh destination by which the other nodes can reach `host`.
pub(crate) fn peer_destination(hosts: &Hosts, host: &Host, address: IpAddr) -> Result<String> {
    if let Some(destination) = host.destination() {
        return Ok(destination.to_owned());
    }
    for peer in hosts.iter().skip(1) {
        if !peer.call::<bool>(&Call::Resolves {
            name: host.name().to_owned(),
        })? {
            return Ok(address.to_string());
        }
    }
    Ok(host.name().to_owned())
}

pub(crate) fn exchange_keys<'a>(plan: &mut Plan<'a>, hosts: &'a Hosts) {
    plan.step(
        hosts.local().name(),
        "exchange-keys",
        "install restricted peer keys and host keys on all nodes",
        move |reporter| {
            let mut identities = BTreeMap::new();
            for host in hosts.iter() {
                identities.insert(
                    host.name().to_owned(),
                    host.call::<SshIdentity>(&Call::SshIdentity)?,
                );
            }
            hosts.iter().try_for_each(|host| {
                let mut peers = identities.clone();
                peers.remove(host.name());
                call(host, Call::Trust(peers))(reporter)
            })
        },
    );
}

/// Brings a replica up, and has the active node listen for it.
pub(crate) fn join<'a>(plan: &mut Plan<'a>, resource: &str, active: &'a Host, target: &'a Host) {
    let name = resource.to_owned();
    plan.step(
        target.name(),
        "prepare",
        format!("create the metadata of {name}, attach and connect"),
        move |_| {
            if active.drbd(&name)?.is_some_and(|drbd| drbd.given_up()) {
                // Each waits for the other.
                return in_parallel(
                    &name,
                    vec![(active, Request::Up), (target, Request::Prepare)],
                );
            }
            target.operate(&name, Request::Prepare)
        },
    );
}

pub(crate) fn in_parallel(resource: &str, requests: Vec<(&Host, Request)>) -> Result<()> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = requests
            .into_iter()
            .map(|(host, request)| scope.spawn(move || host.operate(resource, request)))
            .collect();
        threads.into_iter().try_for_each(|thread| {
            thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    })
}

pub(crate) fn enable_units<'a>(
    plan: &mut Plan<'a>,
    host: &'a Host,
    inventory: &Inventory,
    units: BTreeSet<String>,
) {
    if inventory.units.is_none() {
        plan.finding(Finding::warning(
            Code::NotAtBoot,
            host.name(),
            "systemd is not running, so no unit is enabled",
            "run `failover boot` at boot, and start failover-agent if the placement uses it",
        ));
    } else if !units.is_empty() {
        let text = format!("enable {}", Vec::from_iter(units.clone()).join(", "));
        plan.step(
            host.name(),
            "enable-units",
            text,
            call(host, Call::EnableUnits(units)),
        );
    }
}

/// Waits until `target` has a complete replica. Releases the configuration locks, as this may take hours.
pub(crate) fn wait_sync<'a>(
    plan: &mut Plan<'a>,
    hosts: &'a Hosts,
    resource: &str,
    source: &'a Host,
    target: &'a Host,
) {
    let name = resource.to_owned();
    plan.step(
        target.name(),
        "wait-sync",
        format!("wait until its replica of {name} is in sync"),
        move |reporter| {
            hosts
                .iter()
                .try_for_each(|host| host.call::<()>(&Call::Unlock))?;
            follow_resync(&name, source, target.name(), reporter)?;
            // Records in the node's ledger that the replica is current.
            target.operate(&name, Request::Up)
        },
    );
}

fn follow_resync(
    resource: &str,
    source: &Host,
    target: &str,
    reporter: &mut Reporter<'_>,
) -> Result<()> {
    let (mut last, mut progressed, mut present) = (0_u64, Instant::now(), Instant::now());
    loop {
        let drbd = source
            .drbd(resource)?
            .ok_or_else(|| failed(format!("{resource} is down on {}", source.name())))?;
        if drbd.in_sync_with(target) {
            return Ok(());
        }
        let volumes = || {
            drbd.peers
                .get(target)
                .into_iter()
                .flat_map(|peer| peer.volumes.values())
        };
        let (left, connected) = (
            volumes().filter_map(|v| v.out_of_sync_kib).sum(),
            drbd.connected_to(target),
        );
        if connected && volumes().all(|v| v.disk != Disk::Diskless) {
            present = Instant::now();
        }
        if present.elapsed() > ABSENCE || progressed.elapsed() > STALL {
            return Err(failed(format!(
                "the resync of {resource} to {target} has stopped with {} left",
                human::kib(left)
            ))
            .remedy(format!(
                "see `failover status {resource}` and the kernel log of {target}"
            )));
        }
        let seconds = progressed.elapsed().as_secs();
        if left != last && (last == 0 || seconds >= 5) {
            let kib_per_s = last
                .checked_sub(left)
                .and_then(|done| done.checked_div(seconds));
            let eta_s = kib_per_s.and_then(|rate| left.checked_div(rate));
            let eta = eta_s
                .map(|eta| format!(", {} left", human::seconds(eta)))
                .unwrap_or_default();
            let body = EventBody::Sync {
                out_of_sync_kib: left,
                connected,
                kib_per_s,
                eta_s,
                at_ms: reporter.elapsed_ms(),
            };
            reporter.emit(body, format!("      {} out of sync{eta}", human::kib(left)));
            (last, progressed) = (left, Instant::now());
        }
        std::thread::sleep(Duration::from_millis(500));
    }
}

pub(crate) fn preflight<'a>(plan: &mut Plan<'a>, host: &'a Host) {
    plan.step(
        host.name(),
        "preflight",
        "run the preflight checks",
        call(host, Call::Preflight),
    );
}
