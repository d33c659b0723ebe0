//! The settings of a session.

use std::sync::Arc;
use std::time::Duration;

use crate::agent::Config;

/// The settings of a [`Session`](super::Session).
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct SessionConfig {
    pub(super) prefix: Arc<str>,
    pub(super) node: Arc<str>,
    pub(super) machine: Option<String>,
    pub(super) lease: Duration,
    pub(super) renew: Duration,
    pub(super) timeout: Duration,
}

impl SessionConfig {
    /// Takes the lease, the renewal interval and the request timeout from `config`.
    pub fn new(prefix: impl AsRef<str>, node: impl AsRef<str>, config: &Config) -> Self {
        SessionConfig {
            prefix: prefix.as_ref().trim_end_matches('/').into(),
            node: node.as_ref().into(),
            machine: None,
            lease: config.lease,
            renew: config.renew,
            timeout: config.patience,
        }
    }

    /// As [`EtcdOptions::machine`](crate::etcd::EtcdOptions::machine).
    pub fn machine(mut self, id: Option<String>) -> Self {
        self.machine = id;
        self
    }
}
