//! The settings of a session.

use std::sync::Arc;
use std::time::Duration;

use crate::agent::Config;

/// The settings of a [`Session`](super::Session).
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct SessionConfig {
    pub(super) prefix: Arc<str>,
    pub(super) node_name: Arc<str>,
    pub(super) machine_id: Option<String>,
    pub(super) lease_length: Duration,
    pub(super) renewal_interval: Duration,
    pub(super) request_timeout: Duration,
}

impl SessionConfig {
    /// Takes the lease, the renewal interval and the request timeout from `config`.
    pub fn new(prefix: impl AsRef<str>, node: impl AsRef<str>, config: &Config) -> Self {
        SessionConfig {
            prefix: prefix.as_ref().trim_end_matches('/').into(),
            node_name: node.as_ref().into(),
            machine_id: None,
            lease_length: config.lease,
            renewal_interval: config.renew,
            request_timeout: config.patience,
        }
    }

    /// Sets the unique id of this machine, as
    /// [`EtcdOptions::machine`](crate::etcd::EtcdOptions::machine) does.
    pub fn machine(mut self, id: Option<String>) -> Self {
        self.machine_id = id;
        self
    }
}
