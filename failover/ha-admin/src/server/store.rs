//! What a store holds, and this node's records of it.

use std::collections::BTreeMap;

use confined_fs::Dir;
use ha_container::subvolumes::remove_tree;
use ha_failover::Result;
use ha_failover::placement::is_plain_name;

use super::local::Local;
use crate::base::error::{Context, failed};
use crate::base::system;

/// The most files that a refusal names.
const MOST_NAMED: usize = 10;

/// Leaves out the project's hidden directory, and the snapshots of backups, which their target has too.
pub(super) fn contents(local: &Local, resource: &str) -> Result<Vec<String>> {
    let cluster = local.cluster()?;
    let store = cluster.placement().resource(resource)?;
    let own = [".ha-failover", "backups", ".backups"].map(|name| store.mount.join(name));
    let dirs = store
        .lxcpath
        .ancestors()
        .take_while(|dir| dir.starts_with(&store.mount));
    let listings = dirs.map(system::list).collect::<Result<Vec<_>>>()?;
    let files = listings
        .into_iter()
        .flatten()
        .filter(|path| !own.contains(path) && !store.lxcpath.starts_with(path));
    let snapshots = ha_node::node::snapshot_names(store)
        .into_iter()
        .map(|it| format!("the snapshot {it}"));
    let all = files
        .map(|path| node_ops::shown(&path).to_string())
        .chain(snapshots);
    Ok(all.take(MOST_NAMED).collect())
}

/// A later store of the same name must not inherit them.
pub(super) fn delete_records(local: &Local, resource: &str) -> Result<()> {
    let what = &format!("cannot delete the records of {resource}");
    if !is_plain_name(resource) {
        return Err(failed(what));
    }
    let state_dir = local.settings().state_dir;
    remove_tree(&Dir::open(state_dir).context(what)?, resource).context(what)
}

/// Describes the processes and mounts that would keep the store from being unmounted.
pub(super) fn holders(local: &Local, resource: &str) -> Result<Vec<String>> {
    let mut node = local.cluster()?.node(resource)?;
    node.ask_holders(true);
    Ok(node.facts()?.mount.holders)
}

pub(super) fn outgoing_moves(local: &Local, resource: &str) -> Result<BTreeMap<String, String>> {
    let cluster = local.cluster()?;
    let lxcpath = &cluster.placement().resource(resource)?.lxcpath;
    Ok(ha_container::migration::outgoing(lxcpath))
}
