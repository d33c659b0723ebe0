//! Adapts a saved configuration to the restored container.

use std::path::{Path, PathBuf};

use confined_fs::{Dir, Loss};
use ha_container::{Place, Role, Usage, exposure, identity, own_files};
use lxc_rs::{ConfigFile, ContainerName, LxcPath};
use node_ops::shown;

use super::isolate::isolate;
use crate::error::Result;
use crate::manifest::Manifest;
use crate::note::RestoreNote;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The container moves to the lxcpath.
    Keep,
    /// The same, in the place of the container of its name.
    Replace,
    /// Its parts move into the directory of the container of its name, whose other files stay.
    RollBack,
    /// The container runs in its staging directory, and reaches nothing outside it.
    Test,
    /// The container stays in its staging directory as it was saved, and files are copied from it.
    Read,
}

pub(super) struct ConfigRestore<'a> {
    /// The container's directory, in the staging directory.
    pub(super) home: &'a Dir,
    pub(super) lxcpath: &'a LxcPath,
    pub(super) original: &'a str,
    pub(super) name: &'a ContainerName,
    pub(super) manifest: &'a Manifest,
    pub(super) purpose: Purpose,
}

impl ConfigRestore<'_> {
    /// Writes the configuration and the files that were saved with it, and makes the root file system fit it. Adds remarks
    /// for the operator, and returns what had to be left out.
    pub(super) fn run(&self, config: &[u8], notes: &mut Vec<RestoreNote>) -> Result<Vec<Loss>> {
        // The directory where it will be started.
        let place = match self.purpose {
            Purpose::Test | Purpose::Read => self.home.path().to_owned(),
            Purpose::Keep | Purpose::Replace | Purpose::RollBack => {
                self.lxcpath.container_dir(self.name)
            }
        };
        let mut config = ConfigFile::parse(&self.manifest.relocation(&place).apply(config));
        identity::set_rootfs(&mut config, &place);
        let files = self.manifest.own_files(&place, notes);
        let (usage, mut lost) = own_files::install(
            self.home,
            (&place, self.manifest.home.path()),
            &config,
            &files,
        )?;
        let fixed = self
            .manifest
            .fixed_paths()
            .filter(|_| self.purpose != Purpose::Test && place != self.manifest.home.path());
        notes.extend(fixed.map(|path| RestoreNote::HardCodedPath(path.to_owned())));
        let rootfs = self.home.dir("rootfs")?;
        lost.extend(exposure::remove_devices(&rootfs, &usage)?);
        exposure::restrict(self.home, &usage)?;

        // The includes of its own directory cannot be read from their final place yet.
        let is_there = |path: &Path| match path.strip_prefix(&place) {
            Ok(own) => self.home.inode(own).is_ok(),
            Err(_) => path.is_file() || path.is_dir(),
        };
        let mut flat = ConfigFile::default();
        for setting in usage.settings() {
            if setting.key != "lxc.include" || !is_there(setting.value.as_ref()) {
                flat.append(&setting.key, &setting.value);
            }
        }
        let rejected = flat.check(self.lxcpath).into_iter();
        notes.extend(
            rejected.map(|wrong| {
                RestoreNote::InvalidConfig(format!("{} {}", wrong.key, wrong.problem))
            }),
        );

        if self.purpose == Purpose::Test {
            config = isolate(&flat, &usage, notes)?;
        } else if self.purpose != Purpose::Read && self.name.as_str() != self.original {
            self.rename(&mut config, &usage, notes)?;
            identity::renew_system(&rootfs, self.name.as_str())?;
        }
        self.home
            .replace("config", &config.to_bytes(), 0o600, None)?;
        Ok(lost)
    }

    /// For a copy under another name: changes what the original has too, or reports it.
    fn rename(
        &self,
        config: &mut ConfigFile,
        usage: &Usage,
        notes: &mut Vec<RestoreNote>,
    ) -> Result<()> {
        let renewed = identity::renew_config(config, usage, self.name.as_str())?;
        let mut addresses = Vec::new();
        for (number, part, value) in usage.networks() {
            if part == "type" && value == "phys" {
                let link = usage
                    .value(&format!("lxc.net.{number}.link"))
                    .unwrap_or_default();
                notes.push(RestoreNote::SharedInterface(shown(link).to_string()));
            } else if part == "ipv4.address" || part == "ipv6.address" {
                addresses.push(shown(value).to_string());
            }
        }
        notes.extend(
            renewed
                .mac_addresses
                .then_some(RestoreNote::NewMacAddresses),
        );
        notes.extend(renewed.veth_names.then_some(RestoreNote::NewVethNames));
        notes.extend((!addresses.is_empty()).then_some(RestoreNote::SharedAddresses(addresses)));
        notes.extend(renewed.autostart.then_some(RestoreNote::AutostartDisabled));
        let shared = shared_mounts(usage);
        notes.extend((!shared.is_empty()).then_some(RestoreNote::SharedMounts(shared)));
        Ok(())
    }
}

/// The host's data that it mounts, and the targets of network shares.
fn shared_mounts(usage: &Usage) -> Vec<PathBuf> {
    let paths = usage
        .paths()
        .iter()
        .filter(|used| matches!(used.role, Role::Mount { .. }));
    let paths = paths
        .filter(|used| usage.place(used) == Place::Elsewhere)
        .map(|used| &used.path);
    let shares = usage.mounts().iter().filter(|mount| mount.is_share());
    paths
        .chain(shares.map(|mount| &mount.target))
        .cloned()
        .collect()
}
