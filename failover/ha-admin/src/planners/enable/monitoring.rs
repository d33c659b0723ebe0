//! `enable monitoring`.

use std::path::PathBuf;

use ha_core::secret::Secret;
use ha_failover::Result;
use toml_edit::{Array, ArrayOfTables, DocumentMut, Item, Table, value};

use super::prerequisites::begin;
use crate::base::error::usage;
use crate::base::hash::fnv1a;
use crate::model::named::{NOTIFY, NamedFile};
use crate::model::units::STATUSD;
use crate::plan::Plan;
use crate::planners::change::{Activation, NodeChange, Stage};
use crate::planners::survey::{NodeSurvey, Survey};
use crate::protocol::call;
use crate::session::hosts::Hosts;

pub(crate) const UNITS: [&str; 2] = ["ha-failover-watch.service", STATUSD];
const TOKEN_PREFIX: &str = "/etc/ha-failover/notify-token.";

/// What a webhook expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReceiverFormat {
    /// The notification as it is.
    Json,
    /// Prometheus Alertmanager's alerts.
    Alertmanager,
    /// A message for a topic of ntfy.
    Ntfy,
    /// A message for a Slack-compatible incoming webhook.
    Slack,
}

/// A receiver of notifications.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Receiver {
    /// A URL to post to.
    Webhook {
        /// What it expects.
        format: ReceiverFormat,
        /// Its address.
        url: Secret,
        /// A bearer token.
        token: Option<Secret>,
    },
    /// A program, which reads the notification from its standard input.
    Program(PathBuf),
}

impl Receiver {
    fn token(&self) -> Option<(String, &Secret)> {
        match self {
            // The name must not give the address away.
            Self::Webhook {
                url,
                token: Some(token),
                ..
            } => Some((
                format!("{TOKEN_PREFIX}{:04x}", fnv1a(url.expose().as_bytes()) >> 48),
                token,
            )),
            _ => None,
        }
    }

    fn is_in(&self, table: &Table) -> bool {
        match self {
            Self::Webhook { url, .. } => {
                table.get("webhook").and_then(Item::as_str) == Some(url.expose())
            }
            Self::Program(program) => {
                table.get("run").and_then(|run| run.get(0)?.as_str()) == program.to_str()
            }
        }
    }

    /// Keeps the keys that it has no value for.
    fn write_to(&self, table: &mut Table) {
        match self {
            Self::Webhook { format, url, .. } => {
                table["webhook"] = value(url.expose());
                table["format"] = value(match format {
                    ReceiverFormat::Json => "json",
                    ReceiverFormat::Alertmanager => "alertmanager",
                    ReceiverFormat::Ntfy => "ntfy",
                    ReceiverFormat::Slack => "slack",
                });
                table.extend(self.token().map(|(path, _)| ("token_file", path)));
            }
            Self::Program(program) => drop(
                table
                    .entry("run")
                    .or_insert(value(Array::from_iter([&*program.to_string_lossy()]))),
            ),
        }
    }
}

/// Starts the status page, metrics and notifications on each node with a replica.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct EnableMonitoring {
    /// They are added to the present ones.
    pub receivers: Vec<Receiver>,
}

fn edit_receivers(node: &mut NodeChange<'_>, edit: impl FnOnce(&mut ArrayOfTables)) -> Result<()> {
    let old = node.file(NOTIFY).map(NamedFile::text).unwrap_or_default();
    // The parser's message would quote a line, which may hold a secret.
    let invalid = || {
        usage(format!("{NOTIFY} on {} is invalid", node.node.name))
            .remedy("`failover-statusd --test-notification` there says why")
    };
    let mut document: DocumentMut = old.parse().map_err(|_| invalid())?;
    let item = document
        .entry("notify")
        .or_insert(Item::ArrayOfTables(ArrayOfTables::new()));
    let mut tables = std::mem::take(item)
        .into_array_of_tables()
        .map_err(|_| invalid())?;
    edit(&mut tables);
    *item = Item::ArrayOfTables(tables);
    let new = document.to_string();
    if new != old {
        node.write(NOTIFY, Some(NamedFile::for_statusd(new)));
    }
    Ok(())
}

/// Removes the receivers, and the tokens that `enable` has written.
pub(super) fn remove_receivers(node: &mut NodeChange<'_>) -> Result<()> {
    let paths = node.node.named.contents.keys();
    paths
        .filter(|path| path.to_string_lossy().starts_with(TOKEN_PREFIX))
        .for_each(|path| node.write(path, None));
    edit_receivers(node, ArrayOfTables::clear)
}

impl EnableMonitoring {
    /// Plans the change, which is rolled back unless each receiver accepts a test from each node.
    ///
    /// # Errors
    ///
    /// If the present settings are invalid, or a node cannot be inspected.
    pub fn plan<'a>(&self, hosts: &'a Hosts) -> Result<Plan<'a>> {
        let mut survey = Survey::take(hosts)?;
        survey.read_named(
            hosts,
            self.receivers
                .iter()
                .filter_map(Receiver::token)
                .map(|(path, _)| path.into()),
        )?;
        self.plan_from(&survey)?.bound(hosts)
    }

    pub(crate) fn plan_from(&self, survey: &Survey) -> Result<Plan<'static>> {
        let (mut plan, mut change) = begin("enable monitoring", survey, None);
        let nodes = survey.data_nodes();
        nodes.iter().for_each(|node| {
            plan.require_package(node, "ha-failover-statusd", node.inventory.has_statusd)
        });
        if plan.is_refused() {
            return Ok(plan);
        }
        for (path, token) in self.receivers.iter().filter_map(Receiver::token) {
            change.write(
                path,
                Some(NamedFile::for_statusd(format!("{}\n", token.expose()))),
            );
        }
        for node in &mut change.nodes {
            edit_receivers(node, |tables| {
                for receiver in &self.receivers {
                    if !tables.iter().any(|table| receiver.is_in(table)) {
                        let mut table = Table::new();
                        receiver.write_to(&mut table);
                        tables.push(table);
                    }
                    tables
                        .iter_mut()
                        .filter(|table| receiver.is_in(table))
                        .for_each(|table| receiver.write_to(table));
                }
            })?;
        }
        change.add_with(&mut plan, Activation::Deferred, &|plan, stage| {
            for node in nodes.iter().filter(|_| stage == Stage::Installed) {
                plan.call(
                    &node.name,
                    "test-notification",
                    "send a test notification",
                    call::TestNotification,
                );
            }
        });
        for node in nodes {
            restart_statusd(&mut plan, node);
            plan.enable_units(node, UNITS.map(str::to_owned).into());
            plan.call(
                &node.name,
                "require-running",
                format!("check that {STATUSD} keeps running"),
                call::RequireRunning(STATUSD.into()),
            );
        }
        Ok(plan)
    }
}

/// It reads its settings only when it starts.
pub(crate) fn restart_statusd(plan: &mut Plan<'_>, node: &NodeSurvey) {
    if node.has_enabled(STATUSD) {
        plan.call(
            &node.name,
            "restart-statusd",
            format!("restart {STATUSD}"),
            call::RestartUnit(STATUSD.into()),
        );
    }
}
