//! Describing a lab.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::disk::Disk;
use crate::error::{Error, ErrorKind, Result};
use crate::packages;
use crate::parse::{parse_address, parse_size};

/// The description of a lab: its nodes, wires and packages. Created by
/// [`Lab::builder`](crate::Lab::builder).
#[derive(Clone, Debug)]
#[must_use = "a lab starts with `start`"]
pub struct LabBuilder {
    pub(crate) name: String,
    pub(crate) packages: Vec<String>,
    pub(crate) nodes: Vec<(String, NodeBuilder)>,
    pub(crate) wires: Vec<(String, WireBuilder)>,
    pub(crate) layers: Vec<PathBuf>,
    pub(crate) kernel: Option<PathBuf>,
    pub(crate) modules: Option<PathBuf>,
    pub(crate) cache_dir: Option<PathBuf>,
    pub(crate) package_dir: Option<PathBuf>,
    pub(crate) boot_deadline: Duration,
    pub(crate) node_limit: Option<usize>,
    pub(crate) log_dir: Option<PathBuf>,
    /// The root for nodes without one of their own, if it is not the host's.
    pub(crate) root: Option<PathBuf>,
    /// The directories of the host that such nodes can see.
    pub(crate) sees: Vec<PathBuf>,
}

impl LabBuilder {
    pub(crate) fn new() -> Self {
        let path = |name| {
            std::env::var_os(name)
                .filter(|v| !v.is_empty())
                .map(PathBuf::from)
        };
        LabBuilder {
            name: "lab".to_owned(),
            packages: Vec::new(),
            nodes: Vec::new(),
            wires: Vec::new(),
            layers: Vec::new(),
            kernel: path("LAB_KERNEL"),
            modules: path("LAB_MODULES"),
            cache_dir: None,
            package_dir: None,
            boot_deadline: Duration::from_secs(90),
            node_limit: None,
            log_dir: path("LAB_LOG_DIR"),
            root: path("LAB_ROOT"),
            sees: std::env::var_os("LAB_SEE")
                .map(|dirs| std::env::split_paths(&dirs).collect())
                .unwrap_or_default(),
        }
    }

    /// Sets a name for the lab, which is used for its run directory.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = name.into();
        self
    }

    /// Adds Debian packages that nodes need. Packages that are missing on the
    /// host are downloaded with their dependencies and unpacked once (not
    /// installed). In every node they are a layer above the host's root.
    pub fn packages<S: Into<String>>(mut self, names: impl IntoIterator<Item = S>) -> Self {
        self.packages.extend(names.into_iter().map(Into::into));
        self
    }

    /// Adds a node. Names are host names: letters, digits and dashes.
    pub fn node(
        mut self,
        name: impl Into<String>,
        describe: impl FnOnce(NodeBuilder) -> NodeBuilder,
    ) -> Self {
        self.nodes.push((name.into(), describe(NodeBuilder::new())));
        self
    }

    /// Adds a wire: an Ethernet with a learning switch.
    pub fn wire(
        mut self,
        name: impl Into<String>,
        describe: impl FnOnce(WireBuilder) -> WireBuilder,
    ) -> Self {
        self.wires.push((
            name.into(),
            describe(WireBuilder {
                ports: Vec::new(),
                mtu: 1500,
            }),
        ));
        self
    }

    /// Adds a directory of the host as a layer above the root of every node and
    /// the packages. The last one is on top. Layers are read-only; nodes write
    /// to memory.
    pub fn layer(mut self, dir: impl Into<PathBuf>) -> Self {
        self.layers.push(dir.into());
        self
    }

    /// Sets the user-mode kernel. Default: `LAB_KERNEL` if set, else the
    /// package `user-mode-linux`, installed or unpacked.
    pub fn kernel(mut self, path: impl Into<PathBuf>) -> Self {
        self.kernel = Some(path.into());
        self
    }

    /// Sets the directory that contains `RELEASE/kernel/...` with the kernel's
    /// modules. Default: `LAB_MODULES` if set, else those of the package.
    pub fn modules(mut self, dir: impl Into<PathBuf>) -> Self {
        self.modules = Some(dir.into());
        self
    }

    /// Sets the directory for unpacked packages and running labs. Default:
    /// `uml-lab` in the Cargo target directory of the running program, or else
    /// `/var/tmp/uml-lab-UID`.
    pub fn cache_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.cache_dir = Some(dir.into());
        self
    }

    /// Sets another directory to look for unpacked packages first: the
    /// `packages` directory of another cache, which may be read-only.
    pub fn package_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.package_dir = Some(dir.into());
        self
    }

    /// Sets the time limit for booting a node. Default: 90 s.
    pub fn boot_deadline(mut self, deadline: Duration) -> Self {
        self.boot_deadline = deadline;
        self
    }

    /// Sets how many nodes may run at once in all labs of this user.
    /// [`LabBuilder::start`] waits for a free place, unless this thread already
    /// has another lab. A lab with more nodes runs alone. Default: the
    /// variable `LAB_NODES`, or four for each processor.
    pub fn node_limit(mut self, nodes: usize) -> Self {
        self.node_limit = Some(nodes);
        self
    }

    /// Writes the timeline to `dir/LAB-PID.timeline` and the nodes' consoles to
    /// `dir/LAB-PID-NODE.console` if the lab ends by a panic or does not start.
    /// Default: `LAB_LOG_DIR` if set; otherwise they are deleted with the lab,
    /// and only the last lines are printed.
    pub fn log_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.log_dir = Some(dir.into());
        self
    }

    /// Uses a directory tree as the root for all nodes without a
    /// [`NodeBuilder::root`] of their own, and makes directories of the host
    /// visible in them, at the same path and read-only. The packages of the lab
    /// must be installed in the tree. `/` means the host's own files, as
    /// without this call. Default: `LAB_ROOT`, and the directories in
    /// `LAB_SEE`, separated by colons, if set: so a test suite can run on
    /// another distribution without changes. `LAB_SEE` should contain what the
    /// tests need, usually the directory with the programs.
    pub fn root(
        mut self,
        tree: impl Into<PathBuf>,
        sees: impl IntoIterator<Item = PathBuf>,
    ) -> Self {
        self.root = Some(tree.into());
        self.sees = sees.into_iter().collect();
        self
    }

    /// Applies the lab's root to nodes without one of their own.
    pub(crate) fn give_roots(&mut self) -> Result<()> {
        let foreign = |tree: &&PathBuf| tree.as_path() != Path::new("/");
        let Some(tree) = self.root.as_ref().filter(foreign) else {
            return Ok(());
        };
        let status = tree.join(packages::STATUS);
        let lacking = self.packages.iter();
        let lacking: Vec<_> = lacking
            .filter(|name| !packages::installed_by(&status, name))
            .map(String::as_str)
            .collect();
        if !lacking.is_empty() {
            let what = format!("find the packages {} in the tree", lacking.join(", "));
            return Err(Error::new(ErrorKind::Missing, what).detail(tree.display().to_string()));
        }
        for (_, node) in &mut self.nodes {
            if node.root.is_none() {
                node.root = Some(tree.clone());
                let sees = self.sees.iter();
                node.sees.extend(sees.map(|dir| (dir.clone(), dir.clone())));
            }
        }
        // They are in the tree.
        self.packages.clear();
        Ok(())
    }

    pub(crate) fn validate(&self) -> Result<()> {
        let invalid = |what: String| Err(Error::new(ErrorKind::Invalid, what));
        if !is_name(&self.name) {
            return invalid(format!(
                "lab name {:?}: want letters, digits, dashes",
                self.name
            ));
        }
        if self.nodes.is_empty() {
            return invalid("a lab without nodes".to_owned());
        }
        for (n, (name, node)) in self.nodes.iter().enumerate() {
            if !is_name(name) {
                return invalid(format!("node name {name:?}: want letters, digits, dashes"));
            }
            if self.nodes[..n].iter().any(|(other, _)| other == name) {
                return invalid(format!("two nodes named {name}"));
            }
            node.validate().map_err(|error| error.node(name))?;
        }
        for (n, (name, wire)) in self.wires.iter().enumerate() {
            if self.wires[..n].iter().any(|(other, _)| other == name) {
                return invalid(format!("two wires named {name}"));
            }
            if !(576..=9000).contains(&wire.mtu) {
                return invalid(format!("wire {name}: mtu {}: want 576 to 9000", wire.mtu));
            }
            for (node, address) in &wire.ports {
                if self.nodes.iter().all(|(known, _)| known != node) {
                    return invalid(format!("wire {name}: no node named {node:?}"));
                }
                parse_address(address)
                    .map_err(|error| error.detail(format!("wire {name}, node {node}")))?;
            }
        }
        for layer in &self.layers {
            if !layer.is_dir() {
                return invalid(format!("layer {}: not a directory", layer.display()));
            }
        }
        Ok(())
    }
}

/// Describes one node.
#[derive(Clone, Debug)]
#[must_use]
pub struct NodeBuilder {
    pub(crate) disks: Vec<Disk>,
    pub(crate) memory: String,
    pub(crate) keeps: Vec<PathBuf>,
    pub(crate) root: Option<PathBuf>,
    pub(crate) sees: Vec<(PathBuf, PathBuf)>,
    pub(crate) kernel_args: Vec<String>,
}

impl NodeBuilder {
    fn new() -> Self {
        NodeBuilder {
            disks: Vec::new(),
            memory: "384M".to_owned(),
            keeps: Vec::new(),
            root: None,
            sees: Vec::new(),
            kernel_args: std::env::var("LAB_KERNEL_ARGS")
                .unwrap_or_default()
                .split_whitespace()
                .map(str::to_owned)
                .collect(),
        }
    }

    /// Adds a disk: an empty one of this size (`"256M"`, `"2G"`), or any
    /// [`Disk`]. Disks are /dev/ubda, /dev/ubdb and so on. They are kept when
    /// the node is killed, and deleted with the lab. A node has up to 15.
    pub fn disk(mut self, disk: impl Into<Disk>) -> Self {
        self.disks.push(disk.into());
        self
    }

    /// Adds a disk whose content is a file of the caller; it is written to and
    /// not deleted.
    pub fn disk_file(self, path: impl Into<PathBuf>) -> Self {
        self.disk(Disk::file(path))
    }

    /// Sets the size of the node's memory. Default: `"384M"`.
    pub fn memory(mut self, size: impl Into<String>) -> Self {
        self.memory = size.into();
        self
    }

    /// Keeps a directory of the node when it is killed, like a local disk. It
    /// is empty at first, and deleted with the lab. Data in it survives
    /// [`Node::kill`](crate::Node::kill) even without fsync, and files cannot
    /// change their owner.
    pub fn keep(mut self, dir: impl Into<PathBuf>) -> Self {
        self.keeps.push(dir.into());
        self
    }

    /// Uses a directory tree of the host as the node's root, instead of the
    /// host's own files: another distribution, or a tree made for the purpose.
    /// The node writes to memory, and the tree does not change.
    ///
    /// The lab's packages are not added to it; its layers are. The node only
    /// needs the programs that it will run:
    /// [`Node::load_module`](crate::Node::load_module) runs its
    /// `/sbin/modprobe`, and [`Node::run_test`](crate::Node::run_test) needs
    /// the test program ([`NodeBuilder::see`]) and its libraries. In the lab of
    /// an ordinary user, the node can read what that user can read.
    pub fn root(mut self, tree: impl Into<PathBuf>) -> Self {
        self.root = Some(tree.into());
        self
    }

    /// Makes a directory of the host visible in the node, read-only.
    pub fn see(mut self, host: impl Into<PathBuf>, inside: impl Into<PathBuf>) -> Self {
        self.sees.push((host.into(), inside.into()));
        self
    }

    /// Adds an argument to the kernel's command line, after the words in `LAB_KERNEL_ARGS`.
    pub fn kernel_arg(mut self, arg: impl Into<String>) -> Self {
        self.kernel_args.push(arg.into());
        self
    }

    fn validate(&self) -> Result<()> {
        let invalid = |what: String| Err(Error::new(ErrorKind::Invalid, what));
        if self.disks.len() > 15 {
            return invalid(format!("{} disks: a node takes 15", self.disks.len()));
        }
        for disk in &self.disks {
            disk.validate()?;
        }
        if parse_size(&self.memory)? < 64 << 20 {
            return invalid(format!("memory {}: a node needs 64M at least", self.memory));
        }
        for keep in &self.keeps {
            if !keep.is_absolute() || keep == Path::new("/") {
                return invalid(format!("keep {}: want an absolute path", keep.display()));
            }
        }
        let seen = self.sees.iter().map(|(host, _)| host);
        for dir in self.root.iter().chain(seen) {
            if !dir.is_dir() {
                return invalid(format!("{}: not a directory", dir.display()));
            }
        }
        for (_, inside) in &self.sees {
            if !inside.is_absolute() || inside == Path::new("/") {
                return invalid(format!("see {}: want an absolute path", inside.display()));
            }
        }
        for arg in &self.kernel_args {
            if arg.is_empty() || arg.contains(char::is_whitespace) {
                return invalid(format!("kernel argument {arg:?}: want one word"));
            }
        }
        Ok(())
    }
}

/// Describes one wire.
#[derive(Clone, Debug)]
#[must_use]
pub struct WireBuilder {
    pub(crate) ports: Vec<(String, String)>,
    pub(crate) mtu: u32,
}

impl WireBuilder {
    /// Connects a node. The port becomes the node's next interface (`vec0`,
    /// `vec1`, in the order of this lab's wires), which is up and has this
    /// address (`"10.0.0.1/24"`), or none if the text is empty.
    ///
    /// Never set such an interface down inside the node, because the driver
    /// does not bring it up again. Cut the wire instead.
    pub fn port(mut self, node: impl Into<String>, address: impl Into<String>) -> Self {
        self.ports.push((node.into(), address.into()));
        self
    }

    /// Sets the largest packet, in bytes, from 576 to 9000. Default: 1500.
    /// Large packets make a wire faster; everything that is bridged to it must
    /// support them.
    pub fn mtu(mut self, bytes: u32) -> Self {
        self.mtu = bytes;
        self
    }
}

fn is_name(name: &str) -> bool {
    (1..=40).contains(&name.len())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        && !name.starts_with('-')
        && !name.ends_with('-')
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

    use super::*;

    #[test]
    fn invalid_lab_descriptions_are_refused_before_anything_is_created() {
        let base = || LabBuilder::new().cache_dir("/nonexistent/never/made");
        let one = |n: NodeBuilder| n;
        let refused = [
            base(),
            base().node("a", one).node("a", one),
            base().node("a b", one),
            base().name("a/b").node("a", one),
            base().node("a", |n| n.disk("many")),
            base().node("a", |n| n.disk_file("/nonexistent")),
            base().node("a", |n| n.memory("1M")),
            base().node("a", |n| n.keep("relative")),
            base().node("a", |n| n.kernel_arg("two words")),
            base().node("a", |n| n.root("/nonexistent")),
            base().node("a", |n| n.see("/nonexistent", "/x")),
            base().node("a", |n| n.see("/etc", "x")),
            base().node("a", one).wire("w", |w| w.port("b", "")),
            base().node("a", one).wire("w", |w| w.port("a", "nonsense")),
            base().node("a", one).wire("w", |w| w).wire("w", |w| w),
            base().node("a", one).wire("w", |w| w.mtu(10)),
            base().node("a", one).layer("/nonexistent"),
        ];
        for builder in refused {
            let text = format!("{builder:?}");
            assert_eq!(
                builder.start().unwrap_err().kind(),
                ErrorKind::Invalid,
                "{text}"
            );
        }
    }
}
