//! Adapts a saved configuration to the restored container.

use std::ffi::OsStr;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use bounded_read::Limit;
use lxc_rs::{ConfigFile, Container, ContainerName, LxcPath};
use node_ops::{files, shown};

use crate::error::Result;
use crate::manifest::Manifest;
use crate::mount::MountLine;
use crate::note::RestoreNote;
use crate::staging::StagingDir;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The container moves to the lxcpath.
    Keep,
    /// The container runs in its staging directory, without network or host data.
    Test,
}

pub(super) struct ConfigRestore<'a> {
    pub(super) staging: &'a StagingDir,
    pub(super) lxcpath: &'a LxcPath,
    pub(super) original: &'a str,
    pub(super) name: &'a ContainerName,
    pub(super) manifest: &'a Manifest,
    pub(super) purpose: Purpose,
}

impl ConfigRestore<'_> {
    /// Writes the configuration, and the files that were saved with it. Returns remarks for the operator.
    pub(super) fn run(&self, config: &[u8]) -> Result<Vec<RestoreNote>> {
        let home = self.staging.home();
        // The directory where it will be started: its final one, or the temporary one of a test.
        let final_dir = if self.purpose == Purpose::Test {
            home.clone()
        } else {
            self.lxcpath.container_dir(self.name)
        };
        let mut notes = self.manifest.write_files(&home, &final_dir)?;
        let mut config = ConfigFile::parse(&self.manifest.relocate(config, &final_dir));

        let rootfs = format!("btrfs:{}", final_dir.join("rootfs").display());
        override_key(&mut config, "lxc.rootfs.path", rootfs.as_ref());
        override_key(&mut config, "lxc.uts.name", self.name.as_str().as_ref());
        if self.purpose == Purpose::Test {
            // It must not answer for the original container.
            let nets: Vec<_> = config
                .items()
                .map(|item| item.key.to_owned())
                .filter(|key| key == "lxc.net" || key.starts_with("lxc.net."))
                .collect();
            for key in nets {
                config.remove(&key);
            }
            config.push("lxc.net", "");
            config.push("lxc.net.0.type", "empty");
            // Nor use the network of the host, or of another container.
            for which in ["keep", "clone", "share.net"] {
                override_key(&mut config, &format!("lxc.namespace.{which}"), "".as_ref());
            }
            override_key(&mut config, "lxc.start.auto", "0".as_ref());
        }
        let file = home.join("config");
        config.write(&file)?;
        config.restrict_dir(&home)?;
        let fixed = self
            .manifest
            .fixed_paths()
            .map(|path| RestoreNote::HardCodedPath(path.to_owned()));
        notes.extend(fixed);
        let lxcpath = LxcPath::new(self.staging.lxcpath())?;
        let opened = match Container::open(&lxcpath, self.name) {
            Ok(opened) => opened,
            Err(error) => {
                notes.push(RestoreNote::InvalidConfig(error.to_string()));
                return Ok(notes);
            }
        };
        if self.purpose == Purpose::Test {
            notes.extend(self.remove_host_mounts(&opened, &mut config)?);
        } else if self.name.as_str() != self.original {
            notes.extend(Self::avoid_conflicts(&opened, &mut config));
            notes.extend(self.shared_mounts(&opened, &final_dir));
        }
        config.write(&file)?;
        Ok(notes)
    }

    /// For the copy in a restore test: nothing of this host that belongs to the original is mounted into it.
    fn remove_host_mounts(
        &self,
        opened: &Container,
        config: &mut ConfigFile,
    ) -> Result<Option<RestoreNote>> {
        let home = self.staging.home();
        let rootfs = home.join("rootfs");
        let mut dropped = Vec::new();
        let mut keeps = |line: &[u8]| match MountLine::parse(line) {
            Some(mount) if mount.is_host_data(&home, &rootfs) || mount.is_missing(&home) => {
                dropped.push(mount.source().to_owned());
                false
            }
            _ => true,
        };
        let entries = opened.config_list("lxc.mount.entry").unwrap_or_default();
        let retained: Vec<_> = entries
            .iter()
            .filter(|entry| keeps(entry.as_bytes()))
            .collect();
        if retained.len() < entries.len() {
            config.remove("lxc.mount.entry");
            // Also those of included files.
            config.push("lxc.mount.entry", "");
            for entry in retained {
                config.push("lxc.mount.entry", entry);
            }
        }
        if let Some(fstab) = opened.config_item("lxc.mount.fstab").ok().flatten() {
            let text = bounded_read::read(&fstab, Limit::CONFIG).unwrap_or_default();
            let lines = text.split_inclusive(|byte| *byte == b'\n');
            let retained: Vec<u8> = lines
                .filter(|line| keeps(line))
                .flatten()
                .copied()
                .collect();
            let tried = home.join("fstab.tried");
            files::replace(&tried, &retained)?;
            config.remove("lxc.mount.fstab");
            config.push("lxc.mount.fstab", &tried);
        }
        Ok((!dropped.is_empty()).then_some(RestoreNote::MountsSkipped(dropped)))
    }

    /// For a copy under another name in the directory `final_dir`: its mounts from this host that belong to the original.
    fn shared_mounts(&self, opened: &Container, final_dir: &Path) -> Option<RestoreNote> {
        let mut lines = opened.config_list("lxc.mount.entry").unwrap_or_default();
        if let Some(fstab) = opened.config_item("lxc.mount.fstab").ok().flatten() {
            // It is not in its final directory yet.
            let fstab = match Path::new(&fstab).strip_prefix(final_dir) {
                Ok(inside) => self.staging.home().join(inside),
                Err(_) => fstab.into(),
            };
            let text = bounded_read::read(fstab, Limit::CONFIG).unwrap_or_default();
            let own = text.split(|byte| *byte == b'\n');
            lines.extend(own.map(|line| OsStr::from_bytes(line).to_owned()));
        }
        let mounts = lines
            .iter()
            .filter_map(|line| MountLine::parse(line.as_bytes()));
        let live = mounts.filter(|mount| mount.is_host_data(final_dir, &final_dir.join("rootfs")));
        let sources: Vec<_> = live.map(|mount| mount.source().to_owned()).collect();
        (!sources.is_empty()).then_some(RestoreNote::SharedMounts(sources))
    }

    /// For a copy under another name: removes the hardware address and the interface names of the original, and its
    /// start at boot.
    fn avoid_conflicts(opened: &Container, config: &mut ConfigFile) -> Vec<RestoreNote> {
        let mut notes = Vec::new();

        // `None` also if there is no such network.
        let value = |key: &str| opened.config_item(key).ok().flatten();
        let mut addresses = Vec::new();
        let (mut hardware, mut pairs) = (0, 0);
        // More than liblxc uses in practice; the numbers may have gaps.
        for number in 0..100 {
            let key = |what: &str| format!("lxc.net.{number}.{what}");
            let Some(kind) = value(&key("type")) else {
                continue;
            };
            if kind == "phys" {
                let link = value(&key("link")).unwrap_or_default();
                notes.push(RestoreNote::SharedInterface(shown(&link).to_string()));
            }
            if value(&key("hwaddr")).is_some() {
                override_key(config, &key("hwaddr"), random_mac().as_ref());
                hardware += 1;
            }
            if value(&key("veth.pair")).is_some() {
                override_key(config, &key("veth.pair"), random_veth_name().as_ref());
                pairs += 1;
            }
            for what in ["ipv4.address", "ipv6.address"] {
                let found = opened.config_list(&key(what)).unwrap_or_default();
                addresses.extend(found.iter().map(|address| shown(address).to_string()));
            }
        }
        if hardware > 0 {
            notes.push(RestoreNote::NewMacAddresses);
        }
        if pairs > 0 {
            notes.push(RestoreNote::NewVethNames);
        }
        if !addresses.is_empty() {
            notes.push(RestoreNote::SharedAddresses(addresses));
        }
        if value("lxc.start.auto").is_some_and(|auto| auto != "0") {
            override_key(config, "lxc.start.auto", "0".as_ref());
            notes.push(RestoreNote::AutostartDisabled);
        }
        notes
    }
}

/// Returns random bytes.
fn random() -> [u8; 8] {
    // Each new state gets random keys from the kernel.
    RandomState::new().build_hasher().finish().to_ne_bytes()
}

/// An address in the range that LXC uses.
fn random_mac() -> String {
    let [a, b, c, ..] = random();
    format!("00:16:3e:{a:02x}:{b:02x}:{c:02x}")
}

/// A name for an interface, of the kind that LXC makes.
fn random_veth_name() -> String {
    let [a, b, c, ..] = random();
    format!("veth{a:02x}{b:02x}{c:02x}")
}

/// Sets a key at the end of the file, where it also overrides included files.
fn override_key(config: &mut ConfigFile, key: &str, value: &OsStr) {
    config.remove(key);
    config.push(key, value);
}
