//! `[resource.automatic]`: the settings of automatic failover.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize, Serializer};
use toml::Spanned;

use super::Wrong;
use super::timing::Timing;
use crate::base::duration;
use crate::secret;

/// `[resource.automatic]`: the settings for automatic failover by `failover-agent`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Automatic {
    /// The engine that elects the active node.
    pub engine: EngineKind,
    /// The client URLs of the etcd members, e.g. `https://10.0.0.1:2379`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(serialize_with = "masked_urls")]
    pub endpoints: Vec<String>,
    /// The CA certificate (PEM) for etcd.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<PathBuf>,
    /// The client certificate (PEM).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<PathBuf>,
    /// The client key (PEM).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<PathBuf>,
    /// The etcd user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The file with that user's password, and nothing else.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password_file: Option<PathBuf>,
    /// The prefix of all etcd keys.
    #[serde(default = "prefix")]
    pub prefix: String,
    /// Accept an etcd with fewer than three members.
    #[serde(default)]
    pub single_witness: bool,
    /// The last endpoint is the witness, to which the agents hand etcd's leadership. A failover then waits for no
    /// election.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub witness_leads: bool,
    /// The profile that supplies the defaults of `lease`, `grace` and DRBD's pings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timing: Option<Timing>,
    /// Heartbeats between the agents, which detect a failed node sooner than DRBD's pings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heartbeat: Option<Heartbeat>,
    /// How long a node may stay active after its last renewal in etcd. A standby waits this long
    /// before failing over, unless the node is confirmed off. With `quorum`: the time allowed for
    /// stepping down after losing quorum.
    #[serde(default = "lease", with = "duration")]
    pub lease: Duration,
    /// How long the active node's containers stay on the network while it reaches neither its peer nor etcd. They are
    /// not stopped, and the standby takes over after this time. Zero turns that off. It needs two replicas and etcd.
    #[serde(default, with = "duration", skip_serializing_if = "Duration::is_zero")]
    pub client_lease: Duration,
    /// Whether the agent switches a node that it has fenced on again.
    #[serde(default = "power_on", skip_serializing_if = "Clone::clone")]
    pub power_on: bool,
    /// How long a standby waits for the failed node to return.
    #[serde(default = "grace", with = "duration")]
    pub grace: Duration,
    /// What the active node does when etcd is unreachable.
    #[serde(default)]
    pub engine_lost: EngineLost,
    /// Whether a watchdog resets a node that fails to step down in time.
    #[serde(default)]
    pub watchdog: Watchdog,
    /// The interval between health checks.
    #[serde(default = "probe_every", with = "duration")]
    pub probe_every: Duration,
    /// Consecutive failed health checks before a container is restarted. One that has exited is
    /// restarted at once. 0 disables monitoring.
    #[serde(default = "failed_probes")]
    pub failed_probes: u32,
    /// Container restarts before the resource moves to another node.
    #[serde(default = "restarts")]
    pub restarts: u32,
    /// The stable period after which earlier restarts and switchovers no longer count.
    #[serde(default = "calm", with = "duration")]
    pub calm: Duration,
    /// Failovers per hour to a node. The next one waits until the oldest is an hour old, or for
    /// `failover resume`. 0 means no limit.
    #[serde(default = "takeovers")]
    pub takeovers: u32,
    /// The failback policy.
    #[serde(default)]
    pub failback: Failback,
}

impl Automatic {
    /// The default settings of an engine. etcd also needs [`Automatic::endpoints`].
    #[must_use]
    pub fn new(engine: EngineKind) -> Self {
        Automatic {
            engine,
            endpoints: Vec::new(),
            ca: None,
            certificate: None,
            key: None,
            user: None,
            password_file: None,
            prefix: prefix(),
            single_witness: false,
            witness_leads: false,
            timing: None,
            heartbeat: None,
            lease: lease(),
            client_lease: Duration::ZERO,
            power_on: power_on(),
            grace: grace(),
            engine_lost: EngineLost::default(),
            watchdog: Watchdog::default(),
            probe_every: probe_every(),
            failed_probes: failed_probes(),
            restarts: restarts(),
            calm: calm(),
            takeovers: takeovers(),
            failback: Failback::default(),
        }
    }

    /// Gives `lease` and `grace` the values of the `timing` profile, if they have those of [`Automatic::new`].
    pub(super) fn apply_timing(&mut self) {
        let Some(timing) = self.timing else { return };
        if self.lease == lease() {
            self.lease = timing.lease();
        }
        if self.grace == grace() {
            self.grace = timing.grace();
        }
    }
}

/// `heartbeat`: UDP datagrams between the nodes' replication addresses. Silence only makes DRBD
/// disconnect; it is never evidence that a node is down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table such as { port = 7700 }")]
#[non_exhaustive]
pub struct Heartbeat {
    /// The UDP port on every node.
    pub port: u16,
    /// The time between two heartbeats.
    #[serde(default = "millis::<50>", with = "duration")]
    pub interval: Duration,
    /// The silence after which a peer is disconnected.
    #[serde(default = "millis::<300>", with = "duration")]
    pub timeout: Duration,
}

impl Heartbeat {
    /// Heartbeats on a UDP port, with the default interval and timeout.
    #[must_use]
    pub fn new(port: u16) -> Self {
        Self {
            port,
            interval: millis::<50>(),
            timeout: millis::<300>(),
        }
    }
}

/// `failback`: whether a resource returns to its preferred node automatically.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Failback {
    /// Never fail back.
    #[default]
    Never,
    /// Fail back once the preferred node has been eligible for [`Automatic::calm`].
    WhenCalm,
}

/// `watchdog`: the device that resets a node whose agent or kernel hangs while it is active.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Watchdog {
    /// A node without a usable watchdog does not become active.
    Required,
    /// Use the watchdog if it is free and can be disarmed.
    #[default]
    Automatic,
    /// Do not use a watchdog.
    Off,
}

/// `engine`: the mechanism that elects the active node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum EngineKind {
    /// A record in etcd, 3.4 or later.
    Etcd,
    /// DRBD 9's own quorum, with at least three nodes; one without a disk is enough as the third.
    Quorum,
}

/// `engine_lost`: what the active node does when etcd is unreachable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum EngineLost {
    /// Remain active while DRBD is connected to every node that could take over.
    #[default]
    ServeWhileConnected,
    /// Step down when the lease expires.
    Stop,
}

fn masked_urls<S: Serializer>(urls: &[String], to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(urls.iter().map(|url| secret::url(url)))
}

fn prefix() -> String {
    "/ha-failover".to_owned()
}

fn lease() -> Duration {
    Timing::Relaxed.lease()
}

fn grace() -> Duration {
    Timing::Relaxed.grace()
}

fn power_on() -> bool {
    true
}

fn millis<const N: u64>() -> Duration {
    Duration::from_millis(N)
}

fn probe_every() -> Duration {
    Duration::from_secs(10)
}

fn failed_probes() -> u32 {
    3
}

fn restarts() -> u32 {
    2
}

fn takeovers() -> u32 {
    5
}

fn calm() -> Duration {
    Duration::from_secs(600)
}

/// Gives each resource of the placement `text` its profile's values for the keys that it omits.
pub(super) fn apply_profiles(text: &str, resources: Vec<&mut Option<Automatic>>) {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Written {
        resource: Vec<Written>,
        automatic: BTreeMap<String, IgnoredAny>,
    }
    let written = LazyCell::new(|| toml::from_str::<Written>(text).unwrap_or_default());
    for (i, automatic) in resources.into_iter().enumerate() {
        if let Some(automatic) = automatic
            && let Some(timing) = automatic.timing
            && let Some(written) = written.resource.get(i)
        {
            if !written.automatic.contains_key("lease") {
                automatic.lease = timing.lease();
            }
            if !written.automatic.contains_key("grace") {
                automatic.grace = timing.grace();
            }
        }
    }
}

/// `nodes`: how many the resource has.
pub(super) fn check(raw: Spanned<Automatic>, nodes: usize) -> Result<Automatic, Wrong> {
    let at = raw.span().start;
    let automatic = raw.into_inner();
    let wrong = |what: String| Err((at, format!("automatic: {what}")));
    if automatic.engine == EngineKind::Quorum {
        let of_etcd = [
            ("endpoints", !automatic.endpoints.is_empty()),
            ("ca", automatic.ca.is_some()),
            ("certificate", automatic.certificate.is_some()),
            ("user", automatic.user.is_some()),
            ("witness_leads", automatic.witness_leads),
            ("client_lease", !automatic.client_lease.is_zero()),
        ];
        if let Some((key, _)) = of_etcd.iter().find(|(_, set)| *set) {
            return wrong(format!("`{key}` applies only to the engine etcd"));
        }
        if nodes < 3 {
            return wrong(format!(
                "a quorum needs three nodes, and there are {nodes}: add a diskless tiebreaker \
                 (`kind = \"diskless\"`)"
            ));
        }
    } else if automatic.endpoints.is_empty() {
        return wrong("`endpoints` names no member of etcd".into());
    }
    for endpoint in &automatic.endpoints {
        let endpoint = secret::url(endpoint);
        if !endpoint.starts_with("http://") && !endpoint.starts_with("https://") {
            return wrong(format!(
                "endpoint `{endpoint}` begins with neither https:// nor http://"
            ));
        }
        if endpoint.starts_with("https://") && automatic.ca.is_none() {
            return wrong(format!("endpoint `{endpoint}` needs `ca`"));
        }
    }
    for (one, other, names) in [
        (
            automatic.certificate.is_some(),
            automatic.key.is_some(),
            "`certificate` and `key`",
        ),
        (
            automatic.user.is_some(),
            automatic.password_file.is_some(),
            "`user` and `password_file`",
        ),
    ] {
        if one != other {
            return wrong(format!("{names} must be set together"));
        }
    }
    // A shorter one would end while a renewal is merely slow.
    if !automatic.client_lease.is_zero() && automatic.client_lease < Duration::from_secs(3) {
        return wrong("`client_lease` must be at least 3s, or 0s to turn it off".into());
    }
    if automatic.probe_every < Duration::from_secs(1) {
        return wrong("`probe_every` must be at least 1s".into());
    }
    if let Some(heartbeat) = automatic.heartbeat {
        if heartbeat.port == 0 {
            return wrong("`heartbeat.port` must not be 0".into());
        }
        if heartbeat.interval < millis::<10>() || heartbeat.timeout / 3 < heartbeat.interval {
            return wrong(
                "`heartbeat.interval` must be between 10ms and a third of `heartbeat.timeout`"
                    .into(),
            );
        }
    }
    let files = [
        &automatic.ca,
        &automatic.certificate,
        &automatic.key,
        &automatic.password_file,
    ];
    let relative = files.into_iter().flatten().find(|f| !f.is_absolute());
    if let Some(file) = relative.map(PathBuf::as_path).map(Path::display) {
        return wrong(format!("{file} must be an absolute path"));
    }
    Ok(automatic)
}
