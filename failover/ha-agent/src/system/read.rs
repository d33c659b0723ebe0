//! Takes a [`Reading`]. A hung state directory delays it only briefly, and only once.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use ha_failover::disarmed::Disarmed;
use ha_failover::{Maintenance, Node, agent};

use super::catalog::Catalog;
use super::events::Events;
use crate::host::{EventCounts, LocalState, Modes, Name, Reading, StoreReading};
use crate::workers::Workers;

/// How long the files of one store may take.
const FILE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct Sources {
    pub(super) events: Arc<Events>,
    pub(super) workers: Workers,
    /// Set while files are being read.
    pub(super) busy: Arc<AtomicBool>,
}

enum Part {
    Modes(Modes),
    Local(Name, Option<LocalState>),
    /// The replica of this store has not been compared with what its peer knows of it.
    Uncompared(Name),
}

impl Sources {
    pub(super) fn read(
        &self,
        catalog: Arc<Catalog>,
        inspect: Vec<Name>,
    ) -> ha_failover::Result<Reading> {
        let mut reading = Reading::default();
        if let Err(e) = read_drbd(&catalog, &mut reading)
            && node_ops::modules::is_loaded("drbd").unwrap_or(true)
        {
            return Err(e);
        }
        self.events.count(&mut reading);
        if self.busy.swap(true, Ordering::SeqCst) {
            return Ok(reading);
        }
        let ((sender, parts), busy) = (mpsc::channel(), Arc::clone(&self.busy));
        let states = reading.stores.iter();
        let states: Vec<_> = states
            .map(|(name, it)| (name.clone(), Arc::clone(&it.drbd)))
            .collect();
        self.workers.run(move || {
            let _ = sender.send(Part::Modes(modes(&catalog)));
            for (name, drbd) in states {
                let awaits = catalog[&name].with_node(|node| node.awaits_comparison(&drbd));
                if awaits.unwrap_or(true) {
                    let _ = sender.send(Part::Uncompared(name));
                }
            }
            for name in inspect {
                let local = catalog
                    .get(&name)
                    .and_then(|entry| entry.with_node(|node| local_state(node)).ok()?);
                let _ = sender.send(Part::Local(name, local));
            }
            busy.store(false, Ordering::SeqCst);
        });
        while let Ok(part) = parts.recv_timeout(FILE_TIMEOUT) {
            match part {
                Part::Modes(modes) => reading.modes = Some(modes),
                Part::Uncompared(name) => {
                    let store = reading.stores.entry(name);
                    store.and_modify(|store| store.resync_unconfirmed = true);
                }
                Part::Local(name, local) => {
                    reading
                        .stores
                        .entry(name)
                        .and_modify(|store| store.local = local);
                }
            }
        }
        Ok(reading)
    }
}

fn read_drbd(catalog: &Catalog, reading: &mut Reading) -> ha_failover::Result<()> {
    let since = Instant::now();
    reading.foreign_helper = catalog
        .values()
        .next()
        .and_then(|entry| agent::foreign_helper(&entry.cluster));
    for (name, entry) in catalog {
        if let Some(drbd) = entry.with_node(|node| node.drbd_since(since))?? {
            let connected = drbd.peers.iter().filter(|(_, peer)| peer.connected());
            reading
                .connected
                .extend(connected.map(|(name, _)| name.clone()));
            reading.stores.insert(
                name.clone(),
                StoreReading {
                    resync_unconfirmed: entry
                        .with_node(|node| node.records().awaits_end_of_resync(&drbd))?,
                    drbd: Arc::new(drbd),
                    counts: EventCounts::default(),
                    local: None,
                },
            );
        }
    }
    Ok(())
}

fn modes(catalog: &Catalog) -> Modes {
    let Some(state_dir) = catalog.values().next().map(|entry| entry.files().state_dir) else {
        return Modes::default();
    };
    Modes {
        // The planner refuses to activate a node whose record is unreadable, so it must not offer itself.
        maintenance: Maintenance::read(state_dir)
            .map_or_else(|e| Some(e.chain()), |record| record.map(|it| it.reason)),
        disarmed: Disarmed::read(state_dir).unwrap_or_else(|_| Some(Disarmed::unclear())),
    }
}

fn local_state(node: &Node) -> Option<LocalState> {
    // The lock is checked before and after, so that no half-finished command goes unnoticed.
    let before = foreign_command(node);
    let (claimed, mounted, epoch) = match node.glance() {
        Ok(glance) => (glance.claimed, glance.mounted, glance.epoch),
        Err(_) => node
            .store_mounted()
            .map(|mounted| (mounted, mounted, 0))
            .ok()?,
    };
    Some(LocalState {
        claimed,
        mounted,
        epoch,
        command: before.or_else(|| foreign_command(node)),
    })
}

/// The command of another process that holds the store's lock, unless it hangs.
pub(super) fn foreign_command(node: &Node) -> Option<String> {
    let working = node
        .records()
        .working()
        .filter(|working| !is_own(&working.pid) && !working.is_hung());
    working.map(|working| working.command)
}

pub(super) fn is_own(pid: &str) -> bool {
    pid == std::process::id().to_string()
}
