//! The store: its file system, and its mount.

use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use node_ops::files;
use node_ops::mounts::{self, MountOptions, Overwrite};

use crate::node::Operation;
use crate::node::gather::read_mount;
use crate::node::mount_checks;
use crate::node::step::{Performed, Retry, error, failed, host};
use crate::state::owner;
use ha_core::done::{Done, Failure, FailureKind};
use ha_core::error::chain;
use ha_core::placement::{self, differences};

impl Operation<'_> {
    pub(super) fn ensure_directory(&self, path: &Path) -> Performed {
        if path.is_dir() {
            return Ok(Done::already());
        }
        let path = &node_ops::paths::resolve(path);
        // The root of the mounted file system has a mode of its own.
        self.change("made", || files::make_dirs(path, 0o755))?
            .map(|()| Done::now())
            .map_err(|e| host(&e))
    }

    pub(super) fn make_filesystem(
        &self,
        device: &Path,
        options: mounts::MkfsOptions,
        deadline: Duration,
    ) -> Performed {
        let found = mounts::find_btrfs(device).map_err(|e| host(&e))?;
        let resumed = self
            .records
            .state
            .ledger()
            .map_err(|e| error(&e))?
            .initializing;
        let (fsid, done) = match found {
            // Created by the interrupted run: the disk was checked to be new
            // before that.
            Some(found) if resumed => (found.fsid, Done::already()),
            _ => {
                let made = self
                    .change("made", || {
                        mounts::mkfs_btrfs_with(
                            device,
                            &self.resource.name,
                            Overwrite::Nothing,
                            options,
                            deadline,
                        )
                    })?
                    .map_err(|e| match e.kind() {
                        node_ops::ErrorKind::TimedOut => {
                            Failure::new(FailureKind::Unknown, chain(&e))
                        }
                        _ => host(&e),
                    })?;
                (made.fsid, Done::now())
            }
        };
        self.make_subvolume(device)?;
        let fsid = fsid.to_string();
        self.record(|ledger| ledger.fsid = Some(fsid.clone()))?;
        Ok(done.note(format!("fsid {fsid}")))
    }

    pub(super) fn mount_store(&self, device: &Path, target: &Path) -> Performed {
        let seen = self.node.observed()?;
        if let Some(by) = &seen.suspended {
            return Err(failed(format!(
                "{}: its I/O is suspended ({by}); a mount would hang",
                self.resource.name
            )));
        }
        // The first write adds marks of its own.
        let ledger = self.records.ledger().ok();
        let differed = ledger.and_then(|ledger| seen.differed(&ledger, &self.node.name));
        // No option is worth an outage: a failover or rollback mounts without those that do not work.
        let (options, unusable) = mount_checks::usable_mount_options(self.resource);
        let mut notes: Vec<_> = unusable.into_iter().map(|f| f.evidence).collect();
        let mount = |options: &MountOptions| {
            self.change("mounted", || mounts::mount_btrfs(device, target, options))
        };
        let invalid = |result: &node_ops::Result<_>| matches!(result, Err(e) if e.raw_os_error() == Some(libc::EINVAL));
        let mut result = mount(&options)?;
        // The kernel does not say which option conflicts with the file system: try without each, then without all.
        let parameters = options.parameters();
        let all = (parameters.len() > 1).then_some(&parameters[..]);
        for omitted in parameters.chunks(1).chain(all) {
            if !invalid(&result) {
                break;
            }
            result = mount(&omitted.iter().fold(options.clone(), |o, p| o.without(p)))?;
            if result.is_ok() {
                notes.push(format!(
                    "the kernel rejected `{}` for this file system",
                    omitted.join(",")
                ));
            }
        }
        let mounted = result.map_err(|e| self.mount_failure(device, &e))?;
        if mounted.outcome != node_ops::Outcome::AlreadyThere {
            self.records.forget_local_stops();
            if let Some(kib) = differed {
                self.suspect_damage(kib);
            } else if !seen.connected() {
                self.suspect_forgotten_differences();
            }
            self.lift_provisional_verdict();
        }
        Ok(match mounted.outcome {
            node_ops::Outcome::AlreadyThere => Done::already(),
            _ if notes.is_empty() => Done::now(),
            _ => Done::now().note(format!("options omitted: {}", notes.join("; "))),
        })
    }

    fn mount_failure(&self, device: &Path, error: &node_ops::Error) -> Failure {
        if error.kind() == node_ops::ErrorKind::AlreadyMounted
            && let Ok(Some(found)) = mounts::find_btrfs(device)
            && let Some(copy) =
                mount_checks::check_mounted_copy(self.resource, &found.fsid.to_string(), device)
        {
            return failed(copy.said()).remedy(copy.remedy);
        }
        host(error)
    }

    /// Creates the subvolume that `subvol=` selects in a new file system, and those above it.
    fn make_subvolume(&self, device: &Path) -> Performed<()> {
        let root = mount_checks::parsed_mount_options(self.resource).root();
        if root == Path::new("/") {
            return Ok(());
        }
        let top = self
            .records
            .tidy(|| mounts::open_top_level(device))?
            .map_err(|e| host(&e))?;
        let mut path = PathBuf::from(format!("/proc/self/fd/{}/.", top.as_raw_fd()));
        for name in root.iter().skip(1) {
            path.push(name);
            if !path.exists() {
                let made = self
                    .records
                    .tidy(|| btrfs_ops::Subvolume::create_path(&path).map(drop))?;
                made.map_err(|e| failed(chain(&e)))?;
            }
        }
        btrfs_ops::sync(&top).map_err(|e| failed(chain(&e)))
    }

    pub(super) fn unmount_store(&self, target: &Path, deadline: Duration) -> Performed {
        let busy = |tried: &node_ops::Result<_>| matches!(tried, Err(e) if e.kind() == node_ops::ErrorKind::Busy);
        let quick = || self.change("unmounted", || mounts::try_unmount(target));
        self.disable_container_swap();
        let mut retry = Retry::within(deadline.min(Duration::from_secs(2)));
        let mut tried = quick()?;
        if busy(&tried) {
            // The wait for a check to end does not use up the retries.
            let left = retry.left();
            self.node.cancel_checks();
            retry = Retry::within(left);
        }
        while busy(&tried) && retry.again(self.node) {
            tried = quick()?;
        }
        if busy(&tried) {
            tried = self.change("unmounted", || mounts::unmount(target))?;
        }
        // That has searched for the holders. On a busy node it takes long, and so does a process that ends or begins.
        if busy(&tried) {
            let last = quick()?;
            if !busy(&last) {
                tried = last;
            }
        }
        match tried {
            Ok(node_ops::Outcome::AlreadyThere) => Ok(Done::already()),
            Ok(_) => Ok(Done::now()),
            Err(e) if e.kind() == node_ops::ErrorKind::Busy => Err(failed(chain(&e))
                .remedy("stop the processes that use the mount, then run the command again")),
            Err(e) => Err(host(&e)),
        }
    }

    pub(super) fn verify_store(&self) -> Performed {
        let mount = self.node.mount().map_err(|e| error(&e))?;
        let ledger = self.records.state.ledger().map_err(|e| error(&e))?;
        let point = self.resource.mount.display();
        let Some(store) = mount.store else {
            return Err(failed(format!("{point}: the store is not mounted")));
        };
        let store = read_mount(&self.resource.mount, store);
        if store.fs_type != "btrfs" {
            return Err(failed(format!("{point}: {} is not Btrfs", store.fs_type)));
        }
        if store.read_only {
            return Err(failed(format!("{point}: mounted read-only"))
                .remedy("check the kernel log for I/O errors"));
        }
        let record = owner::read_unless_damaged(&self.resource.mount).map_err(|e| error(&e))?;
        let known = ledger
            .fsid
            .as_ref()
            .or(record.as_ref().and_then(|s| s.fsid.as_ref()));
        if let (Some(known), Some(now)) = (known, &store.fsid)
            && known != now
        {
            return Err(failed(format!(
                "{point}: the file system is {now}, expected {known}"
            ))
            .remedy("find out which disk this is before anything writes to it"));
        }
        let mut differ = Vec::new();
        if let Some(theirs) = &record
            && theirs.owner != self.node.name
        {
            differ = differences(&self.resource.canonical(), &theirs.placement);
            let wrong =
                placement::identity_differences(&self.resource.canonical(), &theirs.placement);
            if !wrong.is_empty() {
                return Err(failed(format!(
                    "placement-differs: the placement of {} describes another store: {}",
                    theirs.owner,
                    wrong.join("; ")
                ))
                .remedy("correct the placement file that is wrong, then run the command again"));
            }
        }
        if ledger.fsid.is_none() {
            let fsid = store.fsid.clone();
            self.record(|ledger| ledger.fsid = fsid)?;
        }
        Ok(match (differ.is_empty(), record) {
            (false, Some(theirs)) => Done::now().note(format!(
                "{} was active with another placement ({}); this node uses its own",
                theirs.owner,
                differ.join("; ")
            )),
            _ => Done::now(),
        })
    }
}
