//! Builds a placement in code.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use super::parse::fence_deadline;
use super::render::invalid;
use super::{
    Address, Automatic, ClientNetwork, ContainerSpec, Deadlines, Fence, FenceDevice, HookCommand,
    Hooks, Kind, Local, MacAddress, Node, Placement, Ready, Resource, StartFailed,
};
use crate::base::duration::Timeout;
use crate::base::error::Result;

/// Builds a [`Placement`] with the checks and defaults of a placement file.
///
/// ```
/// # use ha_core as ha_failover;
/// use ha_failover::placement::{ContainerBuilder, Placement, ResourceBuilder};
///
/// let r0 = ResourceBuilder::new("r0", "/srv/store1", "/srv/store1/containers")
///     .node("node1", [10, 0, 254, 1])
///     .node("node2", [10, 0, 254, 2])
///     .container(ContainerBuilder::new("web").after("db"))
///     .container(ContainerBuilder::new("db"));
/// let placement = Placement::builder().resource(r0).build()?;
/// assert_eq!(placement.resource("r0")?.containers[0].name, "db");
/// # Ok::<(), ha_failover::Error>(())
/// ```
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct PlacementBuilder {
    local: Local,
    resources: Vec<ResourceBuilder>,
}

impl Placement {
    /// Begins a placement without resources.
    pub fn builder() -> PlacementBuilder {
        PlacementBuilder::default()
    }
}

impl PlacementBuilder {
    /// Sets the settings of this node.
    pub fn local(mut self, local: Local) -> Self {
        self.local = local;
        self
    }

    /// Adds a resource.
    pub fn resource(mut self, resource: ResourceBuilder) -> Self {
        self.resources.push(resource);
        self
    }

    /// Checks everything, and sorts the containers into their start order.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Placement`](crate::ErrorKind::Placement), naming the first impossible value.
    pub fn build(self) -> Result<Placement> {
        let resources = self.resources.into_iter().map(ResourceBuilder::unchecked);
        let mut unchecked = Placement {
            local: self.local,
            resources: resources.collect::<Result<_>>()?,
            unusable: None,
            text: String::new(),
        };
        let resources = unchecked.resources.iter_mut();
        for automatic in resources.filter_map(|resource| resource.automatic.as_mut()) {
            automatic.apply_timing();
        }
        unchecked.reparse()
    }
}

/// One resource of a [`PlacementBuilder`].
#[derive(Clone, Debug)]
#[must_use]
pub struct ResourceBuilder {
    resource: Resource,
    nodes: Vec<(String, Node)>,
    ssh: BTreeMap<String, String>,
}

impl ResourceBuilder {
    /// Begins the DRBD resource `name`, whose store is mounted at `mount` and has its containers in `lxcpath`.
    pub fn new(
        name: impl Into<String>,
        mount: impl Into<PathBuf>,
        lxcpath: impl Into<PathBuf>,
    ) -> Self {
        let mount = mount.into();
        let resource = Resource {
            name: name.into(),
            volume: 0,
            written_mount: mount.clone(),
            mount,
            mount_options: Vec::new(),
            lxcpath: lxcpath.into(),
            owner: String::new(),
            nodes: BTreeMap::new(),
            preference: Vec::new(),
            fence: Fence::Operator,
            deadlines: Deadlines::default(),
            hooks: Hooks::default(),
            start_failed: None,
            client_network: None,
            node_local: Vec::new(),
            disk_timeout: None,
            automatic: None,
            containers: Vec::new(),
        };
        Self {
            resource,
            nodes: Vec::new(),
            ssh: BTreeMap::new(),
        }
    }

    /// Adds a node with a replica, and its DRBD address. Earlier nodes are preferred.
    pub fn node(self, name: impl Into<String>, address: impl Into<IpAddr>) -> Self {
        self.with_node(name.into(), address.into(), Kind::Data)
    }

    /// Adds a diskless tiebreaker.
    pub fn tiebreaker(self, name: impl Into<String>, address: impl Into<IpAddr>) -> Self {
        self.with_node(name.into(), address.into(), Kind::Diskless)
    }

    fn with_node(mut self, name: String, address: IpAddr, kind: Kind) -> Self {
        let ssh = None;
        self.nodes.push((name, Node { address, ssh, kind }));
        self
    }

    /// Sets the ssh destination of a node, such as `root@10.1.0.2`.
    pub fn ssh(mut self, node: impl Into<String>, destination: impl Into<String>) -> Self {
        self.ssh.insert(node.into(), destination.into());
        self
    }

    /// Adds a container.
    pub fn container(mut self, container: ContainerBuilder) -> Self {
        self.resource.containers.push(container.0);
        self
    }

    /// Selects the volume that carries the store; 0 by default.
    pub fn volume(mut self, volume: u16) -> Self {
        self.resource.volume = volume;
        self
    }

    /// Adds a mount option, as in fstab.
    pub fn mount_option(mut self, option: impl Into<String>) -> Self {
        self.resource.mount_options.push(option.into());
        self
    }

    /// Sets the fencing method: [`Fence::command`] or [`Fence::agents`].
    pub fn fence(mut self, fence: Fence) -> Self {
        self.resource.fence = fence;
        self
    }

    /// Sets the step timeouts.
    pub fn deadlines(mut self, deadlines: Deadlines) -> Self {
        self.resource.deadlines = deadlines;
        self
    }

    /// Sets the command that runs before the containers start.
    pub fn activate_hook(mut self, argv: &[impl AsRef<str>]) -> Self {
        self.resource.hooks.activate = Some(HookCommand::unchecked(argv));
        self
    }

    /// Sets the command that runs after the containers have stopped.
    pub fn deactivate_hook(mut self, argv: &[impl AsRef<str>]) -> Self {
        self.resource.hooks.deactivate = Some(HookCommand::unchecked(argv));
        self
    }

    /// Sets the time limit of each hook.
    pub fn hook_deadline(mut self, deadline: Duration) -> Self {
        self.resource.hooks.deadline = deadline;
        self
    }

    /// Sets the policy for a container that fails to start.
    pub fn start_failed(mut self, policy: StartFailed) -> Self {
        self.resource.start_failed = Some(policy);
        self
    }

    /// Adds a path to [`Resource::node_local`].
    pub fn node_local(mut self, path: impl Into<PathBuf>) -> Self {
        self.resource.node_local.push(path.into());
        self
    }

    /// Sets the networks to monitor; see [`Resource::client_networks`].
    pub fn client_networks(mut self, networks: impl IntoIterator<Item = ClientNetwork>) -> Self {
        self.resource.client_network = Some(networks.into_iter().collect());
        self
    }

    /// Sets [`Resource::disk_timeout`].
    pub fn disk_timeout(mut self, timeout: Duration) -> Self {
        self.resource.disk_timeout = Some(Timeout(timeout));
        self
    }

    /// Enables automatic failover; see [`Automatic::new`]. Its `timing` replaces a default `lease` and `grace`.
    pub fn automatic(mut self, automatic: Automatic) -> Self {
        self.resource.automatic = Some(automatic);
        self
    }

    fn unchecked(mut self) -> Result<Resource> {
        let mut resource = self.resource;
        for (name, mut node) in self.nodes {
            node.ssh = self.ssh.remove(&name);
            if node.kind == Kind::Data {
                resource.preference.push(name.clone());
            }
            if resource.nodes.insert(name.clone(), node).is_some() {
                return Err(invalid(
                    &resource.name,
                    format!("node `{name}` is defined twice"),
                ));
            }
        }
        if let Some(name) = self.ssh.keys().next() {
            let what = format!("ssh: `{name}` is not one of the nodes");
            return Err(invalid(&resource.name, what));
        }
        let Some(owner) = resource.preference.first() else {
            return Err(invalid(
                &resource.name,
                "it needs two or more nodes with a disk",
            ));
        };
        resource.owner.clone_from(owner);
        Ok(resource)
    }
}

/// One container of a [`ResourceBuilder`].
#[derive(Clone, Debug)]
#[must_use]
pub struct ContainerBuilder(ContainerSpec);

impl ContainerBuilder {
    /// Begins the container `name`.
    pub fn new(name: &str) -> Self {
        Self(ContainerSpec {
            guest: false,
            ..ContainerSpec::guest(name)
        })
    }

    /// Starts it only when `other` is ready.
    pub fn after(mut self, other: impl Into<String>) -> Self {
        self.0.after.push(other.into());
        self
    }

    /// Sets [`ContainerSpec::priority`].
    pub fn priority(mut self, priority: i32) -> Self {
        self.0.priority = priority;
        self
    }

    /// Sets [`ContainerSpec::start_delay`].
    pub fn start_delay(mut self, delay: Duration) -> Self {
        self.0.start_delay = delay;
        self
    }

    /// Sets the health check.
    pub fn ready(mut self, check: Ready) -> Self {
        self.0.ready = Some(check);
        self
    }

    /// Adds an address to announce on `bridge` after the start.
    pub fn address(
        mut self,
        ip: impl Into<IpAddr>,
        mac: MacAddress,
        bridge: impl Into<String>,
    ) -> Self {
        let (ip, bridge) = (ip.into(), bridge.into());
        self.0.addresses.push(Address { ip, mac, bridge });
        self
    }

    /// Sets how long it may take to start.
    pub fn start_deadline(mut self, deadline: Duration) -> Self {
        self.0.start_deadline = deadline;
        self
    }

    /// Sets how long it may take to shut down before it is killed.
    pub fn stop_deadline(mut self, deadline: Duration) -> Self {
        self.0.stop_deadline = deadline;
        self
    }
}

impl Fence {
    /// Fences with a program, in whose arguments `{node}` is replaced.
    #[must_use]
    pub fn command(status: &[impl AsRef<str>], off: &[impl AsRef<str>]) -> Self {
        Self::Command {
            status: status.iter().map(|word| word.as_ref().to_owned()).collect(),
            off: off.iter().map(|word| word.as_ref().to_owned()).collect(),
            on: Vec::new(),
            deadline: fence_deadline(),
        }
    }

    /// Fences with fence agents, given the device of each node with a disk.
    #[must_use]
    pub fn agents<N: Into<String>>(devices: impl IntoIterator<Item = (N, FenceDevice)>) -> Self {
        let named = |(node, device): (N, _)| (node.into(), device);
        Self::Agent {
            nodes: devices.into_iter().map(named).collect(),
            deadline: fence_deadline(),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::ErrorKind;
    use crate::placement::EngineKind;
    use crate::secret::Secret;

    fn r0() -> ResourceBuilder {
        ResourceBuilder::new("r0", "/srv/store1", "/srv/store1/lxc")
            .node("b", [10, 0, 0, 2])
            .node("a", [10, 0, 0, 1])
    }

    fn build(resource: ResourceBuilder) -> Result<Placement> {
        Placement::builder().resource(resource).build()
    }

    #[test]
    fn builder_produces_the_same_placement_as_the_equivalent_file() {
        let file = r#"
            version = 2
            [[resource]]
            name = "r0"
            volume = 1
            mount = "/srv/store1"
            lxcpath = "/srv/store1/lxc"
            mount_options = ["noatime"]
            start_failed = "stay"
            disk_timeout = "90s"
            client_network = [{ interface = "br1" }]
            node = [
                { name = "b", address = "10.0.0.2", ssh = "root@b" },
                { name = "a", address = "10.0.0.1" },
                { name = "w", address = "10.0.0.3", kind = "diskless" },
            ]
            hooks = { activate = ["/bin/up", "s3cret"], deactivate = ["/bin/down"], deadline = "5s" }
            automatic = { engine = "etcd", endpoints = ["http://u:p@e:2379"], timing = "fast" }
            fence = { method = "agent", agent = "fence_x", parameters = { outlet = "{node}" } }
            [[resource.container]]
            name = "web"
            after = ["db"]
            priority = 1
            start_deadline = "1500ms"
            stop_deadline = "2s"
            ready = { http = "http://10.1.0.9/?token=x" }
            address = [{ ip = "10.1.0.9", mac = "00:16:3e:00:00:01", bridge = "br0" }]
            [[resource.container]]
            name = "db"
            ready = { exec = ["mysql", "-psecret"] }
        "#;
        let web = ContainerBuilder::new("web")
            .after("db")
            .priority(1)
            .start_deadline(Duration::from_millis(1500))
            .stop_deadline(Duration::from_secs(2))
            .ready(Ready::Http("http://10.1.0.9/?token=x".parse().unwrap()))
            .address([10, 1, 0, 9], MacAddress([0, 0x16, 0x3e, 0, 0, 1]), "br0");
        let db =
            ContainerBuilder::new("db").ready(Ready::Exec(vec!["mysql".into(), "-psecret".into()]));
        let mut automatic = Automatic::new(EngineKind::Etcd);
        automatic.endpoints.push("http://u:p@e:2379".into());
        automatic.timing = Some(crate::placement::Timing::Fast);
        let device = |node: &'static str| {
            let mut device = FenceDevice::new("fence_x");
            device.parameters.insert("outlet".into(), Secret::new(node));
            (node, device)
        };
        let resource = r0()
            .tiebreaker("w", [10, 0, 0, 3])
            .ssh("b", "root@b")
            .volume(1)
            .mount_option("noatime")
            .start_failed(StartFailed::Stay)
            .disk_timeout(Duration::from_secs(90))
            .client_networks([ClientNetwork::new("br1", None)])
            .activate_hook(&["/bin/up", "s3cret"])
            .deactivate_hook(&["/bin/down"])
            .hook_deadline(Duration::from_secs(5))
            .automatic(automatic)
            .fence(Fence::agents(["a", "b"].map(device)))
            .container(web)
            .container(db);
        let (built, parsed) = (
            build(resource).unwrap(),
            Placement::parse(file, "file").unwrap(),
        );
        assert_eq!(built.resources, parsed.resources);
        // This text is kept as the last good placement.
        assert_eq!(Placement::parse(&built.text, "kept").unwrap(), built);
    }

    #[test]
    fn builder_refuses_invalid_settings_with_the_reason_and_no_secret() {
        let looping = ContainerBuilder::new("db").after("db");
        for (resource, expected) in [
            (
                r0().container(ContainerBuilder::new("../x")),
                "`../x` cannot be the name",
            ),
            (r0().container(looping), "is the container itself"),
            (
                r0().tiebreaker("a", [10, 0, 0, 3]),
                "node `a` is defined twice",
            ),
            (
                r0().node("c", [10, 0, 0, 1]),
                "has the address 10.0.0.1 already",
            ),
            (r0().ssh("c", "root@c"), "`c` is not one of the nodes"),
            (r0().mount_option("ro"), "`ro` is not accepted"),
            (r0().activate_hook(&["up", "s3cret"]), "absolute path"),
            (
                r0().fence(Fence::command(&["/p", "s3cret"], &["/p"])),
                "{node}",
            ),
            (
                ResourceBuilder::new("r0", "/a", "/a/b"),
                "two or more nodes",
            ),
        ] {
            let error = build(resource).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Placement);
            let text = format!("{error:?}");
            assert!(text.contains(expected) && text.contains("r0"), "{text}");
            assert!(!text.contains("s3cret"), "{text}");
        }
    }

    #[test]
    fn validate_refuses_a_placement_whose_fields_were_made_invalid() {
        let web = ContainerBuilder::new("web").after("db");
        let good = build(r0().container(ContainerBuilder::new("db")).container(web)).unwrap();
        type Change = fn(&mut Resource);
        let changes: [(Change, &str); 6] = [
            (|r| r.containers[1].guest = true, "is a guest"),
            (
                |r| r.owner = "node3".into(),
                "`node3` is not one of the nodes",
            ),
            (
                |r| r.containers[1].name = "../x".into(),
                "`../x` cannot be the name",
            ),
            (|r| r.containers.reverse(), "start order"),
            (|r| r.preference.truncate(1), "`preference`"),
            (|r| r.mount = "/elsewhere".into(), "must be the mount point"),
        ];
        for (change, expected) in changes {
            let mut placement = good.clone();
            change(&mut placement.resources[0]);
            let error = placement.validate().unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn parsed_placement_passes_validate_and_reparses_unchanged() {
        let same_address = r#"
            version = 1
            [[resource]]
            name = "r0"
            mount = "/a"
            lxcpath = "/a/b"
            owner = "b"
            nodes = { a = { address = "127.0.0.1" }, b = { address = "127.0.0.1" } }
        "#;
        for text in [
            include_str!("../../../ha-failover/examples/placement.toml"),
            same_address,
        ] {
            let placement = Placement::parse(text, "file").unwrap();
            placement.validate().unwrap();
            assert_eq!(placement.reparse().unwrap().resources, placement.resources);
        }
    }
}
