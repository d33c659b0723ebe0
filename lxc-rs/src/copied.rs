//! The configuration for a copy of a container.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::hash::{BuildHasher, RandomState};
use std::path::Path;

use crate::clone::CloneOptions;
use crate::config_file::ConfigFile;
use crate::path::ContainerName;
use crate::paths_in_text::rebase;
use crate::rootfs::Rootfs;

impl ConfigFile {
    /// The configuration for a copy of a container that exists beside the
    /// original, in the directory `to` instead of `from`, with the Btrfs
    /// subvolume `rootfs`.
    ///
    /// The copy has the name of its directory as host name, its own hardware
    /// addresses (always the same for the same name), and no fixed names of
    /// interfaces on this machine. Paths below `from` become paths below `to`.
    /// If an included file sets another value, a line at the end overrides it.
    /// An included file below `from` that does not exist below `to` is still
    /// included from its old path.
    ///
    /// IP addresses, groups and autostart remain the same as the original's.
    #[must_use]
    pub fn for_copy(&self, from: &Path, to: &Path) -> Self {
        let mut copy = Self::parse(&rebase(&self.to_bytes(), from, to));
        copy.keep_includes(self);
        let name = to.file_name().unwrap_or_default();
        let mut rootfs = std::ffi::OsString::from("btrfs:");
        rootfs.push(to.join("rootfs"));
        copy.settle("lxc.rootfs.path", &rootfs);
        copy.settle("lxc.uts.name", name);
        for key in copy.of_networks("hwaddr") {
            let seed = format!("{} {key}", name.to_string_lossy());
            copy.settle(&key, OsStr::new(&hardware_address(&seed)));
        }
        copy.free_pairs();
        copy
    }

    /// Gives a clone its own host name and random hardware addresses, unless the options keep them.
    pub(crate) fn individualize(&mut self, name: &ContainerName, options: &CloneOptions) {
        if !options.keep_name {
            self.settle("lxc.uts.name", name.as_str().as_ref());
        }
        if !options.keep_mac {
            for key in self.of_networks("hwaddr") {
                let seed = RandomState::new().hash_one(&key).to_string();
                self.settle(&key, OsStr::new(&hardware_address(&seed)));
            }
            self.free_pairs();
        }
    }

    /// Removes fixed names of interfaces on this machine, because two
    /// containers cannot have the same ones.
    fn free_pairs(&mut self) {
        for key in &self.of_networks("veth.pair") {
            self.remove(key);
            if self.effective(key).is_some_and(|value| !value.is_empty()) {
                self.append(key, "");
            }
        }
    }

    /// The keys with this part for all networks that have it, including those
    /// in included files.
    fn of_networks(&self, part: &str) -> BTreeSet<String> {
        let mut items = self.expanded(Path::new("/"));
        items.retain(|item| {
            let net = item.key.strip_prefix("lxc.net.");
            let net = net.and_then(|net| net.split_once('.'));
            net.is_some_and(|(_, own)| own == part) && !item.value.is_empty()
        });
        items.into_iter().map(|item| item.key).collect()
    }

    /// Sets a key to this value, even if an included file sets it to another
    /// one later.
    pub(crate) fn settle(&mut self, key: &str, value: &OsStr) {
        self.set(key, value);
        if self.effective(key).as_deref() != Some(value) {
            self.append(key, value);
        }
    }

    /// The value that applies, including included files.
    pub(crate) fn effective(&self, key: &str) -> Option<std::ffi::OsString> {
        let items = self.expanded(Path::new("/"));
        let last = items.into_iter().rfind(|item| item.key == key);
        last.map(|item| item.value)
    }

    /// Includes that no longer work are changed to their original path.
    fn keep_includes(&mut self, original: &Self) {
        for (line, old) in self.lines.iter_mut().zip(&original.lines) {
            if let (Some(("lxc.include", now)), Some((_, before))) = (line.item(), old.item())
                && !Path::new(now).exists()
                && Path::new(before).exists()
            {
                line.set(before);
            }
        }
    }
}

/// Sets the root file system of a configuration that was written for another
/// place, if an included file names it.
pub(crate) fn settle_rootfs(config: &mut ConfigFile, rootfs: &Rootfs) {
    if Rootfs::of_items(&config.expanded(Path::new("/"))).as_ref() != Some(rootfs) {
        config.append("lxc.rootfs.path", rootfs.to_value());
    }
}

/// An address in the range that LXC uses, always the same for the same name.
fn hardware_address(name: &str) -> String {
    let mut hash: u32 = 0x811c_9dc5;
    for byte in name.bytes() {
        hash = (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    }
    let [_, a, b, c] = hash.to_be_bytes();
    format!("00:16:3e:{a:02x}:{b:02x}:{c:02x}")
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic, reason = "tests")]
mod tests {
    use super::*;

    fn copied(text: &str) -> String {
        let (from, to) = (
            "/srv/store1/containers/app",
            "/srv/store1/containers/app-old",
        );
        let file = ConfigFile::parse(text.as_bytes());
        file.for_copy(Path::new(from), Path::new(to)).to_string()
    }

    #[test]
    fn a_copys_configuration_gets_its_own_name_paths_and_mac_addresses() {
        let text = "\
# made by hand, /srv/store1/containers/app
lxc.uts.name = app
lxc.rootfs.path = \"btrfs:/srv/store1/containers/app/rootfs\"
lxc.net.0.hwaddr = 00:16:3e:00:00:14
lxc.net.1.hwaddr=00:16:3e:00:00:15
lxc.net.0.veth.pair = veth-app
lxc.net.0.ipv4.address = 10.1.0.20/24
lxc.mount.fstab = /srv/store1/containers/app/fstab
lxc.mount.entry = /mnt/srv/store1/containers/app/data data none bind 0 0
lxc.mount.entry = /srv/store1/containers/app-data/x x none bind 0 0
lxc.hook.start-host = '/srv/store1/containers/app/up.sh'
lxc.cgroup.dir = /srv/store1/containers/app
lxc.log.file=/var/log/app/application
";
        let expected = format!(
            "\
# made by hand, /srv/store1/containers/app-old
lxc.uts.name = app-old
lxc.rootfs.path = \"btrfs:/srv/store1/containers/app-old/rootfs\"
lxc.net.0.hwaddr = {}
lxc.net.1.hwaddr={}
lxc.net.0.ipv4.address = 10.1.0.20/24
lxc.mount.fstab = /srv/store1/containers/app-old/fstab
lxc.mount.entry = /mnt/srv/store1/containers/app/data data none bind 0 0
lxc.mount.entry = /srv/store1/containers/app-data/x x none bind 0 0
lxc.hook.start-host = '/srv/store1/containers/app-old/up.sh'
lxc.cgroup.dir = /srv/store1/containers/app-old
lxc.log.file=/var/log/app/application
",
            hardware_address("app-old lxc.net.0.hwaddr"),
            hardware_address("app-old lxc.net.1.hwaddr"),
        );
        assert_eq!(copied(text), expected);
        assert_ne!(hardware_address("a"), hardware_address("b"));
    }

    #[test]
    fn a_copy_overrides_included_rootfs_name_and_mac_of_the_original() {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (dir.path().join("app"), dir.path().join("app-old"));
        std::fs::create_dir(&from).unwrap();
        let own = from.join("own.conf");
        let text = format!(
            "lxc.rootfs.path = btrfs:{0}/rootfs\nlxc.uts.name = app\nlxc.net.3.type = veth\n\
            lxc.net.3.hwaddr = 00:16:3e:00:00:14\nlxc.net.3.veth.pair = fixed\n",
            from.display()
        );
        std::fs::write(&own, text).unwrap();
        let file = format!("lxc.uts.name = x\nlxc.include = {}\n", own.display());
        let copy = ConfigFile::parse(file.as_bytes()).for_copy(&from, &to);
        let effective = |key: &str| copy.effective(key).unwrap().into_string().unwrap();
        let rootfs = format!("btrfs:{}/rootfs", to.display());
        assert_eq!(effective("lxc.rootfs.path"), rootfs);
        assert_eq!(effective("lxc.uts.name"), "app-old");
        assert_ne!(effective("lxc.net.3.hwaddr"), "00:16:3e:00:00:14");
        assert_eq!(effective("lxc.net.3.veth.pair"), "");
        assert_eq!(copy.check_by(&crate::ConfigChecker::loaded().unwrap()), []);
    }
}
