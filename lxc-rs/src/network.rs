//! The host's network links that a container's interfaces are attached to.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::Path;

use crate::config_file::ConfigFile;
use crate::container::Container;
use crate::error::Result;

impl Container {
    /// The links other than [bridges](Container::bridges) that must exist on the host for a start: the parents of its
    /// `macvlan`, `ipvlan` and `vlan` interfaces, and its `phys` interfaces. The latter leave the host while it runs.
    ///
    /// # Errors
    ///
    /// As [`Container::config_text`].
    pub fn parent_links(&self) -> Result<BTreeSet<OsString>> {
        let items = ConfigFile::parse(&self.config_text()?).expanded(Path::new("/"));
        let keys = items.iter().filter(|item| item.key.starts_with("lxc.net."));
        let networks = keys.filter_map(|item| item.key.strip_suffix(".link"));
        let parent = |network: &str| {
            let item = |key| self.config_item(&format!("{network}.{key}")).ok().flatten();
            let kind = item("type")?;
            let has_parent = matches!(kind.to_str()?, "macvlan" | "ipvlan" | "vlan" | "phys");
            item("link").filter(|_| has_parent)
        };
        Ok(networks.filter_map(parent).collect())
    }
}
