//! The default transport: the system's `ssh`.

use std::process::Command;
use std::time::Duration;

use super::transport::{Line, Peer};
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::placement::Resource;

/// The timeout of a test login. `ConnectTimeout` detects a dead host much earlier.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(60);

/// The command that runs on the other node.
pub const COMMAND: [&str; 2] = ["failover", "serve-peer"];

/// Reaches a node with the system's `ssh` and the user's own configuration.
#[derive(Clone, Debug)]
pub struct Ssh {
    node: String,
    target: String,
    guest: Option<(String, String)>,
    /// The program that serves the peer protocol there. A shell reads it.
    program: String,
}

impl Ssh {
    /// Connects to the node's `ssh` destination in the placement, or else to its name.
    #[must_use]
    pub fn to(resource: &Resource, node: &str) -> Self {
        let named = resource.nodes.get(node).and_then(|n| n.ssh.clone());
        Ssh {
            node: node.to_owned(),
            target: named.unwrap_or_else(|| node.to_owned()),
            guest: guest_of(resource),
            program: COMMAND[0].to_owned(),
        }
    }

    /// Runs `program` on the node instead of `failover`.
    pub(crate) fn running(mut self, program: &str) -> Self {
        program.clone_into(&mut self.program);
        self
    }

    /// Whether `ssh TARGET` logs in without a prompt. Blocks for up to a minute.
    pub(crate) fn leads_to(target: &str) -> bool {
        // The exit status for errors of ssh itself.
        const SSH_FAILED: i32 = 255;
        let ran = node_ops::program::run(Self::command(target, target).arg("true"), LOGIN_TIMEOUT);
        ran.is_ok_and(|ran| match ran.ended {
            node_ops::program::Ended::Status(status) => {
                status.code().is_some_and(|code| code != SSH_FAILED)
            }
            _ => false,
        })
    }

    fn command(node: &str, target: &str) -> Command {
        let options = [
            "BatchMode=yes",
            "ForwardAgent=no",
            "ForwardX11=no",
            "ClearAllForwardings=yes",
            "PermitLocalCommand=no",
            "ConnectTimeout=5",
            "ServerAliveInterval=3",
            "ServerAliveCountMax=3",
        ];
        let mut command = Command::new("ssh");
        command.arg("-T");
        command.args(options.iter().flat_map(|option| ["-o", option]));
        for option in super::keys::options(node) {
            command.arg("-o").arg(option);
        }
        // `--`, so that a target cannot be taken for an option.
        command.arg("--").arg(target);
        command
    }
}

impl Peer for Ssh {
    fn node(&self) -> &str {
        &self.node
    }

    fn guest(&self) -> Option<(String, String)> {
        self.guest.clone()
    }

    fn connect(&self) -> Result<Line> {
        let mut command = Self::command(&self.node, &self.target);
        command.args([&self.program, COMMAND[1]]);
        let (program, stdin, stdout, stderr) =
            node_ops::transport::spawn(&mut command).map_err(|e| {
                Error::new(ErrorKind::Peer, format!("{}: ssh cannot be run", self.node))
                    .caused_by(e)
                    .remedy("install openssh-client, or run the command on that node")
            })?;
        Ok(Line {
            from: Box::new(stdout),
            to: Box::new(stdin),
            complaints: Some(Box::new(stderr)),
            program: Some(program),
        })
    }
}

/// Chooses the hint for a failed connection. OpenSSH reports the cause only as text.
pub(super) fn connection_hint(node: &str, stderr: &str) -> String {
    let has = |texts: &[&str]| texts.iter().any(|text| stderr.contains(text));
    if let Some(path) = path_that_shell_cannot_run(stderr) {
        format!("install this program on {node} as {path}, with permission to execute it")
    } else if super::keys::known_hosts(node).exists()
        && has(&["Host key verification failed", "Permission denied"])
    {
        format!(
            "if {node} was reinstalled or has new host keys, run `failover replace-node {node}`"
        )
    } else if has(&["Host key verification failed"]) {
        format!("as root, connect to {node} once with `ssh` and verify its host key")
    } else if has(&["Permission denied", "Too many authentication failures"]) {
        format!(
            "root on this node needs a key without a passphrase for {node}: `failover peer-key` there prints the \
            line for its authorized_keys"
        )
    } else if has(&["Could not resolve hostname"]) {
        format!("set `ssh` in the entry of {node} in the placement to its address")
    } else if has(&["command not found", ": not found"]) {
        format!("install ha-failover on {node}")
    } else if has(&["failover: "]) {
        format!("fix that on {node}")
    } else {
        format!(
            "check that {node}, its network and its sshd are up. If {node} has failed, `failover takeover-all {node}` \
            on another node takes over its resources"
        )
    }
}

/// The absolute path in a shell's complaint such as `sh: 1: /opt/tool: not found`.
fn path_that_shell_cannot_run(stderr: &str) -> Option<&str> {
    stderr.lines().find_map(|line| {
        let mut parts = line.rsplit(": ");
        let (cause, path, shell) = (parts.next()?, parts.next()?, parts.last()?);
        let causes = [
            "not found",
            "No such file or directory",
            "Permission denied",
        ];
        // A path with a hidden name is a start-up file such as `.bashrc`.
        let is_program = path.starts_with('/') && !path.contains("/.");
        (causes.contains(&cause) && is_program && shell.ends_with("sh")).then_some(path)
    })
}

/// The resource's name and its guest container, if it has one.
pub(crate) fn guest_of(resource: &Resource) -> Option<(String, String)> {
    let guest = resource.containers.iter().find(|c| c.guest)?;
    Some((resource.name.clone(), guest.name.clone()))
}
