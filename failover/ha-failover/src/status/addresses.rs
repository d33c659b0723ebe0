//! Finds the addresses that several running containers have, in one store or in different ones.

use std::collections::{BTreeMap, BTreeSet};

use super::combine::NodeReport;
use super::overview::Overview;

/// The stores and names of the running containers that have each address.
#[derive(Default)]
pub(super) struct Addresses(BTreeMap<String, BTreeSet<(String, String)>>);

impl Addresses {
    pub(super) fn add(&mut self, store: &str, reports: &[NodeReport]) {
        let facts = reports.iter().filter_map(|report| report.facts.as_ref());
        for (name, container) in facts.flat_map(|it| &it.containers) {
            for address in container.addresses.iter().filter(|_| container.running()) {
                let users = self.0.entry(address.clone()).or_default();
                users.insert((store.to_owned(), name.clone()));
            }
        }
    }

    pub(super) fn report_duplicates(&self, overview: &mut Overview) {
        for (address, users) in self.0.iter().filter(|(_, users)| users.len() > 1) {
            if users.iter().any(|(store, _)| *store == overview.resource) {
                let names =
                    Vec::from_iter(users.iter().map(|(store, name)| format!("{store}/{name}")));
                overview.degrade(format!(
                    "containers {} have the same address, {address}; stop one with `failover stop-container`, and change its address",
                    names.join(" and ")
                ));
            }
        }
    }
}
