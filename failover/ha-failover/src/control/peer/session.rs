//! The client side of a connection: handshake, requests, and routing of replies.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, BufReader};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use bounded_read::Limit;
use node_ops::transport::Connection;
use serde::Serialize;
use serde_json::Value;

use super::protocol::{Header, Hello, PeerRequest, ReplyKind, read_line};
use super::ssh::connection_hint;
use super::transport::Peer;
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::event::{EventBody, EventRecord};

/// A node that sends no handshake within this time is unreachable.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(20);

/// How much of the error output of `ssh` and of the program behind it is kept.
const STDERR_LIMIT: Limit = Limit::new("the error output of ssh", 4096);

/// How long a program may take to exit after its connection was closed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// A client connection to another node.
#[must_use = "dropping this closes the connection; operations on the peer continue"]
pub struct Session {
    node: String,
    /// The resource to which this session is limited, if it shares the connection.
    resource: Option<String>,
    lines: Receiver<Value>,
    routes: Arc<Mutex<Routes>>,
    /// Sessions may share the connection; it ends with the last of them.
    connection: Arc<Connection>,
    /// Why the peer's replies are no longer read.
    read_error: Arc<OnceLock<io::Error>>,
    /// How far the peer's clock was ahead at the handshake, in seconds; 0 if unknown.
    pub(crate) ahead: i64,
    /// See [`Hello::confirmation`].
    pub(crate) has_confirmation: bool,
}

/// Where received lines go: those about a resource to its own session, if it has one. Empty once the connection has
/// ended.
type Routes = BTreeMap<Option<String>, Sender<Value>>;

fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}

impl Session {
    /// Connects and performs the handshake. Blocks for at most 20 s.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Peer`] if the node is unreachable or runs an incompatible version.
    pub fn open(peer: &dyn Peer) -> Result<Self> {
        Self::open_with_guest(peer, peer.guest())
    }

    pub(crate) fn open_with_guest(
        peer: &dyn Peer,
        guest: Option<(String, String)>,
    ) -> Result<Self> {
        let line = peer.connect()?;
        let stderr = line.complaints.unwrap_or_else(|| Box::new(io::empty()));
        let connection =
            Connection::new(line.program, line.to, stderr, STDERR_LIMIT).map_err(|e| {
                Error::new(ErrorKind::Peer, format!("{}: cannot connect", peer.node())).caused_by(e)
            })?;
        let (sender, lines) = mpsc::channel();
        let routes = Arc::new(Mutex::new(Routes::from([(None, sender)])));
        let mut from = BufReader::new(line.from);
        let to = Arc::clone(&routes);
        let read_error = Arc::new(OnceLock::new());
        let failure = Arc::clone(&read_error);
        thread::spawn(move || {
            while let Ok(Some(value)) = read_line(&mut from).map_err(|e| failure.set(e)) {
                let of = Header::of(&value).resource;
                let routes = lock(&to);
                // The receiver may have gone.
                if let Some(to) = routes.get(&of).or_else(|| routes.get(&None)) {
                    let _ = to.send(value);
                }
            }
            lock(&to).clear();
        });
        let mut session = Session {
            node: peer.node().to_owned(),
            resource: None,
            lines,
            routes,
            ahead: 0,
            has_confirmation: false,
            connection: Arc::new(connection),
            read_error,
        };
        let mut ours = Hello::of("");
        ours.guest = guest;
        send_line(&session.connection, &ours);
        let hello = session.next(HANDSHAKE_TIMEOUT)?.ok_or_else(|| {
            session.error(format!(
                "{}: no reply within {} s",
                session.node,
                HANDSHAKE_TIMEOUT.as_secs()
            ))
        })?;
        let hello: Hello = serde_json::from_value(hello).map_err(|e| {
            session
                .error(format!("{}: invalid handshake", session.node))
                .caused_by(e)
        })?;
        hello.check_compatible(&session.node)?;
        session.has_confirmation = hello.confirmation;
        let clocks = hello.time.zip(Hello::of("").time);
        session.ahead = clocks.map_or(0, |(there, here)| there.saturating_sub(here));
        Ok(session)
    }

    /// Another session over the same connection, only for operations on this resource.
    pub(crate) fn for_resource(&self, resource: &str) -> Self {
        let (sender, lines) = mpsc::channel();
        let resource = Some(resource.to_owned());
        let mut routes = lock(&self.routes);
        // Without the other routes the connection has ended, and so has this session.
        if !routes.is_empty() {
            routes.insert(resource.clone(), sender);
        }
        Session {
            node: self.node.clone(),
            resource,
            lines,
            routes: Arc::clone(&self.routes),
            connection: Arc::clone(&self.connection),
            read_error: Arc::clone(&self.read_error),
            ahead: self.ahead,
            has_confirmation: self.has_confirmation,
        }
    }

    /// Sends a request. The previous one must have received its `end`.
    pub(crate) fn send(&mut self, request: &PeerRequest) {
        send_line(&self.connection, request);
    }

    /// The next line; `None` if there was none within this time.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Peer`] when the connection has ended.
    pub(crate) fn next(&mut self, within: Duration) -> Result<Option<Value>> {
        match self.lines.recv_timeout(within) {
            Ok(value) => Ok(Some(value)),
            Err(RecvTimeoutError::Timeout) => Ok(None),
            Err(RecvTimeoutError::Disconnected) => {
                // The program on the other side waits for more requests until its input is closed.
                let _ = self.connection.close(EXIT_TIMEOUT);
                let output = self.diagnostics(&self.connection.final_stderr());
                let why = if output.is_empty() {
                    String::new()
                } else {
                    format!(": {}", node_ops::shown(&output))
                };
                Err(self.error(format!("{}: connection closed{why}", self.node)))
            }
        }
    }

    /// Returns a function that cancels this session's operation from any thread.
    pub(crate) fn interrupter(&self) -> impl FnOnce() + Send + use<> {
        let (connection, resource) = (Arc::downgrade(&self.connection), self.resource.clone());
        move || {
            if let Some(connection) = connection.upgrade() {
                send_line(&connection, &PeerRequest::Interrupt { resource });
            }
        }
    }

    /// Joins the read error and the transport's error output into one line.
    fn diagnostics(&self, stderr: &[u8]) -> String {
        let read_error = self.read_error.get().map(|e| format!("its reply is {e}"));
        let stderr = String::from_utf8_lossy(stderr);
        let lines = stderr.trim_start().lines().map(str::trim);
        Vec::from_iter(read_error.as_deref().into_iter().chain(lines)).join("; ")
    }

    fn remote_error(&self, line: &Value) -> Error {
        let EventBody::Error { message, remedy } = EventRecord::parse(line).body else {
            return Error::new(ErrorKind::Peer, format!("{}: invalid reply", self.node));
        };
        let message = format!("{}: {}", self.node, node_ops::shown_lines(&message));
        let error = Error::new(ErrorKind::Peer, message);
        match remedy {
            Some(remedy) => error.remedy(node_ops::shown_lines(&remedy).to_string()),
            None => error,
        }
    }

    fn error(&self, what: String) -> Error {
        let remedy = connection_hint(&self.node, &self.diagnostics(&self.connection.stderr()));
        Error::new(ErrorKind::Peer, what).remedy(remedy)
    }

    /// Returns the peer's status document for one resource or all. `holders` adds the processes
    /// that use each store, which is slower.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Peer`] if the peer reports an error or does not reply within `limit`.
    pub fn statuses(
        &mut self,
        resource: Option<&str>,
        holders: bool,
        limit: Duration,
    ) -> Result<Vec<Value>> {
        let request = PeerRequest::Status {
            resource: resource.map(str::to_owned),
            holders,
        };
        self.query(&request, limit)
    }

    /// Sends a request that is not an operation, and returns the replies before its `end`.
    ///
    /// # Errors
    ///
    /// As [`Session::statuses`].
    pub(crate) fn query(&mut self, request: &PeerRequest, limit: Duration) -> Result<Vec<Value>> {
        let started = Instant::now();
        self.send(request);
        let mut all = Vec::new();
        loop {
            let left = limit.saturating_sub(started.elapsed());
            let Some(value) = self.next(left)? else {
                let late = format!("{}: no reply within {} s", self.node, limit.as_secs());
                return Err(self.error(late));
            };
            match Header::of(&value).event {
                ReplyKind::End => return Ok(all),
                ReplyKind::Error => return Err(self.remote_error(&value)),
                _ => all.push(value),
            }
        }
    }
}

fn send_line(connection: &Connection, value: &impl Serialize) {
    let line = serde_json::to_string(value).expect("own types always serialize") + "\n";
    // A closed connection is noticed when the answer is read.
    let _ = connection.send(line.as_bytes());
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::io::{Cursor, sink};

    use super::*;
    use crate::control::peer::transport::Line;
    use ha_core::model::request::Request;

    /// A node that sends a given text, and the error output when its connection ends.
    struct Scripted(&'static str, &'static str);

    impl Peer for Scripted {
        fn node(&self) -> &str {
            "node2"
        }

        fn connect(&self) -> Result<Line> {
            Ok(Line {
                from: Box::new(Cursor::new(self.0)),
                to: Box::new(sink()),
                complaints: Some(Box::new(Cursor::new(self.1))),
                program: None,
            })
        }
    }

    const HELLO: &str =
        "{\"hello\":\"ha-failover\",\"schema\":2,\"version\":\"0.2.7\",\"node\":\"node2\"}\n";

    fn statuses(output: &'static str, complaint: &'static str) -> Result<Vec<Value>> {
        let mut session = Session::open(&Scripted(output, complaint))?;
        session.statuses(None, false, Duration::from_secs(60))
    }

    #[test]
    fn status_request_returns_the_status_events_of_the_peer() {
        const SAID: &str = concat!(
            "{\"hello\":\"ha-failover\",\"schema\":2,\"version\":\"0.2.7\",\"node\":\"node2\"}\n",
            "{\"event\":\"status\",\"resource\":\"r0\"}\n{\"event\":\"end\",\"exit\":0}\n"
        );
        let all = statuses(SAID, "").unwrap();
        assert_eq!(all.len(), 1);
        assert_eq!(all[0]["resource"], "r0");
    }

    #[test]
    fn failed_login_or_bad_response_is_a_peer_error_with_cause_and_hint() {
        const OTHER: &str = "{\"hello\":\"ha-failover\",\"schema\":2,\"version\":\"0.1.9\"}\n";
        const OLD: &str = "{\"hello\":\"ha-failover\",\"schema\":2,\"version\":\"0.2.2\"}\n";
        const REFUSED: &str = concat!(
            "{\"hello\":\"ha-failover\",\"schema\":2,\"version\":\"0.2.3\"}\n",
            "{\"event\":\"error\",\"message\":\"no such \\u001b[2J resource\",\"remedy\":\"name r0\"}\n"
        );
        let timeout = "ssh: connect to host 10.0.0.2 port 22: Connection timed out\n";
        let unknown = "ssh: Could not resolve hostname node2: Name or service not known\n";
        for (output, complaint, expected, connection_hint) in [
            (
                "",
                "Permission denied (publickey).\n",
                "Permission denied",
                "peer-key",
            ),
            (
                "",
                "Host key verification failed.\n",
                "verification failed",
                "host key",
            ),
            ("", timeout, "timed out", "takeover-all node2"),
            ("", unknown, "not resolve", "`ssh` in the entry of node2"),
            ("", "sh: 1: failover: not found\n", "not found", "install"),
            ("", "sh: 1: /opt/x: not found\n", "not found", "as /opt/x"),
            (
                "",
                "bash: line 1: /opt/x: Permission denied\n",
                "denied",
                "as /opt/x",
            ),
            (
                "",
                "failover: placement x: wrong\n",
                "placement x",
                "fix that on node2",
            ),
            ("", "", "connection closed", "takeover-all node2"),
            (HELLO, "broken pipe\n", "broken pipe", "takeover-all node2"),
            (
                "Welcome to node2!\n[1]\n",
                "",
                "connection closed",
                "its sshd",
            ),
            ("{\"a\":1}\n", "", "invalid handshake", "its sshd"),
            (
                OTHER,
                "",
                "these versions are not compatible",
                "`failover handover`",
            ),
            (OLD, "", "runs ha-failover 0.2.2", "to 0.2.3 first"),
            (REFUSED, "", r"node2: no such \x1b[2J resource", "name r0"),
        ] {
            let error = statuses(output, complaint).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Peer);
            let (text, remedy) = (error.chain(), error.hint().unwrap_or_default());
            assert!(
                text.contains(expected)
                    && text.contains("node2")
                    && remedy.contains(connection_hint),
                "{output}: {text}; {remedy}"
            );
        }
    }

    #[test]
    fn peer_request_round_trips_as_a_single_json_line() {
        let request = PeerRequest::Run {
            resource: "r0".into(),
            request: Request::handover(None),
            reason: Some("Ann: \"new disks\"\n".into()),
        };
        let line = serde_json::to_string(&request).unwrap();
        assert!(!line.contains('\n'), "{line}");
        assert_eq!(serde_json::from_str::<PeerRequest>(&line).unwrap(), request);
    }
}
