//! The causes for which a store moves to another node.

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Cause {
    pub(crate) kind: CauseKind,
    pub(crate) text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CauseKind {
    /// An operator has asked for the move, or the agent is stopping.
    Requested,
    Failback,
    /// A container has exhausted its restarts.
    Container,
    /// The local disk has failed or is detached, so the store runs on a peer's disk.
    Disk,
    Network,
    ReadOnly,
    /// A container or the store can be neither started nor stopped.
    Stuck,
}

impl Cause {
    pub(crate) fn new(kind: CauseKind, text: impl Into<String>) -> Self {
        Cause {
            kind,
            text: text.into(),
        }
    }

    /// The reason for the operation journal and for notifications. `node` is the node that the
    /// store leaves.
    pub(crate) fn reason(&self, node: &str) -> String {
        format!("{node}: {}", self.text)
    }
}

impl CauseKind {
    pub(crate) fn is_fault(self) -> bool {
        !matches!(self, Self::Requested | Self::Failback)
    }

    /// Whether clients already have no service, so that a forced stop does no further harm.
    pub(crate) fn is_outage(self) -> bool {
        matches!(self, Self::Network | Self::ReadOnly | Self::Stuck)
    }

    /// Whether the move must avoid nodes on which a container has exhausted its restarts.
    pub(crate) fn avoids_failed_nodes(self) -> bool {
        matches!(self, Self::Container | Self::Failback)
    }
}
