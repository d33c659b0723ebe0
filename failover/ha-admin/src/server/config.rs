//! Reads and writes this node's configuration, and records what was last applied.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use ha_core::files::write_mirrored;
use ha_failover::Result;
use ha_failover::preflight::behind;

use super::local::Local;
use crate::applied::{self, DIRECTORY, RECORD, applied};
use crate::base::error::Context;
use crate::base::system::{self, PRIVATE};
use crate::model::files::Files;
use crate::model::generation::Generation;
use crate::protocol::APPLY;
use crate::protocol::{Applied, NodeConfig, REPLACE_NODE};

pub(super) fn files(local: &Local) -> Result<Files> {
    let drbd_conf = local.settings().drbd_conf;
    // The usual places count too, so that a broken configuration can be replaced.
    let mut paths = system::list(drbd_conf.with_file_name("drbd.d"))?;
    paths.retain(|path| {
        path.is_file() && path.extension().is_some_and(|e| e == "res" || e == "conf")
    });
    paths.push(drbd_conf.clone());
    if let Ok(config) = drbd_conf::Config::load(&drbd_conf) {
        paths.extend(config.files().map(Path::to_owned));
    }
    let mut drbd = BTreeMap::new();
    for path in paths {
        drbd.extend(system::read_lossy(&path)?.map(|text| (path, text)));
    }
    let placement = bounded_read::decode_text(system::read(&local.placement)?.unwrap_or_default());
    Ok(Files {
        // Nodes compare this text, and release 0.2.3 sends it with LF.
        placement: placement
            .context(local.placement.display())?
            .replace("\r\n", "\n"),
        drbd_conf,
        drbd,
    })
}

/// The operation whose change is under way.
pub(super) fn pending_by(local: &Local) -> Option<String> {
    applied(&local.settings().state_dir)?.pending_by
}

pub(super) fn read(local: &Local) -> Result<NodeConfig> {
    let state_dir = local.settings().state_dir;
    let applied = applied::read(&state_dir);
    Ok(NodeConfig {
        files: files(local)?,
        is_record_damaged: applied.is_err(),
        applied: applied.unwrap_or_default(),
        // `status` reports an unreadable list. The generations still show which node is behind.
        behind: behind::nodes(&state_dir).unwrap_or_default(),
    })
}

pub(super) fn install(
    local: &Local,
    old: Files,
    new: &Files,
    pending_by: Option<String>,
) -> Result<Vec<String>> {
    let present = files(local)?;
    let is_applied = applied(&local.settings().state_dir).map(|it| it.accounts_for(&present));
    let is_unedited = present == old || is_applied == Some(true);
    let replaces_node = pending_by.as_deref() == Some(REPLACE_NODE);
    record(
        local,
        &Applied {
            files: old,
            pending: true,
            received: (is_unedited && pending_by.as_deref() == Some(APPLY)).then(|| new.clone()),
            pending_by,
            generation: generation(local),
        },
    )?;
    // Nobody has chosen to drop this edit, and the next change would overwrite a previous version.
    if is_applied == Some(false) && replaces_node {
        let kept = replace(local, new, "rejected")?;
        let note = |path: &PathBuf| format!("its own version is in {}", path.display());
        return Ok(kept.iter().map(note).collect());
    }
    replace(local, new, "previous").map(|_| Vec::new())
}

pub(super) fn restore(local: &Local, old: Files) -> Result<Vec<String>> {
    settle(local, old, "rejected")
}

pub(super) fn retire(local: &Local) -> Result<Vec<String>> {
    let drbd_conf = files(local)?.drbd_conf;
    let none = Files {
        placement: String::new(),
        drbd: [(drbd_conf.clone(), "include \"drbd.d/*.res\";\n".to_owned())].into(),
        drbd_conf,
    };
    settle(local, none, "previous")
}

/// Writes files and records them as applied. Those that they replace are kept as the `kept_as` version.
fn settle(local: &Local, files: Files, kept_as: &str) -> Result<Vec<String>> {
    let kept = replace(local, &files, kept_as)?;
    record(
        local,
        &Applied {
            files,
            pending: false,
            pending_by: None,
            received: None,
            generation: generation(local),
        },
    )?;
    Ok(kept
        .iter()
        .map(|path| format!("the {kept_as} version is in {}", path.display()))
        .collect())
}

pub(super) fn commit(
    local: &Local,
    nodes: &BTreeSet<String>,
    new: Option<Files>,
    generation: Option<Generation>,
) -> Result<()> {
    directory(local)?;
    behind::record(&local.settings().state_dir, nodes)?;
    let files = new.map_or_else(|| files(local), Ok)?;
    record(
        local,
        &Applied {
            files,
            pending: false,
            pending_by: None,
            received: None,
            generation,
        },
    )
}

fn generation(local: &Local) -> Option<Generation> {
    applied(&local.settings().state_dir)?.generation
}

pub(super) fn directory(local: &Local) -> Result<PathBuf> {
    let dir = local.settings().state_dir.join(DIRECTORY);
    node_ops::files::make_dirs(&dir, node_ops::files::PRIVATE_DIR)
        .context("cannot record the configuration")?;
    Ok(dir)
}

fn record(local: &Local, applied: &Applied) -> Result<()> {
    write_mirrored(&directory(local)?.join(RECORD), applied)
}

/// Writes the files that differ. Returns the copies of their former versions, which end in `suffix`.
fn replace(local: &Local, new: &Files, suffix: &str) -> Result<Vec<PathBuf>> {
    let (old, dir) = (files(local)?, directory(local)?);
    let mut kept = Vec::new();
    let mut change = |path: &Path, old: Option<&String>, new: Option<&String>| {
        if old == new {
            return Ok(());
        }
        if let Some(text) = old {
            let copy = dir.join(format!("{}.{suffix}", system::file_name(path)));
            system::write(&copy, text, Some(PRIVATE))?;
            kept.push(copy);
        }
        match new {
            Some(text) => system::write(
                path,
                text,
                (!drbd_conf::secret_values(text).is_empty()).then_some(PRIVATE),
            ),
            None => system::remove(path),
        }
    };
    // A file is written before those that refer to it, and removed after them.
    let mut paths = Vec::from_iter(
        old.drbd
            .keys()
            .chain(new.drbd.keys())
            .collect::<BTreeSet<_>>(),
    );
    paths.sort_by_key(|path| (!new.drbd.contains_key(*path), **path == new.drbd_conf));
    for path in paths {
        change(path, old.drbd.get(path), new.drbd.get(path))?;
    }
    let [old, new] =
        [&old, new].map(|files| Some(&files.placement).filter(|text| !text.is_empty()));
    change(&local.placement, old, new)?;
    Ok(kept)
}
