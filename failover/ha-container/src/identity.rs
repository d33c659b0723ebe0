//! Gives the copy of a container an identity of its own.

use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;

use confined_fs::{Dir, Inode};
use lxc_rs::ConfigFile;
use rustix::rand::{GetRandomFlags, getrandom};

use crate::error::Result;
use crate::usage::Usage;

/// `HOST_NAME_MAX`, limits.h.
const HOST_NAME_MAX: usize = 64;
const HOSTNAME: &str = "etc/hostname";
const MACHINE_IDS: [&str; 2] = ["etc/machine-id", "var/lib/dbus/machine-id"];
const LARGEST_FILE: u64 = 1 << 20;

/// What [`renew_config`] has changed besides the host name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Renewed {
    /// There are new MAC addresses.
    pub mac_addresses: bool,
    /// There are new names for the host's ends of veth pairs.
    pub veth_names: bool,
    /// Autostart was turned off.
    pub autostart: bool,
}

/// Sets a key at the end of a configuration, where it also overrides included files.
pub fn set(config: &mut ConfigFile, key: &str, value: impl AsRef<OsStr>) {
    config.remove(key);
    config.append(key, value);
}

/// Makes the subvolume `rootfs` in the directory `home` the root file system.
pub fn set_rootfs(config: &mut ConfigFile, home: &Path) {
    let value = [OsStr::new("btrfs:"), home.join("rootfs").as_os_str()].join(OsStr::new(""));
    set(config, "lxc.rootfs.path", value);
}

/// Changes the settings that two containers cannot share, except IP addresses. `usage` is that of `config`.
///
/// # Errors
///
/// If the kernel has no random numbers.
pub fn renew_config(config: &mut ConfigFile, usage: &Usage, name: &str) -> Result<Renewed> {
    let mut renewed = Renewed::default();
    set(config, "lxc.uts.name", host_name(name));
    for (number, part, _) in usage.networks() {
        let (key, [a, b, c]) = (format!("lxc.net.{number}.{part}"), random()?);
        if part == "hwaddr" {
            set(config, &key, format!("00:16:3e:{a:02x}:{b:02x}:{c:02x}"));
            renewed.mac_addresses = true;
        } else if part == "veth.pair" {
            set(config, &key, format!("veth{a:02x}{b:02x}{c:02x}"));
            renewed.veth_names = true;
        }
    }
    if usage
        .value("lxc.start.auto")
        .is_some_and(|auto| auto != "0")
    {
        set(config, "lxc.start.auto", "0");
        renewed.autostart = true;
    }
    Ok(renewed)
}

/// Whether the system in `rootfs` calls itself `name`, with or without a domain.
///
/// # Errors
///
/// If its `/etc/hostname` cannot be read.
pub fn is_named(rootfs: &Dir, name: &str) -> Result<bool> {
    let own = read(rootfs, HOSTNAME)?
        .map(|(_, text)| text)
        .unwrap_or_default();
    let rest = own.trim().strip_prefix(name);
    Ok(rest.is_some_and(|domain| domain.is_empty() || domain.starts_with('.')))
}

/// Changes the host name in `/etc/hostname` and `/etc/hosts`, and the machine ID, where the system has them.
///
/// # Errors
///
/// If a file cannot be read or written.
pub fn renew_system(rootfs: &Dir, name: &str) -> Result<()> {
    let name = host_name(name);
    if let Some((file, old)) = read(rootfs, HOSTNAME)? {
        overwrite(&file, &format!("{name}\n"))?;
        if let Some((file, hosts)) = read(rootfs, "etc/hosts")? {
            let renamed = with_host_renamed(&hosts, old.trim(), name);
            if renamed != hosts {
                overwrite(&file, &renamed)?;
            }
        }
    }
    let id = random::<16>()?.map(|byte| format!("{byte:02x}")).concat();
    for path in MACHINE_IDS {
        // An image leaves it empty, or `uninitialized`, for the first boot.
        if let Some((file, old)) = read(rootfs, path)?
            && old.trim().len() == id.len()
        {
            overwrite(&file, &format!("{id}\n"))?;
        }
    }
    Ok(())
}

/// Only on the lines of loopback addresses: the others may mean the original.
fn with_host_renamed(hosts: &str, old: &str, new: &str) -> String {
    let short = old.split('.').next().unwrap_or(old);
    let rename = |line: &str| {
        let is_own = (line.starts_with("127.") || line.starts_with("::1"))
            && !matches!(short, "" | "localhost");
        let words = line.split_inclusive(char::is_whitespace);
        let words = words.map(|word| match word.trim_end() {
            name if is_own && (name == old || name == short) => word.replacen(name, new, 1),
            _ => word.to_owned(),
        });
        words.collect::<String>()
    };
    hosts.split_inclusive('\n').map(rename).collect()
}

fn host_name(name: &str) -> &str {
    let mut ends = (0..=HOST_NAME_MAX).rev();
    ends.find_map(|end| name.get(..end.min(name.len())))
        .unwrap_or_default()
}

/// `None` unless it is a small text file, reached without links.
fn read(rootfs: &Dir, path: impl AsRef<Path>) -> Result<Option<(Inode, String)>> {
    let inode = match rootfs.inode(path) {
        Err(error) if error.is_obstructed() || error.kind() == ErrorKind::NotFound => {
            return Ok(None);
        }
        inode => inode?,
    };
    let text = inode
        .read(LARGEST_FILE)?
        .and_then(|text| String::from_utf8(text).ok());
    Ok(text.map(|text| (inode, text)))
}

/// In place, so that it keeps its attributes.
fn overwrite(inode: &Inode, text: &str) -> Result<()> {
    Ok(inode.unlocked(|| {
        let file = inode.open_writable()?;
        let written = file
            .set_len(0)
            .and_then(|()| file.write_all_at(text.as_bytes(), 0));
        written.map_err(|error| confined_fs::Error::new(inode.path(), error))
    })??)
}

fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom(&mut bytes, GetRandomFlags::empty())?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn renewing_a_system_replaces_hostname_hosts_entry_and_machine_id() {
        let dir = tempfile::tempdir().unwrap();
        let root = Dir::open(dir.path()).unwrap();
        let id = "0123456789abcdef0123456789abcdef\n";
        let hosts = "127.0.0.1 localhost\n127.0.1.1\tweb.example.org web webmail\n10.0.0.1 web\n";
        for (path, text) in [
            (HOSTNAME, "web.example.org\n"),
            ("etc/hosts", hosts),
            (MACHINE_IDS[0], id),
            (MACHINE_IDS[1], id),
        ] {
            root.replace(path, text.as_bytes(), 0o444, None).unwrap();
            root.inode(path).unwrap().set_mode(0o644).unwrap();
        }
        assert!(is_named(&root, "web").unwrap() && !is_named(&root, "we").unwrap());
        renew_system(&root, "copy").unwrap();
        let text = |path| read(&root, path).unwrap().unwrap().1;
        assert_eq!(text(HOSTNAME), "copy\n");
        assert_eq!(
            text("etc/hosts"),
            "127.0.0.1 localhost\n127.0.1.1\tcopy copy webmail\n10.0.0.1 web\n"
        );
        let [new, same] = MACHINE_IDS.map(text);
        assert!(new != id && new.len() == id.len() && new == same);
    }
}
