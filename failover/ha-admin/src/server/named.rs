//! Reads and writes the [named files](crate::model::named) of this node.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ha_core::stored;
use ha_failover::{Resource, Result};
use nix::unistd::Group;
use toml_edit::{DocumentMut, Table};

use super::config;
use super::local::Local;
use crate::applied;
use crate::base::error::Context;
use crate::base::system;
use crate::model::named::{
    BACKUP_DIR, BACKUP_HOST_KEYS, BACKUP_KEY, Contents, ETCD_CA_KEY, NOTIFY, NamedFile, NamedFiles,
    Version,
};

const RECORD: &str = stored::COMMON_FILES.name;

pub(super) fn read_file(path: &Path) -> Result<Option<NamedFile>> {
    let meta = match path.metadata() {
        Err(e) if system::is_absent(&e) || path.is_symlink() => None,
        meta => Some(meta.context(format!("cannot read {}", path.display()))?),
    };
    let Some(meta) = meta.filter(|meta| meta.is_file()) else {
        let dangling = NamedFile {
            is_link: true,
            ..NamedFile::private("")
        };
        return Ok(path.is_symlink().then_some(dangling));
    };
    let group = Group::from_gid(meta.gid().into()).ok().flatten();
    Ok(system::read(path)?.map(|content| NamedFile {
        content,
        mode: meta.mode() & 0o777,
        group: group.filter(|_| meta.gid() != 0).map(|group| group.name),
        is_link: path.is_symlink(),
    }))
}

pub(super) fn write_file(path: &Path, file: &NamedFile) -> Result<()> {
    system::write(path, &file.content, Some(file.mode))?;
    match file
        .group
        .as_deref()
        .and_then(|name| Group::from_name(name).ok()?)
    {
        Some(group) => std::os::unix::fs::chown(path, None, Some(group.gid.as_raw()))
            .context(format!("cannot set the group of {}", path.display())),
        None => Ok(()),
    }
}

/// The tables `[[notify]]`; none if the file cannot be used.
pub(super) fn receivers() -> Vec<Table> {
    let file = read_file(Path::new(NOTIFY)).ok().flatten();
    let document = file.and_then(|file| file.text().parse::<DocumentMut>().ok());
    let tables =
        document.and_then(|mut document| document.remove("notify")?.into_array_of_tables().ok());
    tables.into_iter().flatten().collect()
}

pub(super) fn read(local: &Local, mut paths: BTreeSet<PathBuf>) -> Result<NamedFiles> {
    paths.extend(
        config::files(local)?
            .resources()
            .iter()
            .flat_map(Resource::credentials),
    );
    paths.extend([NOTIFY, BACKUP_KEY, BACKUP_HOST_KEYS, ETCD_CA_KEY].map(PathBuf::from));
    paths.extend(
        receivers()
            .iter()
            .filter_map(|table| Some(PathBuf::from(table.get("token_file")?.as_str()?))),
    );
    let is_settings = |path: &PathBuf| {
        path.extension().is_some_and(|e| e == "conf") && !path.ends_with("example.conf")
    };
    paths.extend(system::list(BACKUP_DIR)?.into_iter().filter(is_settings));
    let contents = paths
        .into_iter()
        .filter(|path| path.is_absolute())
        .map(|path| read_file(&path).map(|file| (path, file)));
    Ok(NamedFiles {
        contents: contents.collect::<Result<_>>()?,
        common: common(local)?,
    })
}

/// Keeps a copy of each file that it replaces.
pub(super) fn write(local: &Local, files: &Contents) -> Result<()> {
    let dir = config::directory(local)?;
    for (path, new) in files {
        let old = read_file(path)?;
        if old == *new {
            continue;
        }
        if let Some(old) = old {
            system::write(
                &dir.join(format!("{}.previous", system::file_name(path))),
                old.content,
                Some(system::PRIVATE),
            )?;
        }
        new.as_ref()
            .map_or_else(|| system::remove(path), |new| write_file(path, new))?;
    }
    Ok(())
}

/// Without a usable record, no file is overwritten.
fn common(local: &Local) -> Result<BTreeMap<PathBuf, Version>> {
    let bytes = system::read(
        &local
            .settings()
            .state_dir
            .join(applied::DIRECTORY)
            .join(RECORD),
    )?;
    Ok(bytes
        .and_then(|bytes| serde_json::from_slice(&bytes).ok())
        .unwrap_or_default())
}

pub(super) fn record(local: &Local, versions: BTreeMap<PathBuf, Version>) -> Result<()> {
    if versions.is_empty() {
        return Ok(());
    }
    let mut all = common(local)?;
    all.extend(versions);
    let json = serde_json::to_vec(&all).context("cannot record the distributed files")?;
    system::write(
        &config::directory(local)?.join(RECORD),
        json,
        Some(system::PRIVATE),
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn unreadable_named_file_is_not_reported_as_absent() {
        let dir = tempfile::tempdir().unwrap();
        assert!(read_file(&dir.path().join("absent")).unwrap().is_none());
        assert!(read_file(&system::unreadable_path(dir.path())).is_err());
        // A node keeps its own version by a link, also by one that leads nowhere.
        assert!(
            read_file(&dir.path().join("loop"))
                .unwrap()
                .unwrap()
                .is_link
        );
    }
}
