//! Runs commands on the active node, and in its containers.

mod client;

use std::io::{self, IsTerminal};
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitStatus};

use ha_failover::{Cluster, Resource, Result};
use ha_node::node::containers::OpenShell;
use lxc_rs::{AttachCommand, Container, LxcPath};
use rustix::process::{
    Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal, set_parent_process_death_signal,
};

use crate::base::error::{Context, failed, usage};
use crate::base::ssh::quoted;
use crate::queries::logs::ConsoleLog;
use crate::session::hosts::Admin;

const LOGIN_SHELL: &str = "cd; [ -x /bin/bash ] && exec /bin/bash -l; exec /bin/sh -l";

/// A container of the placement in which to run commands.
#[derive(Clone, Copy, Debug)]
pub struct Shell<'a> {
    resource: &'a Resource,
    container: &'a str,
}

impl<'a> Shell<'a> {
    /// Finds a container by `NAME` or `RESOURCE/NAME`.
    ///
    /// # Errors
    ///
    /// Unless exactly one container matches.
    pub fn find(cluster: &'a Cluster, name: &str) -> Result<Self> {
        let resources = cluster.placement().resources.iter();
        let all: Vec<_> = resources
            .flat_map(|resource| {
                resource.containers.iter().map(move |c| Shell {
                    resource,
                    container: &c.name,
                })
            })
            .collect();
        let full_name = |shell: &Self| format!("{}/{}", shell.resource.name, shell.container);
        let choices = |shells: &[Self]| {
            format!(
                "name one of: {}",
                Vec::from_iter(shells.iter().map(full_name)).join(", ")
            )
        };
        let matches: Vec<_> = all
            .iter()
            .copied()
            .filter(|shell| shell.container == name || full_name(shell) == name)
            .collect();
        match matches[..] {
            [only] => Ok(only),
            [] => {
                Err(usage(format!("the placement has no container `{name}`")).remedy(choices(&all)))
            }
            _ => Err(usage(format!("several stores have a container `{name}`"))
                .remedy(choices(&matches))),
        }
    }

    /// The container's resource.
    #[must_use]
    pub fn resource(&self) -> &'a str {
        &self.resource.name
    }

    /// The container's name.
    #[must_use]
    pub fn container(&self) -> &'a str {
        self.container
    }

    /// The container's console log, which only the active node can read.
    #[must_use]
    pub fn console_log(&self) -> ConsoleLog<'a> {
        ConsoleLog::of(self.resource, self.container)
    }

    /// Runs the [`Admin::remote_command`] of a shell, and ends it when its user has gone.
    ///
    /// # Errors
    ///
    /// If ssh cannot be started.
    pub fn pass_on(mut ssh: Command) -> io::Result<ExitStatus> {
        let end_with_parent = || Ok(set_parent_process_death_signal(Some(Signal::TERM))?);
        #[allow(unsafe_code, reason = "only the child can ask for that signal")]
        // SAFETY: the closure makes one system call, and neither allocates nor locks.
        let mut child = unsafe { ssh.pre_exec(end_with_parent) }.spawn()?;
        let handle = pidfd_open(Pid::from_child(&child), PidfdFlags::empty())?;
        let _running = client::when_gone(move || {
            // It has usually exited.
            let _ = pidfd_send_signal(handle, Signal::TERM);
        })?;
        child.wait()
    }

    /// Runs `argv`, or a login shell if it is empty, as root with this process's standard streams. Meanwhile a failing
    /// health check does not restart the container.
    ///
    /// # Errors
    ///
    /// If the container is not running on this node, or the program cannot be executed.
    pub fn run(&self, argv: &[String]) -> Result<ExitStatus> {
        let what = &format!("cannot enter container {}", self.container);
        let remedy = format!("see `failover status {}`", self.resource());
        if !self.resource.lxcpath.is_dir() {
            return Err(failed(format!("{what}: its store is not mounted")).remedy(remedy));
        }
        let container = LxcPath::spelled(&self.resource.lxcpath)
            .and_then(|path| Container::open(&path, self.container))
            .context(what)?;
        if !container.is_up().context(what)? {
            return Err(failed(format!("{what}: it is not running")).remedy(remedy));
        }
        let shell = OpenShell::record(self.resource, self.container).context(what)?;
        let _running = client::when_gone(|| drop(shell)).context(what)?;
        let command = match argv.split_first() {
            Some((program, arguments)) => AttachCommand::new(program).args(arguments),
            None => AttachCommand::shell(LOGIN_SHELL),
        };
        container
            .attach_interactive(
                &command
                    .env("HOME", "/root")
                    .env("USER", "root")
                    .keep_env(["TERM"]),
            )
            .context(what)
    }
}

impl Admin {
    /// Builds the command that runs `failover` on a peer, with a terminal if this process has one.
    ///
    /// # Errors
    ///
    /// If a test login fails or uses the restricted peer key.
    pub fn remote_command(&self, node: &str, arguments: &[String]) -> Result<Command> {
        // `create` pins the peers' host keys, so root's own file need not have them.
        let (mut admin, pinned) = (self.clone(), ha_failover::peer::keys::known_hosts(node));
        if pinned.exists() {
            admin = admin
                .with_ssh_option(&format!("GlobalKnownHostsFile={}", pinned.display()))
                .with_ssh_option(&format!("HostKeyAlias={}", node.to_lowercase()));
        }
        admin.log_in(node)?;
        let terminal = std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
        let mut ssh = admin.ssh_command(node);
        ssh.args([if terminal { "-t" } else { "-T" }, "failover", "--node"])
            .arg(quoted(node));
        ssh.args(arguments.iter().map(|word| quoted(word)));
        Ok(ssh)
    }
}
