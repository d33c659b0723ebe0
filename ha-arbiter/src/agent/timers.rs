//! Computes when an [`Agent`] must be polled next, and when its periodic requests are due.

use std::time::Duration;

use super::Agent;
use crate::schedule::next_multiple;

impl Agent {
    /// Makes periodic requests on multiples of their interval, so that those of all resources of a
    /// node coincide and can be batched.
    #[must_use]
    pub fn aligned(mut self) -> Self {
        self.aligns_periodic_requests = true;
        self
    }

    /// When to poll again after a poll at `now`, unless a response arrives, DRBD's state changes or
    /// an action ends before. It is at most [`Config::renew`](crate::Config::renew) away.
    #[must_use]
    pub fn next_poll(&self, now: Duration) -> Duration {
        if self.renewal_postponed {
            return now;
        }
        let config = &self.config;
        let mut next = self.next_request_due_at(now, config.renew);
        let mut consider = |at: Duration| {
            if at > now {
                next = next.min(at);
            }
        };
        consider(self.until().saturating_sub(config.stop));
        consider(self.startup_confirmation_deadline);
        consider(self.peer_client_lease_ends_at().unwrap_or_default());
        consider(self.next_request_due_at(self.record_read_at, config.renew));
        if self.has_unused_response {
            consider(self.last_response_at + config.renew / 2);
        }
        match (self.pending_request, self.last_record) {
            (Some(pending_request), _) => consider(pending_request.sent_at + config.patience),
            (None, Some(seen)) if seen.record.owner == self.me => {
                consider(self.next_request_due_at(self.confirmed_renewal_at, config.renew));
                consider(self.takeover_wait_started_at + seen.record.lease);
            }
            (None, Some(seen)) => {
                consider(
                    self.next_request_due_at(self.record_read_at, self.standby_read_interval()),
                );
                if !seen.held {
                    consider(self.lease_expired_since + config.grace);
                    consider(self.lease_expired_since + config.grace + config.lease);
                }
            }
            (None, None) => {}
        }
        next
    }

    /// When a periodic request is due again, given that it was made at `last`.
    pub(super) fn next_request_due_at(&self, last: Duration, interval: Duration) -> Duration {
        if self.aligns_periodic_requests {
            next_multiple(last, interval)
        } else {
            last + interval
        }
    }
}
