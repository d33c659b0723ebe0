//! Saves the data that the victim of a split brain has written: its store, as Btrfs streams in
//! files.

use std::path::{Path, PathBuf};
use std::time::Duration;

use btrfs_ops::{Access, DeleteOptions, Scope, SendOptions, Subvolume};
use nix::unistd::{AccessFlags, access};
use node_ops::files::{self, Replacement};
use node_ops::mounts::{self, MountOptions};
use serde::{Serialize, Serializer};
use serde_json::json;

use crate::node::Operation;
use crate::node::step::{Performed, failed};
use ha_core::done::{Done, Failure, FailureKind};
use ha_core::error::chain;
use ha_core::files::{read_json, write_json};
use ha_core::finding::{Code, Finding};

const RECORD: &str = ha_core::stored::KEPT.name;
/// The read-only snapshots that are sent; they are discarded with the store.
const SNAPSHOTS: &str = ".ha-failover-rescue";

fn btrfs(e: &btrfs_ops::Error) -> Failure {
    failed(chain(e))
}

fn host(e: &node_ops::Error) -> Failure {
    failed(chain(e))
}

/// Combines the result of `done` with that of the cleanup `after`. `left` describes the state if
/// the cleanup fails too.
fn and_then<T, U>(done: Performed<T>, after: Performed<U>, left: &str) -> Performed<T> {
    match (done, after) {
        (Err(mut why), Err(also)) => {
            why.message.push_str(&format!("; {left}: {also}"));
            if also.kind == FailureKind::Unknown {
                why.kind = also.kind;
            }
            Err(why)
        }
        (done, after) => after.and(done),
    }
}

/// A stream that was written.
#[derive(Debug, Serialize)]
struct SavedStream {
    /// The name of the file, and of the subvolume that `btrfs receive` creates from it.
    name: String,
    /// Where it was in the store.
    #[serde(serialize_with = "shown")]
    path: PathBuf,
    /// The stream that must be received first: this one contains only the difference.
    #[serde(skip_serializing_if = "Option::is_none")]
    base: Option<String>,
}

fn shown<S: Serializer>(path: &Path, serializer: S) -> std::result::Result<S::Ok, S::Error> {
    serializer.serialize_str(&path.to_string_lossy())
}

/// Checks that the victim's data can be saved in `directory`, before its containers stop.
pub fn check_keep_directory(directory: &Path, resumed: bool) -> Result<(), Box<Finding>> {
    let existing = directory
        .ancestors()
        .find(|path| path.exists())
        .unwrap_or(directory);
    let cause = if !resumed && directory.join(RECORD).exists() {
        "contains the data saved from an earlier split brain".to_owned()
    } else if !existing.is_dir() {
        "not a directory".to_owned()
    } else if let Err(errno) = access(existing, AccessFlags::W_OK) {
        format!("not writable: {}", errno.desc())
    } else {
        return Ok(());
    };
    let object = node_ops::shown(existing).to_string();
    let remedy = "name another directory to keep the changes in";
    Err(Box::new(Finding::error(
        Code::NothingKept,
        object,
        cause,
        remedy,
    )))
}

impl Operation<'_> {
    /// Becomes Primary while disconnected, mounts the store at a separate place, writes each
    /// subvolume to a file of its own, and always becomes Secondary again. Nothing else is done
    /// while it is Primary.
    pub(super) fn keep_aside(&self, into: &Path, deadline: Duration) -> Performed {
        let record = into.join(RECORD);
        if read_json::<serde_json::Value>(&record)
            .map_err(|e| failed(e.chain()))?
            .is_some()
        {
            if self.progress.open.as_deref() == Some("resolve-split-brain") {
                return Ok(Done::already().note(into.display().to_string()));
            }
            return Err(failed(format!(
                "{}: it contains files of an earlier run",
                into.display()
            ))
            .remedy("name another directory"));
        }
        let private = |dir: &Path| {
            self.records
                .tidy(|| files::make_dirs(dir, files::PRIVATE_DIR))?
                .map_err(|e| host(&e))
        };
        private(into)?;
        let rescue = self.resource.rescue_mount();
        private(&rescue)?;
        self.promote_to_rescue(deadline)?;
        let kept = self.read_apart(&rescue, into);
        let demoted = self.demote(self.resource.deadlines.demote);
        let kept = and_then(kept, demoted, "this node stays Primary")?;
        let text = json!({"version": 2, "resource": self.resource.name, "node": self.node.name, "at": ha_core::clock::wall_clock(), "streams": kept});
        self.change("recorded", || write_json(&record, &text))?
            .map_err(|e| failed(e.chain()))?;
        Ok(Done::now().note(format!("{} streams in {}", kept.len(), into.display())))
    }

    fn read_apart(&self, rescue: &Path, into: &Path) -> Performed<Vec<SavedStream>> {
        // Writable, to replay the log and to create snapshots: all of it will be discarded.
        self.change("mounted", || {
            mounts::mount_btrfs(&self.node.device(), rescue, &MountOptions::new())
        })?
        .map_err(|e| host(&e))?;
        let kept = self.streams(rescue, into);
        let unmounted = self.unmount_store(rescue, self.resource.deadlines.unmount);
        and_then(
            kept,
            unmounted,
            &format!("the store stays mounted at {}", rescue.display()),
        )
    }

    /// Each subvolume of the store as a stream of its own, because a stream does not contain nested
    /// subvolumes. Snapshots in the store are sent as differences to their source, if that exists.
    fn streams(&self, store: &Path, into: &Path) -> Performed<Vec<SavedStream>> {
        let root = Subvolume::open(store).map_err(|e| btrfs(&e))?;
        let listing = btrfs_ops::list(&root, Scope::Below).map_err(|e| btrfs(&e))?;
        if let Some(lost) = listing.unreachable.first() {
            let path = lost.path.as_deref().unwrap_or(Path::new("?"));
            return Err(failed(format!(
                "subvolume {} ({}) of the store cannot be read, so it cannot be saved; nothing was discarded",
                lost.id,
                node_ops::shown(path)
            )));
        }
        let top = root.info().map_err(|e| btrfs(&e))?;
        let mut sources = vec![(PathBuf::new(), top)];
        let listed = listing.subvolumes.into_iter();
        sources.extend(
            listed
                .filter(|l| !l.path.starts_with(SNAPSHOTS))
                .map(|l| (l.path, l.info)),
        );
        // First the subvolumes, then their snapshots, which may be sent as differences.
        sources.sort_by_key(|(path, info)| (info.access == Access::ReadOnly, path.clone()));
        let snapshots = store.join(SNAPSHOTS);
        self.records
            .tidy(|| files::make_dir(&snapshots, files::PRIVATE_DIR)?.done())?
            .map_err(|e| host(&e))?;
        let mut kept: Vec<SavedStream> = Vec::new();
        // The writable ones: their snapshots may be sent as differences to them.
        let mut bases: Vec<(Option<btrfs_ops::Uuid>, btrfs_ops::SubvolId, String)> = Vec::new();
        for (path, info) in sources {
            let name = self.stream_name(&path, &kept);
            let at = snapshots.join(&name);
            let absent = DeleteOptions::new().absent_is_success();
            self.records
                .tidy(|| btrfs_ops::delete_path(&at, &absent))?
                .map_err(|e| btrfs(&e))?;
            let source = Subvolume::open(store.join(&path)).map_err(|e| btrfs(&e))?;
            let snapshot = self
                .records
                .tidy(|| source.snapshot_path(&at, Access::ReadOnly))?
                .map_err(|e| btrfs(&e))?;
            let mut options = SendOptions::new();
            let mut base = None;
            if info.access == Access::ReadOnly {
                let found = bases
                    .iter()
                    .find(|(uuid, ..)| info.parent_uuid.is_some() && *uuid == info.parent_uuid);
                if let Some((_, id, of)) = found {
                    options = options.parent(*id);
                    base = Some(String::clone(of));
                }
            } else {
                let id = snapshot.id().map_err(|e| btrfs(&e))?;
                bases.push((info.uuid, id, name.clone()));
            }
            let file = into.join(format!("{name}.btrfs"));
            // It gets its name only when it is complete.
            let mut file = Replacement::of(&file).map_err(|e| host(&e))?;
            let stream = snapshot.send(&options).map_err(|e| btrfs(&e))?;
            stream.copy_to(file.file()).map_err(|e| {
                btrfs(&e).remedy("name a directory with more space; nothing was discarded")
            })?;
            self.records.tidy(|| file.commit())?.map_err(|e| host(&e))?;
            kept.push(SavedStream { name, path, base });
            self.point("sent");
        }
        Ok(kept)
    }

    /// `top`, `container-NAME` for a container's root file system, and the path for the others.
    fn stream_name(&self, path: &Path, taken: &[SavedStream]) -> String {
        let lxcpath =
            node_ops::paths::resolve_outside(&self.resource.lxcpath, &self.resource.mount);
        let below = lxcpath
            .strip_prefix(&self.resource.mount)
            .unwrap_or(Path::new(""));
        let container = path
            .strip_prefix(below)
            .ok()
            .filter(|rest| rest.ends_with("rootfs"))
            .and_then(|rest| rest.parent()?.to_str())
            .filter(|name| !name.is_empty() && !name.contains('/'));
        let name = match container {
            _ if path.as_os_str().is_empty() => "top".to_owned(),
            Some(container) => format!("container-{container}"),
            None => format!("subvolume-{}", path.to_string_lossy().replace('/', "+")),
        };
        let mut free = name.clone();
        let mut n = 2;
        while taken.iter().any(|k| k.name == free) {
            free = format!("{name}-{n}");
            n += 1;
        }
        free
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_a_rescue_step_and_of_its_cleanup_are_both_reported() {
        let no = |why: &str| Err::<u8, _>(failed(why));
        let told = |done, after| and_then(done, after, "it is Primary").map_err(|e| e.message);
        assert_eq!(told(Ok(1), Ok(2)), Ok(1));
        assert_eq!(told(no("full"), Ok(2)), Err("full".into()));
        assert_eq!(told(Ok(1), no("busy")), Err("busy".into()));
        let both = "full; it is Primary: busy";
        assert_eq!(told(no("full"), no("busy")), Err(both.into()));
    }
}
