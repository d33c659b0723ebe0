//! Who else uses a container's data.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use bounded_read::Limit;
use btrfs_ops::MountedAt;
use confined_fs::Dir;
use node_ops::holders::{self, By, Holder};
use node_ops::paths::{resolve, resolve_where};
use node_ops::{mounts, shown};

use crate::error::Result;
use crate::usage::{Usage, Used};
pub use node_ops::DataUser as User;

/// The lxcpath of containers that run outside the stores.
pub const HOST_LXCPATH: &str = "/var/lib/lxc";

/// Whether the container whose data is examined may be running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// The mounts of unknown containers are taken for its own.
    MayRun,
    /// Every mount is that of another user.
    Stopped,
}

/// The containers around one container.
#[derive(Debug, Default)]
pub struct Neighbours {
    /// The name of that container, which one in another lxcpath may have too.
    own: OsString,
    all: Vec<(String, Usage)>,
}

impl Neighbours {
    /// Reads the containers in `lxcpaths`. One whose configuration cannot be read cannot start either, and is left out.
    pub fn all(lxcpaths: impl IntoIterator<Item = impl AsRef<Path>>) -> Self {
        let (mut found, mut seen) = (Self::default(), BTreeSet::new());
        for lxcpath in lxcpaths {
            for name in lxc_rs::layout::containers(lxcpath.as_ref()).unwrap_or_default() {
                let home = resolve(&lxcpath.as_ref().join(&name));
                if seen.insert(home.clone()) {
                    found
                        .all
                        .extend(Usage::read(&home).map(|usage| (name, usage)));
                }
            }
        }
        found
    }

    /// Like [`all`](Self::all), except for the container in the directory `home`, and with its clones elsewhere.
    pub fn read(home: &Path, lxcpaths: impl IntoIterator<Item = impl AsRef<Path>>) -> Self {
        // liblxc lists the lxcpath and the name of each overlay clone there.
        let clones = bounded_read::read_to_string(home.join("lxc_snapshots"), Limit::STATE);
        let clones = clones.unwrap_or_default();
        let of_clones = clones.lines().step_by(2).map(PathBuf::from);
        let given = lxcpaths.into_iter().map(|it| it.as_ref().to_owned());
        let lxcpaths = given.chain(of_clones.filter(|it| it.is_absolute()));
        let (mut found, real) = (Self::all(lxcpaths), resolve(home));
        found.all.retain(|(_, usage)| usage.home() != real);
        found.own = home.file_name().unwrap_or_default().to_owned();
        found
    }

    /// Like [`read`](Self::read), for the container's own lxcpath and that of the host.
    #[must_use]
    pub fn around(home: &Path) -> Self {
        Self::read(
            home,
            home.parent().into_iter().chain([Path::new(HOST_LXCPATH)]),
        )
    }

    /// Who would lose something if the directory `dir` were deleted or replaced: containers that name something in it,
    /// and whoever has mounted from it or on it.
    ///
    /// A container that mounts a directory above `dir` counts only if that is at or below `scope`.
    ///
    /// # Errors
    ///
    /// If the mounts cannot be read.
    pub fn users(&self, dir: &Path, scope: &Path, owner: Owner) -> Result<Vec<User>> {
        let (real, scope) = (resolve(dir), resolve(scope));
        // The directory may be a link itself.
        let entry = dir
            .parent()
            .zip(dir.file_name())
            .map(|(parent, name)| resolve(parent).join(name));
        let mut users = self.naming(|used| {
            let passes = Cell::new(false);
            let end = resolve_where(&used.path, &|step| {
                passes
                    .set(passes.get() || step.starts_with(&real) || Some(step) == entry.as_deref());
                true
            });
            passes.get() || used.is_mount() && real.starts_with(&end) && end.starts_with(&scope)
        });
        for mount in mounts::table()? {
            if mount.mount_point.starts_with(&real) {
                users.push(User::new(
                    None,
                    format!("has a mount on {}", shown(&mount.mount_point)),
                ));
            } else if mount.fs_type == "overlay" && has_layer_in(&mount, &real) {
                let how = format!(
                    "has a layer of the overlay {} there",
                    shown(&mount.mount_point)
                );
                users.push(User::new(None, how));
            }
        }
        let Ok(opened) = Dir::open(&real) else {
            return Ok(users);
        };
        for mount in btrfs_ops::mounts_below(&opened)? {
            let (container, at) = (self.running_in(&mount), shown(&mount.mount_point));
            let is_known = users
                .iter()
                .any(|user| user.container.as_deref() == container);
            if container.is_some() && !is_known || mount.own_namespace {
                users.push(User::new(container, format!("has mounted it at {at}")));
            } else if container.is_none() && (owner == Owner::Stopped || is_of_host(mount.pid)) {
                users.push(User::new(
                    None,
                    format!("has mounted it at {at} for process {}", mount.pid),
                ));
            }
        }
        Ok(users)
    }

    /// Each path that they name, with the container's name and with its links resolved.
    pub fn paths(&self) -> impl Iterator<Item = (&str, &Used, PathBuf)> {
        self.all.iter().flat_map(|(name, usage)| {
            (usage.paths().iter()).map(move |used| (name.as_str(), used, resolve(&used.path)))
        })
    }

    /// The container in whose directory the resolved `path` is.
    #[must_use]
    pub fn owner_of(&self, path: &Path) -> Option<&str> {
        let owner = self.all.iter().find(|(_, it)| path.starts_with(it.home()));
        owner.map(|(name, _)| name.as_str())
    }

    /// The containers that name the file at the resolved path `file`.
    pub(crate) fn sharing(&self, file: &Path) -> Vec<User> {
        self.naming(|used| resolve(&used.path) == file)
    }

    /// The resolved paths that they can write to.
    pub(crate) fn writable(&self) -> impl Iterator<Item = PathBuf> {
        self.all.iter().flat_map(|(_, usage)| usage.writable())
    }

    fn naming(&self, wanted: impl Fn(&Used) -> bool) -> Vec<User> {
        let users = self.all.iter().filter_map(|(name, usage)| {
            let Used { path, key, .. } = usage.paths().iter().find(|used| wanted(used))?;
            Some(User::new(
                Some(name),
                format!("names {} in {key}", shown(path)),
            ))
        });
        users.collect()
    }

    /// The container in whose namespace a mount is.
    fn running_in(&self, mount: &MountedAt) -> Option<&str> {
        let name = payload_name(mount.pid)?;
        let mut names = self.all.iter().map(|(name, _)| name.as_str());
        names.find(|known| *known == name && self.own != *name && !mount.own_namespace)
    }
}

/// The processes of the host that have a file below one of `dirs` open, mapped or as their root. `store` is the mount
/// point of the file system. A working directory does not count: it is usually that of the administrator's shell.
///
/// # Errors
///
/// If the processes cannot be read, or nothing is mounted at `store`.
pub fn host_processes(store: &Path, dirs: &[PathBuf]) -> Result<Vec<User>> {
    let dirs: Vec<_> = dirs.iter().map(|dir| resolve(dir)).collect();
    let user = |holder| {
        let Holder::Process(mut process) = holder else {
            return None;
        };
        process.uses.retain(|used| {
            used.by != By::WorkingDirectory && dirs.iter().any(|dir| used.path.starts_with(dir))
        });
        // A container's monitor and its hooks hold its files, and end with the container.
        let counts = !process.uses.is_empty()
            && process.pid != std::process::id()
            && process.lxc_monitor.is_none()
            && cgroup_suffix(process.pid, "lxc.monitor.").is_none()
            && is_of_host(process.pid);
        counts.then(|| User::new(None, format!("uses it in {}", Holder::Process(process))))
    };
    Ok(holders::of_mount(store)?
        .into_iter()
        .filter_map(user)
        .collect())
}

fn has_layer_in(overlay: &mounts::Mount, dir: &Path) -> bool {
    let options = overlay.super_options.as_bytes().split(|byte| *byte == b',');
    let values = options.filter_map(|option| option.splitn(2, |byte| *byte == b'=').nth(1));
    let layers = values.flat_map(|value| value.split(|byte| *byte == b':'));
    let mut layers = layers.map(|layer| PathBuf::from(mounts::unescape(layer)));
    layers.any(|layer| layer.is_absolute() && resolve(&layer).starts_with(dir))
}

/// The name of a process's container, by the cgroup that liblxc gives it by default.
fn payload_name(pid: u32) -> Option<String> {
    cgroup_suffix(pid, "lxc.payload.")
}

/// What follows `prefix` in the name of a cgroup that contains the process.
fn cgroup_suffix(pid: u32, prefix: &str) -> Option<String> {
    let cgroups =
        bounded_read::read_to_string(format!("/proc/{pid}/cgroup"), Limit::KERNEL).ok()?;
    let mut parts = cgroups.split(['/', '\n']);
    Some(parts.find_map(|part| part.strip_prefix(prefix))?.to_owned())
}

/// Whether a process is in no container: it has one process ID, and no container's cgroup.
fn is_of_host(pid: u32) -> bool {
    let status = bounded_read::read_to_string(format!("/proc/{pid}/status"), Limit::KERNEL)
        .unwrap_or_default();
    let ids = status.lines().find_map(|line| line.strip_prefix("NSpid:"));
    ids.is_some_and(|ids| ids.split_whitespace().count() == 1) && payload_name(pid).is_none()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_container_whose_config_refers_into_anothers_directory_is_listed_as_using_it() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().canonicalize().unwrap();
        let (lxcpath, home) = (top.join("lxc"), top.join("lxc/files"));
        fs::create_dir_all(home.join("rootfs/srv")).unwrap();
        fs::create_dir(lxcpath.join("web")).unwrap();
        symlink("lxc/files/rootfs/srv", top.join("alias")).unwrap();
        symlink(&top, home.join("way-out")).unwrap();
        let write = |file: &str, text: &str| {
            fs::write(top.join(file), text.replace("TOP", top.to_str().unwrap())).unwrap()
        };
        write("lxc/files/config", "lxc.rootfs.path = TOP/lxc/files/rootfs");
        write("fstab", "TOP/lxc/files/rootfs/a\\040b a none bind");
        write("include", "lxc.mount.fstab = TOP/fstab");
        // Whether it prevents the removal, and a rollback.
        for (config, expected) in [
            ("lxc.include = TOP/include", [true, true]),
            ("lxc.mount.entry = TOP/alias a none bind,ro", [true, true]),
            (
                "lxc.mount.entry = TOP/lxc/web/../files a none bind",
                [true, true],
            ),
            (
                "lxc.mount.entry = o a overlay lowerdir=/a:TOP/alias",
                [true, true],
            ),
            (
                "lxc.rootfs.path = overlay:TOP/lxc/files/rootfs:TOP/delta",
                [true, true],
            ),
            (
                "lxc.mount.entry = TOP/lxc/files/data a none bind",
                [true, false],
            ),
            ("lxc.hook.stop = TOP/lxc/files/way-out/hook", [true, false]),
            (
                "lxc.mount.entry = TOP/lxc/files2 a none bind",
                [false, false],
            ),
            ("lxc.mount.entry = TOP/lxc a none bind", [false, false]),
            ("lxc.environment = A=TOP/alias", [false, false]),
            (
                "lxc.mount.entry = TOP/alias a none bind\nlxc.mount.entry =",
                [false, false],
            ),
        ] {
            write("lxc/web/config", config);
            let neighbours = Neighbours::read(&home, [&lxcpath]);
            let used = [home.clone(), home.join("rootfs")].map(|dir| {
                let users = neighbours.users(&dir, &home, Owner::Stopped).unwrap();
                assert!(
                    users
                        .iter()
                        .all(|user| user.container.as_deref() == Some("web"))
                );
                !users.is_empty()
            });
            assert_eq!(used, expected, "{config}");
        }
    }
}
