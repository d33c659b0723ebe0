//! Checks a container's addresses at its start, for plans that were made before the store was mounted.

use std::collections::BTreeMap;
use std::sync::Arc;

use ha_container::Usage;
use lxc_rs::State;

use crate::node::Node;
use crate::node::step::{Performed, failed};

/// The store and the name of the container that has each address.
pub type AddressUsers = BTreeMap<String, (String, String)>;

impl Node {
    /// Makes the start of a container fail if one of its static addresses is among those of other stores, or belongs
    /// to one of this store that runs, or is before it in the placement and not kept stopped.
    pub fn refuse_addresses(&mut self, of_other_stores: AddressUsers) {
        self.foreign_addresses = Some(Arc::new(of_other_stores));
    }

    pub(super) fn require_free_addresses(&self, container: &str, usage: &Usage) -> Performed<()> {
        let Some(foreign) = &self.foreign_addresses else {
            return Ok(());
        };
        let addresses = usage.static_addresses();
        if addresses.is_empty() {
            return Ok(());
        }
        let mut users = AddressUsers::clone(foreign);
        let names = self.resource.containers.iter().map(|it| &it.name);
        let earlier = names.clone().take_while(|name| *name != container);
        let later = names.skip_while(|name| *name != container).skip(1);
        let runs = |name: &&String| {
            self.open_container(name)
                .is_ok_and(|it| matches!(it.state(), Ok(State::Running)))
        };
        let earlier = earlier.filter(|name| !self.kept_stopped(name));
        for name in earlier.chain(later.filter(runs)) {
            let usage = Usage::read(&self.resource.lxcpath.join(name));
            for address in usage.iter().flat_map(Usage::static_addresses) {
                users.insert(address, (self.resource.name.clone(), name.clone()));
            }
        }
        match addresses.iter().find_map(|it| users.get_key_value(it)) {
            Some((address, (store, name))) => Err(failed(format!(
                "container {container}: container {name} of {store} has its address, {address}"
            ))
            .remedy("change the address in the configuration of one of them")),
            None => Ok(()),
        }
    }
}
