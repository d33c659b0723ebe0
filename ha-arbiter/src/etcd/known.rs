//! What is known about an etcd cluster, to recognise another one or a restored one.

/// The identity and revision of a known etcd cluster: another cluster, or an older state of the
/// same, is refused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Known {
    /// The cluster's id.
    pub cluster: u64,
    /// The newest revision that was seen.
    pub revision: u64,
    /// The revision of the newest record that was seen. After a restore, writes to other keys raise
    /// etcd's revision again, but the record's revision still reveals the restore.
    pub record: u64,
    /// An older state was seen. The cluster is refused from then on, whatever its revisions become.
    pub restored: bool,
}

impl Known {
    /// Merges with `other`. If the cluster ids differ, returns `self`.
    #[must_use]
    pub fn and(self, other: Known) -> Known {
        if self.cluster != other.cluster {
            return self;
        }
        Known {
            cluster: self.cluster,
            revision: self.revision.max(other.revision),
            record: self.record.max(other.record),
            restored: self.restored || other.restored,
        }
    }
}
