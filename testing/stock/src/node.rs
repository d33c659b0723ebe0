//! The names of the two nodes and the witness.

use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Node {
    One,
    Two,
}

impl Node {
    pub(crate) const BOTH: [Self; 2] = [Self::One, Self::Two];

    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::BOTH.into_iter().find(|node| node.name() == name)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::One => "node1",
            Self::Two => "node2",
        }
    }

    pub(crate) fn peer(self) -> Self {
        match self {
            Self::One => Self::Two,
            Self::Two => Self::One,
        }
    }
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Machine {
    Node(Node),
    /// Also the backup host. It runs the nodes' BMCs.
    Witness,
}

impl Machine {
    pub(crate) const ALL: [Self; 3] = [Self::Node(Node::One), Self::Node(Node::Two), Self::Witness];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Node(node) => node.name(),
            Self::Witness => "witness",
        }
    }

    /// Its position in [`Machine::ALL`].
    pub(crate) fn index(self) -> usize {
        match self {
            Self::Node(node) => node as usize,
            Self::Witness => 2,
        }
    }
}

impl From<Node> for Machine {
    fn from(node: Node) -> Self {
        Self::Node(node)
    }
}

impl fmt::Display for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
