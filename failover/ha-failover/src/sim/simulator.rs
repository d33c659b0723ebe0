//! A simulated cluster for the functions of [`operate`].

use std::sync::Arc;
use std::{io, thread};

use super::backend::{Machines, lock};
use crate::control::cluster::Cluster;
use crate::control::peer::transport::{Line, Peer};
use crate::operate;
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::placement::Placement;

/// An in-memory cluster on which the real [`operate`] functions run, without root.
///
/// The planner, executor and peer protocol are the production code. DRBD, mounts, containers, state
/// files and the fence device are simulated, and the host is left alone. Clones share their state.
///
/// The cluster is in manual mode: `[resource.automatic]` is ignored, and there are no preflight
/// checks. Calls that need a real node fail with [`ErrorKind::Usage`]: [`Cluster::node`],
/// `create_container`, `wait_sync`, `retry_boot`, `watch` and a forced shutdown. Time is simulated,
/// except that one half of a switchover waits in real time for the other.
///
/// # Examples
///
/// ```
/// use ha_failover::{Event, FailureKind, operate, sim::Simulator};
///
/// let sim = Simulator::example();
/// sim.with_model("r0", |r0| r0.fail_next("node2", "mount", FailureKind::Failed))?;
///
/// let report = operate::switch(&sim.cluster("node1")?, "r0", None, &mut |_: &Event| {})?;
/// assert!(matches!(report.outcome.failure(), Some(("mount", _))));
/// assert_eq!(sim.active_nodes("r0")?, ["node1"]);
/// assert!(sim.violations().is_empty());
/// # Ok::<(), ha_failover::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct Simulator {
    placement: Arc<Placement>,
    machines: Machines,
    /// Why the placement is invalid.
    invalid: Option<String>,
}

impl Simulator {
    /// Creates a healthy cluster in which each resource is active on its preferred node. If the placement fails
    /// [`Placement::validate`], there are no resources, and [`Simulator::cluster`] returns that error.
    #[must_use]
    pub fn new(mut placement: Placement) -> Self {
        let invalid = placement.validate().err().map(|error| error.to_string());
        if invalid.is_some() {
            placement.resources.clear();
        }
        // Cannot exist, so code that reads the path from the placement finds no real state.
        placement.local.state_dir = "/dev/null/simulated".into();
        for resource in &mut placement.resources {
            resource.automatic = None;
        }
        Simulator {
            machines: Machines::new(&placement.resources),
            placement: Arc::new(placement),
            invalid,
        }
    }

    /// Creates a two-node cluster with this placement:
    ///
    /// ```toml
    #[doc = include_str!("example.toml")]
    /// ```
    #[must_use]
    pub fn example() -> Self {
        Self::new(
            Placement::parse(include_str!("example.toml"), "example")
                .expect("the example is valid"),
        )
    }

    /// Returns the cluster as seen from `node`, with a simulated transport and fence device.
    /// A takeover uses that device even if the placement configures no fencing.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Usage`] if the placement has no such node; [`ErrorKind::Placement`] if it is invalid.
    pub fn cluster(&self, node: &str) -> Result<Cluster> {
        self.has_node(node)?;
        let simulator = self.clone();
        let mut cluster = Cluster::new((*self.placement).clone(), node)
            .with_fencer(self.machines.clone())
            .with_transport(move |node| SimulatedPeer {
                simulator: simulator.clone(),
                node: node.to_owned(),
            });
        cluster.machine = Arc::new(self.machines.clone());
        Ok(cluster)
    }

    #[cfg(test)]
    pub(crate) fn set_conditions(&self, node: &str, conditions: super::backend::Conditions) {
        lock(&self.machines.conditions).insert(node.to_owned(), conditions);
    }

    /// Cuts a node's power.
    ///
    /// # Errors
    ///
    /// As for [`Simulator::cluster`].
    pub fn power_off(&self, node: &str) -> Result<()> {
        self.has_node(node)?;
        self.machines.power_off(node);
        Ok(())
    }

    /// Powers a node on. Its resources stay down until [`operate::boot`] runs on it.
    ///
    /// # Errors
    ///
    /// As for [`Simulator::cluster`].
    pub fn power_on(&self, node: &str) -> Result<()> {
        self.has_node(node)?;
        self.machines
            .stores()
            .for_each(|mut store| store.model.power_on(node));
        Ok(())
    }

    /// Gives access to the model of a resource, to inject faults, write data or inspect it.
    /// The model is locked meanwhile, so `access` must not call the simulator or an operation.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::UnknownResource`].
    pub fn with_model<T>(
        &self,
        resource: &str,
        access: impl FnOnce(&mut super::Model) -> T,
    ) -> Result<T> {
        self.is_valid()?;
        Ok(access(&mut lock(self.machines.store(resource)?).model))
    }

    /// The nodes on which the resource is mounted and all its containers run.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::UnknownResource`].
    pub fn active_nodes(&self, resource: &str) -> Result<Vec<String>> {
        self.with_model(resource, |model| {
            model.serves().into_iter().map(str::to_owned).collect()
        })
    }

    /// Every time that two nodes were active at once or an acknowledged write was lost.
    #[must_use]
    pub fn violations(&self) -> Vec<String> {
        self.machines
            .stores()
            .flat_map(|store| store.model.violations().to_vec())
            .collect()
    }

    fn is_valid(&self) -> Result<()> {
        let invalid = self.invalid.as_ref();
        invalid.map_or(Ok(()), |why| Err(Error::new(ErrorKind::Placement, why)))
    }

    fn has_node(&self, node: &str) -> Result<()> {
        self.is_valid()?;
        self.placement.has_node(node)
    }
}

/// Serves the peer protocol on a thread, which exits when the connection is closed.
struct SimulatedPeer {
    simulator: Simulator,
    node: String,
}

impl Peer for SimulatedPeer {
    fn node(&self) -> &str {
        &self.node
    }

    fn connect(&self) -> Result<Line> {
        let error = |why: &str| Error::new(ErrorKind::Peer, format!("{}: {why}", self.node));
        if !self.simulator.machines.is_powered(&self.node) {
            return Err(error("powered off"));
        }
        let cluster = self.simulator.cluster(&self.node)?;
        let failed = |e: io::Error| error("cannot connect").caused_by(e);
        let (requests, to) = io::pipe().map_err(failed)?;
        let (from, replies) = io::pipe().map_err(failed)?;
        thread::Builder::new()
            .spawn(move || operate::serve_peer(&cluster, requests, replies))
            .map_err(failed)?;
        Ok(Line::new(from, to))
    }
}
