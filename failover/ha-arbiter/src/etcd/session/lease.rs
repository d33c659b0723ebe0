//! Keeps the node's lease alive, and obtains the leases of expiring notes.

use std::time::Duration;

use super::{LeaseCall, Lifetime, Session};
use crate::error::{ErrorKind, Result};
use crate::etcd::call::{Command, Response};

impl<T> Session<T> {
    pub(super) fn next_lease_call(&mut self) -> Option<(LeaseCall, Command)> {
        if self.lease_lane.in_flight.is_some() {
            return None;
        }
        if self
            .lease_lane
            .take_due_periodic_call(self.now, self.config.renewal_interval)
        {
            let command = self.lease.map_or(
                Command::GrantLease(self.config.lease_length),
                Command::KeepAlive,
            );
            return Some((LeaseCall::ForNode, command));
        }
        self.note_outbox
            .values()
            .find_map(|note| match note.lifetime {
                Lifetime::For(length)
                    if note.lease.is_none() && !self.lease_lane.last_call_failed =>
                {
                    Some((LeaseCall::ForNotes(length), Command::GrantLease(length)))
                }
                _ => None,
            })
    }

    pub(super) fn handle_lease_response(&mut self, purpose: LeaseCall, result: Result<Response>) {
        if let LeaseCall::ForNode = purpose {
            let error = result.as_ref().err();
            self.lease_refusal = error.filter(|e| e.kind() == ErrorKind::Full).cloned();
        }
        match (purpose, result) {
            (LeaseCall::ForNode, Ok(Response::LeaseGranted(id, length))) => {
                (self.lease, self.lease_may_have_expired) = (Some(id), false);
                self.overlong_granted_lease = (length > self.config.lease_length).then_some(length);
                self.write_lane.periodic_call_due_at = Duration::ZERO;
            }
            (LeaseCall::ForNode, Ok(Response::LeaseKeptAlive)) => {
                self.lease_may_have_expired = false;
                // If the next keep-alive is already due, skip it. Otherwise slow keep-alives would
                // occupy the lease lane all the time, and no lease for a note could be requested.
                self.lease_lane
                    .take_due_periodic_call(self.now, self.config.renewal_interval);
            }
            (LeaseCall::ForNode, Ok(Response::NoSuchLease)) if self.lease.is_some() => {
                self.lease = None;
                self.lease_lane.periodic_call_due_at = Duration::ZERO;
            }
            (LeaseCall::ForNotes(length), Ok(Response::LeaseGranted(id, _))) => {
                for note in self.note_outbox.values_mut() {
                    if note.lifetime == Lifetime::For(length) {
                        note.lease = Some(id);
                    }
                }
            }
            _ => self.lease_lane.last_call_failed = true,
        }
    }
}
