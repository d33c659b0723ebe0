//! A container's configuration: its items, and saving it safely.

use std::collections::BTreeSet;
use std::ffi::{CString, OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use nix::sys::memfd::{MFdFlags, memfd_create};

use crate::config_file::ConfigFile;
use crate::container::Container;
use crate::ended::{outcome, run};
use crate::error::{Error, ErrorKind, Result};
use crate::files::{Stamp, exists, replace_with};
use crate::idmap::IdMap;
use crate::loaded::Loaded;
use crate::rootfs::Rootfs;
use crate::sys::Object;
use crate::trace;
use crate::wire::{Edit, Verb};

impl Container {
    /// The value of a configuration item; `None` if it is not set. For a list,
    /// one entry per line.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::ConfigRejected`] if liblxc does not know the key, or the
    /// network does not exist.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use lxc_rs::{Container, LxcPath};
    ///
    /// let app = Container::open(&LxcPath::new("/srv/store1/containers")?, "app")?;
    /// if let Some(rootfs) = app.config_item("lxc.rootfs.path")? {
    ///     println!("{}", rootfs.display());
    /// }
    /// # Ok::<(), lxc_rs::Error>(())
    /// ```
    #[doc(alias = "lxc-info --config")]
    pub fn config_item(&self, key: &str) -> Result<Option<OsString>> {
        let name = self.key("config_item", key)?;
        match self.lock().config_item(&name) {
            Some(value) if value.is_empty() => Ok(None),
            Some(value) => Ok(Some(OsString::from_vec(value))),
            None => {
                let detail = format!("liblxc has no item {key} here");
                Err(self.error("config_item", ErrorKind::ConfigRejected, detail))
            }
        }
    }

    /// The entries of a configuration item that is a list.
    ///
    /// # Errors
    ///
    /// As [`Container::config_item`].
    pub fn config_list(&self, key: &str) -> Result<Vec<OsString>> {
        let value = self.config_item(key)?.unwrap_or_default();
        let lines = value
            .as_bytes()
            .split(|byte| *byte == b'\n')
            .filter(|line| !line.is_empty());
        Ok(lines
            .map(|line| OsStr::from_bytes(line).to_owned())
            .collect())
    }

    /// Sets a configuration item in memory; for a list, adds an entry. Calls on
    /// this handle use it; others only after [`Container::save_config`].
    ///
    /// # Errors
    ///
    /// [`ErrorKind::ConfigRejected`] with liblxc's reason;
    /// [`ErrorKind::WrongDriver`] for an `lxc.rootfs.path` that is a Btrfs
    /// subvolume without the prefix `btrfs:` (see [`Rootfs::loses_btrfs`]), and
    /// for `lxc.rootfs.options` with `btrfs:`, which would have no effect (see
    /// [`Rootfs::ignores_options`]).
    pub fn set_config_item(&mut self, key: &str, value: impl AsRef<OsStr>) -> Result<()> {
        const CALL: &str = "set_config_item";
        let value = value.as_ref();
        if value.as_bytes().iter().any(|byte| b"\0\r\n".contains(byte)) {
            let detail = format!("the value for {key} has a NUL byte or a line end in it");
            return Err(self.error(CALL, ErrorKind::InvalidInput, detail));
        }
        if key == "lxc.rootfs.path" && Rootfs::parse(value).loses_btrfs() {
            let detail = format!(
                "{0} is a Btrfs subvolume; as a plain path its snapshots would be copies: say btrfs:{0}",
                Path::new(value).display()
            );
            return Err(self.error(CALL, ErrorKind::WrongDriver, detail));
        }
        let edit = Edit::Set {
            key: key.as_bytes().to_vec(),
            value: value.as_bytes().to_vec(),
        };
        self.refuse_ignored(CALL, std::slice::from_ref(&edit))?;
        self.edit(CALL, edit)
    }

    /// Removes a configuration item, or a whole list. Not saved, see
    /// [`Container::set_config_item`].
    ///
    /// # Errors
    ///
    /// [`ErrorKind::ConfigRejected`].
    pub fn clear_config_item(&mut self, key: &str) -> Result<()> {
        self.edit("clear_config_item", Edit::Clear { key: key.into() })
    }

    /// Loads another file on top of the current configuration, as an include at
    /// the end would do: single values are replaced, lists get more entries.
    /// Not saved, see [`Container::set_config_item`]; calls that change
    /// something read the file again.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Io`] or [`ErrorKind::NoPermission`] if it cannot be read;
    /// [`ErrorKind::ConfigRejected`] with liblxc's reason: the lines before the
    /// rejected one have been applied in memory then.
    pub fn load_config(&mut self, file: impl AsRef<Path>) -> Result<()> {
        const CALL: &str = "load_config";
        let failed = |error| Error::io(CALL, "cannot be read", error).at(file.as_ref());
        let file = fs::canonicalize(file.as_ref()).map_err(failed)?;
        Stamp::of(&file).map_err(failed)?;
        let file = file.into_os_string().into_vec();
        self.edit(CALL, Edit::Load { file })
            .map_err(Error::after_change)
    }

    /// Writes the configuration in memory to another file
    /// ([`Container::config_text`]), atomically; it is on disk when this
    /// returns. The container's own file is not changed.
    ///
    /// # Errors
    ///
    /// As [`Container::config_text`]; [`ErrorKind::Io`], [`ErrorKind::NoPermission`].
    pub fn save_config_to(&self, file: impl AsRef<Path>) -> Result<()> {
        ConfigFile::parse(&self.config_text()?).write(file)
    }

    /// Writes the configuration to its file, atomically; it is on disk when
    /// this returns. Only the lines of changed items differ, and the next [`Container::open`] reads what this handle
    /// has. An included item that was cleared gets a line with an empty value.
    ///
    /// liblxc's own save truncates the file first and does not flush it, so a
    /// crash can leave a container without configuration. This writes a new
    /// file and renames it.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::ConfigChanged`] if the file was changed since it was read
    /// (open the container again and repeat the changes);
    /// [`ErrorKind::ConfigRejected`] if no line of this file can express a change; [`ErrorKind::Io`],
    /// [`ErrorKind::NoPermission`].
    pub fn save_config(&mut self) -> Result<()> {
        let saved = self.replace_config();
        trace::change("save_config", self.name().as_str(), trace::failure(&saved));
        saved
    }

    fn replace_config(&mut self) -> Result<()> {
        const CALL: &str = "save_config";
        let file = self.config_file();
        let now = Stamp::of(&file).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => self.error(
                CALL,
                ErrorKind::NotDefined,
                "there is no such container any more",
            ),
            _ => self.io(CALL, "the configuration file cannot be read", error),
        })?;
        if now != self.stamp {
            let detail = format!("{} changed since it was read", file.display());
            return Err(self.error(CALL, ErrorKind::ConfigChanged, detail));
        }
        self.compare_with_text(CALL)?;
        let saved = replace_with(&file, &self.text);
        // The flush of the directory comes after the rename.
        let failed = |detail, error| self.io(CALL, detail, error).after_change();
        saved.map_err(|error| failed("the configuration file cannot be replaced", error))?;
        self.stamp = Stamp::of(&file)
            .map_err(|error| failed("the configuration file cannot be read", error))?;
        self.edits.clear();
        self.admit_mapped_root(CALL).map_err(Error::after_change)
    }

    /// The configuration in memory as [`Container::save_config`] would write
    /// it: includes stay includes.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotDefined`] if the container no longer exists.
    pub fn config_text(&self) -> Result<Vec<u8>> {
        if !exists(&self.config_file()) {
            let detail = "there is no such container any more";
            return Err(self.error("config_text", ErrorKind::NotDefined, detail));
        }
        Ok(self.text.clone())
    }

    /// Fails unless liblxc reads the changed items from the text as this handle has them.
    fn compare_with_text(&self, call: &'static str) -> Result<()> {
        let load = || -> io::Result<_> {
            let mut file = File::from(memfd_create(c"lxc-rs-config", MFdFlags::MFD_CLOEXEC)?);
            file.write_all(&self.text)?;
            let path = CString::new(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
            // This directory cannot exist, so nothing else is loaded.
            let object = Object::open(
                self.lxcpath().library().clone(),
                &self.name().to_c(),
                c"/proc/lxc-rs",
            );
            let mut loaded = Loaded::new(object.ok_or(io::ErrorKind::OutOfMemory)?);
            Ok(loaded.load_config(&path).then_some(loaded))
        };
        let rejected = |detail| self.error(call, ErrorKind::ConfigRejected, detail);
        let read =
            load().map_err(|error| self.io(call, "the new text cannot be checked", error))?;
        let read = read.ok_or_else(|| rejected("liblxc rejects the new text".to_owned()))?;
        for edit in &self.edits {
            let (Edit::Set { key, .. } | Edit::Clear { key }) = edit else {
                continue;
            };
            let name = String::from_utf8_lossy(key);
            let key = self.key(call, &name)?;
            // Each reading makes up the digits that are `x` anew.
            let [held, read] =
                [&*self.lock(), &read].map(|it| it.config_item(&key).unwrap_or_default());
            if held != read && !name.ends_with(".hwaddr") {
                return Err(rejected(format!(
                    "its file cannot express the change of {name}: change the included file that sets it"
                )));
            }
        }
        Ok(())
    }

    /// The bridges that its networks of type veth are connected to, whatever
    /// the networks' numbers are.
    ///
    /// # Errors
    ///
    /// As [`Container::config_text`].
    pub fn bridges(&self) -> Result<BTreeSet<OsString>> {
        let text = ConfigFile::parse(&self.config_text()?);
        let items = text.expanded(Path::new("/"));
        let numbers: BTreeSet<&str> = items
            .iter()
            .filter_map(|item| item.key.strip_prefix("lxc.net."))
            .filter_map(|net| net.split('.').next())
            .collect();
        let mut bridges = BTreeSet::new();
        for number in numbers {
            // Some of them may have been cleared meanwhile.
            let item = |part: &str| {
                let item = self.config_item(&format!("lxc.net.{number}.{part}"));
                item.ok().flatten()
            };
            let veth = item("type").is_some_and(|kind| kind == "veth");
            let routed = item("veth.mode").is_some_and(|mode| mode == "router");
            if let Some(link) = item("link").filter(|_| veth && !routed) {
                bridges.insert(link);
            }
        }
        Ok(bridges)
    }

    /// The value of `lxc.rootfs.options` if it has no effect, see
    /// [`Rootfs::ignores_options`].
    ///
    /// # Errors
    ///
    /// As [`Container::config_text`].
    pub fn ignored_rootfs_options(&self) -> Result<Option<OsString>> {
        // With `idmap=` liblxc itself refuses the start.
        let ignores = !self.idmapped()
            && self
                .rootfs()?
                .is_some_and(|rootfs| rootfs.ignores_options());
        let options = self.config_item("lxc.rootfs.options")?;
        Ok(options.filter(|options| ignores && !options.is_empty()))
    }

    /// Refuses changes that liblxc would silently ignore.
    pub(crate) fn refuse_ignored(&self, call: &'static str, edits: &[Edit]) -> Result<()> {
        match refuse_ignored(edits, |kind, detail| self.error(call, kind, detail)) {
            Err(error)
                if self
                    .rootfs()?
                    .is_some_and(|rootfs| rootfs.ignores_options()) =>
            {
                Err(error)
            }
            _ => Ok(()),
        }
    }

    /// What the configuration needs and this machine lacks, the most likely
    /// reason for a failed start first.
    pub(crate) fn unmet_needs(&self) -> Vec<(ErrorKind, String)> {
        let mut unmet = Vec::new();
        if let Ok(Some(rootfs)) = self.rootfs() {
            let directory = matches!(rootfs.driver.as_deref(), None | Some("btrfs" | "dir"));
            if directory && !exists(&rootfs.path) {
                let mut detail = format!(
                    "its root file system {} is not there",
                    rootfs.path.display()
                );
                let near = self.dir().join("rootfs");
                if exists(&near) {
                    detail.push_str(&format!(
                        ", but {} is: paths in the configuration are absolute, was it written for another mount point?",
                        near.display()
                    ));
                }
                unmet.push((ErrorKind::RootfsMissing, detail));
            }
            if let Some(driver) = &rootfs.driver
                && driver != "dir"
                && self.idmapped()
            {
                let detail = format!(
                    "lxc.rootfs.options has idmap=, which liblxc does for driver dir only, not for {driver}: \
                     own the files of the root file system by the ids outside, as a creation with lxc.idmap does"
                );
                unmet.push((ErrorKind::WrongDriver, detail));
            }
        }
        for link in self.bridges().unwrap_or_default() {
            if !exists(&Path::new("/sys/class/net").join(&link)) {
                let detail = format!("there is no bridge {}", link.to_string_lossy());
                unmet.push((ErrorKind::BridgeMissing, detail));
            }
        }
        for link in self.parent_links().unwrap_or_default() {
            if !exists(&Path::new("/sys/class/net").join(&link)) {
                let detail = format!("there is no network link {}", link.to_string_lossy());
                unmet.push((ErrorKind::BridgeMissing, detail));
            }
        }
        unmet
    }

    fn id_map(&self) -> Option<IdMap> {
        IdMap::of(
            self.config_list("lxc.idmap")
                .ok()?
                .iter()
                .map(AsRef::as_ref),
        )
        .filter(|map| !map.is_empty())
    }

    /// Gives its directory to the container's root, as liblxc does, so that it can reach its root file system.
    pub(crate) fn admit_mapped_root(&self, call: &'static str) -> Result<()> {
        let map = self.id_map().filter(|_| !crate::tree::ordinary_user());
        let Some((user, group)) = map.and_then(|map| map.user(0).zip(map.group(0))) else {
            return Ok(());
        };
        if fs::metadata(self.dir()).is_ok_and(|dir| (dir.uid(), dir.gid()) == (user, group)) {
            return Ok(());
        }
        std::os::unix::fs::chown(self.dir(), Some(user), Some(group))
            .map_err(|error| self.io(call, "its directory cannot be given to its root", error))
    }

    /// Tells if the owner of the root file system has no id in the container.
    /// liblxc starts such a container, but its root can neither write nor use
    /// its home directory.
    pub(crate) fn foreign_rootfs(&self) -> Option<String> {
        let map = self.id_map().filter(|_| !self.idmapped())?;
        let rootfs = self.rootfs().ok()??;
        let owner = fs::metadata(&rootfs.path).ok()?.uid();
        (!map.has_user(owner)).then(|| {
            format!(
                "its root file system {} belongs to user {owner}, whom its lxc.idmap does not map",
                rootfs.path.display()
            )
        })
    }

    /// Whether liblxc maps the ids of the root file system when mounting it.
    fn idmapped(&self) -> bool {
        let options = self.config_item("lxc.rootfs.options");
        let options = options.ok().flatten().unwrap_or_default();
        options.as_bytes().windows(6).any(|part| part == b"idmap=")
    }

    pub(crate) fn key(&self, call: &'static str, key: &str) -> Result<CString> {
        CString::new(key)
            .ok()
            .filter(|key| !key.is_empty())
            .ok_or_else(|| {
                self.error(
                    call,
                    ErrorKind::InvalidInput,
                    format!("{key:?} cannot be a key"),
                )
            })
    }

    /// Makes a change in liblxc's memory and in the text, or finds out why liblxc rejects it.
    pub(crate) fn edit(&mut self, call: &'static str, edit: Edit) -> Result<()> {
        let key = |key: &[u8]| self.key(call, &String::from_utf8_lossy(key));
        let text = |text: &[u8]| {
            CString::new(text).map_err(|error| self.io(call, "invalid value", error.into()))
        };
        let accepted = match &edit {
            Edit::Set { key: name, value } => {
                self.lock().set_config_item(&key(name)?, &text(value)?)
            }
            Edit::Clear { key: name } => self.lock().clear_config_item(&key(name)?),
            Edit::Load { file } => self.lock().load_config(&text(file)?),
        };
        let error = (!accepted).then_some(ErrorKind::ConfigRejected);
        trace::change(call, self.name().as_str(), error);
        if !accepted {
            return Err(self.why_rejected(call, edit));
        }
        let mut text = ConfigFile::parse(&self.text);
        text.apply(&edit)
            .map_err(|error| self.io(call, "the file cannot be read", error))?;
        self.text = text.to_bytes();
        self.edits.push(edit);
        Ok(())
    }

    /// liblxc gave no reason: repeats the change in the helper, which has a
    /// log.
    fn why_rejected(&self, name: &'static str, edit: Edit) -> Error {
        let mut call = self.call(name, Verb::Check, Duration::from_secs(10));
        call.edits.push(edit);
        match run(&call).and_then(|ended| outcome::<()>(&call, ended)) {
            Err(error) => error,
            Ok(_) => call.error(ErrorKind::ConfigRejected, "liblxc rejects it"),
        }
    }
}

/// Refuses options for a root file system on `btrfs:` if a change would set
/// them, because liblxc ignores them.
pub(crate) fn refuse_ignored<'a>(
    edits: impl IntoIterator<Item = &'a Edit>,
    error: impl FnOnce(ErrorKind, String) -> Error,
) -> Result<()> {
    let sets = |edit: &Edit| matches!(edit, Edit::Set { key, value } if key == b"lxc.rootfs.options" && !value.is_empty());
    if edits.into_iter().any(sets) {
        let detail = "liblxc ignores lxc.rootfs.options for the driver btrfs: \
            mount the file system with these options";
        return Err(error(ErrorKind::WrongDriver, detail.to_owned()));
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic, reason = "tests")]
mod tests {
    use crate::path::LxcPath;

    use super::*;

    #[test]
    fn bridges_are_found_across_sparse_network_indexes_and_includes() {
        let dir = tempfile::tempdir().unwrap();
        let store = LxcPath::new(dir.path()).unwrap();
        let more = dir.path().join("more.conf");
        fs::write(&more, "lxc.net.2000.type = veth\nlxc.net.2000.link = br2\n").unwrap();
        fs::create_dir(dir.path().join("m1")).unwrap();
        let text = format!(
            "lxc.net.1.type = veth\nlxc.net.1.link = \"br1\"\nlxc.include = {}\n\
            lxc.net.7.type = macvlan\nlxc.net.7.link = eth0\nlxc.net.8.type = veth\n\
            lxc.net.9.type = veth\nlxc.net.9.link = br9\nlxc.net.9 =\n\
            lxc.net.3.type = veth\nlxc.net.3.veth.mode = router\nlxc.net.3.link = eth1\n",
            more.display()
        );
        fs::write(dir.path().join("m1/config"), text).unwrap();
        let m1 = Container::open(&store, "m1").unwrap();
        let bridges: Vec<_> = m1.bridges().unwrap().into_iter().collect();
        assert_eq!(bridges, ["br1", "br2"]);
    }
}
