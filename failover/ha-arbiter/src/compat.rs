//! The method names of version 0.2.0. The old type names are re-exported beside the new ones.

use std::time::Duration;

use crate::agent::{Action, Agent, Drbd, Ticket};
use crate::engine::{Answer, Request};
use crate::helper::{Helper, Step};
use crate::quorum::{self, Counted, Observation, Pair};

impl Agent {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `poll`")]
    pub fn look(&mut self, now: Duration, drbd: &Drbd) -> Action {
        self.poll(now, drbd)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_response`")]
    pub fn hear(&mut self, now: Duration, ticket: Ticket, answer: Answer) {
        self.handle_response(now, ticket, answer);
    }
}

impl Helper {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_response`")]
    #[must_use]
    pub fn hear(self, request: &Request, answer: Answer) -> Step {
        self.handle_response(request, answer)
    }
}

impl quorum::Agent {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `poll`")]
    pub fn look(
        &mut self,
        now: Duration,
        config: &quorum::Config,
        observation: &Observation,
    ) -> quorum::Action {
        self.poll(now, config, observation)
    }
}

impl Counted {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `poll`")]
    pub fn look(&mut self, now: Duration, loss_detection_time: Duration, pair: &Pair) {
        self.poll(now, loss_detection_time, pair);
    }
}
