//! `[resource.automatic]`: who decides when a node is lost and no person does.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize, Serializer};
use toml::Spanned;

use super::Wrong;
use crate::base::duration;
use crate::secret;

/// `[resource.automatic]`: `failover-agent` takes the service over when its node is lost.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Automatic {
    /// What the nodes ask which of them may serve.
    pub engine: EngineKind,
    /// The addresses of etcd's members for clients, e.g. `https://10.0.0.1:2379`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(serialize_with = "masked_urls")]
    pub endpoints: Vec<String>,
    /// The certificate (PEM) of the authority that signed theirs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<PathBuf>,
    /// The certificate (PEM) that this client shows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<PathBuf>,
    /// Its key (PEM).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<PathBuf>,
    /// A user of etcd.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The file with that user's password, and nothing else.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password_file: Option<PathBuf>,
    /// What the names of all keys begin with.
    #[serde(default = "prefix")]
    pub prefix: String,
    /// Accept an etcd with fewer than three members.
    #[serde(default)]
    pub single_witness: bool,
    /// How long the node that serves may do so after etcd has confirmed it last. As long waits who takes over,
    /// unless the lost node is proved to be off. With `quorum`: how long a node that has lost its quorum may take until it
    /// has let go.
    #[serde(default = "lease", with = "duration")]
    pub lease: Duration,
    /// How long a node that could take over lets the old one come back.
    #[serde(default = "grace", with = "duration")]
    pub grace: Duration,
    /// What the node that serves does when etcd does not answer.
    #[serde(default)]
    pub engine_lost: EngineLost,
    /// Whether a watchdog resets a node that serves longer than it may.
    #[serde(default)]
    pub watchdog: Watchdog,
    /// How often the containers of a served store are probed.
    #[serde(default = "probe_every", with = "duration")]
    pub probe_every: Duration,
    /// After so many failed probes in a row a container is restarted; one that has ended is restarted at once. 0: they
    /// are not watched.
    #[serde(default = "failed_probes")]
    pub failed_probes: u32,
    /// So often a container is restarted before the service moves to another node.
    #[serde(default = "restarts")]
    pub restarts: u32,
    /// After so much time without trouble, earlier restarts and moves no longer count.
    #[serde(default = "calm", with = "duration")]
    pub calm: Duration,
    /// So many times in an hour a node takes the service over. At the next time it holds it instead, until `failover
    /// resume`. 0: any number of times.
    #[serde(default = "takeovers")]
    pub takeovers: u32,
    /// Whether the service goes back to the preferred node by itself.
    #[serde(default)]
    pub failback: Failback,
}

/// `failback`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Failback {
    /// It stays where it is.
    #[default]
    Never,
    /// It is moved back when the preferred node could have served for [`Automatic::calm`].
    WhenCalm,
}

/// `watchdog`: the device that resets a node whose agent or kernel hangs while it serves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Watchdog {
    /// Without a usable device the node does not begin to serve.
    Required,
    /// It is used if there is one that no other program has, and that can be stopped again.
    #[default]
    Automatic,
    /// It is left alone.
    Off,
}

/// `engine`.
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

/// `engine_lost`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum EngineLost {
    /// It serves on while DRBD connects it to every node that could take over.
    #[default]
    ServeWhileConnected,
    /// It stops when its lease is over.
    Stop,
}

fn masked_urls<S: Serializer>(urls: &[String], to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(urls.iter().map(|url| secret::url(url)))
}

fn prefix() -> String {
    "/ha-failover".to_owned()
}

fn lease() -> Duration {
    Duration::from_secs(30)
}

fn grace() -> Duration {
    Duration::from_secs(1)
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
        ];
        if let Some((key, _)) = of_etcd.iter().find(|(_, set)| *set) {
            return wrong(format!("`{key}` belongs to the engine etcd"));
        }
        if nodes < 3 {
            return wrong(format!(
                "a quorum needs three nodes, and there are {nodes}: add one, which needs no disk (`kind = \"diskless\"`)"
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
            return wrong(format!("{names} belong together"));
        }
    }
    if automatic.probe_every < Duration::from_secs(1) {
        return wrong("`probe_every` must be at least 1s".into());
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
