//! Runs the health checks of containers.

use std::net::TcpStream;
use std::time::{Duration, Instant};

use lxc_rs::{AttachCommand, Container, LxcPath, Outcome, State};

use super::{OpenShell, refused};
use crate::node::Node;
use crate::node::probe::http;
use crate::node::step::Performed;
use ha_core::done::{Done, Failure, FailureKind};
use ha_core::error::{Error, ErrorKind, Result, chain};
use ha_core::human;
use ha_core::placement::Ready;

/// The shortest pause between the attempts of a check after a start, which is part of the downtime.
const START_PAUSE: Duration = Duration::from_millis(20);
/// The same for a periodic check. Many of those can fail at once, and must leave CPU time for the others.
const PERIODIC_PAUSE: Duration = Duration::from_millis(250);

/// Why a container is unhealthy.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Trouble {
    /// The container has exited.
    Ended,
    /// The container is running but fails its health check, with details.
    NotReady(String),
    /// The same while `failover shell` is open in it. It must not be restarted.
    NotReadyWithShell(String),
}

impl std::fmt::Display for Trouble {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Trouble::Ended => "it has exited",
            Trouble::NotReady(how) | Trouble::NotReadyWithShell(how) => how,
        })
    }
}

impl Node {
    /// Runs a container's health check for up to `deadline`. Returns `None` if it is healthy,
    /// frozen or changing state.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Observe`] if the check cannot run, for example because the store is not
    /// mounted.
    pub fn trouble(&self, name: &str, deadline: Duration) -> Result<Option<Trouble>> {
        let unseen = |f: Failure| Error::new(ErrorKind::Observe, f.message);
        let state = self.locate(name).map_err(unseen)?.state();
        let state = state.map_err(|e| unseen(refused(&e)))?;
        match state {
            _ if self.kept_stopped(name) => Ok(None),
            State::Stopped => self
                .ensure_mounted()
                .map(|()| Some(Trouble::Ended))
                .map_err(unseen),
            State::Running => match self.repeat_check(name, deadline, PERIODIC_PAUSE) {
                Err(f) if f.kind == FailureKind::Timeout => {
                    Ok(Some(match OpenShell::exists(&self.resource, name) {
                        true => Trouble::NotReadyWithShell(f.message),
                        false => Trouble::NotReady(f.message),
                    }))
                }
                Err(f) => Err(unseen(f)),
                Ok(_) => Ok(None),
            },
            // Between two states, or frozen.
            _ => Ok(None),
        }
    }

    /// Reads the mount table and DRBD's state only to explain a failure, because both grow with the
    /// number of stores.
    fn locate(&self, name: &str) -> Performed<Container> {
        LxcPath::spelled(&self.resource.lxcpath)
            .and_then(|lxcpath| Container::open(&lxcpath, name))
            .or_else(|_| self.open_container(name))
    }

    pub(in crate::node) fn await_start_delay(&self, name: &str) -> Performed {
        let (begun, delay) = (Instant::now(), self.spec(name)?.start_delay);
        while let Some(left) = delay.checked_sub(begun.elapsed()) {
            if self.is_interrupted() {
                return Err(Failure::interrupted());
            }
            self.waiting(|| std::thread::sleep(left.min(Duration::from_millis(100))));
        }
        Ok(Done::now())
    }

    pub(in crate::node) fn await_ready(&self, name: &str, deadline: Duration) -> Performed {
        self.repeat_check(name, deadline, START_PAUSE)
    }

    /// Repeats the health check until it passes, with pauses of at least `short`.
    fn repeat_check(&self, name: &str, deadline: Duration, short: Duration) -> Performed {
        let begun = Instant::now();
        let Some(ready) = self.spec(name)?.ready.clone() else {
            return Ok(Done::already());
        };
        let mut last = String::new();
        // A packet that is sent before the container's interface is up is lost, and would be repeated only after a
        // second.
        let mut patience = Duration::from_millis(50);
        loop {
            let asked = Instant::now();
            let left = deadline.saturating_sub(begun.elapsed());
            if left.is_zero() {
                return Err(Failure::new(
                    FailureKind::Timeout,
                    unanswered(name, &ready, deadline, &last),
                ));
            }
            match &ready {
                Ready::Tcp(address) => {
                    match self.waiting(|| TcpStream::connect_timeout(address, left.min(patience))) {
                        Ok(_) => return Ok(Done::now()),
                        Err(e) => last = format!("{address}: {e}"),
                    }
                }
                Ready::Http(url) => match self.waiting(|| http::get(url, left.min(patience), left))
                {
                    Ok(()) => return Ok(Done::now()),
                    // The last attempt may have had almost no time.
                    Err(_) if left < patience && !last.is_empty() => {}
                    Err(e) => last = e.to_string(),
                },
                Ready::Exec(argv) => {
                    let container = self.locate(name)?;
                    let (program, arguments) = argv.split_first().expect("checked when parsed");
                    let command = AttachCommand::new(program).args(arguments);
                    match self.waiting(|| container.attach_run(&command, left)) {
                        Ok(Outcome::Done(output)) if output.status.success() => {
                            return Ok(Done::now());
                        }
                        Ok(Outcome::Done(output)) => last = format!("{program}: {}", output.status),
                        Ok(Outcome::Unknown(_)) => last = format!("{program}: no answer"),
                        Err(e) => last = chain(&e),
                    }
                }
                _ => last = "this kind of health check is not supported".into(),
            }
            patience = (patience * 2).min(Duration::from_secs(1));
            if self.is_interrupted() {
                return Err(Failure::interrupted());
            }
            if begun.elapsed() >= deadline {
                return Err(Failure::new(
                    FailureKind::Timeout,
                    unanswered(name, &ready, deadline, &last),
                ));
            }
            // A probe that is a program takes CPU time from containers that start at the same time.
            let pause = match &ready {
                Ready::Tcp(_) => short,
                Ready::Http(_) => (begun.elapsed() / 10).clamp(short, Duration::from_secs(1)),
                _ => asked.elapsed().clamp(short, Duration::from_secs(1)),
            };
            self.waiting(|| std::thread::sleep(pause));
        }
    }
}

/// The failure of a container that runs, but whose probe does not answer.
fn unanswered(name: &str, ready: &Ready, deadline: Duration, last: &str) -> String {
    let probe = match ready {
        Ready::Tcp(address) => format!("tcp {address} did not accept"),
        Ready::Http(url) => format!("GET {url} did not succeed"),
        Ready::Exec(argv) => format!("`{}` did not succeed", ha_core::secret::command_line(argv)),
        _ => "its health check did not succeed".into(),
    };
    let last = if last.is_empty() {
        String::new()
    } else {
        format!(" (last: {last})")
    };
    format!(
        "{name} is running, but {probe} for {}{last}",
        human::duration(deadline)
    )
}
