//! Reads and writes the [`OwnerRecord`] in a mounted store.
//!
//! A damaged record is kept under another name, and replaced by the next claim.

use std::fs;
use std::path::Path;

use node_ops::files;
use serde_json::Value;

use super::store_reserve;
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::files::{full, read_json, read_versioned, write_json};
use ha_core::model::records::ledger::{FORMAT_VERSION, OwnerRecord, STORE_DIR};
use ha_core::stored;

/// The file name of [`OwnerRecord`] in [`STORE_DIR`].
pub const OWNER_FILE: &str = stored::OWNER.name;

/// The name under which a damaged owner record is kept when a new record replaces it.
pub(super) const DAMAGED_OWNER_FILE: &str = stored::DAMAGED_OWNER.name;

/// Reads the record of a mounted store; `None` if it has none.
///
/// # Errors
///
/// [`ErrorKind::State`] when the record cannot be read or parsed, or a newer release wrote it
/// in a format that this release does not know.
pub fn read(mount: &Path) -> Result<Option<OwnerRecord>> {
    read_versioned(
        &mount.join(STORE_DIR).join(OWNER_FILE),
        FORMAT_VERSION.into(),
    )
}

/// Like [`read`], but returns `None` for a damaged record, because such a record
/// names no owner, and the next claim replaces it.
pub(crate) fn read_unless_damaged(mount: &Path) -> Result<Option<OwnerRecord>> {
    match read(mount) {
        Err(e) if e.kind() == ErrorKind::Damaged => Ok(None),
        read => read,
    }
}

/// Rewrites the record of a mounted store if release 0.2.0 left secrets in it.
pub(crate) fn remove_secrets(mount: &Path) -> Result<()> {
    let raw_record = read_json::<Value>(&mount.join(STORE_DIR).join(OWNER_FILE))?;
    match raw_record.zip(read(mount)?) {
        Some((raw_record, record)) if raw_record["placement"] != record.placement => {
            write(mount, &record)
        }
        _ => Ok(()),
    }
}

/// Writes the record into a mounted store and flushes it. A damaged record is kept under
/// another name.
///
/// In a full store it uses the space that an earlier record has reserved for it,
/// so that a full store can still be handed over. Fields of a later version are
/// preserved.
///
/// # Errors
///
/// [`ErrorKind::State`], e.g. for a full or read-only store, or for a record that a newer
/// version wrote.
pub fn write(mount: &Path, record: &OwnerRecord) -> Result<()> {
    let dir = mount.join(STORE_DIR);
    files::own_dir(&dir).map_err(|e| Error::host(ErrorKind::State, e))?;
    let path = dir.join(OWNER_FILE);
    let mut record = record.clone();
    record.version = FORMAT_VERSION;
    match read(mount) {
        Ok(None) => {}
        Ok(Some(previous)) => record.keep_unknown_fields_of(previous),
        Err(e) if e.kind() == ErrorKind::Damaged => {
            let damaged_copy_path = dir.join(DAMAGED_OWNER_FILE);
            fs::rename(&path, &damaged_copy_path).map_err(|e| {
                let message = format!("{} cannot be moved away", node_ops::shown(&path));
                Error::io(ErrorKind::State, message, e)
            })?;
        }
        Err(e) => return Err(e),
    }
    loop {
        match write_json(&path, &record) {
            Err(e) if full(&e) && store_reserve::release_one_piece(&dir) => {}
            write_result => break write_result?,
        }
    }
    // Space is reserved for the next record, in case the store is full by then. A failure to
    // reserve it does not fail this write.
    let _ = store_reserve::replenish(&dir);
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn secrets_in_an_old_owner_record_are_masked_when_read_and_removed_from_the_file() {
        const RECORD: &str = include_str!("../../../ha-core/src/secret/owner-0.2.0.json");
        let mount = tempfile::tempdir().unwrap();
        let dir = mount.path().join(STORE_DIR);
        node_ops::files::own_dir(&dir).unwrap();
        fs::write(dir.join(OWNER_FILE), RECORD).unwrap();
        let record = read(mount.path()).unwrap().unwrap();
        assert!(RECORD.contains("HUSH") && !format!("{record:?}").contains("HUSH"));
        assert_eq!(
            ha_core::placement::digest_of(&record.placement),
            record.placement_digest
        );
        remove_secrets(mount.path()).unwrap();
        assert!(
            !fs::read_to_string(dir.join(OWNER_FILE))
                .unwrap()
                .contains("HUSH")
        );
        assert_eq!(read(mount.path()).unwrap(), Some(record));
    }
}
