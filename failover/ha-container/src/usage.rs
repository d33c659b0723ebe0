//! The one model of what a container uses.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use bounded_read::Limit;
use lxc_rs::{ConfigFile, IdMap, Rootfs, Substitute};
use node_ops::paths::{resolve, resolve_outside};

use crate::error::Result;
use crate::mount::MountEntry;
use crate::settings::{Setting, command_words, effective, is_command};

/// The directories of the host's software, and of what it creates at each boot.
const SOFTWARE: [&str; 7] = ["/bin", "/lib", "/lib32", "/lib64", "/run", "/sbin", "/usr"];
const KERNEL: [&str; 3] = ["/dev", "/proc", "/sys"];
/// Directories among those that hold the operator's files.
const LOCAL: [&str; 2] = ["/usr/local", "/dev/shm"];

/// What a configuration uses a path for.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Role {
    /// The root file system, or a layer of it.
    Root,
    /// An included file, or the fstab. It may name more paths.
    Config,
    /// An included directory.
    ConfigDir,
    /// The seccomp profile.
    Profile,
    /// A word of a hook or network script: the program, or an argument.
    Command,
    /// The source of a mount.
    #[non_exhaustive]
    Mount {
        /// Where it is mounted.
        target: PathBuf,
        /// Whether the container can write to it.
        writable: bool,
    },
    /// Something that liblxc writes to, such as a log.
    Output,
}

/// A path of the host that a configuration names.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Used {
    /// As the configuration spells it.
    pub path: PathBuf,
    /// The key that names it. The lines of an fstab count as `lxc.mount.entry`.
    pub key: String,
    /// What it is used for.
    pub role: Role,
}

impl Used {
    /// Whether it is the source of a mount.
    #[must_use]
    pub fn is_mount(&self) -> bool {
        matches!(self.role, Role::Mount { .. })
    }
}

/// Where a [`Used`] path is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// In the root file system.
    Root,
    /// Elsewhere in the container's directory, at this relative path.
    Home(PathBuf),
    /// In what every host has, and no container changes: its software and its kernel.
    System,
    /// Anywhere else.
    Elsewhere,
}

/// What a container uses: its settings, mounts and host paths, from LXC's keys, through includes and its fstab.
///
/// Nothing that a key does not name is read, so a container's data never supplies a path.
#[derive(Clone, Debug)]
pub struct Usage {
    home: PathBuf,
    settings: Vec<Setting>,
    rootfs: Option<Rootfs>,
    /// The resolved directories of the root file system.
    roots: Vec<PathBuf>,
    mounts: Vec<MountEntry>,
    /// How many of the mounts are from the fstab.
    fstab_lines: usize,
    paths: Vec<Used>,
}

impl Usage {
    /// That of the container in the directory `home`.
    ///
    /// # Errors
    ///
    /// If its configuration cannot be read. An include or fstab that cannot be read is left out.
    pub fn read(home: &Path) -> Result<Self> {
        Ok(Self::of(home, &ConfigFile::read(home.join("config"))?))
    }

    /// That of a configuration for the directory `home`, which need not exist.
    #[must_use]
    pub fn of(home: &Path, config: &ConfigFile) -> Self {
        Self::with_files(home, config, [])
    }

    /// Like [`of`](Self::of), as if these files, relative to `home`, had this content.
    pub fn with_files<'a>(
        home: &Path,
        config: &ConfigFile,
        files: impl IntoIterator<Item = (&'a Path, &'a [u8])>,
    ) -> Self {
        let home = resolve(home);
        let files: BTreeMap<_, _> = (files.into_iter())
            .map(|(path, content)| (home.join(path), content))
            .collect();
        let substitute = |path: &Path| match files.is_empty() {
            true => None,
            false => substitute(&files, path, &resolve_outside(path, &home)),
        };
        let (items, included) = config.expanded_with(&substitute);
        let rootfs = Rootfs::of_items(&items);
        let settings = effective(items.into_iter().map(|item| (item.key, item.value)));
        let values = |key| settings.iter().filter(move |setting| setting.key == key);
        let fstab = values("lxc.mount.fstab").map(|fstab| {
            let path = Path::new(&fstab.value);
            match substitute(path) {
                Some(Substitute::File(text)) => text,
                _ if path.is_file() => bounded_read::read(path, Limit::CONFIG).unwrap_or_default(),
                _ => Vec::new(),
            }
        });
        let fstab = fstab.collect::<Vec<_>>().concat();
        let lines = fstab.split(|byte| *byte == b'\n');
        let mut mounts: Vec<_> = lines.filter_map(MountEntry::parse).collect();
        let fstab_lines = mounts.len();
        mounts.extend(
            values("lxc.mount.entry").filter_map(|entry| MountEntry::parse(entry.value.as_bytes())),
        );
        let paths = used_paths(rootfs.as_ref(), &included, &settings, &mounts);
        let roots = paths.iter().filter(|used| used.role == Role::Root);
        let roots =
            roots.flat_map(|root| [resolve_outside(&root.path, &home), resolve(&root.path)]);
        Self {
            roots: roots.collect(),
            home,
            settings,
            rootfs,
            mounts,
            fstab_lines,
            paths,
        }
    }

    /// The container's directory, with symbolic links resolved.
    #[must_use]
    pub fn home(&self) -> &Path {
        &self.home
    }

    /// The settings that are in effect, in the order of their lines.
    #[must_use]
    pub fn settings(&self) -> &[Setting] {
        &self.settings
    }

    /// The values of a key that are in effect.
    pub fn values<'a>(&'a self, key: &str) -> impl DoubleEndedIterator<Item = &'a OsStr> {
        let found = self
            .settings
            .iter()
            .filter(move |setting| setting.key == key);
        found.map(|setting| setting.value.as_os_str())
    }

    /// The last value of a key.
    #[must_use]
    pub fn value(&self, key: &str) -> Option<&OsStr> {
        self.values(key).next_back()
    }

    /// The root file system.
    #[must_use]
    pub fn rootfs(&self) -> Option<&Rootfs> {
        self.rootfs.as_ref()
    }

    /// The ID map. It is empty for a privileged container, and for an invalid map, with which liblxc starts nothing.
    #[must_use]
    pub fn id_map(&self) -> IdMap {
        IdMap::of(self.values("lxc.idmap")).unwrap_or_default()
    }

    /// Whether the container has a user namespace of its own, in which nobody is the host's root.
    #[must_use]
    pub fn is_unprivileged(&self) -> bool {
        let spares_root = |range: &OsStr| {
            let range = range.to_string_lossy();
            let first_outside = range.split_whitespace().nth(2);
            // liblxc also reads octal and hexadecimal numbers, which begin with a zero.
            first_outside.is_some_and(|id| id.starts_with(|it| matches!(it, '1'..='9')))
        };
        let names_user = |list: &OsStr| {
            list.to_string_lossy()
                .split_whitespace()
                .any(|it| it == "user")
        };
        let cloned = Vec::from_iter(self.values("lxc.namespace.clone"));
        let has_own_namespace = !self.values("lxc.namespace.keep").any(names_user)
            && self.value("lxc.namespace.share.user").is_none()
            && (cloned.is_empty() || cloned.into_iter().any(names_user));
        has_own_namespace && !self.id_map().is_empty() && self.values("lxc.idmap").all(spares_root)
    }

    /// The lines of the fstab and the mount entries, in the order in which liblxc mounts them.
    #[must_use]
    pub fn mounts(&self) -> &[MountEntry] {
        &self.mounts
    }

    /// Entries for what the host has mounted below the root file system, which liblxc binds recursively.
    pub fn mounts_below_root(&self) -> impl Iterator<Item = MountEntry> {
        self.roots.iter().map(|root| MountEntry {
            source: root.clone(),
            target: "/".into(),
            kind: "none".into(),
            options: vec!["rbind".into(), "ro".into()],
        })
    }

    /// Those of the [`mounts`](Self::mounts) that are from the fstab.
    #[must_use]
    pub fn fstab(&self) -> &[MountEntry] {
        &self.mounts[..self.fstab_lines]
    }

    /// Every absolute path of the host that it names.
    #[must_use]
    pub fn paths(&self) -> &[Used] {
        &self.paths
    }

    /// The settings of its networks, with the network's number and the rest of the key.
    pub fn networks(&self) -> impl Iterator<Item = (&str, &str, &OsStr)> {
        self.settings.iter().filter_map(|setting| {
            let (number, part) = setting.key.strip_prefix("lxc.net.")?.split_once('.')?;
            Some((number, part, setting.value.as_os_str()))
        })
    }

    /// The MAC and IP addresses that a configuration fixes, such as `10.1.0.20 on br0`.
    #[must_use]
    pub fn static_addresses(&self) -> Vec<String> {
        let fixed = self.networks().filter_map(|(number, part, value)| {
            let item = |part| self.value(&format!("lxc.net.{number}.{part}"))?.to_str();
            let address = value.to_str()?.split(['/', ' ']).next()?.to_lowercase();
            // liblxc replaces each `x` at random.
            let is_fixed = matches!(part, "hwaddr" | "ipv4.address" | "ipv6.address")
                && !address.contains('x')
                && !matches!(&*address, "0.0.0.0" | "::");
            let vlan = item("veth.vlan.id").or_else(|| item("vlan.id"));
            let vlan = vlan.map(|id| format!(" in VLAN {id}")).unwrap_or_default();
            let link = item("link").filter(|_| is_fixed)?;
            Some(format!("{address} on {link}{vlan}"))
        });
        fixed.collect()
    }

    /// Where a path is. Symbolic links are followed only outside the container's directory.
    #[must_use]
    pub fn place(&self, used: &Used) -> Place {
        let real = resolve_outside(&used.path, &self.home);
        let is_in = |dirs: &[&str]| dirs.iter().any(|dir| real.starts_with(dir));
        let is_data = match used.role {
            Role::Mount { .. } if is_in(&KERNEL) => {
                let is_disk = |kind: fs::FileType| kind.is_block_device();
                fs::metadata(&real).is_ok_and(|found| is_disk(found.file_type()))
            }
            Role::Mount { writable, .. } => writable,
            _ => false,
        };
        match real.strip_prefix(&self.home) {
            _ if self.roots.iter().any(|root| real.starts_with(root)) => Place::Root,
            Ok(relative) => Place::Home(relative.to_owned()),
            _ if (is_in(&SOFTWARE) || is_in(&KERNEL)) && !is_in(&LOCAL) && !is_data => {
                Place::System
            }
            _ => Place::Elsewhere,
        }
    }

    /// All ways in which the configuration spells the container's directory.
    #[must_use]
    pub fn home_spellings(&self) -> BTreeSet<PathBuf> {
        let above = self.paths.iter().flat_map(|used| used.path.ancestors());
        let above: BTreeSet<_> = above.map(Path::as_os_str).collect();
        let spellings = above.into_iter().map(PathBuf::from);
        let spellings = spellings.filter(|dir| resolve_outside(dir, &self.home) == self.home);
        spellings.chain([self.home.clone()]).collect()
    }

    /// The resolved directories and files that the container can write to.
    pub(crate) fn writable(&self) -> impl Iterator<Item = PathBuf> {
        let writable = |used: &&Used| match used.role {
            Role::Mount { writable, .. } => writable && self.place(used) != Place::System,
            _ => used.role == Role::Root,
        };
        (self.paths.iter().filter(writable)).map(|used| resolve(&used.path))
    }
}

/// `real` is `path` in the form of the keys of `files`.
fn substitute(files: &BTreeMap<PathBuf, &[u8]>, path: &Path, real: &Path) -> Option<Substitute> {
    if let Some(content) = files.get(real) {
        return Some(Substitute::File(content.to_vec()));
    }
    let inside = files.keys().filter(|file| file.parent() == Some(real));
    let mut names: BTreeSet<_> = inside
        .filter_map(|file| Some(file.file_name()?.to_owned()))
        .collect();
    names.first()?;
    let present = fs::read_dir(path).into_iter().flatten().flatten();
    names.extend(present.map(|entry| entry.file_name()));
    let all = names.into_iter().map(|name| path.join(name));
    let all = all.filter(|file| file.extension() == Some("conf".as_ref()));
    Some(Substitute::Directory(all.collect()))
}

fn used_paths(
    rootfs: Option<&Rootfs>,
    included: &[PathBuf],
    settings: &[Setting],
    mounts: &[MountEntry],
) -> Vec<Used> {
    let mut all = Vec::new();
    let mut add = |path: &OsStr, key: &str, role| {
        let (path, key) = (PathBuf::from(path), key.to_owned());
        all.extend(path.is_absolute().then_some(Used { path, key, role }));
    };
    for layer in rootfs.iter().flat_map(|it| it.layers()) {
        add(layer.as_os_str(), "lxc.rootfs.path", Role::Root);
    }
    for file in included {
        add(file.as_os_str(), "lxc.include", Role::Config);
    }
    for Setting { key, value } in settings {
        match key.as_str() {
            "lxc.include" if included.iter().any(|file| file == value) => {}
            "lxc.include" => {
                let has_files = included
                    .iter()
                    .any(|file| file.parent() == Some(value.as_ref()));
                let is_dir =
                    has_files || value.as_bytes().ends_with(b"/") || Path::new(value).is_dir();
                add(
                    value,
                    key,
                    if is_dir {
                        Role::ConfigDir
                    } else {
                        Role::Config
                    },
                );
            }
            "lxc.mount.fstab" => add(value, key, Role::Config),
            "lxc.seccomp.profile" => add(value, key, Role::Profile),
            "lxc.log.file" | "lxc.console.logfile" | "lxc.console.path" | "lxc.rootfs.mount" => {
                add(value, key, Role::Output);
            }
            // It runs inside the container.
            "lxc.hook.start" => {}
            _ if is_command(key) => {
                for word in command_words(value.as_bytes()) {
                    add(&word, key, Role::Command);
                }
            }
            _ => {}
        }
    }
    for mount in mounts {
        let subvolume = mount
            .subvolume_on_host()
            .map(|path| (path, mount.is_writable()));
        for (path, writable) in mount.host_paths().into_iter().chain(subvolume) {
            let target = mount.target.clone();
            add(
                path.as_os_str(),
                "lxc.mount.entry",
                Role::Mount { target, writable },
            );
        }
    }
    all
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn usage(config: &str, files: &[(&str, &str)]) -> Usage {
        let files = files
            .iter()
            .map(|(path, text)| (Path::new(path), text.as_bytes()));
        Usage::with_files(
            "/no/c/app".as_ref(),
            &ConfigFile::parse(config.as_bytes()),
            files,
        )
    }

    #[test]
    fn used_paths_are_collected_from_keys_includes_and_the_fstab() {
        let config = "lxc.rootfs.path = overlay:/no/base:/no/c/app/delta\nlxc.include = /no/c/app/conf.d\n\
            lxc.hook.stop = /cleared\nlxc.hook =\nlxc.environment = A=/not/a/path\nlxc.hook.start = /inside\n\
            lxc.net.7.script.up = A=1 '/no/up it' relative\n# lxc.mount.entry = /comment a none bind\n";
        let files = [
            (
                "conf.d/a.conf",
                "lxc.mount.fstab = /no/old\nlxc.mount.fstab = /no/c/app/fstab",
            ),
            ("conf.d/other", "lxc.hook.stop = /not/included"),
            ("fstab", "/no/c/app/data data none bind\nproc proc proc"),
            ("data", "/named/by/the/container"),
        ];
        let usage = usage(config, &files);
        let paths = Vec::from_iter(usage.paths().iter().map(|used| used.path.to_str().unwrap()));
        let expected = [
            "/no/base",
            "/no/c/app/delta",
            "/no/c/app/conf.d/a.conf",
            "/no/c/app/conf.d",
            "/no/c/app/fstab",
            "/no/up it",
            "/no/c/app/data",
        ];
        assert_eq!(paths, expected);
    }

    #[test]
    fn a_bind_source_is_classed_as_system_rootfs_home_or_other_data() {
        for (entry, expected) in [
            ("/run/dbsock a none bind", Place::Elsewhere),
            ("/usr/share/data a none bind", Place::Elsewhere),
            ("/dev/shm/a a none bind", Place::Elsewhere),
            ("/usr/local/a a none bind,ro", Place::Elsewhere),
            ("/usr/../no/a a none bind,ro", Place::Elsewhere),
            ("/usr/share/zoneinfo a none bind,ro", Place::System),
            ("/dev/null a none bind", Place::System),
            ("/no/c/app/rootfs/tmp a none bind", Place::Root),
            ("/no/c/app/data a none bind", Place::Home("data".into())),
        ] {
            let config = format!("lxc.rootfs.path = /no/c/app/rootfs\nlxc.mount.entry = {entry}");
            let usage = usage(&config, &[]);
            assert_eq!(usage.place(&usage.paths()[1]), expected, "{entry}");
        }
    }
}
