//! Judges each item of the checklist from the nodes' examinations.

use std::collections::BTreeSet;

use ha_core::human;
use ha_core::model::readiness::{CheckKind, Rule};
use ha_core::model::records::backups::{BackupJob, BackupState, ContainerBackup};
use ha_failover::placement::{EngineKind, Fence, Watchdog};
use ha_failover::status::View;
use ha_failover::{Code, Finding, Resource, exit};

use crate::ensemble::UNIT as MEMBER_UNIT;
use crate::model::examination::{Examination, Tick};
use crate::model::named::{BACKUP_JOBS, backup_settings};
use crate::planners::enable::etcd::is_managed;
use crate::planners::enable::monitoring;
use serde::Serialize;

/// The state of an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ItemState {
    /// Something remains to be done.
    Open,
    /// Only a person can tell.
    NotCheckable,
    /// It holds on all nodes.
    Done,
}

/// One item of the checklist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ChecklistItem {
    /// Its stable name.
    pub item: &'static str,
    /// What should hold.
    pub text: &'static str,
    /// Whether it does.
    pub state: ItemState,
    /// What was found. For an open item, each line ends with what closes it.
    pub details: Vec<String>,
}

/// The name of etcd's witness, and whether its member starts at boot.
pub(super) type WitnessState = (String, ha_failover::Result<bool>);

/// A drill is due again after this time.
const DRILL_LASTS_S: u64 = 365 * 86_400;

type Note = (ItemState, String);
type Judge = fn(&Cluster<'_>) -> Vec<Note>;

fn open(text: String) -> Note {
    (ItemState::Open, text)
}

fn done(text: String) -> Note {
    (ItemState::Done, text)
}

#[rustfmt::skip]
const EVERY_CLUSTER: [(&str, &str, Judge); 15] = [
    ("healthy", "`failover status` is healthy on every node, and `doctor` finds no error", |it| it.health()),
    ("replication", "DRBD has protocol C, a fencing policy or quorum, and a shared secret", |it| it.findings(|node| &node.replication)),
    ("fencing", "Each node can fence its peer", |it| it.fencing()),
    ("boot", "Every unit starts at the next boot", |it| it.boot()),
    ("managers", "Nothing else starts a store", |it| it.findings(|node| &node.conflicts)),
    ("containers", "Each container has a `ready` check", |it| it.containers()),
    ("monitoring", "Each node is monitored, and sends notifications", |it| it.monitoring()),
    ("backups", "Backups are scheduled, and leave the cluster", |it| it.backups()),
    ("restore-test", "A restore test has passed", |it| it.restore_tests()),
    ("drill", "A drill with a power-off has passed from each node", |it| it.drills()),
    ("automatic", "Failover is automatic", |it| it.automatic()),
    ("support", "The versions are in the support matrix, and you have read the limits", |it| it.tick("support")),
    ("capacity", "Each node has the memory and CPU for all stores", |it| it.tick("capacity")),
    ("network", "The firewall admits UDP between the nodes, and fencing needs no replication link", |it| it.tick("network")),
    ("reboots", "You have rebooted each node, and all together", |it| it.tick("reboots")),
];

#[rustfmt::skip]
const AUTOMATIC: [(&str, &str, Judge); 3] = [
    ("engine", "etcd has three members and TLS, and each node its own machine-id", |it| it.etcd()),
    ("watchdog", "Each node has a watchdog", |it| it.watchdog()),
    ("witness", "The third machine shares no power supply or host with a node", |it| it.tick("witness")),
];

/// The items that only a person can check.
pub(super) const BY_HAND: [&str; 5] = ["support", "capacity", "network", "reboots", "witness"];

pub(super) fn judge(
    resources: &[Resource],
    nodes: &[(String, Examination)],
    silent: &[(String, String)],
    witness: Option<&WitnessState>,
) -> Vec<ChecklistItem> {
    let cluster = Cluster {
        resources,
        nodes,
        silent,
        witness,
    };
    let has = |engine| resources.iter().any(|r| r.engine() == Some(engine));
    let applies = |(item, ..): &&(&str, &str, Judge)| {
        has(EngineKind::Etcd) || (has(EngineKind::Quorum) && *item != "engine")
    };
    let evaluate = |&(item, text, judge): &(&'static str, &'static str, Judge)| {
        let notes = judge(&cluster);
        // What holds on the nodes that answer may not on the others.
        let best = if silent.is_empty() {
            ItemState::Done
        } else {
            ItemState::NotCheckable
        };
        let state = notes.iter().map(|(state, _)| *state).fold(best, Ord::min);
        let mut seen = BTreeSet::from([String::new()]);
        let details = notes
            .into_iter()
            .map(|(_, text)| text)
            .filter(|text| seen.insert(text.clone()));
        ChecklistItem {
            item,
            text,
            state,
            details: details.collect(),
        }
    };
    let mut items = Vec::from_iter(
        EVERY_CLUSTER
            .iter()
            .chain(AUTOMATIC.iter().filter(applies))
            .map(evaluate),
    );
    items.sort_by_key(|item| std::cmp::Reverse(item.state));
    items
}

struct Cluster<'a> {
    resources: &'a [Resource],
    /// The local one first.
    nodes: &'a [(String, Examination)],
    /// The nodes that could not be examined, with the reason.
    silent: &'a [(String, String)],
    witness: Option<&'a WitnessState>,
}

fn line(node: &str, finding: &Finding) -> Note {
    open(format!(
        "{node}: {}: {}; {}",
        finding.subject, finding.evidence, finding.remedy
    ))
}

impl Cluster<'_> {
    /// The newest statement that any node has recorded.
    fn tick(&self, item: &str) -> Vec<Note> {
        let ticks = self
            .nodes
            .iter()
            .filter_map(|(_, node)| node.ticks.get(item));
        vec![match ticks.max_by_key(|tick| &tick.at) {
            Some(Tick { by, at }) => {
                done(format!("checked by {by} on {}", at.get(..10).unwrap_or(at)))
            }
            None => (ItemState::NotCheckable, String::new()),
        }]
    }

    /// Each store with each examined node that has a replica of it.
    fn replicas(&self) -> impl Iterator<Item = (&Resource, &str, &Examination)> {
        self.resources.iter().flat_map(|r| {
            self.nodes
                .iter()
                .filter(|(name, _)| r.has_data(name))
                .map(move |(name, node)| (r, name.as_str(), node))
        })
    }

    /// What the nodes' statuses say about themselves.
    fn views(&self) -> impl Iterator<Item = (&str, &str, &View)> {
        let own = self
            .nodes
            .iter()
            .flat_map(|(name, node)| node.overviews.iter().map(move |it| (it, name)));
        own.filter_map(|(overview, name)| {
            Some((
                overview.resource.as_str(),
                name.as_str(),
                overview.nodes.get(name)?,
            ))
        })
    }

    fn preflight(&self, wanted: impl Fn(Code) -> bool) -> Vec<Note> {
        let findings = self.views().flat_map(|(_, node, view)| {
            view.preflight
                .iter()
                .flat_map(|it| &it.findings)
                .map(move |it| (node, it))
        });
        findings
            .filter(|(_, it)| wanted(it.code))
            .map(|(node, it)| line(node, it))
            .collect()
    }

    fn findings(&self, of: fn(&Examination) -> &Vec<Finding>) -> Vec<Note> {
        self.nodes
            .iter()
            .flat_map(|(name, node)| of(node).iter().map(|it| line(name, it)))
            .collect()
    }

    fn jobs<'a>(&'a self, resource: &'a str, kind: &'a str) -> impl Iterator<Item = &'a BackupJob> {
        let views = self
            .views()
            .filter(move |(name, _, view)| *name == resource && view.serves);
        views
            .flat_map(|(_, _, view)| &view.backups)
            .filter(move |job| job.kind == kind)
    }

    fn age(&self, at: i64) -> u64 {
        self.nodes.first().map_or(0, |(_, node)| {
            node.now.saturating_sub(at).try_into().unwrap_or(0)
        })
    }

    fn health(&self) -> Vec<Note> {
        let mut notes = Vec::from_iter(
            self.silent
                .iter()
                .map(|(node, why)| open(format!("{node} was not examined: {why}"))),
        );
        for (name, node) in self.nodes {
            let ailing = node.overviews.iter().filter(|it| it.exit != exit::DONE);
            notes.extend(ailing.map(|it| {
                open(format!(
                    "{name}: {} is not healthy; `failover status` there shows the remedy",
                    it.resource
                ))
            }));
            notes.extend(
                (node.doctor == Some(false))
                    .then(|| open("`doctor` lists errors, with their remedies".into())),
            );
        }
        notes
    }

    fn fencing(&self) -> Vec<Note> {
        let mut notes = self.preflight(|code| Rule::of(code).kind == CheckKind::FenceDevice);
        let without = self.resources.iter().filter(|r| r.fence == Fence::Operator);
        notes.extend(without.map(|r| {
            open(format!(
                "{} has no fence device; run `failover enable fencing --agent ...`",
                r.name
            ))
        }));
        let has_device = |name: &str| {
            self.resources
                .iter()
                .any(|r| r.name == name && r.fence != Fence::Operator)
        };
        let untested = self.views().filter(|(name, _, view)| {
            has_device(name)
                && !view.tiebreaker
                && view
                    .preflight
                    .as_ref()
                    .is_none_or(|it| it.fence_age_s.is_none())
        });
        notes.extend(untested.map(|(_, node, _)| {
            (
                ItemState::NotCheckable,
                format!("{node} tests the device only of a connected peer"),
            )
        }));
        notes
    }

    fn boot(&self) -> Vec<Note> {
        let mut notes = self.preflight(|code| code == Code::NotAtBoot);
        notes.extend(match self.witness {
            Some((name, Ok(false))) => Some(open(format!(
                "{name}: its etcd member is not enabled; run `failover enable automatic`"
            ))),
            Some((name, Err(e))) => Some((
                ItemState::NotCheckable,
                format!("{name} was not examined: {}", e.chain()),
            )),
            _ => None,
        });
        let uses_other_etcd = self
            .resources
            .iter()
            .any(|r| r.engine() == Some(EngineKind::Etcd) && !is_managed(r));
        for (name, node) in self.nodes {
            let Some(units) = &node.units else {
                notes.push((
                    ItemState::NotCheckable,
                    format!("{name} does not run systemd"),
                ));
                continue;
            };
            // Other units are started by these, or by the packages.
            let needs_enabling = |unit: &&String| {
                unit.ends_with(".timer")
                    || [MEMBER_UNIT, "ha-failover-statusd.service"].contains(&unit.as_str())
                    || (uses_other_etcd && *unit == "etcd.service")
            };
            let transient = units
                .active
                .difference(&units.enabled)
                .filter(needs_enabling);
            notes.extend(transient.map(|unit| {
                open(format!(
                    "{name}: {unit} runs, but is not enabled; run `systemctl enable {unit}` there"
                ))
            }));
            let has_member =
                units.enabled.contains(MEMBER_UNIT) || units.active.contains(MEMBER_UNIT);
            if !has_member
                && self
                    .resources
                    .iter()
                    .any(|r| is_managed(r) && r.has_data(name))
            {
                notes.push(open(format!(
                    "{name}: its etcd member is not enabled; run `failover enable automatic`"
                )));
            }
        }
        notes
    }

    fn containers(&self) -> Vec<Note> {
        let all = self
            .resources
            .iter()
            .flat_map(|r| r.containers.iter().map(move |c| (r, c)));
        let unchecked = all.filter(|(_, container)| container.ready.is_none());
        unchecked
            .map(|(r, c)| {
                open(format!(
                    "{0}/{1} has none; run `failover set-container {0} {1} --ready tcp:443`, with its port",
                    r.name, c.name
                ))
            })
            .chain(self.nodes.iter().flat_map(|(_, node)| &node.privileged).map(|name| {
                done(format!("{name} is privileged, so its root can take over the node"))
            }))
            .collect()
    }

    fn monitoring(&self) -> Vec<Note> {
        let note = |(_, name, node): (_, &str, &Examination)| {
            let runs = node.units.as_ref().is_some_and(|units| {
                monitoring::UNITS
                    .iter()
                    .all(|unit| units.active.contains(*unit))
            });
            let remedy = "run `failover enable monitoring --notify KIND=URL`";
            match (runs, node.receivers) {
                (false, _) => Some(open(format!(
                    "{name}: failover-statusd does not run; {remedy}"
                ))),
                (true, 0) => Some((
                    ItemState::NotCheckable,
                    format!("{name} has no receiver: scrape it, or {remedy}"),
                )),
                _ => None,
            }
        };
        self.replicas().filter_map(note).collect()
    }

    /// The note on the last run of a store's job, and on its timers.
    fn job(&self, resource: &Resource, kind: &str, what: &str, if_never: &str) -> Vec<Note> {
        let name = &resource.name;
        if !self.views().any(|(it, _, view)| it == name && view.serves) {
            return vec![(
                ItemState::NotCheckable,
                format!("{name} has no active node that was examined"),
            )];
        }
        let mut notes = Vec::new();
        for job in self.jobs(name, kind) {
            let retry = format!("`backup run {kind} {}` on the active node", job.settings);
            notes.push(
                match job.last_success.map(|at| human::seconds(self.age(at))) {
                    Some(age) if job.failure.is_none() && !job.overdue => {
                        done(format!("{name}: the last {what} was {age} ago"))
                    }
                    _ => open(format!(
                        "{name}: the last {what} has failed or is overdue; run {retry}"
                    )),
                },
            );
            // The backups depend on the snapshots and on pruning.
            let is_restore_test = |job: &str| job == "restore-test";
            let jobs = BACKUP_JOBS
                .into_iter()
                .filter(|it| is_restore_test(it) == is_restore_test(kind));
            let timers = Vec::from_iter(
                jobs.map(|it| format!("ha-failover-backup-{it}@{}.timer", job.settings)),
            );
            for (_, node, found) in self.replicas().filter(|(r, ..)| r.name == *name) {
                let is_off = |timer: &&String| {
                    found
                        .units
                        .as_ref()
                        .is_some_and(|units| !units.enabled.contains(*timer))
                };
                notes.extend(timers.iter().filter(is_off).map(|timer| {
                    open(format!(
                        "{node}: {timer} is not enabled; run `systemctl enable --now {timer}` there"
                    ))
                }));
                if !found.backups.contains_key(&job.settings) {
                    let file = backup_settings(&job.settings);
                    notes.push(open(format!(
                        "{node} lacks {}; run `failover apply` on the active node",
                        file.display()
                    )));
                }
                let why = found.unseen_targets.get(&job.settings);
                notes.extend(why.map(|why| {
                    open(format!(
                        "{node}: the target of {name} cannot be examined: {why}"
                    ))
                }));
            }
        }
        if notes.is_empty() {
            return vec![open(format!("{name} has had no {what}; run {if_never}"))];
        }
        // The listing of a target does not show damage inside a file.
        let has_failed = |job: &&BackupJob| kind == "send" && job.failure.is_some();
        notes.extend(self.jobs(name, "restore-test").find(has_failed).map(|_| {
            open(format!(
                "{name}: its last restore test has failed; `failover status {name}` shows why"
            ))
        }));
        for container in &resource.containers {
            let (node, backups) = self.backups_of(name, &container.name);
            let judge = |backup: &&ContainerBackup| match kind {
                "send" => backup_notes(backup, name, node),
                _ => self.test_notes(backup, name),
            };
            // One good target is enough.
            let rank = |notes: &Vec<Note>| {
                let has = |state| notes.iter().any(|(it, _)| *it == state);
                (has(ItemState::Open), has(ItemState::NotCheckable))
            };
            let unknown = || {
                vec![open(format!(
                    "{name}: no backup of {} has been seen on a target",
                    container.name
                ))]
            };
            notes.extend(
                backups
                    .iter()
                    .map(judge)
                    .min_by_key(rank)
                    .unwrap_or_else(unknown),
            );
        }
        notes
    }

    /// The active node, and what it has found of a container. The standby's view of that may be older.
    fn backups_of(&self, resource: &str, container: &str) -> (&str, Vec<&ContainerBackup>) {
        let own_view = self.nodes.iter().find_map(|(node, found)| {
            let overview = found.overviews.iter().find(|it| it.resource == resource)?;
            Some((
                node.as_str(),
                overview.nodes.get(node).filter(|view| view.serves)?,
            ))
        });
        let all = own_view
            .iter()
            .flat_map(|(_, view)| &view.container_backups);
        (
            own_view.map_or("", |(node, _)| node),
            all.filter(|it| it.container == container).collect(),
        )
    }

    fn test_notes(&self, backup: &ContainerBackup, resource: &str) -> Vec<Note> {
        let limit = self
            .jobs(resource, "restore-test")
            .map(|job| job.max_age_s)
            .max();
        let tested = backup.newest.as_ref().and_then(|it| it.tested);
        if tested.is_some_and(|at| Some(self.age(at)) <= limit) {
            return Vec::new();
        }
        vec![open(format!(
            "{resource}: no recent test has restored {} from the target; run `backup run restore-test {}` on the active node, after a backup",
            backup.container, backup.settings
        ))]
    }

    fn backups(&self) -> Vec<Note> {
        self.resources
            .iter()
            .flat_map(|r| {
                self.job(
                    r,
                    "send",
                    "backup",
                    "`failover enable backups --to HOST:/DIR`",
                )
            })
            .collect()
    }

    fn restore_tests(&self) -> Vec<Note> {
        let command = |r: &Resource| {
            format!(
                "`backup run restore-test {}` on the active node, after a backup",
                r.name
            )
        };
        self.resources
            .iter()
            .flat_map(|r| self.job(r, "restore-test", "restore test", &command(r)))
            .collect()
    }

    /// One store's drill tests the fence device for all.
    fn drills(&self) -> Vec<Note> {
        let note = |(resource, name, node): (&Resource, &str, &Examination)| {
            let first = self
                .resources
                .iter()
                .find(|r| r.has_data(name))
                .unwrap_or(resource);
            let command = format!(
                "run `failover drill {} --with-power-off` there while it is active",
                first.name
            );
            let Some((store, drill)) = node.drills.iter().max_by_key(|(_, drill)| drill.at) else {
                return open(format!("{name} has run none; {command}"));
            };
            let age = self.age(drill.at);
            let problem = if !drill.passed {
                "failed"
            } else if (self.resources.iter())
                .any(|it| it.name == *store && drill.predates(&it.fence))
            {
                "tested other fence settings"
            } else if first.automatic.is_some() && !drill.automatic {
                "did not test automatic failover"
            } else if age > DRILL_LASTS_S {
                "is more than a year old"
            } else {
                return done(format!(
                    "{name}: the last one was {} ago",
                    human::seconds(age)
                ));
            };
            open(format!(
                "{name}: the last one, {} ago, {problem}; {command}",
                human::seconds(age)
            ))
        };
        self.replicas().map(note).collect()
    }

    fn automatic(&self) -> Vec<Note> {
        let mut notes = Vec::new();
        for (resource, name, node) in self.replicas() {
            let store = &resource.name;
            let status = node.agent.iter().find(|status| status.resource == *store);
            notes.extend(match status {
                _ if resource.automatic.is_none() => {
                    Some((ItemState::NotCheckable, format!("{store} is left to you or Pacemaker; `failover enable automatic` hands it to the agents")))
                }
                Some(status) if status.disarmed.is_some() => Some(open(format!("{store} is disarmed; run `failover arm`"))),
                Some(status) if status.decides => None,
                _ => Some(open(format!("{name}: no agent protects {store}; run `failover enable automatic`"))),
            });
        }
        notes
    }

    fn etcd(&self) -> Vec<Note> {
        let mut notes = Vec::new();
        for (resource, name, node) in self
            .replicas()
            .filter(|(r, ..)| r.engine() == Some(EngineKind::Etcd))
        {
            let is_weak = resource.automatic.as_ref().is_some_and(|it| {
                it.single_witness || it.endpoints.iter().any(|url| !url.starts_with("https:"))
            });
            let remedy =
                "run `failover disable automatic`, then `failover enable automatic --witness ...`";
            notes.extend(is_weak.then(|| {
                open(format!(
                    "{} accepts one member, or plain HTTP; {remedy}",
                    resource.name
                ))
            }));
            notes.extend(
                node.agent
                    .iter()
                    .filter_map(|status| status.engine_warning.clone())
                    .map(open),
            );
            if node.machine.is_none()
                || self
                    .nodes
                    .iter()
                    .any(|(other, it)| other != name && it.machine == node.machine)
            {
                notes.push(open(format!("{name} has no machine-id of its own; delete /etc/machine-id, reboot, and run `failover-agent enroll`")));
            }
        }
        notes
    }

    fn watchdog(&self) -> Vec<Note> {
        let note = |(resource, name, node): (&Resource, &str, &Examination)| {
            let is_off = resource.automatic.as_ref()?.watchdog == Watchdog::Off;
            let error = node
                .agent
                .iter()
                .find_map(|status| status.watchdog_error.as_deref());
            let problem = error
                .or(is_off.then_some("it is off in the placement"))
                .or((!node.has_watchdog).then_some("there is no device"))?;
            Some(open(format!(
                "{name}: {problem}; run `failover enable automatic --watchdog automatic`"
            )))
        };
        self.replicas().filter_map(note).collect()
    }
}

/// Why a container's backup does not count, or what it cannot show.
fn backup_notes(backup: &ContainerBackup, resource: &str, node: &str) -> Vec<Note> {
    let mut notes = Vec::from_iter(
        backup
            .problem(resource, node)
            .map(|it| open(format!("{resource}: {it}"))),
    );
    let name = &backup.container;
    match backup.leaves_cluster {
        _ if backup.state != BackupState::Current => {}
        Some(true) => {}
        Some(false) => notes.push(open(format!(
            "{resource}: the backup of {name} is on a node of the cluster; run `failover enable backups --to HOST:/DIR` with another host"
        ))),
        None => notes.push((
            ItemState::NotCheckable,
            format!("{resource}: the backup of {name} is in a local path or on an unnamed host, which must be another machine's"),
        )),
    }
    let outside = backup.newest.iter().flat_map(|it| &it.outside);
    notes.extend(outside.map(|it| {
        let text = format!(
            "{resource}: {name} uses data outside the store, which needs a backup of its own: {it}"
        );
        (ItemState::NotCheckable, text)
    }));
    notes
}
