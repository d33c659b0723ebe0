//! Adapts the files inside a new container.

use std::fs;
use std::path::Path;

use ha_failover::Result;
use lxc_rs::ConfigFile;
use node_ops::files::Replacement;

use crate::blueprint::{ContainerNetwork, ContainerSource, CreateContainer};
use crate::error::{Context, failed};

pub(super) fn customize(root: &Path, new: &CreateContainer, config: &ConfigFile) -> Result<()> {
    let has_init = ["sbin/init", "usr/sbin/init"]
        .iter()
        .any(|path| root.join(path).symlink_metadata().is_ok());
    if !has_init && config.get("lxc.init.cmd").is_none() {
        return Err(failed(format!("{} has no /sbin/init", new.source))
            .remedy("the root file system must be at its top level; set `lxc.init.cmd` with --config to run another program"));
    }
    if !matches!(new.source, ContainerSource::Template { .. }) {
        write(&root.join("etc"), "hostname", &format!("{}\n", new.name))?;
    }
    match new
        .network
        .as_ref()
        .filter(|network| !network.addresses.is_empty())
    {
        Some(network) => write(
            &root.join("etc/systemd/network"),
            "00-eth0.network",
            &networkd(network),
        ),
        None => Ok(()),
    }
}

/// Images run systemd-networkd with DHCP, which would remove the addresses that LXC has set.
fn networkd(network: &ContainerNetwork) -> String {
    let mut text = String::from("[Match]\nName=eth0\n\n[Network]\n");
    text.extend(
        network
            .addresses
            .iter()
            .map(|address| format!("Address={address}\n")),
    );
    text.extend(
        network
            .gateways
            .iter()
            .map(|gateway| format!("\n[Route]\nGateway={gateway}\nGatewayOnLink=yes\n")),
    );
    text
}

/// Skips a directory that is missing or behind a symbolic link, which could lead to the host's files.
fn write(dir: &Path, name: &str, text: &str) -> Result<()> {
    if !dir.is_dir() || !dir.canonicalize().is_ok_and(|real| real == dir) {
        return Ok(());
    }
    let path = dir.join(name);
    let what = &format!("cannot write {}", path.display());
    if path.is_symlink() {
        fs::remove_file(&path).context(what)?;
    }
    let mut file = Replacement::of(&path).context(what)?.mode(0o644);
    file.write(text.as_bytes()).context(what)?;
    file.commit().context(what)
}
