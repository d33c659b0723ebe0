//! Moves a container's backups from one store's directory on the target to another's.

use std::fs;
use std::path::Path;

use node_ops::{files, shown};

use crate::catalogue::newest;
use crate::error::{At, Context, Result, ensure, error};
use crate::known_targets::KnownTargets;
use crate::layout::{CONFIG, REMOVED, STREAM, TEST_RECORD, snapshot_time};
use crate::repository::Location;
use crate::target::Target;

/// Renames the backups of `container`. `repository` is that of the store which sends to `from`.
///
/// # Errors
///
/// `InvalidInput` unless both targets are local, or neighbouring directories of stream files on one host. The backups
/// then stay as those of a removed container.
pub fn move_backups(container: &str, repository: &Path, from: &Target, to: &Target) -> Result<()> {
    let entries = from.entries(container)?.unwrap_or_default();
    if from.id()? == to.id()? {
        return Ok(());
    }
    if !entries.is_empty()
        && let Err(error) = rename(container, from, to)
    {
        if let Some(last) = newest(&entries) {
            // The first error says more.
            let _ = from.repository().mark_removed(container, &last.name, true);
        }
        return Err(error).context(format_args!("they stay in {from}"));
    }
    // The next send would take an emptied target for a disk that is not mounted.
    if from.entries(container)?.is_some() && !from.holds_backups()? {
        KnownTargets::forget_all(repository)?;
    }
    Ok(())
}

fn rename(container: &str, from: &Target, to: &Target) -> Result<()> {
    let is_alike = from.chain_period().is_some() == to.chain_period().is_some();
    let store = from.dir.file_name().and_then(|name| name.to_str());
    match (from.repository().location, to.repository().location, store) {
        (Location::Local, Location::Local, _) if is_alike => {
            to.require_mounted()?;
            files::make_dirs(&to.dir, files::PRIVATE_DIR)?;
            rename_local(&from.dir.join(container), &to.dir.join(container))
        }
        (Location::Files(old), Location::Files(new), Some(store))
            if old.remote.host() == new.remote.host() && from.dir.parent() == to.dir.parent() =>
        {
            new.adopt(store, container)
        }
        _ => Err(error!(InvalidInput, "they cannot be renamed to {to}")),
    }
}

/// Does what `adopt` in `file_host.sh` does.
fn rename_local(from: &Path, to: &Path) -> Result<()> {
    let mut names = Vec::new();
    for entry in fs::read_dir(from).at(from)? {
        match entry.at(from)?.file_name().into_string() {
            Ok(name) if name.ends_with(REMOVED) => fs::remove_file(from.join(name)).at(from)?,
            name => names.extend(name),
        }
    }
    if !to.exists() {
        return fs::rename(from, to).at(from);
    }
    names.retain(|name| name != TEST_RECORD && !name.starts_with('.'));
    for name in &names {
        let path = to.join(name);
        ensure!(
            !path.exists(),
            AlreadyExists,
            "{} already exists",
            shown(&path)
        );
    }
    let is_root = |name: &str| snapshot_time(name.trim_end_matches(STREAM)).is_some();
    names.sort_by_key(|name| (!is_root(name), name.ends_with(CONFIG)));
    for name in names {
        fs::rename(from.join(&name), to.join(&name)).at(&from.join(name))?;
    }
    // What is left is no backup.
    let _ = fs::remove_file(from.join(TEST_RECORD));
    let _ = fs::remove_dir(from);
    Ok(())
}
