//! Reads the addresses of a container, and gives its clone others.

use std::path::Path;

use confined_fs::Dir;
use ha_container::{Usage, identity};
use ha_failover::{Cluster, Result};
use lxc_rs::ConfigFile;

use super::guest;
use crate::base::error::{Context, failed};
use crate::model::blueprint::{ContainerNetwork, InterfaceAddress};
use crate::protocol::call::InspectClone;

const ADDRESS_KEYS: [&str; 2] = ["lxc.net.0.ipv4.address", "lxc.net.0.ipv6.address"];

/// Fails unless the original exists and the name is free.
pub(crate) fn inspect_clone(cluster: &Cluster, call: &InspectClone) -> Result<ContainerNetwork> {
    let (resource, name) = (&call.resource, &call.name);
    let lxcpath = &cluster.placement().resource(resource)?.lxcpath;
    if Dir::open(lxcpath).is_ok_and(|dir| dir.inode(name).is_ok()) {
        return Err(failed(format!("container {name} already exists")).remedy(format!(
            "choose another name; if an interrupted clone has left it, run `failover remove-container {resource} {name} --erase \"WHO: WHY\"`"
        )));
    }
    let usage = Usage::read(&lxcpath.join(&call.container))
        .context(format!("cannot read container {}", call.container))?;
    let bridge = usage.value("lxc.net.0.link").and_then(|it| it.to_str());
    Ok(ContainerNetwork {
        bridge: bridge.map(str::to_owned),
        addresses: static_addresses(&usage),
        ..ContainerNetwork::default()
    })
}

fn static_addresses(usage: &Usage) -> Vec<InterfaceAddress> {
    let values = ADDRESS_KEYS.iter().flat_map(|key| usage.values(key));
    // A broadcast address may follow.
    let parsed = values.filter_map(|it| it.to_str()?.split_whitespace().next()?.parse().ok());
    parsed.collect()
}

/// Gives the first interface this MAC address and these static addresses. Returns those that it no longer has.
pub(crate) fn readdress(home: &Path, network: &ContainerNetwork) -> Result<Vec<InterfaceAddress>> {
    let (what, file) = (
        "cannot change the address of the clone",
        home.join("config"),
    );
    let mut config = ConfigFile::read(&file).context(what)?;
    let mut replaced = static_addresses(&Usage::of(home, &config));
    let added = Vec::from_iter(network.addresses.iter().filter(|it| !replaced.contains(it)));
    replaced.retain(|it| !network.addresses.contains(it));
    let key_of = |address: &InterfaceAddress| ADDRESS_KEYS[usize::from(address.ip.is_ipv6())];
    for address in &replaced {
        config.remove(key_of(address));
    }
    let kept = static_addresses(&Usage::of(home, &config));
    if replaced.iter().any(|it| kept.contains(it)) {
        return Err(failed(format!("{what}: an included file sets it"))
            .remedy("remove the clone, and move that line into the original's own configuration"));
    }
    for address in network.addresses.iter().filter(|it| !kept.contains(it)) {
        config.append(key_of(address), address.to_string());
    }
    if let Some(mac) = network.mac {
        identity::set(&mut config, "lxc.net.0.hwaddr", mac.to_string());
    }
    let root = Dir::open(home).and_then(|it| it.dir("rootfs"));
    let root = root.context(what)?;
    for new in added {
        let former = replaced.iter().filter(|it| key_of(it) == key_of(new));
        guest::replace_addresses(&root, former, new).context(what)?;
    }
    config.write(&file).context(what)?;
    Ok(replaced)
}
