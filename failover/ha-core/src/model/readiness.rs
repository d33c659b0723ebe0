//! The readiness table: what each finding about a node blocks.
//!
//! The checks that need only the configuration are here. Those that examine a host are in
//! `preflight`, and those that need DRBD's state in the planner. `status`, `why`, `doctor`,
//! `drill`, the planners and the agent all ask [`Rule::of`] what a finding means for them.

mod configuration;

use std::fmt;

use crate::base::finding::{Code, Finding};

pub use configuration::missing_container;
pub use configuration::{addresses, bridges, drbd_conf, nested_stores, placed_bridges};

/// What a finding keeps a node from doing. Each level includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Blocks {
    /// It only degrades the status.
    Nothing,
    /// A planned switchover: the service would start, but be unprotected.
    Switchover,
    /// A failover to the node.
    Failover,
    /// The start of a container. A failover starts the others.
    Container,
    /// Any start of the store.
    Start,
}

/// The subjects of the preflight checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckKind {
    /// The peers' fence devices respond.
    FenceDevice,
    /// The host provides the bridges, paths and devices that the containers need.
    Requirements,
    /// liblxc accepts the containers' configurations.
    ContainerConfig,
    /// The store can be mounted.
    Mount,
    /// The state directory is writable.
    StateDirectory,
    /// The resource comes up at boot, DRBD can reconnect, and an agent uses the current placement.
    NodeConfig,
}

impl CheckKind {
    /// All checks, in the order of `View::checklist`.
    pub const ALL: &[Self] = &[
        Self::FenceDevice,
        Self::Requirements,
        Self::ContainerConfig,
        Self::Mount,
        Self::StateDirectory,
        Self::NodeConfig,
    ];
}

impl fmt::Display for CheckKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::FenceDevice => "fence device",
            Self::Requirements => "container requirements",
            Self::ContainerConfig => "container configuration",
            Self::Mount => "mount",
            Self::StateDirectory => "state directory",
            Self::NodeConfig => "node configuration",
        })
    }
}

/// A row of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rule {
    /// The code of the check's findings.
    pub code: Code,
    /// What they block.
    pub blocks: Blocks,
    /// Their line in a node's checklist.
    pub kind: CheckKind,
    /// The code under which `doctor` reports the same fault with a file position.
    pub in_files: Option<&'static str>,
}

macro_rules! table {
    ($($code:ident $blocks:ident $kind:ident $($in_files:literal)?,)*) => {
        &[$(Rule {
            code: Code::$code,
            blocks: Blocks::$blocks,
            kind: CheckKind::$kind,
            in_files: [$(Some($in_files),)? None][0],
        }),*]
    };
}

/// The table, the most serious findings first.
#[rustfmt::skip]
pub const TABLE: &[Rule] = table! {
    AgentPlacementStale            Start      NodeConfig,
    CannotBeRead                   Start      Requirements,
    ClientNetworkDown              Start      Requirements,
    DiskDataMismatch               Start      Mount,
    DrbdConfNoResource             Start      NodeConfig,
    DrbdConfNoSuchNode             Start      NodeConfig      "unknown-node",
    DrbdConfPromotes               Start      NodeConfig      "become-primary-on",
    DrbdConfUnusable               Start      NodeConfig,
    MountOptionRejected            Start      Mount,
    MountPointMissing              Start      Mount,
    MountPointNotEmpty             Start      Mount,
    MountPointOccupied             Start      Mount,
    PlacementDisagreesWithDrbdConf Start      NodeConfig,
    StateDirUnusable               Start      StateDirectory,
    StoreCopyMounted               Start      Mount,
    BridgeMissing                  Container  Requirements    "missing-bridge",
    ContainerConfig                Container  ContainerConfig,
    ContainerMissing               Container  ContainerConfig,
    RequirementMissing             Container  Requirements,
    AgentRefuses                   Failover   NodeConfig,
    DataMayBeStale                 Failover   Mount,
    FenceDeviceUnusable            Failover   FenceDevice,
    FreshnessNotProved             Failover   NodeConfig,
    NoQuorum                       Failover   NodeConfig,
    MountOutsideStore              Switchover ContainerConfig,
    NotAtBoot                      Switchover NodeConfig,
    SharedSecretDiffers            Switchover NodeConfig,
    AgentWarns                     Nothing    NodeConfig,
    ContainerAutostart             Nothing    ContainerConfig "autostart",
    DiskUnusable                   Nothing    NodeConfig,
    NodeBehind                     Nothing    NodeConfig,
    QuotaFull                      Nothing    ContainerConfig,
    QuotaNotCounted                Nothing    ContainerConfig,
};

impl Rule {
    /// The rule of a code. One that the table lacks blocks a planned switchover.
    #[must_use]
    pub fn of(code: Code) -> Self {
        let listed = TABLE.iter().find(|rule| rule.code == code).copied();
        listed.unwrap_or(Rule {
            code,
            blocks: Blocks::Switchover,
            kind: CheckKind::Requirements,
            in_files: None,
        })
    }
}

impl Finding {
    /// What this finding about a node blocks.
    #[must_use]
    pub fn blocks(&self) -> Blocks {
        Rule::of(self.code).blocks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_readiness_code_has_one_rule_and_a_row_in_the_manual() {
        let manual = include_str!("../../../../docs/operations/preflight.md");
        for rule in TABLE {
            assert_eq!(Rule::of(rule.code), *rule);
            let level = format!("| {:?} |", rule.blocks).to_lowercase();
            let row = manual.lines().find(|line| line.starts_with(&level));
            let code = format!("`{}`", rule.code);
            assert!(row.is_some_and(|row| row.contains(&code)), "{rule:?}");
        }
    }
}
