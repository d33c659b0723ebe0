//! Computes when an [`Agent`] must be polled next, and when its periodic requests are due.

use std::time::Duration;

use super::Agent;
use crate::schedule::next_multiple;

impl Agent {
    /// Schedules periodic requests at multiples of their interval, so that the requests of all
    /// resources of a node coincide and can be batched.
    #[must_use]
    pub fn aligned(mut self) -> Self {
        self.aligns_periodic_requests = true;
        self
    }

    /// Returns the time of the next poll after a poll at `now`, which is at most
    /// [`Config::renew`](crate::Config::renew) later. The caller must poll earlier if a response
    /// arrives, DRBD's state changes or an action ends.
    #[must_use]
    pub fn next_poll(&self, now: Duration) -> Duration {
        if self.renewal_postponed {
            return now;
        }
        let config = &self.config;
        let mut next_poll_at = self.next_request_due_at(now, config.renew);
        let mut poll_no_later_than = |deadline: Duration| {
            if deadline > now {
                next_poll_at = next_poll_at.min(deadline);
            }
        };
        poll_no_later_than(self.until().saturating_sub(config.stop));
        poll_no_later_than(self.startup_confirmation_deadline);
        poll_no_later_than(self.peer_client_lease_ends_at().unwrap_or_default());
        poll_no_later_than(self.next_request_due_at(self.record_read_at, config.renew));
        if self.has_response_to_act_on {
            poll_no_later_than(self.last_response_at + config.renew / 2);
        }
        match (self.pending_request, self.last_record) {
            (Some(pending_request), _) => {
                poll_no_later_than(pending_request.sent_at + config.patience)
            }
            (None, Some(last_record)) if last_record.record.owner == self.me => {
                poll_no_later_than(
                    self.next_request_due_at(self.confirmed_renewal_at, config.renew),
                );
                poll_no_later_than(self.takeover_wait_started_at + last_record.record.lease);
            }
            (None, Some(last_record)) => {
                poll_no_later_than(
                    self.next_request_due_at(self.record_read_at, self.standby_read_interval()),
                );
                if !last_record.held {
                    poll_no_later_than(self.lease_expired_since + config.grace);
                    poll_no_later_than(self.lease_expired_since + config.grace + config.lease);
                }
            }
            (None, None) => {}
        }
        next_poll_at
    }

    /// When a periodic request is due again, given that it was made at `last_request_at`.
    pub(super) fn next_request_due_at(
        &self,
        last_request_at: Duration,
        interval: Duration,
    ) -> Duration {
        if self.aligns_periodic_requests {
            next_multiple(last_request_at, interval)
        } else {
            last_request_at + interval
        }
    }
}
