//! Clones that need liblxc: those of its other drivers, and those of unprivileged users.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use super::{CloneOptions, Purpose};
use crate::config_file::ConfigFile;
use crate::container::Container;
use crate::create::set;
use crate::error::{Error, ErrorKind, Result};
use crate::job::Job;
use crate::partial::claim::Claim;
use crate::partial::marker::MARKER;
use crate::rootfs::Rootfs;
use crate::wire::{self, Edit, Verb};
use crate::{files, sys};

const HOOKS: &str = "lxc.hook.clone";
/// The hook that writes the host name in liblxc's stead, which would follow links out of the root file system.
const WRITE_HOST_NAME: &str = r#"/bin/sh -ec 'e=$LXC_ROOTFS_MOUNT/etc h=$LXC_ROOTFS_MOUNT/etc/hostname; if [ -L "$e" ]; then exit; elif [ -L "$h" ]; then rm "$h"; elif [ ! -f "$h" ]; then exit 0; fi; printf %s "$LXC_NAME" >"$h"' sh"#;
/// liblxc copies with `rsync -aHXS --delete`, which drops ACLs. rsync reads aliases of options from this file in `HOME`.
const RSYNC_ALIASES: (&str, &[u8]) = (".popt", b"rsync alias --delete --delete --acls\n");

impl Container {
    pub(super) fn copy_by_liblxc(
        &self,
        job: &Job,
        claim: &Claim,
        rootfs: &Rootfs,
        options: &CloneOptions,
        purpose: &Purpose,
    ) -> Result<()> {
        let (dir, driver) = (claim.dir(), rootfs.driver.as_deref().unwrap_or("dir"));
        let is_snapshot = matches!(purpose, Purpose::Snapshot { .. });
        if is_snapshot && matches!(driver, "lvm" | "rbd" | "nbd") {
            let detail = format!("liblxc has no snapshots for the driver {driver}: clone it");
            return Err(job.error(ErrorKind::WrongDriver, detail));
        }
        let stays_btrfs =
            driver == "btrfs" && options.backing.as_deref().is_none_or(|it| it == b"btrfs");
        if stays_btrfs && !is_snapshot && rootfs.nested_subvolumes().is_ok_and(|count| count > 0) {
            let detail = "only root can clone the subvolumes inside its root file system";
            return Err(job.error(ErrorKind::NestedSubvolumes, detail));
        }
        let shares =
            options.snapshot_by || stays_btrfs && !options.copy || is_snapshot && driver != "dir";
        let flags = [
            (true, sys::LXC_CLONE_KEEPNAME),
            (true, sys::LXC_CLONE_KEEPMACADDR),
            (shares, sys::LXC_CLONE_SNAPSHOT),
            (options.allow_running, sys::LXC_CLONE_ALLOW_RUNNING),
            (
                options.maybe_snapshot || is_snapshot,
                sys::LXC_CLONE_MAYBE_SNAPSHOT,
            ),
            (
                options.keep_backing || is_snapshot,
                sys::LXC_CLONE_KEEPBDEVTYPE,
            ),
        ];
        let flags = flags.into_iter().filter(|(set, _)| *set);
        let clone = wire::Clone {
            name: claim.name.as_str().into(),
            lxcpath: claim.lxcpath.as_path().as_os_str().as_bytes().to_vec(),
            flags: flags.fold(0, |all, (_, flag)| all | flag.cast_signed()),
            backing: options.backing.clone(),
            data: options.data.clone(),
            size: options.size,
            hook_arguments: options.hook_arguments.clone(),
        };
        let mut edits = self.edits.clone();
        edits.extend(is_snapshot.then(|| Edit::Clear { key: HOOKS.into() }));
        edits.extend((!options.keep_name).then(|| set(HOOKS, WRITE_HOST_NAME.as_ref())));

        let aliases = dir.join(RSYNC_ALIASES.0);
        files::create_like(&aliases, RSYNC_ALIASES.1, &dir.join(MARKER))
            .and_then(|()| {
                std::fs::set_permissions(
                    &aliases,
                    std::os::unix::fs::PermissionsExt::from_mode(0o644),
                )
            })
            .map_err(job.failed("the options for rsync cannot be written"))?;
        let (place, held) = ((self.lxcpath(), self.name()), Some(claim.shared(job)?));
        let cloned = job.in_helper(place, edits, Verb::Clone { clone }, held);
        cloned.map_err(|error| self.explain_hooks(error))?;

        let mut config = ConfigFile::read(dir.join("config"))?;
        config
            .lines
            .retain(|line| line.item() != Some((HOOKS, WRITE_HOST_NAME.as_ref())));
        if is_snapshot {
            for hook in ConfigFile::parse(&self.config_text()?).list(HOOKS) {
                config.push(HOOKS, hook);
            }
        }
        config.individualize(&claim.name, options);
        config.write(dir.join("config"))?;
        let made = Rootfs::of_items(&config.expanded(Path::new("/")));
        let made = made.and_then(|rootfs| rootfs.driver).unwrap_or_default();
        let wanted = options.backing.as_deref().unwrap_or(driver.as_bytes());
        if shares && !is_snapshot && !wanted.starts_with(made.as_bytes()) {
            let wanted = String::from_utf8_lossy(wanted);
            let detail = format!("liblxc has made it with the driver {made:?}, and not {wanted}");
            return Err(job.error(ErrorKind::WrongDriver, detail));
        }
        let finish = || -> io::Result<()> {
            std::fs::remove_file(&aliases)?;
            purpose.write_files(&dir)?;
            files::flush(&dir)
        };
        finish().map_err(job.failed("the copy cannot be finished"))
    }

    fn explain_hooks(&self, mut error: Error) -> Error {
        if let Some(why) = (error.kind() == ErrorKind::Refused)
            .then(|| self.hook_not_copied())
            .flatten()
        {
            error.add_detail(&why);
        }
        error
    }

    /// The hook because of which liblxc cannot make a copy. liblxc copies scripts in the
    /// container's directory by the last part of their path, and takes the whole value for one
    /// path.
    fn hook_not_copied(&self) -> Option<String> {
        let mut copied = BTreeSet::new();
        let hooks = self.lxcpath().config_keys().into_iter();
        for key in hooks.filter(|key| key.starts_with("lxc.hook.")) {
            for hook in self.config_list(&key).unwrap_or_default() {
                let path = Path::new(&hook);
                if !path.starts_with(self.dir()) {
                    continue;
                }
                let why = if !path.is_file() {
                    "is no file"
                } else if !copied.insert(path.file_name().map(OsStr::to_owned)) {
                    "has the file name of another hook"
                } else {
                    continue;
                };
                return Some(format!(
                    "{key} = {} {why}, and liblxc copies each hook of the container's directory \
                    as a file of its own: keep the script outside of {}",
                    path.display(),
                    self.dir().display()
                ));
            }
        }
        None
    }
}
