//! What a fence method can do, as far as the placement tells.

use std::path::Path;
use std::time::Duration;

use super::{DEFAULT_FENCE_DEADLINE, Fence};
use crate::base::finding::{Code, Finding};
use crate::secret;

/// Replaces the default deadline for the agents of cloud providers.
const CLOUD_DEADLINE: Duration = Duration::from_secs(180);

/// Their `off` cuts storage or a switch port, or does nothing. The node keeps running.
const NOT_POWER: &str = "fence_brocade fence_cisco_mds fence_dummy fence_heuristics_ping fence_ifmib fence_kdump \
                         fence_mpath fence_sanbox2 fence_scsi fence_aws_vpc_net";

/// They wait for a minute or more themselves.
const CLOUDS: &str = "fence_aliyun fence_aws fence_azure_arm fence_gce fence_ibm_powervs fence_ibm_vpc fence_openstack";

/// What a fence device is asked to do.
#[derive(Clone, Copy, Debug)]
pub enum FenceAction {
    /// Read the power state.
    Status,
    /// Switch the node off.
    Off,
    /// Switch the node on.
    On,
}

impl FenceAction {
    /// The name by which a fence agent knows it.
    pub fn name(self) -> &'static str {
        self.choose("status", "off", "on")
    }

    /// Returns the argument that belongs to this action.
    pub fn choose<T>(self, status: T, off: T, on: T) -> T {
        match self {
            FenceAction::Status => status,
            FenceAction::Off => off,
            FenceAction::On => on,
        }
    }
}

impl Fence {
    /// Describes the command that reads the power state of `node`, without secrets; `None` if there
    /// is none.
    #[must_use]
    pub fn status_command(&self, node: &str) -> Option<String> {
        self.describe(FenceAction::Status, node)
    }

    /// Describes the command that powers `node` off, without secrets; `None` if there is none.
    #[must_use]
    pub fn off_command(&self, node: &str) -> Option<String> {
        self.describe(FenceAction::Off, node)
    }

    /// Whether powering a node on works with this method.
    #[must_use]
    pub fn can_power_on(&self) -> bool {
        match self {
            Fence::Operator => false,
            Fence::Agent { .. } => true,
            Fence::Command { on, .. } => !on.is_empty(),
        }
    }

    /// Lists the programs that this method runs.
    #[must_use]
    pub fn programs(&self) -> Vec<&Path> {
        let mut programs: Vec<_> = match self {
            Fence::Operator => Vec::new(),
            Fence::Agent { nodes, .. } => nodes.values().map(|d| d.agent.as_path()).collect(),
            Fence::Command {
                status, off, on, ..
            } => [status, off, on]
                .into_iter()
                .filter_map(|command| command.first())
                .map(Path::new)
                .collect(),
        };
        programs.sort_unstable();
        programs.dedup();
        programs
    }

    /// Returns the longest time that fencing a node can take: `off`, and two `status` queries with
    /// their cross-checks.
    #[must_use]
    pub fn longest(&self) -> Duration {
        self.deadline().saturating_mul(5)
    }

    /// The time limit of one call of the fence program.
    pub fn deadline(&self) -> Duration {
        match self {
            Fence::Operator => Duration::ZERO,
            Fence::Agent { nodes, deadline }
                if *deadline == DEFAULT_FENCE_DEADLINE
                    && nodes.values().any(|d| is_cloud(&d.agent)) =>
            {
                CLOUD_DEADLINE
            }
            Fence::Command { deadline, .. } | Fence::Agent { deadline, .. } => *deadline,
        }
    }

    /// The programs whose "off" does not prove that a node has stopped.
    pub fn not_by_power(&self) -> Vec<Finding> {
        let programs = self.programs().into_iter().filter(|p| leaves_power_on(p));
        let finding = |program: &Path| {
            Finding::error(
                Code::FenceDeviceUnusable,
                program.display().to_string(),
                "it does not cut the power, so a fenced node would keep running its containers",
                "use the agent of a BMC, PDU, hypervisor or cloud in [resource.fence]",
            )
        };
        programs.map(finding).collect()
    }

    /// Describes the command for `action` on `node`, without secrets; `None` if there is none.
    pub fn describe(&self, action: FenceAction, node: &str) -> Option<String> {
        match self {
            Fence::Operator => None,
            Fence::Agent { nodes, .. } => {
                let programs = nodes
                    .get(node)
                    .map_or_else(|| self.programs(), |d| vec![&d.agent]);
                let programs: Vec<_> = programs.iter().map(|p| p.to_string_lossy()).collect();
                Some(format!(
                    "{} {} {node}",
                    programs.join(" or "),
                    action.name()
                ))
            }
            Fence::Command {
                status, off, on, ..
            } => Some(secret::command_line(action.choose(status, off, on)).replace("{node}", node)),
        }
    }
}

fn is_among(program: &Path, names: &str) -> bool {
    program
        .file_name()
        .is_some_and(|name| names.split(' ').any(|known| name == known))
}

fn leaves_power_on(program: &Path) -> bool {
    is_among(program, NOT_POWER)
}

fn is_cloud(program: &Path) -> bool {
    is_among(program, CLOUDS)
}
