//! `enable automatic`.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use ha_core::secret::Secret;
use ha_failover::placement::{EngineKind, EngineLost, Timing, Watchdog};
use ha_failover::{Code, Finding, Resource, Result};
use toml_edit::{Array, InlineTable, Item, Table, TableLike, Value, value};

use super::etcd::{CREDENTIALS, EtcdSurvey, Witness, is_managed};
use super::prerequisites::begin;
use super::quorum::{self, Tiebreaker, automatic_table};
use crate::action::Action;
use crate::base::error::usage;
use crate::model::files::Files;
use crate::model::named::{ETCD_CA, ETCD_CLIENT, ETCD_CLIENT_KEY, NamedFile};
use crate::plan::Plan;
use crate::planners::change::{Activation, Change, Stage};
use crate::planners::retire_keys::replace_etcd_authority;
use crate::planners::survey::{NodeSurvey, Survey};
use crate::protocol::{ENABLE_AUTOMATIC, call};
use crate::session::hosts::Hosts;

pub(crate) const AGENT_UNIT: &str = "failover-agent.service";
pub(super) const BOOT_UNIT: &str = "ha-failover-boot.service";
const HEARTBEAT_PORT: i64 = 7700;
/// The key's own default raises false alarms on a saturated node.
const HEARTBEAT_TIMEOUT: &str = "750ms";
/// For [`Timing::Fast`], which needs a replication link of its own.
const FAST_HEARTBEAT_TIMEOUT: &str = "300ms";
/// The shortest one that outlasts DRBD's detection time.
const FAST_CLIENT_LEASE: Duration = Duration::from_secs(3);
/// It outlasts a pause of 4 s, and leaves 3 s of the promised 10 for detection and promotion.
const CLIENT_LEASE: Duration = Duration::from_secs(7);
/// The keys of the placement for an existing etcd's credentials, and their files.
pub(super) const COPIED: [(&str, &str); 4] = [
    ("ca", "/etc/ha-failover/etcd-ca.pem"),
    ("certificate", "/etc/ha-failover/etcd-client.pem"),
    ("key", "/etc/ha-failover/etcd-client-key.pem"),
    ("password_file", "/etc/ha-failover/etcd-password"),
];

/// What decides which node may be active.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Engine {
    /// A new etcd, with members on both nodes and this machine. It replaces a former witness.
    Witness(Witness),
    /// An etcd that somebody else runs.
    Existing(ExistingEtcd),
    /// DRBD 9's quorum.
    Quorum(Tiebreaker),
}

/// How to reach an existing etcd.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ExistingEtcd {
    /// The URLs of its members.
    pub endpoints: Vec<String>,
    /// The CA of their certificates, in PEM.
    pub ca: Option<String>,
    /// A client certificate and its key, in PEM.
    pub client: Option<(String, Secret)>,
    /// A user and its password.
    pub user: Option<(String, Secret)>,
    /// The prefix of all keys, if clusters share the etcd.
    pub prefix: Option<String>,
    /// Accept fewer than three members.
    pub single_witness: bool,
}

/// Hands all stores to `failover-agent`, and waits until it protects them.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct EnableAutomatic {
    /// Without one, the present one stays, and the certificates that this operation has issued are renewed.
    pub engine: Option<Engine>,
    /// The default is the present one, or else [`Timing::Balanced`]. A change to [`Timing::Relaxed`] removes the
    /// heartbeat, and a change from it sets one up. [`Timing::Fast`] also replaces DRBD's pings, the heartbeat's
    /// timeout and both leases, and a change from it restores the default timeout and client lease.
    pub timing: Option<Timing>,
    /// The default is the present one, or else that of the timing, if DRBD's pings allow it.
    pub lease: Option<Duration>,
    /// Zero turns it off. The default is the present one, or else 7 s if two replicas use etcd, and neither the lease
    /// nor DRBD's pings are longer than those of [`Timing::Balanced`].
    pub client_lease: Option<Duration>,
    /// The default is the present one, or else [`Watchdog::Automatic`].
    pub watchdog: Option<Watchdog>,
}

fn text_of(watchdog: Watchdog) -> &'static str {
    match watchdog {
        Watchdog::Required => "required",
        Watchdog::Off => "off",
        _ => "automatic",
    }
}

/// The lease in seconds, if the profile's is too short for the pings in drbd.conf and a watchdog.
fn longer_lease(files: &Files, timing: Timing) -> Result<Option<u64>> {
    let mut lease = 0;
    for resource in files.placement()?.resources {
        for peer in files.drbd_view(&resource.name, &resource.owner)?.peers {
            let interval = peer
                .net
                .number("ping-int")
                .unwrap_or(timing.ping_int().into());
            let timeout = peer
                .net
                .number("ping-timeout")
                .unwrap_or(timing.ping_timeout().into());
            lease = lease.max(
                interval
                    .saturating_mul(2)
                    .saturating_add(timeout.div_ceil(10) + 9),
            );
        }
    }
    Ok((lease > timing.lease().as_secs()).then_some(lease))
}

/// Whether no store's settings suggest slow machines or a slow link.
fn is_timed_tightly(files: &Files) -> Result<bool> {
    let limit = Timing::Balanced;
    for resource in files.placement()?.resources {
        let peers = files.drbd_view(&resource.name, &resource.owner)?.peers;
        let mut pings = peers.iter().map(|peer| &peer.net);
        let is_slow = pings.any(|net| {
            net.number("ping-int") > Some(limit.ping_int().into())
                || net.number("ping-timeout") > Some(limit.ping_timeout().into())
        });
        let is_long = resource.automatic.as_ref().is_none_or(|it| {
            it.lease > limit.lease() || it.timing.is_none_or(|it| it == Timing::Relaxed)
        });
        if is_slow || is_long {
            return Ok(false);
        }
    }
    Ok(true)
}

fn timing_of(present: Option<&Resource>) -> Option<Timing> {
    Some(
        present?
            .automatic
            .as_ref()?
            .timing
            .unwrap_or(Timing::Relaxed),
    )
}

impl EnableAutomatic {
    /// Inspects the nodes and the witness, and plans the change. `hosts` must include a new tiebreaker: see
    /// [`Admin::connect_with`](crate::Admin::connect_with).
    ///
    /// # Errors
    ///
    /// If another engine is in use, the options are invalid, or a node cannot be inspected.
    pub fn plan<'a>(&self, hosts: &'a Hosts) -> Result<Plan<'a>> {
        let mut survey = Survey::take(hosts)?;
        survey.read_named(
            hosts,
            CREDENTIALS
                .into_iter()
                .chain(COPIED.map(|(_, path)| path))
                .map(PathBuf::from),
        )?;
        let present = self.present(&survey)?;
        let witness = match &self.engine {
            Some(Engine::Witness(witness)) => Some(witness),
            _ => None,
        };
        let is_ready = survey.unreachable.is_empty();
        let etcd = (is_ready && (witness.is_some() || present.as_ref().is_some_and(is_managed)))
            .then(|| EtcdSurvey::take(hosts, &survey, witness, self.timing(present.as_ref())))
            .transpose()?;
        self.plan_from(&survey, etcd.as_ref())?.bound(hosts)
    }

    /// A store that has automatic failover already. Its engine must be the requested one.
    fn present(&self, survey: &Survey) -> Result<Option<Resource>> {
        let present = survey
            .local()
            .config
            .files
            .placement()?
            .resources
            .into_iter()
            .find(|r| r.automatic.is_some());
        let Some((resource, automatic)) = present
            .as_ref()
            .and_then(|r| Some((r, r.automatic.as_ref()?)))
        else {
            let remedy = "add --witness NAME=ADDRESS; with DRBD 9, --tiebreaker NODE=ADDRESS; or --endpoints for an existing etcd";
            return self
                .engine
                .as_ref()
                .map(|_| None)
                .ok_or_else(|| usage("automatic failover needs a third machine").remedy(remedy));
        };
        let is_same = match &self.engine {
            None => true,
            Some(Engine::Witness(_)) => is_managed(resource),
            Some(Engine::Existing(etcd)) => {
                !is_managed(resource)
                    && etcd
                        .endpoints
                        .iter()
                        .any(|endpoint| automatic.endpoints.contains(endpoint))
                    && etcd
                        .prefix
                        .as_ref()
                        .is_none_or(|prefix| *prefix == automatic.prefix)
            }
            Some(Engine::Quorum(_)) => resource.by_quorum(),
        };
        if !is_same {
            return Err(usage(format!(
                "{} uses another engine, etcd or prefix",
                resource.name
            ))
            .remedy("run `failover disable automatic` first"));
        }
        Ok(present)
    }

    fn timing(&self, present: Option<&Resource>) -> Timing {
        self.timing
            .or(timing_of(present))
            .unwrap_or(Timing::Balanced)
    }

    /// The keys to set in each store's `[resource.automatic]`. Has `change` write the files that they name.
    fn settings(
        &self,
        change: &mut Change<'_>,
        present: Option<&Resource>,
        etcd: Option<&EtcdSurvey>,
    ) -> Result<Table> {
        let mut table = Table::new();
        if present.is_none() {
            table["engine"] = value(if matches!(self.engine, Some(Engine::Quorum(_))) {
                "quorum"
            } else {
                "etcd"
            });
        }
        if let Some(EtcdSurvey { ensemble, .. }) = etcd {
            table["endpoints"] = value(Array::from_iter(
                ensemble
                    .members
                    .iter()
                    .map(|member| ensemble.client_url(member)),
            ));
            table.extend([
                ("ca", ETCD_CA),
                ("certificate", ETCD_CLIENT),
                ("key", ETCD_CLIENT_KEY),
            ]);
            table.extend(present.is_none().then_some(("witness_leads", true)));
        } else if let Some(Engine::Existing(etcd)) = &self.engine {
            if etcd.endpoints.iter().any(|endpoint| endpoint.contains('@')) {
                return Err(usage("an endpoint must not contain a login").remedy("use --user"));
            }
            table["endpoints"] = value(Array::from_iter(&etcd.endpoints));
            let (client, user) = (etcd.client.as_ref(), etcd.user.as_ref());
            let texts = [
                etcd.ca.as_deref(),
                client.map(|it| it.0.as_str()),
                client.map(|it| it.1.expose()),
                user.map(|it| it.1.expose()),
            ];
            for ((key, path), text) in COPIED
                .into_iter()
                .zip(texts)
                .filter_map(|(file, text)| Some((file, text?)))
            {
                table[key] = value(path);
                change.write(
                    path,
                    Some(NamedFile::private(format!("{}\n", text.trim_end()))),
                );
            }
            table.extend(user.map(|(name, _)| ("user", name)));
            table.extend(etcd.prefix.iter().map(|prefix| ("prefix", prefix)));
            table.extend(etcd.single_witness.then_some(("single_witness", true)));
        }
        if present.is_none() || self.timing.is_some() {
            let timing = self.timing(present);
            table["timing"] = value(timing.as_str());
            if timing != Timing::Relaxed && timing_of(present).is_none_or(|t| t == Timing::Relaxed)
            {
                table["heartbeat"] = value(InlineTable::from_iter([
                    ("port", Value::from(HEARTBEAT_PORT)),
                    ("timeout", HEARTBEAT_TIMEOUT.into()),
                ]));
            }
            let stores = change.local().placement()?.resources;
            let leases = stores.iter().flat_map(|r| &r.automatic);
            let longest = leases.map(|it| it.lease.as_secs()).max().unwrap_or(0);
            let lease = longer_lease(change.local(), timing)?.map(|it| it.max(longest));
            let lease = lease.filter(|_| timing != Timing::Fast);
            table.extend(lease.map(|lease| ("lease", format!("{lease}s"))));
        }
        table.extend(
            self.lease
                .map(|lease| ("lease", format!("{}s", lease.as_secs()))),
        );
        table.extend(
            self.watchdog
                .map(|watchdog| ("watchdog", text_of(watchdog))),
        );
        Ok(table)
    }

    /// Sets or removes `client_lease`, with the pings that it needs. Call it after the other settings were changed.
    fn set_client_lease(&self, change: &mut Change<'_>, leaves_fast: bool) -> Result<()> {
        let is_fast = self.timing == Some(Timing::Fast);
        let fits = is_timed_tightly(change.local())?;
        let is_retimed = self.timing.is_some() || self.lease.is_some();
        for resource in change.local().placement()?.resources {
            let table = automatic_table(change.local(), &resource.name)?;
            let is_set = table.is_some_and(|table| table.contains_key("client_lease"));
            let present = resource.automatic.as_ref().map(|it| it.client_lease);
            let present = present.filter(|it| is_set && (fits || !is_retimed || it.is_zero()));
            let is_replaced = |it: &Duration| {
                (is_fast && !it.is_zero()) || (leaves_fast && *it == FAST_CLIENT_LEASE)
            };
            let present = present.filter(|it| !is_replaced(it));
            let is_possible = resource.data_nodes().len() == 2
                && resource.hooks.deactivate.is_none()
                && (resource.automatic.iter()).all(|it| it.engine_lost != EngineLost::Stop);
            let lease = resource
                .automatic
                .as_ref()
                .map_or(Duration::ZERO, |it| it.lease);
            let range = FAST_CLIENT_LEASE..=lease.saturating_sub(Duration::from_secs(5));
            if (self.client_lease)
                .is_some_and(|it| !it.is_zero() && (!is_possible || !range.contains(&it)))
            {
                return Err(usage(format!("{} cannot have this client lease", resource.name)).remedy(
                    "give at least 3s, and 5 s less than the lease; it also needs two replicas, the default \
                     `engine_lost`, and no `deactivate` hook",
                ));
            }
            let default = (fits && is_possible).then_some(if is_fast {
                FAST_CLIENT_LEASE
            } else {
                CLIENT_LEASE
            });
            let wanted = self.client_lease.or(present).or(default);
            if is_set && wanted == present && present.is_some() {
                continue;
            }
            change.edit(|files| {
                if !files.resources().iter().any(|it| it.name == resource.name) {
                    return Ok(());
                }
                files.edit_resource(&resource.name, |table| {
                    let automatic = table.get_mut("automatic").and_then(Item::as_table_like_mut);
                    match (automatic, wanted) {
                        (Some(table), Some(time)) => {
                            table.insert("client_lease", value(format!("{}s", time.as_secs())))
                        }
                        (Some(table), None) => table.remove("client_lease"),
                        (None, _) => None,
                    };
                    Ok(())
                })?;
                if wanted.is_none_or(|time| time.is_zero()) {
                    return Ok(());
                }
                files.edit_drbd(&resource.name, |document, head| {
                    document.set(
                        &[head, "net"],
                        "ping-int",
                        &Timing::Fast.ping_int().to_string(),
                    )
                })
            })?;
        }
        Ok(())
    }

    pub(crate) fn plan_from(
        &self,
        survey: &Survey,
        etcd: Option<&EtcdSurvey>,
    ) -> Result<Plan<'static>> {
        let present = self.present(survey)?;
        let tiebreaker = match &self.engine {
            Some(Engine::Quorum(tiebreaker)) => Some(tiebreaker.clone()),
            _ => present
                .iter()
                .filter(|r| r.by_quorum())
                .find_map(Tiebreaker::of),
        };
        let (mut plan, mut change) = begin(
            ENABLE_AUTOMATIC,
            survey,
            tiebreaker.as_ref().map(|it| it.name.as_str()),
        );
        let resources = change.local().placement()?.resources;
        let by_quorum = tiebreaker.is_some() || present.as_ref().is_some_and(Resource::by_quorum);
        let agents = if by_quorum {
            Vec::from_iter(&survey.nodes)
        } else {
            survey.data_nodes()
        };
        agents.iter().for_each(|node| {
            plan.require_package(node, "ha-failover-agent", node.inventory.has_agent)
        });
        for resource @ Resource {
            name, automatic, ..
        } in &resources
        {
            let is_connected = |(_, facts): (_, &ha_failover::Facts)| {
                let peers = survey
                    .data_nodes()
                    .into_iter()
                    .filter(|node| node.name != facts.node && resource.has_data(&node.name));
                facts
                    .drbd
                    .as_ref()
                    .is_some_and(|drbd| { peers }.all(|peer| drbd.in_sync_with(&peer.name)))
            };
            if survey.pacemaker.contains_key(name) {
                plan.finding(Finding::error(
                    Code::PacemakerDecides,
                    name,
                    "Pacemaker manages it, and a store cannot have both",
                    "remove it from Pacemaker first",
                ));
            } else if automatic.is_none()
                && survey.unreachable.is_empty()
                && !survey.active(name).is_some_and(is_connected)
            {
                let problem =
                    "the agents can take control only of a store that is active and in sync";
                plan.finding(Finding::error(Code::PeerDiskNotUpToDate, name, problem, format!("see `failover status {name}`; `failover wait-sync {name}` waits for a resync")));
            }
        }
        if plan.is_refused() {
            return Ok(plan);
        }
        let settings = self.settings(&mut change, present.as_ref(), etcd)?;
        let model = present
            .as_ref()
            .map(|r| automatic_table(change.local(), &r.name))
            .transpose()?;
        let mut model = model.flatten().unwrap_or_default();
        let relaxes =
            self.timing == Some(Timing::Relaxed) && timing_of(present.as_ref()) != self.timing;
        let is_fast = self.timing == Some(Timing::Fast);
        let was_fast = timing_of(present.as_ref()) == Some(Timing::Fast);
        let leaves_fast = was_fast && self.timing.is_some() && !is_fast;
        let update = |table: &mut dyn TableLike| {
            if is_fast {
                table.remove("lease");
                table.remove("grace");
            }
            for (key, item) in &settings {
                if key != "heartbeat" || !table.contains_key(key) {
                    table.insert(key, item.clone());
                }
            }
            if relaxes {
                table.remove("heartbeat");
            }
            if is_fast {
                let heartbeat = InlineTable::from_iter([("port", HEARTBEAT_PORT)]);
                table.entry("heartbeat").or_insert(value(heartbeat));
            }
            let heartbeat = table.get_mut("heartbeat").and_then(Item::as_table_like_mut);
            if let Some(heartbeat) = heartbeat.filter(|_| is_fast || leaves_fast) {
                let timeout = if is_fast {
                    FAST_HEARTBEAT_TIMEOUT
                } else {
                    HEARTBEAT_TIMEOUT
                };
                heartbeat.remove("interval");
                heartbeat.insert("timeout", value(timeout));
                heartbeat.fmt();
            }
        };
        update(&mut model);
        let drbd9 = agents.iter().all(|node| node.inventory.drbd9);
        for resource in &resources {
            change.edit(|files| {
                let own = files.resources().into_iter();
                // A new tiebreaker gets its files later.
                let Some(own) = { own }.find(|it| it.name == resource.name) else {
                    return Ok(());
                };
                let is_automatic = own.automatic.is_some();
                if !by_quorum {
                    files.set_safe_fencing(resource, drbd9)?;
                }
                if is_fast {
                    files.edit_drbd(&resource.name, |document, head| {
                        let (fast, net) = (Timing::Fast, [head, "net"]);
                        document.set(&net, "ping-int", &fast.ping_int().to_string())?;
                        document.set(&net, "ping-timeout", &fast.ping_timeout().to_string())
                    })?;
                }
                files.edit_resource(&resource.name, |table| {
                    match table.get_mut("automatic").and_then(Item::as_table_like_mut) {
                        Some(own) if is_automatic => update(own),
                        _ if tiebreaker.is_none() => {
                            table["automatic"] = Item::Table(model.clone())
                        }
                        _ => {}
                    }
                    Ok(())
                })
            })?;
        }
        if !by_quorum {
            self.set_client_lease(&mut change, leaves_fast)?;
        } else if self.client_lease.is_some() {
            return Err(usage("a client lease needs etcd").remedy("omit --client-lease"));
        }
        change.local().placement()?;
        let last = change.next();
        if let Some(tiebreaker) = &tiebreaker {
            quorum::convert(&mut plan, survey, change, &resources, tiebreaker, &model)?;
        } else {
            etcd.into_iter()
                .for_each(|etcd| etcd.add_to(&mut plan, &mut change));
            let engine = present
                .as_ref()
                .and_then(Resource::engine)
                .unwrap_or(EngineKind::Etcd);
            change.add_with(&mut plan, Activation::Reload, &|plan, stage| {
                for node in agents
                    .iter()
                    .filter(|_| stage == Stage::Installed && engine == EngineKind::Etcd)
                {
                    plan.call(
                        &node.name,
                        "enroll",
                        "log in to etcd, and bind the node's name to this machine",
                        call::Enroll,
                    );
                }
            });
        }
        let watchdog = model.get("watchdog").and_then(Item::as_str) != Some(text_of(Watchdog::Off));
        let heartbeat = model.contains_key("heartbeat");
        start_agents(&mut plan, survey, &agents, &resources, watchdog, heartbeat);
        if let Some(etcd) = etcd.filter(|it| it.has_retired_keys()) {
            replace_etcd_authority(&mut plan, etcd, last)?;
        }
        Ok(plan)
    }
}

fn start_agents(
    plan: &mut Plan<'_>,
    survey: &Survey,
    agents: &[&NodeSurvey],
    resources: &[Resource],
    watchdog: bool,
    heartbeat: bool,
) {
    for node in survey.data_nodes().iter().filter(|_| watchdog) {
        plan.call(
            &node.name,
            "set-up-watchdog",
            "set up a watchdog",
            call::SetUpWatchdog,
        );
    }
    agents.iter().for_each(|node| {
        plan.enable_units(
            node,
            BTreeSet::from([AGENT_UNIT.to_owned(), BOOT_UNIT.to_owned()]),
        )
    });
    // `disable` has disarmed them. An operator's own pause outlasts a renewal.
    let armed = agents.iter().any(|node| !node.has_enabled(AGENT_UNIT));
    let is_tiebreaker = |node: &NodeSurvey| !resources.iter().any(|r| r.has_data(&node.name));
    for (n, node) in agents.iter().enumerate() {
        // The mode spreads only to the nodes with replicas.
        if armed && (n == 0 || is_tiebreaker(node)) {
            plan.call(&node.name, "arm", "arm the agents", call::Arm);
        }
    }
    for node in agents {
        let is_tiebreaker = is_tiebreaker(node);
        let watchdog = watchdog && !is_tiebreaker;
        let own = resources.iter().filter(|r| {
            (is_tiebreaker || r.has_data(&node.name)) && survey.active(&r.name).is_some()
        });
        let resources = Vec::from_iter(own.map(|r| r.name.clone()));
        if !resources.is_empty() {
            plan.act(
                &node.name,
                "await-agent",
                "wait until the agent has taken control",
                Action::AwaitAgent {
                    resources,
                    watchdog,
                    heartbeat: heartbeat && !is_tiebreaker,
                    armed,
                },
            );
        }
    }
}
