//! The state of a session on its node, and access to the node's resources.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ha_container::Archive;
use ha_core::stored;
use ha_failover::facts::Drbd;
use ha_failover::{
    Cluster, Error, ErrorKind, Event, EventKind, Facts, Finding, Lock, Node, Outcome, Placement,
    Request, Result, operate, runtime,
};
use ha_node::node::containers::Hold;
use node_ops::program::{self, Ended};

use super::transfer::Transfer;
use crate::base::error::Context;
use crate::model::blueprint::{ContainerSource, CreateContainer};
use crate::protocol::CommandOutput;

pub(crate) struct Local {
    pub(super) placement: PathBuf,
    pub(super) name: String,
    /// `failover`. The other programs are beside it.
    pub(super) program: PathBuf,
    reason: Option<String>,
    lock: Option<Lock>,
    archive: Option<Arc<Archive>>,
    pub(super) transfer: Transfer,
    /// The containers that this session has stopped for a restore, each with its store.
    pub(super) holds: BTreeMap<(String, String), Hold>,
}

/// Repeats `attempt` for up to a minute while another process holds a lock.
pub(super) fn when_unlocked<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match attempt() {
            Err(e)
                if e.kind() == ErrorKind::Locked && started.elapsed() < Duration::from_secs(60) =>
            {
                std::thread::sleep(Duration::from_millis(500))
            }
            result => return result,
        }
    }
}

impl Local {
    pub(super) fn new(placement: &Path, name: &str, reason: Option<&str>) -> Result<Self> {
        let program = std::env::current_exe().context("cannot find this program")?;
        Ok(Local {
            placement: placement.to_owned(),
            name: name.to_owned(),
            program,
            reason: reason.map(str::to_owned),
            lock: None,
            archive: None,
            transfer: Transfer::default(),
            holds: BTreeMap::new(),
        })
    }

    /// Keeps other sessions from changing the configuration.
    pub(super) fn lock(&mut self) -> Result<()> {
        if self.lock.is_none() {
            let dir = runtime::resolve(stored::ADMIN_LOCK.name);
            node_ops::files::make_dirs(&dir, node_ops::files::PRIVATE_DIR)
                .context("cannot lock the configuration")?;
            let lock = when_unlocked(|| Lock::take(&dir, "a configuration change"));
            self.lock = Some(lock.map_err(|e| {
                e.remedy("wait for the other command; it may have been started on another node")
            })?);
        }
        Ok(())
    }

    /// Ends the session. A container that its client has left stopped for a restore starts again, as it was or restored.
    pub(super) fn close(&mut self) {
        // A start blocks while the store's I/O is suspended, so everything is released before the first.
        let holds = std::mem::take(&mut self.holds);
        self.unlock();
        let released = holds.into_iter().filter_map(|((resource, name), hold)| {
            let node = self.cluster().and_then(|it| it.node(&resource)).ok()?;
            let was_stopped = node.kept_stopped(&name);
            drop(hold);
            Some((node, name, was_stopped))
        });
        for (node, name, was_stopped) in Vec::from_iter(released) {
            // A start that has failed leaves a marker of its own, and is not repeated.
            let is_due = was_stopped && !node.kept_stopped(&name);
            // Nobody reads an error, and `status` reports a container that is down.
            if node.operation().allow_start(&name).is_ok() && is_due {
                let _ = self.operate(&node.resource().name, &Request::start_container(&name));
            }
        }
    }

    pub(super) fn unlock(&mut self) {
        // The transfer of a client that has failed would keep its store mounted, and block the next move.
        self.transfer = Transfer::default();
        self.holds.clear();
        self.lock = None;
    }

    /// `[local]` of the placement, or of the last valid one.
    pub(super) fn settings(&self) -> ha_failover::placement::Local {
        Placement::load_or_last(&self.placement, None)
            .map(|placement| placement.local)
            .unwrap_or_default()
    }

    /// Reads the files again, since calls change them.
    pub(super) fn cluster(&self) -> Result<Cluster> {
        let mut cluster = Cluster::load(&self.placement)?;
        if !drbd_conf::same_host(cluster.name(), &self.name) {
            cluster = cluster.with_node_name(&self.name);
        }
        ha_node::node::allow_files(cluster.placement());
        Ok(cluster
            .with_helper(&self.program.with_file_name("drbd-helper"))
            .with_reason(self.reason.clone()))
    }

    pub(super) fn facts(&self, resource: &str, removing: Option<&str>) -> Result<Facts> {
        self.facts_with(resource, |node| {
            removing.inspect(|container| node.ask_users_of(container));
        })
    }

    pub(super) fn facts_with(&self, resource: &str, ask: impl FnOnce(&mut Node)) -> Result<Facts> {
        let mut node = self.cluster()?.node(resource)?;
        node.ask_holders(false);
        ask(&mut node);
        node.facts()
    }

    /// The survey of the archive of a new container. Its plan and its build share one.
    pub(super) fn archive(&mut self, new: &CreateContainer) -> Result<Option<Arc<Archive>>> {
        let path = match &new.source {
            ContainerSource::Archive(path) if path.is_file() => path,
            _ => return Ok(None),
        };
        if self.archive.as_ref().is_none_or(|it| it.path() != path) {
            let what = format!("cannot create container {} from {}", new.name, new.source);
            self.archive = Some(Archive::survey(path).context(what)?.into());
        }
        Ok(self.archive.clone())
    }

    pub(super) fn drbd(&self, resource: &str) -> Result<Option<Drbd>> {
        if !self.placement.exists() || !node_ops::modules::is_loaded("drbd").unwrap_or(true) {
            return Ok(None);
        }
        let cluster = self.cluster()?;
        if !cluster
            .placement()
            .resource(resource)
            .is_ok_and(|r| r.nodes.contains_key(cluster.name()))
        {
            return Ok(None);
        }
        cluster.node(resource)?.drbd()
    }

    /// Returns the warnings of the operation's plan.
    pub(super) fn operate(&self, resource: &str, request: &Request) -> Result<Vec<Finding>> {
        let mut warnings = Vec::new();
        let mut observer = |event: &Event| {
            if let EventKind::Planned(plan) = &event.what {
                warnings = plan.findings().to_vec();
            }
        };
        let report =
            when_unlocked(|| operate::run(&self.cluster()?, resource, request, &mut observer))?;
        // The report's own text would claim that the client's earlier steps were rolled back.
        if let Outcome::Undone { step, cause, .. } = &report.outcome {
            let message = node_ops::shown_lines(&format!("{step} failed: {cause}")).to_string();
            return Err(Error::new(ErrorKind::NotDone, message));
        }
        report.done()?;
        Ok(warnings)
    }

    pub(super) fn command(&self, arguments: &[String], timeout: Duration) -> Result<CommandOutput> {
        let mut command = Command::new(&self.program);
        command
            .arg("--placement")
            .arg(&self.placement)
            .args(arguments);
        let (ran, stdout) =
            program::run_for_output(&mut command, timeout).context("cannot run failover")?;
        let status = match ran.ended {
            Ended::Status(status) => status.code(),
            _ => None,
        };
        Ok(CommandOutput {
            status,
            stdout: String::from_utf8_lossy(&stdout).into_owned(),
            stderr: ran.said,
        })
    }
}
