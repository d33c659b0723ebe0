//! Runs the `handlers` of drbd.conf as drbdadm does. The kernel has one helper program, and `drbd-helper` replaces drbdadm.

use std::net::IpAddr;
use std::process::Command;
use std::time::Duration;

use drbd_conf::{Config, NodeView, VolumeView};
use node_ops::program::{self, Ended};

use super::Helper;
use crate::control::agent::{FenceAuthority, is_helper_call};
use crate::control::cluster::Cluster;
use ha_core::exit::fence_peer;
use ha_core::placement::Local;

/// Holds the answer of `drbd-helper` for a handler that calls it again, so that it does not recurse.
pub const ANSWER: &str = "FAILOVER_HELPER_ANSWER";

/// The default of `cmd-timeout-long` in drbd.conf, in seconds.
const TIMEOUT: u32 = 600;

/// The exit status for a handler that cannot be started or is killed.
const FAILED: u8 = 20;

impl Helper<'_> {
    /// Runs the handler for an event, if there is one, and returns the status for the kernel. `answer` is the status so far,
    /// and `object` a resource or `minor-N`.
    ///
    /// The `fence-peer` handler of a managed resource never changes the answer, and runs only in manual mode.
    ///
    /// # Errors
    ///
    /// A message, if drbd.conf or the host name cannot be read.
    pub fn run_conf_handler(
        self,
        event: &str,
        object: &str,
        peer: Option<IpAddr>,
        answer: u8,
        log: &dyn Fn(&str),
    ) -> Result<u8, String> {
        let fences = event == "fence-peer";
        let undecided = if fences { fence_peer::NOT_FENCED } else { 0 };
        // drbdadm sets DRBD_CONF: then this process is the handler already.
        if answer != undecided || std::env::var_os("DRBD_CONF").is_some() {
            return Ok(answer);
        }
        let cluster = self.last_good_cluster(None).ok();
        let default = Local::default();
        let local = cluster.as_ref().map_or(&default, |c| &c.placement().local);
        let config = Config::load(&local.drbd_conf).map_err(|_| {
            let path = local.drbd_conf.display();
            format!("{path} cannot be used, so its {event} handler was not run; `doctor` shows why")
        })?;
        let host = node_ops::host::hostname().map_err(|e| e.to_string())?;
        let Some(view) = find(&config, &host.to_string_lossy(), object) else {
            return Ok(answer);
        };
        let Some(handler) = view.handlers.text(event).filter(|h| !is_helper_call(h)) else {
            return Ok(answer);
        };
        let name = view.resource.as_str();
        let run = || {
            let seconds = config.global.cmd_timeouts[2].unwrap_or(TIMEOUT);
            let mut command = Command::new("/bin/sh");
            command.args(["-c", handler]).envs(environment(&view, peer));
            command.env("DRBD_CONF", &local.drbd_conf);
            command.env(super::INSIDE_HANDLER, "1");
            command.env(ANSWER, answer.to_string());
            let (status, how) = run_within(&mut command, seconds);
            // The command and its output may contain secrets, so neither is logged.
            log(&format!("{event} {name}: handler of drbd.conf: {how}"));
            status
        };
        if !fences {
            return Ok(run());
        }
        let authority = self.authority(cluster.as_ref(), name);
        if authority == FenceAuthority::Exclusive {
            log(&format!(
                "{event} {name}: the handler of drbd.conf is run only in manual mode"
            ));
        }
        Ok(authority.exit_status(answer, run))
    }

    fn authority(self, cluster: Option<&Cluster>, name: &str) -> FenceAuthority {
        let is_pacemakers = self
            .pacemaker()
            .is_some_and(|pacemaker| (pacemaker.may_manage)(name));
        let (Some(cluster), false) = (cluster, is_pacemakers) else {
            return FenceAuthority::Exclusive;
        };
        // A resource that was dropped from the placement stays ours until it is handed back.
        let node = cluster
            .node(name)
            .or_else(|_| self.last_good_cluster(Some(name))?.node(name));
        match node {
            Ok(node) => FenceAuthority::of(
                node.resource(),
                &node.records().ledger().unwrap_or_default(),
            ),
            Err(_) if cluster.placement().local.state_dir.join(name).exists() => {
                FenceAuthority::Exclusive
            }
            Err(_) => FenceAuthority::Handler,
        }
    }
}

/// Returns the exit status and its description. Zero `seconds` are no limit.
fn run_within(command: &mut Command, seconds: u32) -> (u8, String) {
    let limit = if seconds == 0 { u32::MAX } else { seconds };
    let ran = program::run(command, Duration::from_secs(limit.into()));
    let (code, how) = match ran.map(|ran| ran.ended) {
        Ok(Ended::Status(status)) => (status.code(), status.to_string()),
        Ok(_) => (None, format!("killed after {limit} s")),
        Err(e) => (None, e.to_string()),
    };
    (code.and_then(|c| c.try_into().ok()).unwrap_or(FAILED), how)
}

/// The resource of an event, with only the volumes that it concerns.
fn find(config: &Config, host: &str, object: &str) -> Option<NodeView> {
    let number = |text: &str| text.parse::<u32>().ok();
    let named = object.strip_prefix("minor-").and_then(number);
    let mut view = match named {
        Some(minor) => {
            let mut views = config
                .resources
                .iter()
                .filter_map(|r| r.for_node(host).ok());
            views.find(|view| view.volumes.iter().any(|v| v.minor == minor))?
        }
        None => config.resource(object)?.for_node(host).ok()?,
    };
    // DRBD 9 passes the minor in the environment.
    if let Some(minor) = named.or_else(|| number(&std::env::var("DRBD_MINOR").ok()?)) {
        view.volumes.retain(|v| v.minor == minor);
    }
    Some(view)
}

/// What drbdadm adds to the kernel's environment.
fn environment(view: &NodeView, address: Option<IpAddr>) -> Vec<(String, String)> {
    let list =
        |of: fn(&VolumeView) -> String| view.volumes.iter().map(of).collect::<Vec<_>>().join(" ");
    let mut all = Vec::new();
    let mut set = |name: &str, value: String| all.push((format!("DRBD_{name}"), value));
    set("RESOURCE", view.resource.to_string());
    set("MINOR", list(|v| v.minor.to_string()));
    set("VOLUME", list(|v| v.number.to_string()));
    set(
        "LL_DISK",
        list(|v| {
            v.disk
                .as_ref()
                .map_or("none".into(), |d| d.display().to_string())
        }),
    );
    for peer in &view.peers {
        let mut ends = peer.paths.iter().map(|(_, theirs)| theirs);
        let concerned = |ip| address.map_or(view.peers.len() == 1, |address| address == ip);
        if let Some(end) = ends.find(|end| concerned(end.socket.ip())) {
            let names: Vec<_> = peer.names.iter().map(ToString::to_string).collect();
            set("PEER", peer.name.to_string());
            set("PEERS", names.join(" "));
            set("PEER_AF", end.family.to_string());
            set("PEER_ADDRESS", end.socket.ip().to_string());
        }
    }
    let peers = view.peers.iter().map(|p| (p.node_id, &p.name));
    for (id, name) in peers.chain([(view.node_id, &view.node)]) {
        if let Some(id) = id {
            set(&format!("NODE_ID_{id}"), name.to_string());
        }
    }
    all
}
