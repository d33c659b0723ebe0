//! The settings of a snapshot.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::time::Duration;

/// Options of [`Repository::snapshot`](crate::Repository::snapshot).
#[derive(Clone, Debug)]
#[must_use]
pub struct SnapshotOptions {
    pub(super) freeze: bool,
    pub(super) freeze_timeout: Duration,
    pub(super) timeout: Duration,
    pub(super) thaw_helper: Vec<OsString>,
    pub(super) defers_trim: bool,
    pub(super) annotations: BTreeMap<String, String>,
}

impl Default for SnapshotOptions {
    fn default() -> Self {
        Self {
            freeze: true,
            freeze_timeout: crate::freeze::FREEZE_TIMEOUT,
            timeout: Duration::from_secs(30),
            thaw_helper: Vec::new(),
            defers_trim: false,
            annotations: BTreeMap::new(),
        }
    }
}

impl SnapshotOptions {
    /// Sets whether running containers are frozen during the snapshot. The default is true.
    pub fn freeze(mut self, freeze: bool) -> Self {
        self.freeze = freeze;
        self
    }

    /// Limits each freeze and thaw, and the wait for another snapshot run.
    ///
    /// The default is 5 s for a container to freeze, 5 s for it to stay frozen, and 30 s for the rest.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.freeze_timeout = timeout;
        self.timeout = timeout;
        self
    }

    /// Leaves the files around the mounted data in a named snapshot until [`trim_all`](crate::NamedSnapshot::trim_all)
    /// deletes them, which takes long if they are many.
    pub fn defer_trim(mut self, defers: bool) -> Self {
        self.defers_trim = defers;
        self
    }

    /// Stores a text with a container's snapshot. [`Backups::describe`](crate::Backups::describe) returns it.
    pub fn annotate(mut self, container: impl Into<String>, text: impl Into<String>) -> Self {
        self.annotations.insert(container.into(), text.into());
        self
    }

    /// Sets a command that thaws the containers if this process is killed.
    ///
    /// It must call [`run_thaw_helper`](crate::run_thaw_helper), as `backup thaw-if-killed` does.
    /// Without a helper they stay frozen until the next snapshot or
    /// [`thaw_abandoned`](crate::thaw_abandoned).
    pub fn thaw_helper(mut self, command: impl IntoIterator<Item = impl Into<OsString>>) -> Self {
        self.thaw_helper = command.into_iter().map(Into::into).collect();
        self
    }
}
