//! Runs commands on the active node, and in its containers.

mod keepalive;

use std::io::{self, IsTerminal, PipeWriter};
use std::os::fd::AsFd;
use std::process::{Command, ExitStatus};

use ha_failover::{Cluster, Resource, Result};
use ha_node::node::containers::OpenShell;
use lxc_rs::{AttachCommand, Container, LxcPath};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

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

    /// Makes this process's ssh session end a minute after its client has vanished, so that a dead client keeps no shell
    /// open. [`run`](Self::run) does that itself. Call this before passing a shell on to another node.
    pub fn watch_ssh_client() {
        keepalive::probe_ssh_client();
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
        let _running = hold_while_attended(shell).context(what)?;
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

/// Drops `shell` with the result, or when nobody reads this process's output any more. sshd lets a command without a
/// terminal run on after its client has gone.
fn hold_while_attended(shell: OpenShell) -> io::Result<PipeWriter> {
    keepalive::probe_ssh_client();
    let (ended, running) = io::pipe()?;
    std::thread::Builder::new().spawn(move || {
        for stream in [io::stderr().as_fd(), io::stdout().as_fd()] {
            let mut hangups = [stream, ended.as_fd()].map(|it| PollFd::new(it, PollFlags::empty()));
            while poll(&mut hangups, PollTimeout::NONE) == Err(Errno::EINTR) {}
        }
        drop(shell);
    })?;
    Ok(running)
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
