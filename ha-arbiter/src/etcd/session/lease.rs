//! Keeps the node's lease, and obtains those of expiring notes.

use std::time::Duration;

use super::{LeaseCall, Lifetime, Session};
use crate::error::{ErrorKind, Result};
use crate::etcd::call::{Command, Response};

impl<T> Session<T> {
    pub(super) fn next_lease_call(&mut self) -> Option<(LeaseCall, Command)> {
        if self.leasing.in_flight.is_some() {
            return None;
        }
        if self.leasing.tick(self.now, self.config.renew) {
            let command = self
                .lease
                .map_or(Command::Grant(self.config.lease), Command::KeepAlive);
            return Some((LeaseCall::ForNode, command));
        }
        self.outbox.values().find_map(|note| match note.lifetime {
            Lifetime::For(length) if note.lease.is_none() && !self.leasing.failed => {
                Some((LeaseCall::ForNotes(length), Command::Grant(length)))
            }
            _ => None,
        })
    }

    pub(super) fn handle_lease(&mut self, purpose: LeaseCall, result: Result<Response>) {
        if let LeaseCall::ForNode = purpose {
            let error = result.as_ref().err();
            self.lease_refusal = error.filter(|e| e.kind() == ErrorKind::Full).cloned();
        }
        match (purpose, result) {
            (LeaseCall::ForNode, Ok(Response::Granted(id, length))) => {
                (self.lease, self.lease_in_doubt) = (Some(id), false);
                self.longer_lease = (length > self.config.lease).then_some(length);
                self.writing.due = Duration::ZERO;
            }
            (LeaseCall::ForNode, Ok(Response::KeptAlive)) => {
                self.lease_in_doubt = false;
                // Leaves a gap for the leases of notes, even if every keep-alive is slow.
                self.leasing.tick(self.now, self.config.renew);
            }
            (LeaseCall::ForNode, Ok(Response::NoSuchLease)) if self.lease.is_some() => {
                self.lease = None;
                self.leasing.due = Duration::ZERO;
            }
            (LeaseCall::ForNotes(length), Ok(Response::Granted(id, _))) => {
                for note in self.outbox.values_mut() {
                    if note.lifetime == Lifetime::For(length) {
                        note.lease = Some(id);
                    }
                }
            }
            _ => self.leasing.failed = true,
        }
    }
}
