//! Tracks the identity and the revisions of an etcd cluster, to recognise another cluster or a
//! restore from a backup.

/// The identity and the newest revisions of an etcd cluster that this node has used. A response
/// from another cluster, or from an older state of this cluster, is refused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Known {
    /// The cluster's id.
    pub cluster: u64,
    /// The newest revision that was seen.
    pub revision: u64,
    /// The revision of the newest record that was seen. After a restore, writes to other keys raise
    /// etcd's revision again, but the record's revision still reveals the restore.
    pub record: u64,
    /// etcd has returned an older revision than before, so it was restored from a backup. The
    /// cluster is refused from then on, even after its revisions have grown again.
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
