//! A session with `failover serve-admin` on one node.

use std::io;
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ha_failover::facts::Drbd;
use ha_failover::{Error, ErrorKind, Facts, Request, Result};
use node_ops::transport::Dialogue;

use crate::base::error::{Context, failed};
use crate::protocol::{
    CommandOutput, Greeting, HEARTBEAT, REVISION, Reply, TypedCall, VERSION, call,
};

/// Leaves time to type a password.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the server may take to exit after its input was closed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// One node, with root's rights there.
#[derive(Debug)]
pub struct Host {
    name: String,
    destination: Option<String>,
    /// Why its `ssh` entry in the placement did not work, if an earlier entry did.
    pub(crate) login_error: Option<String>,
    transport: Mutex<Box<dyn Transport>>,
}

/// Carries requests to one node, and its replies back.
pub(crate) trait Transport: std::fmt::Debug + Send {
    /// Sends one line and waits for the reply. The session ends after the `timeout`, or once it is `cancelled`.
    fn exchange(
        &mut self,
        node: &str,
        request: &str,
        timeout: Duration,
        cancelled: &dyn Fn() -> bool,
    ) -> Result<Vec<u8>>;

    /// Whether a request got no reply in time, so that the node may still be working on it.
    fn has_timed_out(&self) -> bool;
}

#[derive(Debug)]
struct Session {
    dialogue: Dialogue,
    timed_out: bool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Session {
    fn start(mut command: Command) -> io::Result<Self> {
        Ok(Session {
            // Each call has its own timeout.
            dialogue: Dialogue::open(&mut command, Duration::MAX)?,
            timed_out: false,
        })
    }

    /// Shows the server that this process lives, until the session ends.
    fn start_heartbeat(&self) {
        let connection = Arc::clone(self.dialogue.connection());
        let beat = move || connection.send(b"\n").ok();
        // Before the first call, so that the server expects more.
        beat();
        std::thread::spawn(move || {
            std::thread::sleep(HEARTBEAT);
            while beat().is_some() {
                std::thread::sleep(HEARTBEAT);
            }
        });
    }

    fn receive(
        &mut self,
        node: &str,
        timeout: Duration,
        cancelled: &dyn Fn() -> bool,
    ) -> Result<Vec<u8>> {
        let why = match self.dialogue.read_message(timeout, cancelled) {
            Ok(line) => return Ok(line),
            Err(e) if e.kind() == io::ErrorKind::Interrupted => "interrupted",
            Err(e) if e.kind() == io::ErrorKind::TimedOut => {
                self.timed_out = true;
                "no answer in time"
            }
            Err(_) => "the session ended",
        };
        // A late answer must not be taken for that of the next call.
        let _ = self.dialogue.close(EXIT_TIMEOUT);
        let stderr = self.dialogue.connection().final_stderr();
        let last = last_lines(&String::from_utf8_lossy(&stderr));
        Err(Error::new(
            ErrorKind::Peer,
            format!("{node}: {why}: {last}").trim_end_matches([':', ' ']),
        ))
    }
}

/// Joins the last four lines of a program's error output.
pub(super) fn last_lines(output: &str) -> String {
    let lines = Vec::from_iter(
        output
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty()),
    );
    lines[lines.len().saturating_sub(4)..].join(" ")
}

impl Transport for Session {
    fn exchange(
        &mut self,
        node: &str,
        request: &str,
        timeout: Duration,
        cancelled: &dyn Fn() -> bool,
    ) -> Result<Vec<u8>> {
        // If the session has ended, `receive` reports why.
        let _ = self.dialogue.connection().send(request.as_bytes());
        self.receive(node, timeout, cancelled)
    }

    fn has_timed_out(&self) -> bool {
        self.timed_out
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let _ = self.dialogue.close(EXIT_TIMEOUT);
    }
}

impl Host {
    pub(crate) fn new(
        name: &str,
        destination: Option<String>,
        transport: impl Transport + 'static,
    ) -> Self {
        Host {
            name: name.to_owned(),
            destination,
            login_error: None,
            transport: Mutex::new(Box::new(transport)),
        }
    }

    pub(crate) fn open(name: &str, destination: Option<String>, command: Command) -> Result<Self> {
        let program = command.get_program().to_string_lossy().into_owned();
        let mut session =
            Session::start(command).context(format!("{name}: cannot run {program}"))?;
        let started = Instant::now();
        // Login scripts may print before the greeting.
        let greeting: Greeting = loop {
            let line = session.receive(name, LOGIN_TIMEOUT.saturating_sub(started.elapsed()), &|| false).map_err(|e| match &destination {
                Some(to) => e.remedy(format!(
                    "`ssh {to} failover --version` must log in as root and show this release; after a reinstallation, \
                     `ssh-keygen -R` removes the old host key. --ssh {name}=DESTINATION selects another address"
                )),
                None => e,
            })?;
            if let Ok(greeting) = serde_json::from_slice(&line) {
                break greeting;
            }
        };
        session.start_heartbeat();
        let wrong = |why: &str, remedy: &str| {
            Err(Error::new(ErrorKind::Usage, format!("{name}: {why}")).remedy(remedy))
        };
        match greeting.admin_protocol {
            None => wrong(
                "ssh logged in with the restricted peer key, which cannot change the configuration",
                "use your own login: forward your agent, or add --ssh-option IdentityFile=KEY",
            ),
            Some(VERSION) if greeting.revision < REVISION => wrong(
                "it runs a release before 0.2.3, which this release cannot administer",
                "upgrade all nodes to 0.2.3 first, and then to this release",
            ),
            Some(VERSION) if drbd_conf::same_host(name, &greeting.node) => {
                Ok(Host::new(name, destination, session))
            }
            Some(VERSION) => wrong(
                &format!("the login leads to a host named {}", greeting.node),
                "nodes go by their host names; correct the name or --ssh",
            ),
            Some(_) => wrong(
                "it runs an incompatible release",
                "install the same release on all nodes",
            ),
        }
    }

    /// The node's name in the placement.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The ssh destination; `None` for the local node.
    pub(crate) fn destination(&self) -> Option<&str> {
        self.destination.as_deref()
    }

    /// Gathers the node's facts about a resource.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Peer`] if the session has ended; [`ErrorKind::NotDone`] for an error on the node.
    pub fn facts(&self, resource: &str) -> Result<Facts> {
        self.call(call::Facts {
            resource: resource.to_owned(),
            removing: None,
            only_root: false,
        })
    }

    /// Reads DRBD's state; `None` if the resource is down or not placed on the node.
    ///
    /// # Errors
    ///
    /// As [`Host::facts`].
    pub fn drbd(&self, resource: &str) -> Result<Option<Drbd>> {
        self.call(call::Drbd {
            resource: resource.to_owned(),
        })
    }

    /// Runs a single-node operation there. Waits up to a minute for the resource's lock.
    ///
    /// # Errors
    ///
    /// As [`Host::facts`], also if the operation is refused or fails.
    pub fn operate(&self, resource: &str, request: Request) -> Result<()> {
        self.call(call::Operate {
            resource: resource.to_owned(),
            request: request.into(),
        })
    }

    /// Runs `failover` there with these arguments.
    ///
    /// # Errors
    ///
    /// As [`Host::facts`]. The exit status is not checked.
    pub fn command(&self, arguments: &[&str], timeout: Duration) -> Result<CommandOutput> {
        let arguments = arguments.iter().map(|&word| word.to_owned()).collect();
        self.call(call::Command { arguments, timeout })
    }

    pub(crate) fn has_timed_out(&self) -> bool {
        lock(&self.transport).has_timed_out()
    }

    pub(crate) fn call<C: TypedCall>(&self, call: C) -> Result<C::Reply> {
        self.call_until(call, &|| false)
    }

    /// Ends the session if it is `cancelled` before the reply.
    pub(crate) fn call_until<C: TypedCall>(
        &self,
        call: C,
        cancelled: &dyn Fn() -> bool,
    ) -> Result<C::Reply> {
        let call = call.into_call();
        let name = &self.name;
        let line = serde_json::to_string(&call).context("cannot encode a request")? + "\n";
        let reply = lock(&self.transport).exchange(name, &line, call.deadline(), cancelled)?;
        match serde_json::from_slice(&reply).context(format!("{name}: invalid reply"))? {
            Reply::Done(value) => Ok(value),
            Reply::Failed { message, remedy } => Err(remedy
                .into_iter()
                .fold(failed(format!("{name}: {message}")), Error::remedy)),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn greeted_with(greeting: &str) -> Result<Host> {
        let mut server = Command::new("echo");
        server.arg(greeting);
        Host::open("b", None, server)
    }

    #[test]
    fn call_without_a_reply_ends_the_session_and_quotes_the_error_output() {
        let mut server = Command::new("/bin/sh");
        server.args(["-c", "echo busy >&2; cat >/dev/null; echo late"]);
        let mut session = Session::start(server).unwrap();
        for expected in ["b: no answer in time: busy", "b: the session ended: busy"] {
            let reply = session.exchange("b", "{}\n", Duration::ZERO, &|| false);
            assert_eq!(reply.unwrap_err().chain(), expected);
            assert!(session.has_timed_out());
        }
    }

    #[test]
    fn handshake_refuses_a_node_before_release_0_2_3() {
        for greeting in [
            r#"{"admin_protocol":1,"node":"b"}"#,
            r#"{"admin_protocol":1,"node":"b","revision":1}"#,
        ] {
            let error = greeted_with(greeting).unwrap_err();
            // With `Peer`, the node would count as down, and an operation could go on without it.
            assert_eq!(error.kind(), ErrorKind::Usage);
            assert!(error.chain().starts_with("b: it runs a release before"));
            assert!(error.hint().unwrap().contains("to 0.2.3 first"));
        }
        for revision in [2, 3] {
            let greeting = format!(r#"{{"admin_protocol":1,"node":"b","revision":{revision}}}"#);
            assert_eq!(greeted_with(&greeting).unwrap().name(), "b");
        }
    }
}
