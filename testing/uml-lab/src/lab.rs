//! A running lab.

use std::fs;
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, Mutex};

use crate::builder::LabBuilder;
use crate::cache::{Cache, RunDir, Slots, host_error};
use crate::embedded;
use crate::error::{Error, ErrorKind, Result};
use crate::inner::{Cable, Inner};
use crate::keeper::Keeper;
use crate::node::{Machine, Node, PortPlan};
use crate::parse::parse_address;
use crate::skip::{is_enabled, skip_unless_required};
use crate::software::Software;
use crate::switch::Switch;
use crate::timeline::{Journal, Timeline};
use crate::wire::Wire;

/// Lines of the timeline that a failed test prints.
const TIMELINE_LINES: usize = 100;

/// Nodes, their wires, and the switch between them.
///
/// Dropping it kills all nodes and deletes their files; during a panic, the end
/// of its [`Timeline`] is first printed to standard error. If this process is
/// killed, another process does the cleaning up.
#[must_use = "dropping this ends all nodes"]
#[derive(Debug)]
pub struct Lab {
    inner: Arc<Inner>,
}

impl Lab {
    /// Begins the description of a lab. Reads `LAB_KERNEL` and `LAB_MODULES` as
    /// defaults.
    pub fn builder() -> LabBuilder {
        LabBuilder::new()
    }

    fn start(builder: LabBuilder) -> Result<Self> {
        let journal = Arc::new(Journal::new());
        let cache = Cache::open(builder.cache_dir.as_deref())?;
        let software = Software::find(&builder, &cache)?;
        let limit = builder.node_limit.map_or_else(default_limit, Ok)?.max(1);
        let slots = Slots::take(&builder.name, builder.nodes.len(), limit)?;
        let RunDir {
            path: run_dir,
            lock,
        } = cache.run_dir(&builder.name)?;
        let program = run_dir.join("agent");
        let keeper = write_program(&program)
            .and_then(|()| Keeper::start(&program, &run_dir, lock.as_fd()))
            .inspect_err(|_| drop(fs::remove_dir_all(&run_dir)))?;
        // From here on the keeper cleans up, whatever happens.
        let plan = Plan::new(&builder)?;
        let switch = Switch::new(&plan.port_wires)?;
        let mut machines = Vec::new();
        for (n, (name, node)) in builder.nodes.iter().enumerate() {
            let dir = run_dir.join(name);
            let ports = plan.node_ports[n].clone();
            let machine = Machine::prepare(name, dir, node, ports, &software, &program, &journal)
                .map_err(|error| error.node(name))?;
            machines.push(Arc::new(machine));
        }
        let inner = Arc::new(Inner {
            machines,
            cables: plan.cables.into_iter().map(Arc::new).collect(),
            switch,
            journal,
            keeper,
            kernel: software.kernel,
            boot_deadline: builder.boot_deadline,
            next_boot: AtomicU32::new(1),
            closed: AtomicBool::new(false),
            threads: Mutex::default(),
            run_dir,
            log_dir: builder.log_dir,
            name: builder.name,
            held: Mutex::new(Some((lock, slots))),
        });
        let lab = Lab { inner };
        lab.start_threads()?;
        lab.boot_all().inspect_err(|_| lab.inner.save_logs())?;
        Ok(lab)
    }

    fn start_threads(&self) -> Result<()> {
        let inner = Arc::clone(&self.inner);
        self.inner.thread("switch", move || inner.switch.work())?;
        let inner = Arc::clone(&self.inner);
        self.inner.thread("keeper", move || {
            inner.keeper.listen(|boot, status| {
                for machine in &inner.machines {
                    machine.ended(&inner.switch, boot, status);
                }
            });
            for machine in &inner.machines {
                machine.lost(&inner.switch, "the keeper is gone");
            }
        })
    }

    fn boot_all(&self) -> Result<()> {
        let nodes: Vec<Node> = (0..self.inner.machines.len())
            .map(|n| self.node_at(n))
            .collect();
        for node in &nodes {
            node.begin_boot()?;
        }
        for node in &nodes {
            node.finish_boot()?;
        }
        Ok(())
    }

    pub(crate) fn find_node(&self, name: &str) -> Option<Node> {
        self.inner.find(name).map(|index| self.node_at(index))
    }

    pub(crate) fn find_wire(&self, name: &str) -> Option<Wire> {
        let mut cables = self.inner.cables.iter();
        let cable = cables.find(|cable| cable.name == name)?;
        Some(Wire::new(&self.inner, Arc::clone(cable)))
    }

    fn node_at(&self, index: usize) -> Node {
        Node::new(&self.inner, index)
    }

    /// Returns a handle to a node.
    ///
    /// # Panics
    ///
    /// If the lab has no node of this name.
    #[must_use]
    #[allow(
        clippy::panic,
        reason = "a name fixed in the caller's code, as with an index"
    )]
    pub fn node(&self, name: &str) -> Node {
        match self.find_node(name) {
            Some(node) => node,
            None => panic!("the lab has no node named {name:?}"),
        }
    }

    /// Returns handles to all nodes, in the order of their description.
    #[must_use]
    pub fn nodes(&self) -> Vec<Node> {
        (0..self.inner.machines.len())
            .map(|n| self.node_at(n))
            .collect()
    }

    /// Returns a handle to a wire.
    ///
    /// # Panics
    ///
    /// If the lab has no wire of this name.
    #[must_use]
    #[allow(
        clippy::panic,
        reason = "a name fixed in the caller's code, as with an index"
    )]
    pub fn wire(&self, name: &str) -> Wire {
        match self.find_wire(name) {
            Some(wire) => wire,
            None => panic!("the lab has no wire named {name:?}"),
        }
    }

    /// Adds a line to the timeline.
    pub fn note(&self, text: impl Into<String>) {
        self.inner.journal.note("lab", text);
    }

    /// Returns the events so far, and the consoles of all nodes.
    #[must_use]
    pub fn timeline(&self) -> Timeline {
        self.inner.timeline()
    }

    /// Returns the directory of this run; it is deleted with the lab.
    #[must_use]
    pub fn run_dir(&self) -> &Path {
        &self.inner.run_dir
    }
}

impl LabBuilder {
    /// Boots all nodes at the same time; returns when all accept programs.
    ///
    /// Prints a message to standard error before it downloads packages, and
    /// when it waits for other labs.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Invalid`] for an invalid description,
    /// [`ErrorKind::Missing`] if this machine lacks something that a lab needs,
    /// [`ErrorKind::Boot`] if a node does not start (with its last console
    /// lines), [`ErrorKind::Host`] if the host refuses an operation. Nothing is
    /// left behind.
    ///
    /// # Privileges
    ///
    /// None. As root, the kernels run without capabilities in a mount namespace
    /// where only their own directory is writable; that needs CAP_SYS_ADMIN.
    pub fn start(mut self) -> Result<Lab> {
        self.give_roots()?;
        self.validate()?;
        Lab::start(self)
    }

    /// Starts the lab for a test. Reports a [skip](crate::skip()) and returns `None`
    /// if this machine lacks something that a lab needs, or if the environment has
    /// `LAB_DISABLED=1`.
    ///
    /// # Panics
    ///
    /// Panics on any other error, and instead of skipping if
    /// `LAB_REQUIRED=1`.
    #[must_use]
    pub fn start_for_test(self) -> Option<Lab> {
        if is_enabled("LAB_DISABLED") {
            skip_unless_required("needs nodes, and LAB_DISABLED=1");
            return None;
        }
        match self.start() {
            Ok(lab) => Some(lab),
            Err(error) if error.kind() == ErrorKind::Missing => {
                skip_unless_required(format_args!("no lab: {error}"));
                None
            }
            #[allow(clippy::panic, reason = "the documented way to fail a test")]
            Err(error) => panic!("start the lab: {error}"),
        }
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- the end of the lab's time line, in seconds:");
            eprint!("{}", self.timeline().tail(TIMELINE_LINES));
        }
        if std::thread::panicking() || is_enabled("LAB_LOG_ALWAYS") {
            self.inner.save_logs();
        }
        self.inner.shut_down();
    }
}

fn default_limit() -> Result<usize> {
    let Ok(text) = std::env::var("LAB_NODES") else {
        return Ok(std::thread::available_parallelism().map_or(4, |n| n.get() * 4));
    };
    text.parse().map_err(|_| {
        Error::new(ErrorKind::Invalid, "LAB_NODES").detail(format!(
            "{text:?} is no number; it says how many nodes may run at once"
        ))
    })
}

fn write_program(path: &Path) -> Result<()> {
    fs::write(path, embedded::PROGRAM)
        .and_then(|()| fs::set_permissions(path, fs::Permissions::from_mode(0o755)))
        .map_err(|error| host_error(format!("write {}", path.display()), error))
}

/// The ports of each node and wire.
struct Plan {
    /// The wire of each port of the switch.
    port_wires: Vec<usize>,
    /// The ports of each node, in the order of its interfaces.
    node_ports: Vec<Vec<PortPlan>>,
    cables: Vec<Cable>,
}

impl Plan {
    fn new(builder: &LabBuilder) -> Result<Self> {
        let mut plan = Plan {
            port_wires: Vec::new(),
            node_ports: vec![Vec::new(); builder.nodes.len()],
            cables: Vec::new(),
        };
        for (wire, (name, description)) in builder.wires.iter().enumerate() {
            let mut cable = Cable {
                name: name.clone(),
                ports: Vec::new(),
            };
            for (node, address) in &description.ports {
                let Some(index) = builder.nodes.iter().position(|(known, _)| known == node) else {
                    continue; // checked by the builder
                };
                let port = plan.port_wires.len();
                plan.port_wires.push(wire);
                cable.ports.push((node.clone(), port));
                let number = u16::try_from(port).unwrap_or(u16::MAX).to_be_bytes();
                let wire = u8::try_from(wire).unwrap_or(u8::MAX);
                plan.node_ports[index].push(PortPlan {
                    port,
                    // 52:54:00 is the usual prefix of virtual machines.
                    mac: [0x52, 0x54, 0, wire, number[0], number[1]],
                    address: parse_address(address)?,
                    mtu: description.mtu,
                });
            }
            plan.cables.push(cable);
        }
        Ok(plan)
    }
}
