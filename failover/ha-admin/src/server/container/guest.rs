//! Adapts the files inside a new container.

use std::io::ErrorKind;
use std::path::Path;

use bounded_read::Limit;
use confined_fs::Dir;
use ha_container::{Archive, identity};
use ha_failover::Result;
use lxc_rs::ConfigFile;

use crate::base::error::{Context, failed};
use crate::model::blueprint::{
    ContainerNetwork, ContainerSource, CreateContainer, InterfaceAddress,
};

pub(super) const NO_INIT: &str = "the root file system must be at its top level; set `lxc.init.cmd` with --config to run another program";
const NETWORKD_DIR: &str = "etc/systemd/network";
const NETWORKD_FILE: &str = "00-eth0.network";

/// Whether the source has systemd. Of a template, and of a large compressed archive, that is a guess.
pub(super) fn has_systemd(new: &CreateContainer, archive: Option<&Archive>) -> bool {
    const PROGRAM: &str = "lib/systemd/systemd";
    const OTHERS: [&str; 7] = [
        "busybox",
        "alpine",
        "devuan",
        "voidlinux",
        "openwrt",
        "oci",
        "sshd",
    ];
    let found = match &new.source {
        ContainerSource::Template { name, arguments } => {
            !name.starts_with('/')
                && !arguments
                    .iter()
                    .chain([name])
                    .any(|word| OTHERS.iter().any(|other| word.ends_with(other)))
        }
        ContainerSource::Directory(path) => Dir::open(path).is_ok_and(|root| {
            root.inode(PROGRAM)
                .or_else(|_| root.inode(format!("usr/{PROGRAM}")))
                .is_ok()
        }),
        ContainerSource::Archive(_) => archive.is_some_and(Archive::may_have_systemd),
    };
    found && new.init_command().is_none()
}

pub(super) fn customize(root: &Dir, new: &CreateContainer, config: &ConfigFile) -> Result<()> {
    // /sbin is a link to one of the others on many systems.
    let is_link = root
        .inode("sbin")
        .is_ok_and(|sbin| sbin.metadata().is_symlink());
    let places = ["sbin/init", "usr/sbin/init", "usr/bin/init", "bin/init"];
    let has_init = places[..if is_link { 4 } else { 2 }]
        .iter()
        .any(|path| root.inode(path).is_ok());
    if !has_init && config.get("lxc.init.cmd").is_none() {
        return Err(failed(format!("{} has no /sbin/init", new.source)).remedy(NO_INIT));
    }
    adapt(root, new).context(format!("cannot adapt the files of container {}", new.name))
}

fn adapt(root: &Dir, new: &CreateContainer) -> ha_container::Result<()> {
    // A system that is imported under its own name stays the same one.
    if !matches!(new.source, ContainerSource::Template { .. })
        && !identity::is_named(root, &new.name)?
    {
        identity::renew_system(root, &new.name)?;
        if !identity::is_named(root, &new.name)? {
            write(root, "etc", "hostname", &format!("{}\n", new.name))?;
        }
    }
    match &new.network {
        Some(network) if !network.addresses.is_empty() => Ok(write(
            root,
            NETWORKD_DIR,
            NETWORKD_FILE,
            &networkd(network),
        )?),
        _ => Ok(()),
    }
}

/// Changes the addresses that [`customize`] has written for the original of a clone.
pub(super) fn replace_addresses<'a>(
    root: &Dir,
    replaced: impl Iterator<Item = &'a InterfaceAddress>,
    new: &InterfaceAddress,
) -> confined_fs::Result<()> {
    let Ok(file) = root.inode(Path::new(NETWORKD_DIR).join(NETWORKD_FILE)) else {
        return Ok(());
    };
    let Some(Ok(text)) = file.read(Limit::CONFIG.bytes())?.map(String::from_utf8) else {
        return Ok(());
    };
    let text = replaced.fold(text, |text, old| {
        text.replace(&format!("Address={old}\n"), &format!("Address={new}\n"))
    });
    let dir = root.dir(NETWORKD_DIR)?;
    dir.replace(NETWORKD_FILE, text.as_bytes(), 0o644, Some(file.owner()))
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

/// Skips a directory that is missing or behind a symbolic link.
fn write(root: &Dir, dir: &str, name: &str, text: &str) -> confined_fs::Result<()> {
    match root.dir(dir) {
        Err(error) if error.is_obstructed() || error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
        Ok(dir) => {
            // The files may have the host's IDs already.
            let owner = root.inode("etc")?.owner();
            dir.replace(name, text.as_bytes(), 0o644, Some(owner))
        }
    }
}
