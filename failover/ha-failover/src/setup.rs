//! Generates a placement file for an existing cluster, and checks a placement against the host.

mod check;
mod containers;
mod exposure;
mod files;
mod machine;
mod quoting;
mod redact;
#[cfg(test)]
mod tests;
mod watchdog;

use std::fmt::Write as _;
use std::io::Write as _;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use drbd_conf::{Config, NodeView};
use serde::Serialize;

pub use check::{Checked, check};
use containers::Containers;
pub(crate) use files::tell;
pub use files::{SetUp, SetupFile, files, others, write};
use ha_core::error::{Error, ErrorKind, Result, chain};
use ha_core::placement::{Placement, listed};
use machine::{Machine, Running};
use quoting::quoted;
pub use redact::without_secrets;

/// A placement file generated from this host's configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Draft {
    /// The lines before the resources.
    pub head: String,
    /// The tables of the resources.
    pub resources: String,
    /// Assumptions that the operator should review.
    pub assumed: Vec<String>,
    /// Settings that the operator must supply.
    pub to_fill_in: Vec<String>,
    /// The resources of drbd.conf that are not in it: why, and what to do.
    pub left_out: Vec<String>,
    /// What the first switchover would change, although the placement is as written.
    pub changes: Vec<String>,
}

/// Generates a placement from drbd.conf, DRBD's state, the mounts and the containers. An empty
/// `only` selects all resources. Changes nothing. Testing ssh to the peers may take 10 s.
///
/// # Errors
///
/// [`ErrorKind::DrbdConf`] when drbd.conf cannot be used; [`ErrorKind::Placement`] when no resource
/// can be placed from here, with the reasons.
pub fn draft(drbd_conf: &Path, only: &[String]) -> Result<Draft> {
    let conf = Config::load(drbd_conf).map_err(|e| {
        Error::new(ErrorKind::DrbdConf, chain(&e)).remedy(
            "`failover init` requires drbd.conf: write or correct it first; the \
             manual's \"Getting started\" has an example",
        )
    })?;
    draft_of(&Machine::look(conf)?, only)
}

fn draft_of(machine: &Machine, only: &[String]) -> Result<Draft> {
    let all = &machine.conf.resources;
    for name in only {
        machine.conf.require(name).map_err(|e| {
            Error::new(ErrorKind::UnknownResource, chain(&e)).remedy("name a resource of drbd.conf")
        })?;
    }
    let mut draft = Draft {
        head: format!(
            "# Resources, their nodes and their containers. Written by `failover init` on \
             {}.\n# All nodes need this file; only a table [local] may differ. \
             ha-failover-placement(5) explains each key.\nversion = 2\n",
            machine.node
        ),
        ..Draft::default()
    };
    let wanted = |name: &str| only.is_empty() || only.iter().any(|o| o == name);
    for resource in all.iter().filter(|r| wanted(&r.name)) {
        match Store::of(machine, resource) {
            Ok(store) => store.add_to(&mut draft),
            Err(why) => draft.left_out.push(format!("{}: {why}", resource.name)),
        }
    }
    if draft.resources.is_empty() {
        let why = match &draft.left_out[..] {
            [] => "drbd.conf has no resource".to_owned(),
            all => all.join("\n"),
        };
        return Err(Error::new(ErrorKind::Placement, why));
    }
    draft.to_fill_in.push(
        "[resource.fence]: the fence devices; without them `takeover` needs an attestation \
         (--attest)"
            .into(),
    );
    // Such names and paths as drbd.conf has need not be possible here.
    Placement::parse(&draft.text(), "(draft)")?;
    Ok(draft)
}

impl Draft {
    /// The whole file.
    #[must_use]
    pub fn text(&self) -> String {
        format!("{}{}", self.head, self.resources)
    }

    /// Creates the placement file. Never overwrites one.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Placement`] if the file exists; [`ErrorKind::Permission`].
    pub fn write(&self, path: &Path) -> Result<()> {
        let failed = |e: node_ops::Error| {
            match e.kind() {
            node_ops::ErrorKind::AlreadyExists => Error::new(
                ErrorKind::Placement,
                format!("{} already exists, and is not overwritten", node_ops::shown(path)),
            )
            .remedy("`failover init --check` compares it with this machine, `failover init --print` prints what would be written"),
            _ => Error::host(ErrorKind::Placement, e).remedy("run it as root"),
        }
        };
        if let Some(dir) = path.parent().filter(|dir| !dir.as_os_str().is_empty()) {
            node_ops::files::make_dirs(dir, 0o755).map_err(failed)?;
        }
        let mut file = node_ops::files::create_new(path).map_err(failed)?;
        let written = file
            .write_all(self.text().as_bytes())
            .and_then(|()| file.sync_all());
        written.map_err(|e| {
            // Half a file would keep the next try from writing.
            let _ = std::fs::remove_file(path);
            let text = format!("{} cannot be written", node_ops::shown(path));
            Error::io(ErrorKind::Placement, text, e)
        })
    }
}

/// A resource, as the placement will have it.
#[derive(Debug)]
struct Store {
    name: String,
    volume: u32,
    mount: PathBuf,
    options: Vec<String>,
    lxcpath: PathBuf,
    nodes: Vec<Placed>,
    containers: Containers,
    changes: Vec<String>,
    assumed: Vec<String>,
    to_fill_in: Vec<String>,
}

#[derive(Debug)]
struct Placed {
    name: String,
    address: IpAddr,
    ssh: Option<String>,
    diskless: bool,
}

impl Store {
    /// Or why it cannot be told from here, and what to do.
    fn of(machine: &Machine, resource: &drbd_conf::Resource) -> Result<Self, String> {
        let name = resource.name.to_string();
        let view = resource.for_node(&machine.node).map_err(|e| chain(&e))?;
        let running = machine.running.get(&name);
        let mut store = Store {
            volume: 0,
            mount: PathBuf::new(),
            options: Vec::new(),
            lxcpath: PathBuf::new(),
            nodes: Vec::new(),
            containers: Containers::default(),
            changes: Vec::new(),
            assumed: Vec::new(),
            to_fill_in: Vec::new(),
            name,
        };
        store.find_nodes(machine, resource, &view, running)?;
        store.find_mount(machine, &view, running)?;
        Ok(store)
    }

    /// The nodes in the order of drbd.conf; one that serves now comes first.
    fn find_nodes(
        &mut self,
        machine: &Machine,
        resource: &drbd_conf::Resource,
        view: &NodeView,
        running: Option<&Running>,
    ) -> Result<(), String> {
        let diskless = |node: &str| {
            let there = resource.for_node(node);
            there.is_ok_and(|v| v.volumes.iter().all(|volume| volume.disk.is_none()))
        };
        let ends = view
            .peers
            .iter()
            .filter_map(|p| Some((p, p.paths.first()?)));
        let own = ends.clone().next().map(|(_, (ours, _))| ours.socket.ip());
        let own = own.ok_or("drbd.conf connects it to no other node")?;
        let mut by_name = true;
        let mut missing = Vec::new();
        for (peer, (_, theirs)) in ends {
            let (name, address) = (peer.name.to_string(), theirs.socket.ip());
            let ways = [name.clone(), address.to_string()];
            let ssh = ways.into_iter().find(|way| machine.reached.contains(way));
            by_name &= ssh.as_ref() == Some(&name);
            if ssh.is_none() {
                missing.push(name.clone());
            }
            self.nodes.push(Placed {
                diskless: diskless(&name),
                name,
                address,
                ssh,
            });
        }
        let here = view.node.to_string();
        let back = if by_name {
            here.clone()
        } else {
            own.to_string()
        };
        if missing.is_empty() {
            self.assumed.push(format!(
                "{}: the other nodes reach root here by `ssh {back}`, as this node reaches them",
                self.name
            ));
        } else {
            self.to_fill_in.push(format!(
                "{}: `ssh`: needed for a one-command switchover and cluster-wide `status`. \
                 Root cannot log in to {} non-interactively; `failover peer-key` prints the \
                 line for authorized_keys",
                self.name,
                listed(&missing)
            ));
        }
        self.nodes.push(Placed {
            diskless: diskless(&here),
            name: here.clone(),
            address: own,
            ssh: missing.is_empty().then_some(back),
        });
        let order = resource.nodes();
        let serves = running.is_some_and(|r| r.primary);
        self.nodes.sort_by_key(|node| {
            let first = serves && node.name == here;
            (!first, order.iter().position(|n| *n == node.name))
        });
        let why = if serves {
            "it is Primary now"
        } else {
            "drbd.conf names it first"
        };
        if let Some(first) = self.nodes.iter().find(|n| !n.diskless) {
            self.assumed.push(format!(
                "{}: {} is the preferred node, because {why}; reorder the nodes to change that",
                self.name, first.name
            ));
        }
        Ok(())
    }

    /// Where the store is mounted, and what is in it.
    fn find_mount(
        &mut self,
        machine: &Machine,
        view: &NodeView,
        running: Option<&Running>,
    ) -> Result<(), String> {
        let name = &self.name;
        if running.is_some_and(|r| r.suspended) {
            return Err(
                "I/O is suspended, so the store cannot be read; run this again when \
             `failover status` or the kernel log shows that it has resumed"
                    .into(),
            );
        }
        let mounted = view.volumes.iter().find_map(|volume| {
            let mut mounts = machine.mounts.iter().filter(|m| m.minor == volume.minor);
            Some((
                volume.number,
                mounts
                    .clone()
                    .find(|m| m.subvolume == Path::new("/"))
                    .or_else(|| mounts.next())?,
            ))
        });
        let Some((volume, mount)) = mounted else {
            if let Some(node) = running.and_then(|r| r.serves.as_ref()) {
                return Err(format!(
                    "{node} is Primary, so the mount point and the containers are visible \
                     only there. Run `failover init --print {name}` on {node} and add its \
                     output, or run `failover init` there and copy the file"
                ));
            }
            let devices = view.volumes.iter().map(|v| (v.minor, &*v.device));
            self.volume = view.volumes.first().map_or(0, |v| v.number);
            if let Some(point) = machine.in_fstab(name, devices) {
                self.mount = point;
                self.assumed.push(format!(
                    "{name}: it will be mounted at {}, as /etc/fstab says; it is not mounted now",
                    self.mount.display()
                ));
            } else {
                self.mount = Path::new("/srv").join(name);
                self.assumed.push(format!(
                    "{name}: it will be mounted at {}; it is not mounted now",
                    self.mount.display()
                ));
            }
            self.lxcpath = self.mount.join("containers");
            self.to_fill_in.push(format!(
                "{name}: [[resource.container]]: a table for each container, with its `name`"
            ));
            return Ok(());
        };
        let point = mount.point.display();
        if mount.fs_type != "btrfs" {
            return Err(format!(
                "{point} is {}, and `failover` supports only Btrfs",
                mount.fs_type
            ));
        }
        self.volume = volume;
        self.mount.clone_from(&mount.point);
        self.options.clone_from(&mount.options);
        let mut lxcpaths = machine::lxcpaths(&mount.point);
        let runs = |path: &Path| lxc_rs::monitored(path).map_or(0, |all| all.len());
        lxcpaths.sort_by_key(|(path, names)| std::cmp::Reverse((runs(path), names.len())));
        let mut lxcpaths = lxcpaths.into_iter();
        let found = lxcpaths.next();
        let (lxcpath, names) =
            found.unwrap_or_else(|| (mount.point.join("containers"), Vec::new()));
        for (other, names) in lxcpaths {
            if runs(&other) > 0 {
                self.changes.push(format!(
                    "{name}: the containers that run from {} block a switchover: move them to {}",
                    other.display(),
                    lxcpath.display()
                ));
                continue;
            }
            self.assumed.push(format!(
                "{name}: the containers in {} ({}) are copies and are not started; the \
                 lxcpath is {}",
                other.display(),
                listed(&names),
                lxcpath.display()
            ));
        }
        for outside in machine.outside(&mount.point) {
            self.to_fill_in.push(format!(
                "{name}: the root file system of {outside} is in the store and its configuration is not: stop it, move {outside} to {}, correct the paths in its `config`, and add a [[resource.container]]",
                lxcpath.display()
            ));
        }
        if names.is_empty() {
            self.to_fill_in.push(format!(
                "{name}: no container was found below {point}: [[resource.container]], a table for each, with its `name`"
            ));
        }
        self.containers = Containers::find(&lxcpath, names);
        let named = |text| format!("{name}: {text}");
        self.assumed
            .extend(self.containers.remarks().into_iter().map(named));
        let changes = [machine.mount_changes(mount), self.containers.changes()];
        self.changes.extend(changes.concat().into_iter().map(named));
        if !self.containers.is_empty() {
            self.to_fill_in.push(format!(
                "{name}: `ready` of its containers: the health check, for example ready.tcp = \
                 \"10.1.0.20:80\"; without it a running container counts as healthy"
            ));
        }
        self.lxcpath = lxcpath;
        Ok(())
    }

    fn add_to(self, draft: &mut Draft) {
        let mut text = format!(
            "\n[[resource]]\nname = {}\nmount = {}\nlxcpath = {}\n",
            quoted(&self.name),
            quoted(&self.mount.to_string_lossy()),
            quoted(&self.lxcpath.to_string_lossy())
        );
        // A String takes all that is written.
        let _ = self.write(&mut text);
        draft.resources.push_str(&text);
        draft.assumed.extend(self.assumed);
        draft.to_fill_in.extend(self.to_fill_in);
        draft.changes.extend(self.changes);
    }

    fn write(&self, text: &mut String) -> std::fmt::Result {
        if self.volume != 0 {
            writeln!(text, "volume = {}", self.volume)?;
        }
        if !self.options.is_empty() {
            let options: Vec<_> = self.options.iter().map(|o| quoted(o)).collect();
            writeln!(text, "mount_options = [{}]", options.join(", "))?;
        }
        for node in &self.nodes {
            write!(
                text,
                "\n[[resource.node]]\nname = {}\naddress = {}\n",
                quoted(&node.name),
                quoted(&node.address.to_string())
            )?;
            match &node.ssh {
                Some(ssh) => writeln!(text, "ssh = {}", quoted(ssh))?,
                None => writeln!(text, "# ssh = {}", quoted(&node.name))?,
            }
            if node.diskless {
                text.push_str("kind = \"diskless\"\n");
            }
        }
        text.push_str(
            "\n# Fencing: how a failed node is powered off before its store is taken over. Any of the fence-agents works.\n\
             # [resource.fence]\n# method = \"agent\"\n# agent = \"fence_ipmilan\"\n\
             # parameters = { username = \"admin\", lanplus = true }\n\
             # password_file = \"/etc/ha-failover/bmc-password\"\n",
        );
        for node in self.nodes.iter().filter(|node| !node.diskless) {
            let (name, bmc) = (quoted(&node.name), quoted(&format!("bmc-{}", node.name)));
            writeln!(text, "# nodes.{name}.parameters = {{ ip = {bmc} }}")?;
        }
        self.containers.write(text)
    }
}
