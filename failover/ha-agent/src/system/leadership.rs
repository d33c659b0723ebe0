//! Keeps etcd's leader off this node, so that its failure causes no election.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use ha_arbiter::etcd::Client;

use crate::runtime::{self, locked};

/// The pause after an attempt, which limits the elections that an unreliable witness can cause.
const PAUSE: Duration = Duration::from_secs(120);

/// The time of the next attempt.
#[derive(Clone, Default)]
pub(super) struct Leadership(Arc<Mutex<Duration>>);

impl Leadership {
    pub(super) fn hand_over(&self, client: &Client) {
        if runtime::now() < *locked(&self.0) {
            return;
        }
        match client.hand_over_leadership() {
            Ok(false) => return,
            Ok(true) => tracing::info!("handed etcd's leadership to the witness"),
            Err(e) => tracing::warn!("cannot hand etcd's leadership to the witness: {e}"),
        }
        *locked(&self.0) = runtime::now() + PAUSE;
    }
}
