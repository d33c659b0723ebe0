//! The names of the systemd units for monitoring and backups.

use std::collections::BTreeSet;

use crate::model::named::BACKUP_JOBS;

pub(crate) const STATUSD: &str = "ha-failover-statusd.service";

pub(crate) fn backup_timers(resource: &str) -> BTreeSet<String> {
    BACKUP_JOBS
        .map(|job| format!("ha-failover-backup-{job}@{resource}.timer"))
        .into()
}
