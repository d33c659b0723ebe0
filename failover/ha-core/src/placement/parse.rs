//! Parses and checks a placement; errors include their place in the file.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use node_ops::mounts::split_options;
use node_ops::paths::{resolve, resolve_outside};
use serde::Deserialize;
use toml::Spanned;

use super::devices::{self, RawDevice, RawValue};
use super::{
    Address, Automatic, ClientNetwork, ContainerSpec, Deadlines, Fence, HttpUrl, Kind, Local, Node,
    Ready, Resource, StartFailed, Wrong, automatic,
};
use crate::base::duration;
use crate::base::error::{Error, ErrorKind, Result};

/// An error at a byte offset of the file, shown as line and column with the line itself if it holds
/// no secret.
pub(super) fn located(name: &str, text: &str, at: usize, what: &str) -> Error {
    let before = text.get(..at).unwrap_or(text);
    let line = before.matches('\n').count() + 1;
    let start = before.rfind('\n').map_or(0, |i| i + 1);
    let column = before[start..].chars().count() + 1;
    let shown = text[start..].lines().next().unwrap_or("").trim_end();
    let shown = match shown.trim() {
        "" => String::new(),
        shown if is_quotable(shown) => format!(": `{shown}`"),
        _ => String::new(),
    };
    Error::new(
        ErrorKind::Placement,
        format!(
            "placement {name}:{line}:{column}: {}{shown}",
            crate::secret::without_found_value(what.trim_end())
        ),
    )
    .remedy("correct the file; `man ha-failover-placement` shows every key")
}

/// Whether a line is a table header, or sets just one key that never holds a secret.
fn is_quotable(line: &str) -> bool {
    const KEYS: &str = "version name volume mount mount_options lxcpath owner address kind preference after priority \
                        method engine deadline start_deadline start_delay stop_deadline state_dir drbd_conf";
    let plain = match line.split_once('=') {
        Some((key, value)) => {
            KEYS.split(' ').any(|k| k == key.trim()) && !value.contains(['=', '#'])
        }
        None => line.starts_with('[') && is_plain_name(line.trim_matches(['[', ']'])),
    };
    plain && line.len() <= 200
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawPlacement {
    pub(super) version: Spanned<i64>,
    #[serde(default)]
    pub(super) local: Local,
    #[serde(default)]
    pub(super) resource: Vec<RawResource>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawResource {
    pub(super) name: Spanned<String>,
    #[serde(default)]
    volume: u16,
    mount: Spanned<PathBuf>,
    #[serde(default)]
    mount_options: Vec<Spanned<String>>,
    lxcpath: Spanned<PathBuf>,
    owner: Option<Spanned<String>>,
    nodes: Option<Spanned<BTreeMap<String, RawNode>>>,
    #[serde(default)]
    node: Vec<Spanned<NamedNode>>,
    fence: Option<Spanned<RawFence>>,
    #[serde(default)]
    hooks: super::Hooks,
    #[serde(default)]
    deadlines: Deadlines,
    start_failed: Option<StartFailed>,
    client_network: Option<Vec<ClientNetwork>>,
    #[serde(default)]
    node_local: Vec<Spanned<PathBuf>>,
    disk_timeout: Option<duration::Timeout>,
    automatic: Option<Spanned<Automatic>>,
    #[serde(default)]
    container: Vec<RawContainer>,
}

/// A node of version 1.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawNode {
    address: IpAddr,
    ssh: Option<String>,
}

/// `[[resource.node]]`, from version 2 on.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NamedNode {
    name: Spanned<String>,
    address: IpAddr,
    ssh: Option<String>,
    #[serde(default)]
    kind: Kind,
    #[serde(default)]
    preference: i64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawFence {
    method: FenceMethod,
    #[serde(default)]
    status: Vec<String>,
    #[serde(default)]
    off: Vec<String>,
    #[serde(default)]
    on: Vec<String>,
    agent: Option<String>,
    #[serde(default)]
    parameters: BTreeMap<String, RawValue>,
    password_file: Option<PathBuf>,
    #[serde(default)]
    secret_files: BTreeMap<String, PathBuf>,
    #[serde(default)]
    nodes: BTreeMap<Spanned<String>, RawDevice>,
    #[serde(default = "fence_deadline", deserialize_with = "duration::deserialize")]
    deadline: Duration,
}

pub(super) fn fence_deadline() -> Duration {
    super::DEFAULT_FENCE_DEADLINE
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
enum FenceMethod {
    Operator,
    Command,
    Agent,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawContainer {
    name: Spanned<String>,
    #[serde(
        default = "container_deadline",
        deserialize_with = "duration::deserialize"
    )]
    start_deadline: Duration,
    #[serde(
        default = "container_deadline",
        deserialize_with = "duration::deserialize"
    )]
    stop_deadline: Duration,
    #[serde(default)]
    address: Vec<Address>,
    ready: Option<Spanned<RawReady>>,
    #[serde(default)]
    after: Vec<Spanned<String>>,
    #[serde(default)]
    priority: i32,
    #[serde(default, deserialize_with = "duration::deserialize")]
    start_delay: Duration,
}

pub(super) fn container_deadline() -> Duration {
    Duration::from_secs(30)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawReady {
    tcp: Option<SocketAddr>,
    exec: Option<Vec<String>>,
    http: Option<HttpUrl>,
}

/// Converts a resource of the file, or reports an impossible value with its
/// place.
pub(super) fn check(mut raw: RawResource, version: i64) -> Result<Resource, Wrong> {
    let name = plain_name(&raw.name, "resource")?;
    let written_mount = plain_path(&raw.mount, "mount")?;
    let mount = resolve(&written_mount);
    if mount == Path::new("/") {
        return Err((raw.mount.span().start, "mount cannot be `/`".into()));
    }
    let lxcpath = plain_path(&raw.lxcpath, "lxcpath")?;
    let real = match lxcpath.strip_prefix(&written_mount) {
        Ok(below) => mount.join(below),
        Err(_) => resolve_outside(&lxcpath, &mount),
    };
    if !real.starts_with(&mount) {
        return Err((
            raw.lxcpath.span().start,
            format!(
                "lxcpath {} must be the mount point {} or a directory below it",
                lxcpath.display(),
                mount.display()
            ),
        ));
    }
    let (nodes, preference) = if version == 1 {
        two_nodes(&name, &mut raw)?
    } else {
        named_nodes(&name, &mut raw)?
    };
    let owner = preference.first().cloned().unwrap_or_default();
    let mut mount_options = Vec::new();
    for option in raw.mount_options {
        let refused = [
            "ro",
            "degraded",
            "usebackuproot",
            "nologreplay",
            "rescue",
            "device",
        ];
        let found = split_options(option.get_ref())
            .filter_map(|item| item.split('=').next())
            .find(|word| refused.contains(word));
        if let Some(word) = found {
            return Err((
                option.span().start,
                format!("mount option `{word}` is not accepted for a store"),
            ));
        }
        mount_options.push(option.into_inner());
    }
    // An empty path is the beginning of every other.
    if let Some(path) = (raw.node_local.iter()).find(|it| it.get_ref().as_os_str().is_empty()) {
        return Err((path.span().start, "node_local: a path is empty".into()));
    }
    let mut containers: Vec<ContainerSpec> = Vec::new();
    let mut defined = BTreeSet::new();
    let names: BTreeSet<String> = raw
        .container
        .iter()
        .map(|c| c.name.get_ref().clone())
        .collect();
    let containers_at = raw.container.first().map_or(0, |c| c.name.span().start);
    for container in raw.container {
        let at = container.name.span().start;
        let name = plain_name(&container.name, "container")?;
        if !defined.insert(name.clone()) {
            return Err((at, format!("container `{name}` is defined twice")));
        }
        for other in &container.after {
            let unknown = !names.contains(other.get_ref());
            if unknown || *other.get_ref() == name {
                let what = if unknown {
                    "is not a container of this resource"
                } else {
                    "is the container itself"
                };
                return Err((
                    other.span().start,
                    format!("after: `{}` {what}", other.get_ref()),
                ));
            }
        }
        containers.push(ContainerSpec {
            name,
            start_deadline: container.start_deadline,
            stop_deadline: container.stop_deadline,
            addresses: container.address,
            ready: container.ready.map(check_ready).transpose()?,
            after: container
                .after
                .into_iter()
                .map(Spanned::into_inner)
                .collect(),
            priority: container.priority,
            start_delay: container.start_delay,
            guest: false,
        });
    }
    let containers = in_start_order(containers).map_err(|circle| {
        let what = format!("containers wait for each other: {}", circle.join(", "));
        (containers_at, what)
    })?;
    let fence = raw
        .fence
        .map_or(Ok(Fence::Operator), |raw| check_fence(raw, &nodes))?;
    let votes = nodes.len();
    let automatic = raw.automatic.map(|raw| automatic::check(raw, votes));
    Ok(Resource {
        name,
        volume: raw.volume,
        mount,
        written_mount,
        mount_options,
        lxcpath,
        owner,
        nodes,
        preference,
        fence,
        hooks: raw.hooks,
        deadlines: raw.deadlines,
        start_failed: raw.start_failed,
        client_network: raw.client_network,
        node_local: raw
            .node_local
            .into_iter()
            .map(Spanned::into_inner)
            .collect(),
        disk_timeout: raw.disk_timeout,
        automatic: automatic.transpose()?,
        containers,
    })
}

/// DRBD 9 has node ids from 0 to 31.
const MAX_NODES: usize = 32;

type Nodes = (BTreeMap<String, Node>, Vec<String>);

/// The nodes of version 1: two, and the name of the owner.
fn two_nodes(name: &str, raw: &mut RawResource) -> Result<Nodes, Wrong> {
    let at = raw.name.span().start;
    if let Some(node) = raw.node.first() {
        let what =
            "`[[resource.node]]` belongs to version 2; write `version = 2`, or a table `nodes`";
        return Err((node.span().start, what.into()));
    }
    let missing = |key: &str| (at, format!("resource `{name}` has no `{key}`"));
    let nodes = raw.nodes.take().ok_or_else(|| missing("nodes"))?;
    let owner = raw.owner.take().ok_or_else(|| missing("owner"))?;
    let nodes_at = nodes.span().start;
    let nodes = nodes.into_inner();
    if nodes.len() != 2 {
        let what = format!(
            "resource `{name}` needs exactly two nodes in version 1, the file has {}; version 2 takes more",
            nodes.len()
        );
        return Err((nodes_at, what));
    }
    for node in nodes.keys() {
        if !is_plain_name(node) {
            return Err((nodes_at, format!("`{node}` cannot be the name of a node")));
        }
    }
    if !nodes.contains_key(owner.get_ref()) {
        return Err((
            owner.span().start,
            format!("owner `{}` is not one of the nodes", owner.get_ref()),
        ));
    }
    let owner = owner.into_inner();
    let other = nodes.keys().filter(|n| **n != owner).cloned();
    let preference = [owner.clone()].into_iter().chain(other).collect();
    let nodes = nodes.into_iter().map(|(name, node)| {
        let node = Node {
            address: node.address,
            ssh: node.ssh,
            kind: Kind::Data,
        };
        (name, node)
    });
    Ok((nodes.collect(), preference))
}

/// The nodes of version 2: two or more with a disk, sorted by preference, and
/// those that only vote.
fn named_nodes(name: &str, raw: &mut RawResource) -> Result<Nodes, Wrong> {
    let at = raw.name.span().start;
    if let Some(nodes) = &raw.nodes {
        let what = "in version 2 each node has a `[[resource.node]]` with its `name`";
        return Err((nodes.span().start, what.into()));
    }
    if let Some(owner) = &raw.owner {
        let what = "in version 2 the preferred node is the one with the highest `preference`";
        return Err((owner.span().start, what.into()));
    }
    if raw.node.len() > MAX_NODES {
        return Err((
            at,
            format!("resource `{name}` has more than {MAX_NODES} nodes"),
        ));
    }
    let mut nodes: BTreeMap<String, Node> = BTreeMap::new();
    let mut preference: Vec<(i64, String)> = Vec::new();
    for node in std::mem::take(&mut raw.node) {
        let node = node.into_inner();
        let at = node.name.span().start;
        let called = plain_name(&node.name, "node")?;
        if let Some(same) = nodes.keys().find(|n| drbd_conf::same_host(n, &called)) {
            let what = format!("node `{called}` is defined twice: DRBD treats it as `{same}`");
            return Err((at, what));
        }
        if let Some((same, _)) = nodes.iter().find(|(_, n)| n.address == node.address) {
            let what = format!("`{same}` has the address {} already", node.address);
            return Err((at, what));
        }
        match node.kind {
            Kind::Data => preference.push((node.preference, called.clone())),
            Kind::Diskless if node.preference != 0 => {
                let what = format!(
                    "`{called}` has no disk and is never active, so it has no `preference`"
                );
                return Err((at, what));
            }
            Kind::Diskless => {}
        }
        let placed = Node {
            address: node.address,
            ssh: node.ssh,
            kind: node.kind,
        };
        nodes.insert(called, placed);
    }
    if preference.len() < 2 {
        let what = format!(
            "resource `{name}` needs two or more nodes with a disk, the file has {}",
            preference.len()
        );
        return Err((at, what));
    }
    // Equal preferences keep the order of the file.
    preference.sort_by_key(|(preference, _)| Reverse(*preference));
    Ok((nodes, preference.into_iter().map(|(_, n)| n).collect()))
}

/// Sorts by `after`, then by priority, then by the order in the file; or names
/// the containers that can never start.
fn in_start_order(containers: Vec<ContainerSpec>) -> Result<Vec<ContainerSpec>, Vec<String>> {
    let mut dependents: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (i, container) in containers.iter().enumerate() {
        for name in &container.after {
            dependents.entry(name).or_default().push(i);
        }
    }
    let mut unmet: Vec<_> = containers.iter().map(|c| c.after.len()).collect();
    let rank = |i: usize| (Reverse(containers[i].priority), i);
    let mut ready: BTreeSet<_> = (0..unmet.len())
        .filter(|i| unmet[*i] == 0)
        .map(rank)
        .collect();
    let mut sorted = Vec::new();
    while let Some((_, next)) = ready.pop_first() {
        sorted.push(containers[next].clone());
        for i in dependents
            .remove(&*containers[next].name)
            .unwrap_or_default()
        {
            unmet[i] -= 1;
            if unmet[i] == 0 {
                ready.insert(rank(i));
            }
        }
    }
    if sorted.len() < containers.len() {
        let blocked = containers.iter().zip(unmet).filter(|(_, unmet)| *unmet > 0);
        return Err(blocked.map(|(c, _)| c.name.clone()).collect());
    }
    Ok(sorted)
}

fn check_fence(raw: Spanned<RawFence>, nodes: &BTreeMap<String, Node>) -> Result<Fence, Wrong> {
    let at = raw.span().start;
    let raw = raw.into_inner();
    let common = RawDevice {
        agent: raw.agent,
        parameters: raw.parameters,
        password_file: raw.password_file,
        secret_files: raw.secret_files,
    };
    let has_commands = !raw.status.is_empty() || !raw.off.is_empty() || !raw.on.is_empty();
    let has_devices = common != RawDevice::default() || !raw.nodes.is_empty();
    match raw.method {
        FenceMethod::Operator | FenceMethod::Agent if has_commands => Err((
            at,
            "`status`, `off` and `on` belong to method = \"command\"".into(),
        )),
        FenceMethod::Operator | FenceMethod::Command if has_devices => Err((
            at,
            "`agent`, `parameters`, `password_file`, `secret_files` and `nodes` belong to method = \"agent\"".into(),
        )),
        FenceMethod::Operator => Ok(Fence::Operator),
        FenceMethod::Agent => Ok(Fence::Agent {
            nodes: devices::check(at, &common, &raw.nodes, nodes)?,
            deadline: raw.deadline,
        }),
        FenceMethod::Command => {
            let on = (!raw.on.is_empty()).then_some(("on", &raw.on));
            for (key, argv) in [("status", &raw.status), ("off", &raw.off)].into_iter().chain(on) {
                if argv.first().is_none_or(|program| !program.starts_with('/')) {
                    return Err((
                        at,
                        format!("fence.{key} must start with the absolute path of a program"),
                    ));
                }
                if !argv.iter().any(|arg| arg.contains("{node}")) {
                    return Err((
                        at,
                        format!("fence.{key} must name the node to act on by {{node}}"),
                    ));
                }
            }
            Ok(Fence::Command {
                status: raw.status,
                off: raw.off,
on: raw.on,
                deadline: raw.deadline,
            })
        }
    }
}

fn check_ready(raw: Spanned<RawReady>) -> Result<Ready, Wrong> {
    let at = raw.span().start;
    let RawReady { tcp, exec, http } = raw.into_inner();
    match (tcp, exec, http) {
        (Some(address), None, None) => Ok(Ready::Tcp(address)),
        (None, Some(argv), None) if !argv.is_empty() => Ok(Ready::Exec(argv)),
        (None, None, Some(url)) => Ok(Ready::Http(url)),
        _ => Err((
            at,
            "ready needs exactly one of `tcp`, `http` and a non-empty `exec`".into(),
        )),
    }
}

/// Whether this is a valid name for a resource, node, container or snapshot.
#[must_use]
pub fn is_plain_name(name: &str) -> bool {
    !name.is_empty()
        && name.len() <= 64
        && !name.starts_with(['.', '-'])
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

fn plain_name(name: &Spanned<String>, what: &str) -> Result<String, Wrong> {
    if is_plain_name(name.get_ref()) {
        Ok(name.get_ref().clone())
    } else {
        Err((
            name.span().start,
            format!(
                "`{}` cannot be the name of a {what}: letters, digits, `.`, `_`, `-`, at most 64, not starting with `.` or `-`",
                name.get_ref()
            ),
        ))
    }
}

fn plain_path(path: &Spanned<PathBuf>, what: &str) -> Result<PathBuf, Wrong> {
    let value = path.get_ref();
    let plain = value.is_absolute()
        && value
            .components()
            .all(|c| matches!(c, Component::RootDir | Component::Normal(_)));
    if plain {
        Ok(value.components().collect())
    } else {
        Err((
            path.span().start,
            format!(
                "{what} {} must be an absolute path without `..`",
                value.display()
            ),
        ))
    }
}
