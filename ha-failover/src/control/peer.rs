//! Connections to other nodes: passes an operation on to another node, and reports here what happens there.
//!
//! It uses the system's own `ssh`, so the user's configuration, keys and known hosts apply. The other side runs one
//! command, `failover serve-peer`, and no text is passed to a shell there. The two exchange JSON lines:
//!
//! ```text
//! both:   {"hello":"ha-failover","schema":2,"version":"0.2.0","node":"node2","time":1798200000}
//! asks:   {"ask":"run","resource":"r0","request":{"request":"handover","peer_placement":null}}
//! tells:  {"event":"begin",…}  …  {"event":"end","outcome":"done","exit":0,…}
//! asks:   {"ask":"interrupt","resource":"r0"}     at any time: the step that runs ends, then the undo
//! ```
//!
//! More questions may follow until the asking side disconnects. Operations on several resources run in parallel over one
//! connection; the lines about each have its name. A lost connection changes nothing on the other node: the operations
//! continue there, and their outcome is unknown here until the next question.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::base::error::{Error, ErrorKind, Result};
use crate::control::cluster::Cluster;
use crate::control::disarmed::Said;
use crate::event::{Event, SCHEMA, What};
use crate::model::request::Request;
use crate::placement::Resource;
use crate::preflight::{Published, Reuse};

/// A node that sends no greeting within this time counts as unreachable.
const GREETING: Duration = Duration::from_secs(20);

/// How long a login may take that is only tried. `ConnectTimeout` ends the wait for a dead host much earlier.
const LOGIN: Duration = Duration::from_secs(60);

/// The maximum length of a line: facts with hundreds of containers need less.
const LONGEST: u64 = 64 << 20;

/// How much of the error output of `ssh` and of the program behind it is kept.
const COMPLAINTS: u64 = 4096;

/// The command that runs on the other node.
pub const COMMAND: [&str; 2] = ["failover", "serve-peer"];

/// A question or request to another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "ask")]
pub(crate) enum Ask {
    /// The state of its resources.
    Status {
        /// Only of this one.
        resource: Option<String>,
        /// Include the holders of the store, for a plan that ends a service.
        #[serde(default)]
        holders: bool,
    },
    /// An operation.
    Run {
        /// On this resource.
        resource: String,
        /// What is to be done.
        request: Request,
        /// Who wants it, and why: for the journal.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    /// Serve nothing from now on, for this reason; or, without one, end that.
    Maintenance {
        /// Who wants it, and why.
        reason: Option<String>,
    },
    /// Whether `failover-agent` is disarmed, where DRBD's quorum decides: the newer of both sides' knowledge holds.
    Disarmed {
        /// What the asking node knows.
        said: Said,
    },
    /// The files that say how it is set up, and what does not fit its placement.
    SetUp,
    /// What the containers of its active resources need. Like `Preflight`, it refers to the last `Status`, and is only for
    /// peers that announce [`Hello::preflight`].
    Requirements,
    /// The results of its preflight checks.
    Preflight {
        /// What the active nodes have published.
        requirements: Published,
        /// Which cached results will do.
        reuse: Reuse,
    },
    /// End a running operation.
    Interrupt {
        /// The one on this resource; without a name, all of them.
        #[serde(default)]
        resource: Option<String>,
    },
}

/// The first line of both sides.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    hello: String,
    schema: u32,
    version: String,
    #[serde(default)]
    node: String,
    /// Its wall clock, in seconds since 1970.
    time: Option<i64>,
    /// It masks secrets, and can compare masked placements. Release 0.2.0 does neither.
    #[serde(default)]
    pub(crate) redacts: bool,
    /// See [`Peer::guest`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) guest: Option<(String, String)>,
    /// It knows the preflight questions and the finding codes that came with them, unlike 0.2.0.
    #[serde(default)]
    pub(crate) preflight: bool,
}

impl Hello {
    pub(crate) fn of(node: &str) -> Self {
        Hello {
            hello: "ha-failover".into(),
            schema: SCHEMA,
            version: env!("CARGO_PKG_VERSION").into(),
            node: node.to_owned(),
            time: Some(jiff::Timestamp::now().as_second()),
            redacts: true,
            guest: None,
            preflight: true,
        }
    }

    /// Checks that the two versions understand each other's events and requests.
    pub(crate) fn fits(&self, node: &str) -> Result<()> {
        let ours = Hello::of("");
        let major = |version: &str| {
            let mut parts = version.split('.').map(str::to_owned);
            let first = parts.next();
            // Before 1.0 the second number is increased for incompatible changes.
            let second = parts.next().filter(|_| first.as_deref() == Some("0"));
            (first, second)
        };
        if self.hello == ours.hello
            && self.schema == ours.schema
            && major(&self.version) == major(&ours.version)
        {
            return Ok(());
        }
        Err(Error::new(
            ErrorKind::Peer,
            format!(
                "{node} runs {} {}, and this node {} {}: these versions are not compatible",
                node_ops::shown(&self.hello),
                node_ops::shown(&self.version),
                ours.hello,
                ours.version
            ),
        )
        .remedy(
            "install the same version on both nodes; until then a move takes two commands: `failover handover` on \
            the node that will serve, then `failover release` on the other one",
        ))
    }
}

/// Connects to another node.
pub trait Peer: Send + Sync {
    /// The node's name in the placement.
    fn node(&self) -> &str;

    /// Opens the connection.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Peer`] when the connection cannot be started. A node that does not answer is noticed later.
    fn connect(&self) -> Result<Line>;

    /// A resource, and a container that moves with it although the placement does not have it.
    fn guest(&self) -> Option<(String, String)> {
        None
    }
}

/// An open connection to another node.
pub struct Line {
    /// Its output.
    pub from: Box<dyn Read + Send>,
    /// Its input.
    pub to: Box<dyn Write + Send>,
    /// Error messages of the connection; read after it has ended.
    pub complaints: Option<Box<dyn Read + Send>>,
    /// The program that keeps the connection open; killed with it.
    pub program: Option<Child>,
}

impl fmt::Debug for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Line").finish_non_exhaustive()
    }
}

/// Reaches a node with the system's `ssh` and the user's own configuration.
#[derive(Clone, Debug)]
pub struct Ssh {
    node: String,
    target: String,
    guest: Option<(String, String)>,
}

impl Ssh {
    /// The address of a node of a resource: `ssh` in its entry of the placement, or its name.
    #[must_use]
    pub fn to(resource: &Resource, node: &str) -> Self {
        let named = resource.nodes.get(node).and_then(|n| n.ssh.clone());
        let guest = resource.containers.iter().find(|c| c.guest);
        Ssh {
            node: node.to_owned(),
            target: named.unwrap_or_else(|| node.to_owned()),
            guest: guest.map(|c| (resource.name.clone(), c.name.clone())),
        }
    }

    /// Whether `ssh TARGET` logs in without a question, whatever the key may run there. Takes up to a minute.
    pub(crate) fn leads_to(target: &str) -> bool {
        // What ssh ends with by itself, and no command of its own.
        const OF_SSH: i32 = 255;
        let ran = node_ops::program::run(Self::command(target).arg("true"), LOGIN);
        ran.is_ok_and(|ran| match ran.ended {
            node_ops::program::Ended::Status(status) => {
                status.code().is_some_and(|code| code != OF_SSH)
            }
            _ => false,
        })
    }

    fn command(target: &str) -> Command {
        let options = [
            "BatchMode=yes",
            "ForwardAgent=no",
            "ForwardX11=no",
            "ClearAllForwardings=yes",
            "PermitLocalCommand=no",
            "ConnectTimeout=5",
            "ServerAliveInterval=3",
            "ServerAliveCountMax=3",
        ];
        let mut command = Command::new("ssh");
        command.arg("-T");
        command.args(options.iter().flat_map(|option| ["-o", option]));
        // `--`, so that a target cannot be taken for an option.
        command.arg("--").arg(target);
        command
    }
}

impl Peer for Ssh {
    fn node(&self) -> &str {
        &self.node
    }

    fn guest(&self) -> Option<(String, String)> {
        self.guest.clone()
    }

    fn connect(&self) -> Result<Line> {
        let mut command = Self::command(&self.target);
        command.args(COMMAND);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut program = command.spawn().map_err(|e| {
            Error::new(ErrorKind::Peer, format!("{}: ssh cannot be run", self.node))
                .caused_by(e)
                .remedy("install openssh-client, or run the command on that node")
        })?;
        let missing = || Error::new(ErrorKind::Peer, "ssh has no pipes");
        Ok(Line {
            from: Box::new(program.stdout.take().ok_or_else(missing)?),
            to: Box::new(program.stdin.take().ok_or_else(missing)?),
            complaints: program.stderr.take().map(|e| Box::new(e) as _),
            program: Some(program),
        })
    }
}

/// A connection to another node, with one question after the other.
#[must_use = "dropping this ends the line; what was begun on the other node goes on there"]
pub struct Session {
    node: String,
    /// It is only about this resource; others use the same connection.
    resource: Option<String>,
    lines: Receiver<Value>,
    routes: Arc<Mutex<Routes>>,
    wire: Arc<Wire>,
    /// By how many seconds the clock of that node was ahead at its greeting; 0 if it did not tell.
    pub(crate) ahead: i64,
    /// See [`Hello::preflight`].
    pub(crate) has_preflight: bool,
}

/// The sending half of a connection. Sessions may share it; it ends with the last of them.
struct Wire {
    to: Mutex<Box<dyn Write + Send>>,
    complaints: Arc<Mutex<String>>,
    program: Mutex<Option<Child>>,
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

/// Asks the other nodes of `resources` that have an `ssh` entry in the placement, in parallel.
pub(crate) fn ask_each<'a, T: Send>(
    cluster: &Cluster,
    resources: impl IntoIterator<Item = &'a Resource>,
    ask: impl Fn(Session) -> Result<T> + Sync,
) -> BTreeMap<String, Result<T>> {
    let mut ways = BTreeMap::new();
    for resource in resources {
        for (name, node) in &resource.nodes {
            if name != cluster.name() && node.ssh.is_some() {
                ways.entry(name.clone())
                    .or_insert_with(|| Ssh::to(resource, name));
            }
        }
    }
    let ask = &ask;
    thread::scope(|scope| {
        let asked: Vec<_> = ways
            .iter()
            .map(|(name, way)| (name.clone(), scope.spawn(move || ask(Session::open(way)?))))
            .collect();
        let ended = asked.into_iter();
        ended
            .filter_map(|(name, thread)| Some((name, thread.join().ok()?)))
            .collect()
    })
}

impl Session {
    /// Connects and exchanges greetings. Blocks until the other node has greeted, at most 20 s.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Peer`] when it cannot be reached, or runs another version.
    pub fn open(peer: &dyn Peer) -> Result<Self> {
        let line = peer.connect()?;
        let (sender, lines) = mpsc::channel();
        let routes = Arc::new(Mutex::new(Routes::from([(None, sender)])));
        let mut from = BufReader::new(line.from);
        let to = Arc::clone(&routes);
        thread::spawn(move || {
            let mut redacts = None;
            while let Some(mut value) = read_line(&mut from) {
                // The first line is the greeting.
                if !*redacts.get_or_insert(value["redacts"] == true) {
                    crate::secret::scrub(&mut value);
                }
                let of = value["resource"].as_str().map(str::to_owned);
                let routes = lock(&to);
                // The receiver may have gone.
                if let Some(to) = routes.get(&of).or_else(|| routes.get(&None)) {
                    let _ = to.send(value);
                }
            }
            lock(&to).clear();
        });
        let complaints: Arc<Mutex<String>> = Arc::default();
        if let Some(said) = line.complaints {
            let complaints = Arc::clone(&complaints);
            thread::spawn(move || {
                let lines = BufReader::new(said.take(COMPLAINTS)).lines();
                for text in lines.map_while(|l| l.ok()) {
                    let mut all = lock(&complaints);
                    if !all.is_empty() {
                        all.push_str("; ");
                    }
                    all.push_str(text.trim());
                }
            });
        }
        let mut session = Session {
            node: peer.node().to_owned(),
            resource: None,
            lines,
            routes,
            ahead: 0,
            has_preflight: false,
            wire: Arc::new(Wire {
                to: Mutex::new(line.to),
                complaints,
                program: Mutex::new(line.program),
            }),
        };
        session.wire.tell(&Hello {
            guest: peer.guest(),
            ..Hello::of("")
        });
        let hello = session.next(GREETING)?.ok_or_else(|| {
            session.error(format!(
                "{}: no answer within {} s",
                session.node,
                GREETING.as_secs()
            ))
        })?;
        let hello: Hello = serde_json::from_value(hello).map_err(|e| {
            session
                .error(format!("{}: its greeting is not valid", session.node))
                .caused_by(e)
        })?;
        hello.fits(&session.node)?;
        session.has_preflight = hello.preflight;
        let clocks = hello.time.zip(Hello::of("").time);
        session.ahead = clocks.map_or(0, |(there, here)| there.saturating_sub(here));
        Ok(session)
    }

    /// Another session over the same connection, only for operations on this resource.
    pub(crate) fn beside(&self, resource: &str) -> Self {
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
            wire: Arc::clone(&self.wire),
            ahead: self.ahead,
            has_preflight: self.has_preflight,
        }
    }

    /// Sends a question. The previous one must have been answered, up to its `end`.
    pub(crate) fn ask(&mut self, ask: &Ask) {
        self.wire.tell(ask);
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
                self.hang_up();
                let said = lock(&self.wire.complaints).clone();
                let why = if said.is_empty() {
                    String::new()
                } else {
                    format!(": {}", node_ops::shown(&said))
                };
                Err(self.error(format!("{}: the connection ended{why}", self.node)))
            }
        }
    }

    /// For another thread: asks the operation to end. The running step ends, then the steps before it are undone.
    pub(crate) fn interrupter(&self) -> impl FnOnce() + Send + use<> {
        let (wire, resource) = (Arc::downgrade(&self.wire), self.resource.clone());
        move || {
            if let Some(wire) = wire.upgrade() {
                wire.tell(&Ask::Interrupt { resource });
            }
        }
    }

    /// Ends the connection, so that all of its error output can be read.
    fn hang_up(&self) {
        // The program on the other side waits for more questions until this is closed.
        *lock(&self.wire.to) = Box::new(std::io::sink());
        let begun = Instant::now();
        if let Some(program) = &mut *lock(&self.wire.program) {
            while begun.elapsed() < PATIENCE && matches!(program.try_wait(), Ok(None)) {
                thread::sleep(Duration::from_millis(20));
            }
            let _ = program.kill();
            let _ = program.wait();
        }
        // The thread that reads it has the other reference. A process that ssh has left behind may keep it from ending.
        let ended = Instant::now();
        while Arc::strong_count(&self.wire.complaints) > 1 && ended.elapsed() < PATIENCE {
            thread::sleep(Duration::from_millis(5));
        }
    }

    fn error(&self, what: String) -> Error {
        let remedy = way_on(&self.node, &lock(&self.wire.complaints));
        Error::new(ErrorKind::Peer, what).remedy(remedy)
    }
}

/// What to do about a node that does not answer, by the message that `ssh` ended with.
fn way_on(node: &str, said: &str) -> String {
    let has = |texts: &[&str]| texts.iter().any(|text| said.contains(text));
    if has(&["Host key verification failed"]) {
        format!("log in to {node} once by hand as root, with `ssh`, and check its host key")
    } else if has(&["Permission denied", "Too many authentication failures"]) {
        format!(
            "root on this node needs a key without a passphrase for {node}: `failover peer-key` there prints the \
            line for its authorized_keys"
        )
    } else if has(&["Could not resolve hostname"]) {
        format!("name its address as `ssh` in the entry of {node} in the placement")
    } else if has(&["command not found", ": not found"]) {
        format!("install ha-failover on {node}")
    } else if has(&["failover: "]) {
        format!("correct that on {node}")
    } else {
        format!(
            "look whether {node}, its network and its sshd are up. If {node} is lost, `failover takeover-all {node}` \
            on another node takes over what it served"
        )
    }
}

impl Wire {
    fn tell(&self, value: &impl Serialize) {
        let line = serde_json::to_string(value).expect("own types always serialize");
        // A closed connection is noticed when the answer is read.
        let mut to = lock(&self.to);
        let _ = writeln!(to, "{line}").and_then(|()| to.flush());
    }
}

impl Drop for Wire {
    /// Ends the connection. Operations on the other node continue.
    fn drop(&mut self) {
        if let Some(program) = &mut *lock(&self.program) {
            let _ = program.kill();
            let _ = program.wait();
        }
    }
}

/// The next JSON object; `None` at the end. Other lines, such as a login shell's messages, are skipped.
pub(crate) fn read_line(from: &mut impl BufRead) -> Option<Value> {
    loop {
        let mut line = Vec::new();
        let n = from.take(LONGEST).read_until(b'\n', &mut line).ok()?;
        if n == 0 {
            return None;
        }
        if let Some(value) = serde_json::from_slice(&line).ok().filter(Value::is_object) {
            return Some(value);
        }
    }
}

/// An event of another node, as received.
pub(crate) fn event_of(node: &str, value: Value) -> Event {
    let resource = value["resource"].as_str().map(str::to_owned);
    Event::new(node, resource.as_deref(), What::Relayed(value))
}

/// How long a program may take to exit after its connection was closed.
const PATIENCE: Duration = Duration::from_secs(2);

impl Session {
    /// Asks for the node's state of its resources; finding the holders of the store takes longer.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Peer`] when it does not answer within `limit`, or answers with an error.
    pub fn statuses(
        &mut self,
        resource: Option<&str>,
        holders: bool,
        limit: Duration,
    ) -> Result<Vec<Value>> {
        let ask = Ask::Status {
            resource: resource.map(str::to_owned),
            holders,
        };
        self.settle(&ask, limit)
    }

    /// Asks a question that is answered without steps, and returns the lines before the `end`.
    ///
    /// # Errors
    ///
    /// As [`Session::statuses`].
    pub(crate) fn settle(&mut self, ask: &Ask, limit: Duration) -> Result<Vec<Value>> {
        let begun = Instant::now();
        self.ask(ask);
        let mut all = Vec::new();
        loop {
            let left = limit.saturating_sub(begun.elapsed());
            let Some(value) = self.next(left)? else {
                let late = format!("{}: no answer within {} s", self.node, limit.as_secs());
                return Err(self.error(late));
            };
            match value["event"].as_str() {
                Some("end") => return Ok(all),
                Some("error") => {
                    let why = value["message"].as_str().unwrap_or_default();
                    let why = format!("{}: {}", self.node, node_ops::shown_lines(why));
                    let error = Error::new(ErrorKind::Peer, why);
                    return Err(match value["remedy"].as_str() {
                        Some(remedy) => error.remedy(node_ops::shown_lines(remedy).to_string()),
                        None => error,
                    });
                }
                _ => all.push(value),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::io::{Cursor, sink};

    use super::*;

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

    fn statuses(said: &'static str, complaint: &'static str) -> Result<Vec<Value>> {
        let mut session = Session::open(&Scripted(said, complaint))?;
        session.statuses(None, false, Duration::from_secs(60))
    }

    #[test]
    fn what_is_answered() {
        const SAID: &str = concat!(
            "{\"hello\":\"ha-failover\",\"schema\":2,\"version\":\"0.2.7\",\"node\":\"node2\"}\n",
            "{\"event\":\"status\",\"resource\":\"r0\"}\n{\"event\":\"end\",\"exit\":0}\n"
        );
        let all = statuses(SAID, "").unwrap();
        assert_eq!(all.len(), 1);
        assert_eq!(all[0]["resource"], "r0");
    }

    #[test]
    fn a_line_that_ends_or_makes_no_sense_is_an_error_that_says_why() {
        const OTHER: &str = "{\"hello\":\"ha-failover\",\"schema\":2,\"version\":\"0.1.9\"}\n";
        const REFUSED: &str = concat!(
            "{\"hello\":\"ha-failover\",\"schema\":2,\"version\":\"0.2.0\"}\n",
            "{\"event\":\"error\",\"message\":\"no such \\u001b[2J resource\",\"remedy\":\"name r0\"}\n"
        );
        let timeout = "ssh: connect to host 10.0.0.2 port 22: Connection timed out\n";
        let unknown = "ssh: Could not resolve hostname node2: Name or service not known\n";
        for (said, complaint, expected, way_on) in [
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
                "by hand",
            ),
            ("", timeout, "timed out", "takeover-all node2"),
            ("", unknown, "not resolve", "`ssh` in the entry of node2"),
            ("", "sh: 1: failover: not found\n", "not found", "install"),
            (
                "",
                "failover: placement x: wrong\n",
                "placement x",
                "correct that on node2",
            ),
            ("", "", "the connection ended", "takeover-all node2"),
            (HELLO, "broken pipe\n", "broken pipe", "takeover-all node2"),
            (
                "Welcome to node2!\n[1]\n",
                "",
                "the connection ended",
                "its sshd",
            ),
            ("{\"a\":1}\n", "", "its greeting is not valid", "its sshd"),
            (
                OTHER,
                "",
                "these versions are not compatible",
                "`failover handover`",
            ),
            (REFUSED, "", r"node2: no such \x1b[2J resource", "name r0"),
        ] {
            let error = statuses(said, complaint).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Peer);
            let (text, remedy) = (error.chain(), error.how_to_go_on().unwrap_or_default());
            assert!(
                text.contains(expected) && text.contains("node2") && remedy.contains(way_on),
                "{said}: {text}; {remedy}"
            );
        }
    }

    #[test]
    fn questions_go_over_the_line_as_they_are() {
        let ask = Ask::Run {
            resource: "r0".into(),
            request: Request::handover(None),
            reason: Some("Ann: \"new disks\"\n".into()),
        };
        let line = serde_json::to_string(&ask).unwrap();
        assert!(!line.contains('\n'), "{line}");
        assert_eq!(serde_json::from_str::<Ask>(&line).unwrap(), ask);
    }
}
