//! Ends a session whose client has fallen silent.

use std::io::BufRead;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use bounded_read::Limit;
use ha_failover::Result;

use crate::base::error::{Context, failed};

pub(super) struct ClientWatch {
    limit: Duration,
    /// The client has begun to send heartbeats.
    has_heartbeat: bool,
}

impl ClientWatch {
    pub(super) fn new(limit: Duration) -> Self {
        ClientWatch {
            limit,
            has_heartbeat: false,
        }
    }

    /// Reads the next line that is no heartbeat. After too long a silence, calls `give_up` while the read still blocks,
    /// and fails once that returns: another command may have changed the configuration by then.
    pub(super) fn next_request(
        &mut self,
        input: &mut impl BufRead,
        mut give_up: impl FnMut() + Send,
    ) -> Result<Option<Vec<u8>>> {
        loop {
            let (reading, ended) = mpsc::channel::<()>();
            let (limit, give_up, mut expired) = (self.limit, &mut give_up, false);
            let line = std::thread::scope(|scope| {
                if self.has_heartbeat {
                    let expired = &mut expired;
                    scope.spawn(move || {
                        *expired = ended.recv_timeout(limit) == Err(RecvTimeoutError::Timeout);
                        expired.then(give_up)
                    });
                }
                let line = bounded_read::read_line(input, Limit::MESSAGE);
                drop(reading);
                line
            });
            if expired {
                return Err(failed(format!(
                    "the client was silent for {limit:?}; run the command again"
                )));
            }
            match line.context("cannot read a request")? {
                Some(line) if line.trim_ascii().is_empty() => self.has_heartbeat = true,
                request => return Ok(request),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::io::{BufReader, Write};

    use super::*;

    #[test]
    fn request_after_the_client_was_silent_too_long_is_refused() {
        let (input, mut client) = std::io::pipe().unwrap();
        client.write_all(b"\n").unwrap();
        let late = || client.write_all(b"late\n").unwrap();
        let result = ClientWatch::new(Duration::from_millis(1))
            .next_request(&mut BufReader::new(input), late);
        assert!(result.is_err_and(|error| error.to_string().contains("silent")));
    }

    #[test]
    fn client_heartbeats_are_optional_and_are_not_read_as_requests() {
        for (limit, text) in [(0, "call\n"), (3600, "\n\ncall\n")] {
            let mut watch = ClientWatch::new(Duration::from_secs(limit));
            let request = watch.next_request(&mut text.as_bytes(), || unreachable!());
            assert_eq!(request.unwrap().unwrap().trim_ascii(), b"call");
        }
    }
}
