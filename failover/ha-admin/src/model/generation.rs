//! The history of the applied configuration.

use serde::{Deserialize, Serialize};

/// A node that is further behind needs `apply --from`.
const KEPT_PARENTS: usize = 200;

/// One applied configuration. All nodes that took part in a change record the same.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Generation {
    pub(crate) number: u64,
    /// Tells apart the generations that two separated nodes have made from one parent.
    id: String,
    /// Its parent first, then older ones.
    parents: Vec<String>,
}

impl Generation {
    /// The successor of all of these.
    pub(crate) fn after<'a>(earlier: impl IntoIterator<Item = &'a Generation>, id: &str) -> Self {
        let mut earlier = Vec::from_iter(earlier);
        earlier.sort_by_key(|generation| std::cmp::Reverse(generation.number));
        let mut parents = Vec::new();
        for id in earlier
            .iter()
            .map(|g| &g.id)
            .chain(earlier.iter().flat_map(|g| &g.parents))
        {
            if parents.len() < KEPT_PARENTS && !parents.contains(id) {
                parents.push(id.clone());
            }
        }
        let number = earlier
            .first()
            .map_or(1, |newest| newest.number.saturating_add(1));
        Generation {
            number,
            id: id.to_owned(),
            parents,
        }
    }

    pub(crate) fn descends_from(&self, other: &Generation) -> bool {
        self.parents.contains(&other.id)
    }
}
