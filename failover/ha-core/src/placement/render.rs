//! Writes a placement as a file, so that values from code get the checks of the parser.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use node_ops::paths::resolve;
use serde::{Deserialize, Serialize};

use super::{
    Address, Automatic, ClientNetwork, ContainerSpec, Deadlines, Fence, FenceDevice, HookCommand,
    Kind, Local, Placement, Ready, Resource, StartFailed,
};
use crate::base::duration::{self, Timeout};
use crate::base::error::{Error, ErrorKind, Result};

impl Placement {
    /// Checks the public fields again, as [`Placement::parse`] checks a file. Call it after changing them.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Placement`], naming the first impossible value.
    pub fn validate(&self) -> Result<()> {
        for (given, checked) in self.resources.iter().zip(self.reparse()?.resources) {
            if let Some(guest) = given.containers.iter().find(|c| c.guest) {
                let what = format!(
                    "`{}` is a guest: add it with `Cluster::hosting`",
                    guest.name
                );
                return Err(invalid(&given.name, what));
            }
            let order = |r: &Resource| {
                r.containers
                    .iter()
                    .map(|c| c.name.clone())
                    .collect::<Vec<_>>()
            };
            let what = if order(given) != order(&checked) {
                "the containers are not in the start order that `after` and `priority` give"
            } else if given.mount != checked.mount {
                "`mount` contains a symbolic link"
            } else if given.fence != checked.fence {
                "a fence device needs the agent's full path, and its node's name in place of `{node}`"
            } else {
                continue;
            };
            return Err(invalid(&given.name, what));
        }
        Ok(())
    }

    /// Returns the text of a placement file with the present values, for `failover` and the other
    /// installed programs. It contains the secrets of fence devices, so only root may read the file.
    ///
    /// # Errors
    ///
    /// As [`Placement::validate`].
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # use ha_core as ha_failover;
    /// use ha_failover::placement::{ContainerBuilder, Placement, ResourceBuilder};
    ///
    /// let r0 = ResourceBuilder::new("r0", "/srv/store1", "/srv/store1/containers")
    ///     .node("node1", [10, 0, 254, 1])
    ///     .node("node2", [10, 0, 254, 2])
    ///     .container(ContainerBuilder::new("app"));
    /// print!("{}", Placement::builder().resource(r0).build()?.to_toml()?);
    /// # Ok::<(), ha_failover::Error>(())
    /// ```
    #[doc(alias = "failover init")]
    pub fn to_toml(&self) -> Result<String> {
        self.validate()?;
        Ok(self.reparse()?.text)
    }

    /// The placement that a file with the present values gives.
    pub(super) fn reparse(&self) -> Result<Self> {
        #[derive(Deserialize)]
        struct Version {
            version: u8,
        }
        // Version 1 accepts some pairs of nodes that version 2 does not.
        let is_pair = |r: &Resource| r.nodes.len() == 2 && r.data_nodes().len() == 2;
        let was_first = toml::from_str(&self.text).is_ok_and(|was: Version| was.version == 1);
        let version = if was_first && self.resources.iter().all(is_pair) {
            1
        } else {
            2
        };
        let render = |resources: &[Resource]| {
            let resource = resources.iter().map(|r| ResourceTable::new(r, version));
            let file = File {
                version,
                local: &self.local,
                resource: resource.collect::<Result<_>>()?,
            };
            toml::to_string(&file)
                .map_err(|e| Error::new(ErrorKind::Placement, format!("placement: {e}")))
        };
        // One by one first, so that an error names its resource.
        for resource in &self.resources {
            let text = render(std::slice::from_ref(resource))?;
            Self::parse_with(&text, &|_, what| invalid(&resource.name, what))?;
        }
        Self::parse_with(&render(&self.resources)?, &|_, what| {
            Error::new(ErrorKind::Placement, format!("placement: {what}"))
        })
    }
}

pub(super) fn invalid(resource: &str, what: impl Display) -> Error {
    let what = crate::secret::without_found_value(&what.to_string());
    Error::new(
        ErrorKind::Placement,
        format!("placement of `{resource}`: {what}"),
    )
}

fn listed(resource: &Resource) -> impl Iterator<Item = &ContainerSpec> {
    resource.containers.iter().filter(|c| !c.guest)
}

#[derive(Serialize)]
struct File<'a> {
    version: u8,
    local: &'a Local,
    resource: Vec<ResourceTable<'a>>,
}

/// Unlike the serialized form of a [`Resource`], it has the keys of the file and masks no secret.
#[derive(Serialize)]
struct ResourceTable<'a> {
    name: &'a str,
    volume: u16,
    mount: &'a Path,
    mount_options: &'a [String],
    lxcpath: &'a Path,
    owner: Option<&'a str>,
    nodes: Option<BTreeMap<&'a str, NodeTable<'a>>>,
    node: Option<Vec<NodeTable<'a>>>,
    fence: FenceTable<'a>,
    hooks: HooksTable<'a>,
    deadlines: &'a Deadlines,
    start_failed: Option<StartFailed>,
    client_network: &'a Option<Vec<ClientNetwork>>,
    node_local: Option<&'a [std::path::PathBuf]>,
    disk_timeout: Option<Timeout>,
    automatic: Option<AutomaticTable<'a>>,
    container: Vec<ContainerTable<'a>>,
}

impl<'a> ResourceTable<'a> {
    fn new(resource: &'a Resource, version: u8) -> Result<Self> {
        let ranked = resource.data_nodes();
        if let Some(name) = ranked.iter().find(|name| !resource.has_data(name)) {
            let what = format!("`{name}` is not one of the nodes with a disk");
            return Err(invalid(&resource.name, what));
        }
        let is_unranked =
            |name: &&String| resource.has_data(name) && !ranked.contains(&name.as_str());
        if let Some(name) = resource.nodes.keys().find(is_unranked) {
            let what = format!("`preference` lacks the node `{name}`");
            return Err(invalid(&resource.name, what));
        }
        let others = resource.nodes.keys().map(String::as_str);
        let names = ranked
            .iter()
            .copied()
            .chain(others.filter(|name| !ranked.contains(name)));
        let nodes = names.filter_map(|name| {
            let node = resource.nodes.get(name)?;
            let table = NodeTable {
                name: (version > 1).then_some(name),
                address: node.address,
                ssh: node.ssh.as_deref(),
                kind: (version > 1).then_some(node.kind),
            };
            Some((name, table))
        });
        let is_unchanged = resolve(&resource.written_mount) == resource.mount;
        let expose = |hook: &'a Option<HookCommand>| hook.as_ref().map(HookCommand::expose);
        Ok(Self {
            name: &resource.name,
            volume: resource.volume,
            mount: if is_unchanged {
                &resource.written_mount
            } else {
                &resource.mount
            },
            mount_options: &resource.mount_options,
            lxcpath: &resource.lxcpath,
            owner: (version == 1).then_some(&resource.owner),
            nodes: (version == 1).then(|| nodes.clone().collect()),
            node: (version > 1).then(|| nodes.map(|(_, table)| table).collect()),
            fence: FenceTable::new(&resource.fence),
            hooks: HooksTable {
                activate: expose(&resource.hooks.activate),
                deactivate: expose(&resource.hooks.deactivate),
                deadline: resource.hooks.deadline,
            },
            deadlines: &resource.deadlines,
            start_failed: resource.start_failed,
            client_network: &resource.client_network,
            node_local: Some(&resource.node_local[..]).filter(|all| !all.is_empty()),
            disk_timeout: resource.disk_timeout,
            automatic: resource.automatic.as_ref().map(|automatic| AutomaticTable {
                endpoints: &automatic.endpoints,
                rest: Automatic {
                    endpoints: Vec::new(),
                    ..automatic.clone()
                },
            }),
            container: listed(resource).map(ContainerTable::new).collect(),
        })
    }
}

#[derive(Serialize)]
struct NodeTable<'a> {
    name: Option<&'a str>,
    address: IpAddr,
    ssh: Option<&'a str>,
    kind: Option<Kind>,
}

#[derive(Serialize)]
#[serde(rename_all = "kebab-case", tag = "method")]
enum FenceTable<'a> {
    Operator,
    Command {
        status: &'a [String],
        off: &'a [String],
        #[serde(skip_serializing_if = "<[String]>::is_empty")]
        on: &'a [String],
        deadline: String,
    },
    Agent {
        nodes: BTreeMap<&'a str, DeviceTable<'a>>,
        deadline: String,
    },
}

impl<'a> FenceTable<'a> {
    fn new(fence: &'a Fence) -> Self {
        match fence {
            Fence::Operator => Self::Operator,
            Fence::Command {
                status,
                off,
                on,
                deadline,
            } => Self::Command {
                status,
                off,
                on,
                deadline: duration::show(*deadline),
            },
            Fence::Agent { nodes, deadline } => Self::Agent {
                nodes: nodes
                    .iter()
                    .map(|(node, device)| (&**node, DeviceTable::new(device)))
                    .collect(),
                deadline: duration::show(*deadline),
            },
        }
    }
}

#[derive(Serialize)]
struct DeviceTable<'a> {
    agent: &'a Path,
    parameters: BTreeMap<&'a str, &'a str>,
    secret_files: &'a BTreeMap<String, std::path::PathBuf>,
}

impl<'a> DeviceTable<'a> {
    fn new(device: &'a FenceDevice) -> Self {
        let parameters = device.parameters.iter();
        Self {
            agent: &device.agent,
            parameters: parameters
                .map(|(name, value)| (&**name, value.expose()))
                .collect(),
            secret_files: &device.secret_files,
        }
    }
}

#[derive(Serialize)]
struct HooksTable<'a> {
    activate: Option<Vec<&'a str>>,
    deactivate: Option<Vec<&'a str>>,
    #[serde(serialize_with = "duration::serialize")]
    deadline: Duration,
}

#[derive(Serialize)]
struct AutomaticTable<'a> {
    endpoints: &'a [String],
    #[serde(flatten)]
    rest: Automatic,
}

#[derive(Serialize)]
struct ContainerTable<'a> {
    name: &'a str,
    start_deadline: String,
    stop_deadline: String,
    address: &'a [Address],
    ready: Option<ReadyTable<'a>>,
    after: &'a [String],
    priority: i32,
    start_delay: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
enum ReadyTable<'a> {
    Tcp(SocketAddr),
    Exec(&'a [String]),
    Http(String),
}

impl<'a> ContainerTable<'a> {
    fn new(container: &'a ContainerSpec) -> Self {
        Self {
            name: &container.name,
            start_deadline: duration::show(container.start_deadline),
            stop_deadline: duration::show(container.stop_deadline),
            address: &container.addresses,
            ready: container.ready.as_ref().map(|ready| match ready {
                Ready::Tcp(address) => ReadyTable::Tcp(*address),
                Ready::Exec(argv) => ReadyTable::Exec(argv),
                Ready::Http(url) => ReadyTable::Http(url.expose()),
            }),
            after: &container.after,
            priority: container.priority,
            start_delay: Some(container.start_delay)
                .filter(|it| !it.is_zero())
                .map(duration::show),
        }
    }
}
