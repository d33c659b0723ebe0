//! Logs in to the nodes of a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use ha_failover::facts::Role;
use ha_failover::journal::OperationLog;
use ha_failover::{Error, ErrorKind, Placement, Result};

use crate::base::error::{Context, usage};
use crate::base::ssh::quoted;
use crate::session::host::{Host, last_lines};
use serde::Serialize;

/// How to reach the nodes as their administrator.
#[derive(Clone, Debug)]
#[must_use]
pub struct Admin {
    pub(crate) placement: PathBuf,
    pub(crate) node: String,
    program: PathBuf,
    reason: Option<String>,
    pub(crate) destinations: BTreeMap<String, String>,
    witness: Option<String>,
    ssh_options: Vec<String>,
}

impl Admin {
    /// `placement` is the file's path on every node, and `node` the name of this one.
    pub fn new(placement: impl AsRef<Path>, node: &str) -> Self {
        let placement = placement.as_ref();
        Admin {
            placement: std::path::absolute(placement).unwrap_or_else(|_| placement.to_owned()),
            node: node.to_owned(),
            program: "failover".into(),
            reason: None,
            destinations: BTreeMap::new(),
            witness: None,
            ssh_options: Vec::new(),
        }
    }

    /// Sets the path of `failover` on this node.
    pub fn with_program(mut self, program: impl Into<PathBuf>) -> Self {
        self.program = program.into();
        self
    }

    /// Sets the reason for the nodes' operation journals.
    pub fn with_reason(mut self, reason: Option<String>) -> Self {
        self.reason = reason;
        self
    }

    /// Sets a node's ssh destination. The default is its `ssh` in the placement, or its name.
    pub fn with_destination(mut self, node: &str, destination: &str) -> Self {
        self.destinations
            .insert(node.to_owned(), destination.to_owned());
        self
    }

    /// Sets the ssh destination of etcd's witness. The default is its address.
    pub fn with_witness_destination(mut self, destination: Option<String>) -> Self {
        self.witness = destination;
        self
    }

    /// Adds an option for `ssh -o`.
    pub fn with_ssh_option(mut self, option: &str) -> Self {
        self.ssh_options.push(option.to_owned());
        self
    }

    /// An `ssh` command line up to and including the node's destination.
    #[must_use]
    pub fn ssh_command(&self, node: &str) -> Command {
        let mut ssh = Command::new("ssh");
        let defaults = [
            "ConnectTimeout=20",
            "ServerAliveInterval=10",
            "ServerAliveCountMax=6",
        ];
        let batch = (!std::io::stdin().is_terminal()).then_some("BatchMode=yes");
        // The first value of an option wins.
        for option in self
            .ssh_options
            .iter()
            .map(String::as_str)
            .chain(defaults)
            .chain(batch)
        {
            ssh.args(["-o", option]);
        }
        // A destination must not be taken for an option.
        ssh.arg(self.destination(node).trim_start_matches('-'));
        ssh
    }

    fn destination(&self, node: &str) -> String {
        let placed = || {
            let placement = Placement::load_or_last(&self.placement, None).ok()?;
            placement
                .resources
                .iter()
                .find_map(|r| r.nodes.get(node)?.ssh.clone())
        };
        self.destinations
            .get(node)
            .cloned()
            .or_else(placed)
            .unwrap_or_else(|| node.to_owned())
    }

    /// Logs in to all nodes of the placement. On a terminal, ssh may prompt.
    ///
    /// # Errors
    ///
    /// If the placement is invalid or lacks this node, or a login leads to the wrong host or
    /// program. Failed logins are listed in [`Hosts::unreachable`].
    pub fn connect(&self) -> Result<Hosts> {
        self.connect_with(&[])
    }

    /// Also logs in to `more` nodes. With any, the placement need not exist yet.
    ///
    /// # Errors
    ///
    /// As [`Admin::connect`].
    pub fn connect_with(&self, more: &[&str]) -> Result<Hosts> {
        self.connect_unless(more, &|_| false)
    }

    /// Logs in to no other node if `suffices` holds for this one alone. A login to a node that is off takes long.
    pub(crate) fn connect_unless(
        &self,
        more: &[&str],
        suffices: &dyn Fn(&Hosts) -> bool,
    ) -> Result<Hosts> {
        let mut names: BTreeSet<_> = more.iter().map(|&name| name.to_owned()).collect();
        if more.is_empty() || self.placement.exists() {
            let resources = Placement::load(&self.placement)?.resources;
            names.extend(resources.into_iter().flat_map(|r| r.nodes.into_keys()));
        }
        let stranger = |node: &str| {
            usage(format!(
                "{node} is not one of the nodes ({})",
                Vec::from_iter(names.clone()).join(", ")
            ))
        };
        if let Some(node) = self.destinations.keys().find(|node| !names.contains(*node)) {
            return Err(stranger(node));
        }
        let local = names
            .iter()
            .find(|name| drbd_conf::same_host(name, &self.node));
        let local = local.ok_or_else(|| {
            stranger(&self.node)
                .remedy("run the command on one of them, and name them by their host names")
        })?;

        let mut hosts = Hosts::new(self.clone(), self.state_dir(), vec![self.log_in(local)?]);
        if suffices(&hosts) {
            return Ok(hosts);
        }
        // One at a time, so that prompts do not mix.
        for name in names.iter().filter(|name| *name != local) {
            match self
                .log_in(name)
                .or_else(|error| self.log_in_as_before(name, error))
            {
                Ok(host) => hosts.reachable.push(host),
                Err(e) if e.kind() == ErrorKind::Peer => {
                    drop(hosts.unreachable.insert(name.clone(), e))
                }
                Err(e) => return Err(e),
            }
        }
        Ok(hosts)
    }

    fn state_dir(&self) -> PathBuf {
        Placement::load_or_last(&self.placement, None)
            .map(|p| p.local)
            .unwrap_or_default()
            .state_dir
    }

    /// Tries the node's `ssh` entry from before an edit, so that a typing error does not make the node count as down.
    fn log_in_as_before(&self, name: &str, error: Error) -> Result<Host> {
        if error.kind() != ErrorKind::Peer || self.destinations.contains_key(name) {
            return Err(error);
        }
        let resources = crate::applied::earlier_resources(&self.state_dir());
        let entry = |resource: &ha_failover::Resource| {
            Some(
                resource
                    .nodes
                    .get(name)?
                    .ssh
                    .clone()
                    .unwrap_or_else(|| name.to_owned()),
            )
        };
        let earlier = resources
            .iter()
            .find_map(entry)
            .filter(|earlier| *earlier != self.destination(name));
        match earlier.map(|earlier| self.clone().with_destination(name, &earlier).log_in(name)) {
            Some(Ok(mut host)) => {
                host.login_error = Some(error.chain());
                Ok(host)
            }
            _ => Err(error),
        }
    }

    /// Runs a shell script on a machine that has only ssh, and returns its output. ssh may prompt.
    pub(crate) fn run_script(&self, destination: &str, script: &str) -> Result<String> {
        let mut ssh = self.ssh_command(destination);
        // If the login fails, its message says more than the failed write.
        let (output, _) =
            node_ops::transport::run(ssh.args(["-T", "sh"]), Duration::MAX, |input| {
                input.write_all(script.as_bytes())
            })
            .context("cannot run ssh")?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        // A host that allows only SFTP says so on standard output.
        let said = [output.stderr, output.stdout]
            .into_iter()
            .find(|it| !it.is_empty());
        let said = String::from_utf8_lossy(said.as_deref().unwrap_or_default());
        let said = last_lines(&bounded_read::excerpt(&said));
        let error = Error::new(ErrorKind::Peer, format!("{destination}: {said}"));
        Err(error.remedy(format!(
            "check that `ssh {destination}` logs in from this node"
        )))
    }

    pub(crate) fn log_in(&self, name: &str) -> Result<Host> {
        let mut arguments = vec![format!("--placement={}", self.placement.display())];
        arguments.extend(
            self.reason
                .iter()
                .map(|reason| format!("--reason={reason}")),
        );
        arguments.push("serve-admin".to_owned());
        if drbd_conf::same_host(name, &self.node) {
            let mut command = Command::new(&self.program);
            command.arg(format!("--node={name}")).args(&arguments);
            // It catches SIGTERM itself, because its children must not inherit that this is ignored.
            return Host::open(name, None, ignoring("INT HUP TSTP", &command));
        }
        let mut ssh = self.ssh_command(name);
        ssh.args(["-T", "failover"])
            .args(arguments.iter().map(|word| quoted(word)));
        Host::open(
            name,
            Some(self.destination(name)),
            ignoring("INT HUP TSTP TERM", &ssh),
        )
    }
}

/// The session must outlive signals to the process group, so that the operation can roll back. It ends with its input.
fn ignoring(signals: &str, command: &Command) -> Command {
    let mut shell = Command::new("/bin/sh");
    shell
        .args(["-c", &format!(r#"trap '' {signals}; exec "$0" "$@""#)])
        .arg(command.get_program())
        .args(command.get_args());
    shell
}

/// Open sessions with the nodes. A plan that changes the configuration locks it until these are dropped.
#[derive(Debug)]
pub struct Hosts {
    admin: Admin,
    state_dir: PathBuf,
    reachable: Vec<Host>,
    unreachable: BTreeMap<String, Error>,
}

impl Hosts {
    /// The first of the `reachable` hosts is this node, and `state_dir` is its state directory.
    pub(crate) fn new(admin: Admin, state_dir: PathBuf, reachable: Vec<Host>) -> Self {
        Hosts {
            admin,
            state_dir,
            reachable,
            unreachable: BTreeMap::new(),
        }
    }

    /// Begins an operation in this node's journal of administrative operations.
    pub(crate) fn journal(&self, plan: &impl Serialize) -> Result<OperationLog> {
        OperationLog::begin(
            &self.state_dir.join(crate::applied::DIRECTORY),
            plan,
            self.admin.reason.as_deref(),
        )
    }

    /// See [`Admin::run_script`].
    pub(crate) fn run_script(&self, destination: &str, script: &str) -> Result<String> {
        self.admin.run_script(destination, script)
    }

    pub(crate) fn witness_destination(&self) -> Option<&str> {
        self.admin.witness.as_deref()
    }

    /// This node.
    #[must_use]
    pub fn local(&self) -> &Host {
        &self.reachable[0]
    }

    /// The reachable nodes, this one first.
    pub fn iter(&self) -> impl Iterator<Item = &Host> {
        self.reachable.iter()
    }

    /// The nodes whose login failed, with the cause.
    #[must_use]
    pub fn unreachable(&self) -> &BTreeMap<String, Error> {
        &self.unreachable
    }

    /// The path of the placement file.
    #[must_use]
    pub fn placement_path(&self) -> &Path {
        &self.admin.placement
    }

    /// Finds a node.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Peer`] if it is unreachable, [`ErrorKind::Usage`] if it is unknown.
    pub fn get(&self, node: &str) -> Result<&Host> {
        self.iter().find(|host| host.name() == node).ok_or_else(|| {
            match self.unreachable.get(node) {
                Some(e) => e
                    .hint()
                    .into_iter()
                    .fold(Error::new(ErrorKind::Peer, e.chain()), Error::remedy),
                None => usage(format!("the placement has no node `{node}`")),
            }
        })
    }

    /// Finds the reachable node on which a resource is Primary.
    ///
    /// # Errors
    ///
    /// As [`Host::drbd`].
    pub fn active(&self, resource: &str) -> Result<Option<&Host>> {
        for host in self.iter() {
            if host
                .drbd(resource)?
                .is_some_and(|drbd| drbd.role == Role::Primary)
            {
                return Ok(Some(host));
            }
        }
        Ok(None)
    }
}
