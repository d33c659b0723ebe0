//! `method = "agent"`: the fence agent of each node, and its parameters.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize, Serializer};
use toml::Spanned;

use super::{Kind, Node, Wrong, is_plain_name};
use crate::secret::{MASK, Secret};

/// Where distributions install fence agents.
const AGENTS: &str = "/usr/sbin";

/// The fence device of one node: `[resource.fence]` merged with `[resource.fence.nodes.NAME]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct FenceDevice {
    /// The fence agent.
    pub agent: PathBuf,
    /// Its parameters, with `{node}` replaced. Only well-known ones, such as `ip`, are serialized
    /// unmasked.
    #[serde(serialize_with = "masked")]
    pub parameters: BTreeMap<String, Secret>,
    /// Parameters whose values are read from files at each run, including `password`.
    pub secret_files: BTreeMap<String, PathBuf>,
}

/// Whether the value of a parameter is known not to be a secret.
#[must_use]
pub fn is_public_parameter(name: &str) -> bool {
    const PUBLIC: &str = "ip ipaddr ipport plug port nodename username login lanplus cipher privlvl delay ssl ssl_insecure";
    PUBLIC.split(' ').any(|public| public == name) || name.ends_with("_timeout")
}

fn is_secret_parameter(name: &str) -> bool {
    const ENDINGS: &str =
        "password passwd secret secret_key token apikey api_key community hexadecimal_kg";
    let name = name.to_ascii_lowercase().replace('-', "_");
    ENDINGS.split(' ').any(|ending| name.ends_with(ending))
}

fn masked<S: Serializer>(all: &BTreeMap<String, Secret>, to: S) -> Result<S::Ok, S::Error> {
    to.collect_map(all.iter().map(|(name, value)| {
        (
            name,
            if is_public_parameter(name) {
                value.expose()
            } else {
                MASK
            },
        )
    }))
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(deny_unknown_fields, default)]
pub(super) struct RawDevice {
    pub(super) agent: Option<String>,
    pub(super) parameters: BTreeMap<String, RawValue>,
    pub(super) password_file: Option<PathBuf>,
    pub(super) secret_files: BTreeMap<String, PathBuf>,
}

#[derive(Deserialize, PartialEq)]
#[serde(
    untagged,
    expecting = "a parameter must be a string, a whole number, true or false"
)]
pub(super) enum RawValue {
    Text(String),
    Number(i64),
    Flag(bool),
}

impl fmt::Display for RawValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RawValue::Text(text) => text.fmt(f),
            RawValue::Number(number) => number.fmt(f),
            RawValue::Flag(flag) => u8::from(*flag).fmt(f),
        }
    }
}

/// Resolves the device of every node with a disk. `at` is the position of `[resource.fence]`.
pub(super) fn check(
    at: usize,
    common: &RawDevice,
    tables: &BTreeMap<Spanned<String>, RawDevice>,
    nodes: &BTreeMap<String, Node>,
) -> Result<BTreeMap<String, FenceDevice>, Wrong> {
    if let Some(name) = tables
        .keys()
        .find(|name| !nodes.contains_key(name.get_ref()))
    {
        let what = format!(
            "fence.nodes: `{}` is not a node of this resource",
            name.get_ref()
        );
        return Err((name.span().start, what));
    }
    let mut devices = BTreeMap::new();
    for (name, _) in nodes.iter().filter(|(_, node)| node.kind == Kind::Data) {
        let wrong = |at, what: String| (at, format!("fence device of {name}: {what}"));
        let mut device = FenceDevice::new("");
        device
            .apply(common, name)
            .map_err(|what| (at, format!("fence: {what}")))?;
        if let Some((key, own)) = tables.get_key_value(name.as_str()) {
            device
                .apply(own, name)
                .map_err(|what| wrong(key.span().start, what))?;
        } else if !common
            .parameters
            .values()
            .any(|value| value.to_string().contains("{node}"))
        {
            return Err(wrong(
                at,
                format!(
                    "add [resource.fence.nodes.{name}] with its parameters, or use {{node}} in a common one"
                ),
            ));
        }
        if device.agent.as_os_str().is_empty() {
            return Err(wrong(
                at,
                "`agent` is missing; write e.g. agent = \"fence_ipmilan\"".into(),
            ));
        }
        let same = |other: &FenceDevice| {
            other.agent == device.agent && other.parameters == device.parameters
        };
        if let Some((other, _)) = devices.iter().find(|(_, other)| same(other)) {
            return Err(wrong(
                at,
                format!(
                    "it has the same parameters as that of {other}, so it could power off the wrong node"
                ),
            ));
        }
        devices.insert(name.clone(), device);
    }
    Ok(devices)
}

impl FenceDevice {
    /// A device without parameters. `agent` is a name such as `fence_ipmilan`, or an absolute path.
    #[must_use]
    pub fn new(agent: impl Into<PathBuf>) -> Self {
        FenceDevice {
            agent: agent.into(),
            parameters: BTreeMap::new(),
            secret_files: BTreeMap::new(),
        }
    }

    /// Overrides the settings that `raw` has.
    fn apply(&mut self, raw: &RawDevice, node: &str) -> Result<(), String> {
        if let Some(agent) = &raw.agent {
            if !(is_plain_name(agent) || agent.starts_with('/') && !agent.contains(' ')) {
                return Err(format!(
                    "`agent` must be the name of a program in {AGENTS} or an absolute path, without arguments"
                ));
            }
            self.agent = Path::new(AGENTS).join(agent);
        }
        for name in raw.parameters.keys().chain(raw.secret_files.keys()) {
            if !is_plain_name(name) {
                return Err("name parameters as under STDIN PARAMETERS in the agent's manual, without leading dashes".into());
            }
            if matches!(name.as_str(), "action" | "option") {
                return Err(format!(
                    "remove the parameter `{name}`: the action is chosen for each run"
                ));
            }
        }
        for (name, value) in &raw.parameters {
            if is_secret_parameter(name) {
                return Err(format!(
                    "the parameter `{name}` is a secret: put it in a file, and name that in `password_file` or `secret_files`"
                ));
            }
            let value = value.to_string().replace("{node}", node);
            if value.contains(char::is_control) {
                return Err(format!(
                    "the parameter `{name}` contains a line break or another control character"
                ));
            }
            self.secret_files.remove(name);
            self.parameters.insert(name.clone(), Secret::new(value));
        }
        let others = raw
            .secret_files
            .iter()
            .map(|(name, file)| (name.as_str(), file));
        for (name, file) in others.chain(raw.password_file.iter().map(|file| ("password", file))) {
            if !file.is_absolute() {
                return Err(format!("the file for `{name}` must have an absolute path"));
            }
            let file = file.to_string_lossy().replace("{node}", node);
            self.parameters.remove(name);
            self.secret_files.insert(name.to_owned(), file.into());
        }
        Ok(())
    }
}
