//! Runs the slow queries in the background, over connections that stay open.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use crate::control::agent::Health;
use crate::control::cluster::Cluster;
use crate::preflight::Reuse;
use crate::status::{Answers, Status};
use ha_node::threads;

/// A new login after this time reveals a broken ssh set-up, and starts a peer's upgraded program.
const LOGIN_INTERVAL: Duration = Duration::from_secs(300);

/// Its thread ends when it is dropped.
pub(super) struct Querier {
    requests: Sender<(Cluster, Vec<Status>)>,
    responses: Receiver<Answers>,
    in_flight: bool,
    pub(super) latest: Answers,
    pub(super) answered_at: Option<Instant>,
}

impl Querier {
    pub(super) fn spawn(only: Option<String>) -> Self {
        let (requests, inbox) = channel::<(Cluster, Vec<Status>)>();
        let (outbox, responses) = channel();
        threads::spawn_dedicated("ha-peers", move || {
            let (mut sessions, mut opened, mut placement) = (BTreeMap::new(), Instant::now(), None);
            for (cluster, here) in inbox {
                if opened.elapsed() > LOGIN_INTERVAL
                    || placement.as_ref() != Some(&cluster.placement)
                {
                    sessions.clear();
                    (opened, placement) = (Instant::now(), Some(cluster.placement.clone()));
                }
                let agents = Health::ask(&cluster);
                let nodes = Answers::over(
                    &mut sessions,
                    &cluster,
                    only.as_deref(),
                    &here,
                    &agents,
                    Reuse::Recent,
                );
                let _ = outbox.send(nodes);
            }
        });
        Querier {
            requests,
            responses,
            in_flight: false,
            latest: Answers::default(),
            answered_at: None,
        }
    }

    /// Starts a query unless one is running or ended within `interval`. Returns whether it did.
    pub(super) fn query(&mut self, interval: Duration, cluster: &Cluster, here: &[Status]) -> bool {
        let due = !self.in_flight && self.answered_at.is_none_or(|at| at.elapsed() >= interval);
        if due {
            self.in_flight = self.requests.send((cluster.clone(), here.to_vec())).is_ok();
        }
        due
    }

    /// Returns whether new responses have arrived.
    pub(super) fn collect(&mut self) -> bool {
        let Ok(responses) = self.responses.try_recv() else {
            return false;
        };
        (self.latest, self.answered_at, self.in_flight) = (responses, Some(Instant::now()), false);
        true
    }
}
