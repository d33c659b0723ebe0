//! Fits the settings of an archive to this host.

use std::path::Path;

use bounded_read::Limit;
use ha_container::Usage;
use ha_container::export::Export;
use ha_failover::placement::MacAddress;
use ha_failover::{Cluster, Result};

use crate::base::error::Context;
use crate::model::blueprint::{ContainerSource, CreateContainer};

/// The settings in the archive of `new`, without those that would keep it from starting here or clash with another container.
pub(in crate::server) fn read(cluster: &Cluster, new: &CreateContainer) -> Result<Option<Export>> {
    let archive = match &new.source {
        ContainerSource::Archive(path) if path.is_file() => path,
        _ => return Ok(None),
    };
    let what = format!("cannot create container {} from {}", new.name, new.source);
    let Some(mut export) = Export::read(archive).context(what)? else {
        return Ok(None);
    };
    for (key, value) in export
        .settings
        .extract_if(.., |(key, _)| !is_supported(key))
    {
        export
            .ignored
            .push(format!("{key} = {value}, which this kernel lacks"));
    }
    if let Some(mac) = export.mac.map(MacAddress)
        && let Some(owner) = owner_of(mac, cluster, new)
    {
        export.ignored.push(format!(
            "the MAC address {mac}, which container {owner} has"
        ));
        export.mac = None;
    }
    Ok(Some(export))
}

/// liblxc fails the start if the file of a limit is missing.
fn is_supported(key: &str) -> bool {
    let Some(file) = key.strip_prefix("lxc.cgroup2.") else {
        return true;
    };
    let controllers =
        bounded_read::read_to_string("/sys/fs/cgroup/cgroup.controllers", Limit::KERNEL);
    let controller = file.split('.').next();
    let feature = match file {
        "memory.swap.max" => Some("/proc/swaps"),
        "cpu.max" => Some("/proc/sys/kernel/sched_cfs_bandwidth_slice_us"),
        _ => None,
    };
    controllers.is_ok_and(|all| all.split_whitespace().any(|it| Some(it) == controller))
        && feature.is_none_or(|path| Path::new(path).exists())
}

/// Another container of the stores on this node that has this address.
fn owner_of(mac: MacAddress, cluster: &Cluster, new: &CreateContainer) -> Option<String> {
    let mac = mac.to_string();
    cluster.placement().resources.iter().find_map(|resource| {
        let has_it = |name: &&String| {
            let usage = Usage::read(&resource.lxcpath.join(name));
            (&resource.name, *name) != (&new.resource, &new.name)
                && usage.is_ok_and(|it| {
                    it.networks()
                        .any(|(_, _, value)| value.eq_ignore_ascii_case(&mac))
                })
        };
        resource
            .containers
            .iter()
            .map(|it| &it.name)
            .find(has_it)
            .cloned()
    })
}
