//! Fits the settings of an archive to this host.

use ha_container::export::Export;
use ha_container::{Archive, Usage};
use ha_failover::placement::MacAddress;
use ha_failover::{Cluster, Result};

use super::limits::is_supported;
use crate::base::error::Context;
use crate::model::blueprint::CreateContainer;

/// The settings in the archive of `new`, without those that would keep it from starting here or clash with another container.
pub(in crate::server) fn read(
    cluster: &Cluster,
    new: &CreateContainer,
    archive: Option<&Archive>,
) -> Result<Option<Export>> {
    let what = format!("cannot create container {} from {}", new.name, new.source);
    let export = archive.map(Archive::export).transpose().context(what)?;
    let Some(mut export) = export.flatten() else {
        return Ok(None);
    };
    for (key, value) in export.settings.extract_if(.., |(key, _)| {
        key.strip_prefix("lxc.cgroup2.")
            .is_some_and(|it| !is_supported(it))
    }) {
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
