//! Identifies the nodes of a resource: by index and as sets in the protocol, and by name in an
//! engine.

use std::fmt;

use crate::error::{Error, ErrorKind, Result};

/// A node that has a replica: its index in [`Members`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Node(u8);

impl Node {
    /// The maximum number of nodes that DRBD connects.
    pub const MOST: usize = 32;

    /// The node with this index, or `None` if the index is [`Node::MOST`] or more.
    #[must_use]
    pub const fn new(index: u8) -> Option<Self> {
        if (index as usize) < Self::MOST {
            Some(Node(index))
        } else {
            None
        }
    }

    /// The zero-based index of the node.
    #[must_use]
    pub const fn place(self) -> u8 {
        self.0
    }
}

/// A set of nodes.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Nodes(u32);

impl Nodes {
    /// The empty set of nodes.
    pub const NONE: Nodes = Nodes(0);

    /// The set that contains only `node`.
    #[must_use]
    pub const fn only(node: Node) -> Self {
        Nodes(1 << node.0)
    }

    /// Whether the set contains `node`.
    #[must_use]
    pub const fn contains(self, node: Node) -> bool {
        self.0 & (1 << node.0) != 0
    }

    /// Whether the set is empty.
    #[must_use]
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Whether this is a subset of `other`.
    #[must_use]
    pub const fn is_within(self, other: Nodes) -> bool {
        self.0 & !other.0 == 0
    }

    /// The union with `other`.
    #[must_use]
    pub const fn and(self, other: Nodes) -> Self {
        Nodes(self.0 | other.0)
    }

    /// The set with `node` added.
    #[must_use]
    pub const fn with(self, node: Node) -> Self {
        self.and(Nodes::only(node))
    }

    /// The nodes of this set that are not in `other`.
    #[must_use]
    pub const fn but(self, other: Nodes) -> Self {
        Nodes(self.0 & !other.0)
    }

    /// The set with `node` removed.
    #[must_use]
    pub const fn without(self, node: Node) -> Self {
        self.but(Nodes::only(node))
    }

    /// The nodes that are in both sets.
    #[must_use]
    pub const fn among(self, other: Nodes) -> Self {
        Nodes(self.0 & other.0)
    }

    /// Iterates over the nodes in index order.
    pub fn iter(self) -> impl Iterator<Item = Node> {
        let mut remaining_bits = self.0;
        std::iter::from_fn(move || {
            let index = u8::try_from(remaining_bits.trailing_zeros()).ok()?;
            remaining_bits &= remaining_bits.checked_sub(1)?;
            Some(Node(index))
        })
    }
}

impl FromIterator<Node> for Nodes {
    fn from_iter<I: IntoIterator<Item = Node>>(nodes: I) -> Self {
        nodes.into_iter().fold(Nodes::NONE, Nodes::with)
    }
}

impl fmt::Debug for Nodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter().map(Node::place)).finish()
    }
}

/// The names of the nodes that have a replica.
///
/// Engines store names, never numbers: two nodes with different placements may number the nodes
/// differently, and an unknown name is then an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Members(Vec<String>);

impl Members {
    /// Creates the members from their names, which may be in any order.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Config`] for no names, more than [`Node::MOST`], a repeated name, or a name
    /// that is empty or has characters other than letters, digits, `.`, `-` and `_`.
    pub fn new<S: Into<String>>(names: impl IntoIterator<Item = S>) -> Result<Self> {
        let mut names: Vec<String> = names.into_iter().map(Into::into).collect();
        names.sort_unstable();
        let config_error =
            |why: String| Err(Error::new(ErrorKind::Config, "nodes of the resource", why));
        if let Some(name) = names.iter().find(|name| !is_valid_name(name)) {
            return config_error(format!("{name:?} is not a valid node name"));
        }
        if let Some(pair) = names.windows(2).find(|pair| pair[0] == pair[1]) {
            return config_error(format!("{} is named twice", pair[0]));
        }
        if names.is_empty() || names.len() > Node::MOST {
            return config_error(format!(
                "found {} names, expected 1 to {}",
                names.len(),
                Node::MOST
            ));
        }
        Ok(Members(names))
    }

    /// The node that has this name, if it is a member.
    #[must_use]
    pub fn node(&self, name: &str) -> Option<Node> {
        let index = self.0.iter().position(|member| member == name)?;
        Node::new(u8::try_from(index).ok()?)
    }

    /// The name of `node`; `None` if it is not a member.
    #[must_use]
    pub fn name(&self, node: Node) -> Option<&str> {
        self.0.get(usize::from(node.0)).map(String::as_str)
    }

    /// The set of all members.
    #[must_use]
    pub fn all(&self) -> Nodes {
        (0..Node::MOST as u8).map(Node).take(self.0.len()).collect()
    }
}

/// Whether `name` is valid for a node or a resource. The characters are restricted because names
/// become part of etcd keys.
pub(crate) fn is_valid_name(name: &str) -> bool {
    let is_allowed_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    !name.is_empty() && name.chars().all(is_allowed_char)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn node_set_adds_removes_and_lists_up_to_32_nodes() {
        let [a, b, last] = [0, 1, 31].map(|place| Node::new(place).unwrap());
        assert_eq!(Node::new(32), None);
        let both = Nodes::only(a).with(last);
        assert!(both.contains(last) && !both.contains(b));
        assert_eq!(both.iter().collect::<Vec<_>>(), [a, last]);
        assert_eq!(both.without(a), Nodes::only(last));
        assert!(Nodes::NONE.is_within(both) && !both.is_within(Nodes::only(a)));
        assert_eq!(format!("{both:?}"), "{0, 31}");
    }

    #[test]
    fn members_are_numbered_independently_of_the_order_of_their_names() {
        let members = Members::new(["node2", "node1"]).unwrap();
        assert_eq!(members, Members::new(["node1", "node2"]).unwrap());
        let node = members.node("node2").unwrap();
        assert_eq!((node.place(), members.name(node)), (1, Some("node2")));
        assert_eq!(members.node("node3"), None);
        assert_eq!(members.all().iter().count(), 2);
        for wrong in [&["a", "a"][..], &[], &["a/b"], &[""]] {
            let error = Members::new(wrong.iter().copied()).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Config, "{error}");
        }
        assert!(Members::new((0..33).map(|n| format!("n{n}"))).is_err());
    }
}
