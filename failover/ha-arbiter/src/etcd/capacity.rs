//! Warnings about an etcd that will refuse writes, or already does.

use serde::Deserialize;

/// The fraction of its quota at which the database's size causes a warning.
const QUOTA_WARNING_FRACTION: f64 = 0.8;

#[derive(Debug, Default, Deserialize)]
pub(super) struct Alarms {
    #[serde(default)]
    alarms: Vec<Alarm>,
}

#[derive(Debug, Deserialize)]
struct Alarm {
    #[serde(default)]
    alarm: String,
}

/// The size of the database, from a member's status.
#[derive(Debug, Deserialize, PartialEq, Eq)]
pub(super) struct DatabaseSize {
    #[serde(rename = "dbSize")]
    size_in_bytes: String,
}

impl Alarms {
    pub(super) fn warning(&self) -> Option<String> {
        let is_alarm_raised = |name: &str| self.alarms.iter().any(|alarm| alarm.alarm == name);
        let (name, remedy) = match (is_alarm_raised("NOSPACE"), is_alarm_raised("CORRUPT")) {
            (_, true) => ("CORRUPT", "replace the damaged member"),
            (true, _) => ("NOSPACE", "compact and defragment it"),
            _ => return None,
        };
        Some(format!(
            "etcd has raised the alarm {name}, and grants no leases: {remedy}, then run `etcdctl alarm disarm`"
        ))
    }
}

/// Returns a warning if `metrics`, the text of a member's `/metrics`, shows the database near its
/// quota. Older versions of etcd report the quota nowhere else.
pub(super) fn quota_warning(metrics: &str) -> Option<String> {
    let read_gauge = |name: &str| {
        let mut values = metrics
            .lines()
            .filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        values.next()?.trim().parse::<f64>().ok()
    };
    let quota = read_gauge("etcd_server_quota_backend_bytes").filter(|quota| *quota > 0.0)?;
    let used_fraction = read_gauge("etcd_mvcc_db_total_size_in_bytes")? / quota;
    (used_fraction >= QUOTA_WARNING_FRACTION).then(|| {
        format!(
            "etcd's database has reached {:.0} % of its quota: set `auto-compaction-retention`, then compact and \
             defragment it",
            (used_fraction * 20.0).floor() * 5.0
        )
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn a_database_near_its_quota_is_reported() {
        let warning = |size: &str, quota: &str| {
            quota_warning(&format!(
                "# TYPE etcd_mvcc_db_total_size_in_bytes gauge\netcd_mvcc_db_total_size_in_bytes {size}\n\
                 etcd_server_quota_backend_bytes {quota}\n"
            ))
        };
        assert!(
            warning("1.9e+09", "2.147483648e+09")
                .unwrap()
                .contains("85 %")
        );
        for (size, quota) in [
            ("1.7e+09", "2.147483648e+09"),
            ("20480", "-1"),
            ("", "1"),
            ("NaN", "1"),
        ] {
            assert_eq!(warning(size, quota), None, "{size} of {quota}");
        }
    }
}
