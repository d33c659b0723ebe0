//! A session with `failover serve-admin` on one node.

use std::fs::File;
use std::io::{BufReader, Seek, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bounded_read::Limit;
use ha_failover::facts::Drbd;
use ha_failover::{Error, ErrorKind, Facts, Request, Result};

use crate::base::error::{Context, failed};
use crate::protocol::{
    CommandOutput, Greeting, HEARTBEAT, REVISION, Reply, TypedCall, VERSION, call,
};

/// Leaves time to type a password.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(200);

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
    child: Child,
    /// Shared with the heartbeat; `None` once the session is closed.
    stdin: Arc<Mutex<Option<ChildStdin>>>,
    lines: Receiver<Vec<u8>>,
    /// Not a pipe, which a persistent ssh master would hold open.
    stderr: File,
    timed_out: bool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Session {
    fn start(mut command: Command) -> std::io::Result<Self> {
        let stderr = File::from(nix::sys::memfd::memfd_create(
            "stderr",
            nix::sys::memfd::MFdFlags::MFD_CLOEXEC,
        )?);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(stderr.try_clone()?)
            .spawn()?;
        let mut stdout = BufReader::new(child.stdout.take().expect("stdout is piped"));
        let (sender, lines) = mpsc::sync_channel(1);
        std::thread::spawn(move || {
            while let Ok(Some(line)) = bounded_read::read_line(&mut stdout, Limit::MESSAGE) {
                if sender.send(line).is_err() {
                    break;
                }
            }
        });
        Ok(Session {
            stdin: Arc::new(Mutex::new(child.stdin.take())),
            child,
            lines,
            stderr,
            timed_out: false,
        })
    }

    /// Shows the server that this process lives, until the session ends.
    fn start_heartbeat(&self) {
        let stdin = Arc::clone(&self.stdin);
        let beat = move || lock(&stdin).as_mut()?.write_all(b"\n").ok();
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
        let started = Instant::now();
        let why = loop {
            match self.lines.recv_timeout(POLL) {
                Ok(line) => return Ok(line),
                Err(RecvTimeoutError::Disconnected) => break "the session ended",
                Err(RecvTimeoutError::Timeout) if cancelled() => break "interrupted",
                Err(RecvTimeoutError::Timeout) if started.elapsed() < timeout => {}
                Err(RecvTimeoutError::Timeout) => {
                    self.timed_out = true;
                    break "no answer in time";
                }
            }
        };
        self.close();
        // A late answer must not be taken for that of the next call.
        self.lines = mpsc::channel().1;
        let _ = self.stderr.rewind();
        let stderr = bounded_read::drain(&self.stderr, Limit::REQUEST);
        let stderr = String::from_utf8_lossy(&stderr);
        let lines: Vec<_> = stderr
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty())
            .collect();
        let last = lines[lines.len().saturating_sub(4)..].join(" ");
        Err(Error::new(
            ErrorKind::Peer,
            format!("{node}: {why}: {last}").trim_end_matches([':', ' ']),
        ))
    }

    fn close(&mut self) {
        drop(lock(&self.stdin).take());
        let started = Instant::now();
        while matches!(self.child.try_wait(), Ok(None)) {
            if started.elapsed() > Duration::from_secs(2) {
                // Not awaited: it may hang in the kernel.
                let _ = self.child.kill();
                return;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

impl Transport for Session {
    fn exchange(
        &mut self,
        node: &str,
        request: &str,
        timeout: Duration,
        cancelled: &dyn Fn() -> bool,
    ) -> Result<Vec<u8>> {
        if let Some(stdin) = lock(&self.stdin).as_mut() {
            // If the session has ended, `receive` reports why.
            let _ = stdin.write_all(request.as_bytes());
        }
        self.receive(node, timeout, cancelled)
    }

    fn has_timed_out(&self) -> bool {
        self.timed_out
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.close();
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
        if destination.is_some() {
            session.start_heartbeat();
        }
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
