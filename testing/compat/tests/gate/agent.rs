//! The agent's socket, and the keys and notes that agents leave each other in etcd.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use ha_failover::agent::{AgentRequest, AgentResponse};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use testkit::DEADLINE;

use crate::administered::{SHARED, with_idle_required};
use crate::build::{assert_no_breaks, frozen, last_release, read, read_json};
use crate::cluster::{Cluster, require_node};
use crate::etcd::{self, Key};
use crate::freeze::{save, save_lines};
use crate::stored::lost;

const SOCKET: &str = "/run/ha-failover/agent.sock";
const LOG: &str = "/run/agent-calls";
const NOTES: &str = "/ha-failover/r0/notes";

/// One connection to the socket.
#[derive(Serialize, Deserialize)]
struct Call {
    request: Value,
    response: Value,
}

impl Call {
    fn make(socket: &str, request: Value) -> Self {
        let mut stream = UnixStream::connect(socket).unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        stream.write_all(format!("{request}\n").as_bytes()).unwrap();
        let response = read_line(&stream);
        Call { request, response }
    }

    fn parse_all(text: &str) -> Vec<Self> {
        let lines = text.lines();
        lines
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }

    fn released() -> Vec<Self> {
        Self::parse_all(&read(frozen(last_release()).join("protocols/agent.jsonl")))
    }

    fn kind(&self) -> &str {
        self.request["ask"].as_str().unwrap()
    }

    /// Clients and the agent share these types, so a round trip covers both directions.
    fn breaks(&self) -> Vec<String> {
        let request = AgentRequest::deserialize(&self.request).ok();
        let response = AgentResponse::deserialize(&self.response).ok();
        [
            lost("request", &self.request, &json!(request)),
            lost("response", &self.response, &json!(response)),
        ]
        .concat()
    }
}

fn read_line(stream: &UnixStream) -> Value {
    let line = BufReader::new(stream).lines().next();
    line.unwrap().unwrap().parse().unwrap()
}

/// The fields of `released` that `current` lacks. Their values depend on the situation.
fn missing_fields(what: &str, released: &Value, current: &Value) -> Vec<String> {
    let names = released.as_object().into_iter().flat_map(|all| all.keys());
    names
        // An agent omits this until it knows whether its peer's heartbeats arrive.
        .filter(|name| *name != "heartbeats")
        .filter(|name| current.get(name).is_none())
        .map(|name| format!("{what}: no `{name}` in {current}"))
        .collect()
}

/// Takes the place of the agent's socket, and logs the calls that it relays.
#[test]
#[ignore = "runs inside a node"]
fn inner_helper_process_relays_and_logs_calls_to_the_agent_socket() {
    require_node();
    let moved = "/run/ha-failover/tapped.sock";
    fs::rename(SOCKET, moved).unwrap();
    let listener = UnixListener::bind(SOCKET).unwrap();
    let log = &File::options().append(true).create(true).open(LOG).unwrap();
    std::thread::scope(|scope| {
        for mut client in listener.incoming().map(Result::unwrap) {
            scope.spawn(move || {
                let (mut log, call) = (log, Call::make(moved, read_line(&client)));
                log.write_all(format!("{}\n", json!(call)).as_bytes())
                    .unwrap();
                writeln!(client, "{}", call.response).unwrap();
            });
        }
    });
}

pub(crate) fn start_tap(cluster: &Cluster) {
    cluster.start_helper(
        "node2",
        "agent::inner_helper_process_relays_and_logs_calls_to_the_agent_socket",
        LOG,
    );
}

/// The keys at the time of the last reply to a switchover request. The request and the question expire soon after it.
fn keys_at_reply(cluster: &Cluster) -> Vec<Key> {
    let heard = testkit::poll(DEADLINE, || {
        let mut keys = etcd::keys(cluster, 0).into_iter();
        let heard = keys.find(|key| key.name == format!("{NOTES}/heard"));
        heard.ok_or("no reply to the switchover request".into())
    });
    etcd::keys(cluster, heard.revision)
}

/// Starts in manual mode with node2 active, and ends with the agents in control of it.
pub(crate) fn record_switchovers(cluster: &Cluster, dir: &Path) {
    let disarmed = etcd::keys(cluster, 0);
    cluster.run("node2", "failover arm");
    cluster.await_redundant("node2");
    for target in ["node1", "node2"] {
        cluster.run("node2", &format!("failover switch r0 --to {target}"));
        cluster.await_redundant(target);
    }
    let keys = disarmed.into_iter().chain(keys_at_reply(cluster));
    let newest: BTreeMap<_, _> = keys.map(|key| (key.name.clone(), key)).collect();
    let lines = newest.values().map(|key| json!(key).to_string());
    save_lines(&dir.join("etcd.jsonl"), lines.collect());
    cluster.run("node2", "failover resume r0");
    cluster.run("node2", "failover reload r0");
}

/// Fails the standby, so that DRBD calls its handler. Then saves the last call of each kind.
pub(crate) fn record_calls(cluster: &Cluster, dir: &Path) {
    cluster.node("node1").kill().unwrap();
    cluster.eventually("node2", &format!("grep -q fence-peer {LOG}"));
    cluster.output("node2", "failover-agent resume absent");
    let calls = Call::parse_all(&cluster.sh("node2", &format!("cat {LOG}")));
    let kinds: BTreeMap<_, _> = calls
        .iter()
        .map(|call| ((call.kind(), call.response["error"].is_string()), call))
        .collect();
    let lines = kinds.values().map(|call| json!(call).to_string());
    save_lines(&dir.join("agent.jsonl"), lines.collect());
}

/// Sends the released requests that leave the service alone. The switchover is refused later, in etcd.
#[test]
#[ignore = "runs inside a node"]
fn inner_replayed_released_requests_get_all_released_fields() {
    require_node();
    let calls = Call::released();
    let mut breaks = Vec::new();
    for kind in ["status", "resume", "switch"] {
        let done = |call: &&Call| call.kind() == kind && call.response["error"].is_null();
        let released = calls.iter().find(done).unwrap();
        let response = Call::make(SOCKET, released.request.clone()).response;
        assert!(response["error"].is_null(), "{kind}: {response}");
        breaks.extend(missing_fields(kind, &released.response, &response));
        let status = |response: &Value| response["resources"][0].clone();
        breaks.extend(missing_fields(
            kind,
            &status(&released.response),
            &status(&response),
        ));
    }
    assert_no_breaks(last_release(), &breaks);
}

fn released_keys() -> Vec<Key> {
    let text = read(frozen(last_release()).join("protocols/etcd.jsonl"));
    let lines = text.lines();
    lines
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

/// Asks for a switchover to node2, which must be in maintenance: through the socket, then with the released note.
/// Returns the keys that the agents wrote.
pub(crate) fn request_switchovers(cluster: &Cluster) -> Vec<Key> {
    let test = "agent::inner_replayed_released_requests_get_all_released_fields";
    let replayed = cluster.node("node2").run_test(test);
    replayed.unwrap_or_else(|error| panic!("{error}: {:?}", error.output()));
    let written = keys_at_reply(cluster);

    let mut keys = released_keys().into_iter();
    let wish = keys.find(|key| key.name == format!("{NOTES}/wish"));
    let wish = wish.unwrap();
    etcd::put(cluster, [&wish]);
    let id = wish.json()["id"].take();
    assert!(id.is_string());
    let status = cluster.await_installed_agent("node1", |status| status["heard"]["id"] == id);
    assert!(status["heard"]["why"].is_string(), "{status:#}");
    written
}

/// Asks node2 to run its preflight checks, as an agent does before a move of its own. Returns the note that answers.
fn ask_for_preflight(cluster: &Cluster, id: &str) -> Value {
    let asked = Key {
        name: format!("{NOTES}/asked"),
        value: json!({"id": id, "node": "node2", "preflight": true}).to_string(),
        leased: false,
        revision: 0,
    };
    etcd::put(cluster, [&asked]);
    testkit::poll(DEADLINE, || {
        let mut keys = etcd::keys(cluster, 0).into_iter();
        let note = keys.find(|key| key.name == format!("{NOTES}/node-node2"));
        let note = note.map(|key| key.json()).unwrap_or_default();
        let answers = note["answers"] == id;
        answers.then(|| note.clone()).ok_or(note.to_string())
    })
}

/// The note of node2 while it lacks a directory that a container mounts.
fn note_with_obstacle(cluster: &Cluster) -> Value {
    cluster.sh("node2", &format!("rmdir {SHARED}"));
    let note = with_idle_required(cluster, || ask_for_preflight(cluster, "without"));
    testkit::assert_names(&note["obstacle"], &[SHARED]);
    cluster.sh("node2", &format!("mkdir {SHARED}"));
    ask_for_preflight(cluster, "with");
    note
}

pub(crate) fn record_obstacle(cluster: &Cluster, dir: &Path) {
    let note = format!("{}\n", note_with_obstacle(cluster));
    save(&dir.join("obstacle.json"), note.as_bytes());
}

pub(crate) fn check_obstacle(cluster: &Cluster) {
    let released = read_json(frozen(last_release()).join("protocols/obstacle.json"));
    let current = note_with_obstacle(cluster);
    assert_no_breaks(last_release(), &missing_fields("note", &released, &current));
}

/// Each released key must be among `written`, with its fields, and expire as it did.
pub(crate) fn key_breaks(written: &[Key]) -> Vec<String> {
    let compare = |released: Key| {
        let name = &released.name;
        match written.iter().find(|key| key.name == *name) {
            None => vec![format!("{name}: is not written")],
            Some(key) if key.leased != released.leased => vec![format!("{name}: other lease")],
            Some(key) => missing_fields(name, &released.json(), &key.json()),
        }
    };
    released_keys().into_iter().flat_map(compare).collect()
}

#[test]
fn agent_calls_of_the_last_release_are_still_understood() {
    let calls = Call::released();
    assert!(calls.len() >= 7);
    let breaks = Vec::from_iter(calls.iter().flat_map(Call::breaks));
    assert_no_breaks(last_release(), &breaks);
}

#[test]
fn gate_detects_a_changed_agent_call() {
    let released = read(frozen(last_release()).join("protocols/agent.jsonl"));
    for (from, to) in [
        (r#""fence-peer""#, r#""renamed""#),
        (r#""why""#, r#""renamed""#),
        (r#""served_by""#, r#""renamed""#),
        (r#""state":"active""#, r#""state":"renamed""#),
    ] {
        let calls = Call::parse_all(&released.replace(from, to));
        assert!(calls.iter().any(|call| !call.breaks().is_empty()), "{from}");
    }
}

#[test]
fn gate_detects_a_changed_etcd_key() {
    assert_no_breaks(last_release(), &key_breaks(&released_keys()));
    type Change = fn(&mut Key);
    let changes: [(&str, Change); 3] = [
        ("alive/node1", |key| key.name.push('x')),
        ("r0/owner", |key| key.leased = false),
        ("notes/asked", |key| {
            key.value = key.value.replace("\"id\"", "\"x\"")
        }),
    ];
    for (name, change) in changes {
        let mut keys = released_keys();
        change(keys.iter_mut().find(|k| k.name.ends_with(name)).unwrap());
        assert_eq!(key_breaks(&keys).len(), 1, "{name}");
    }
}
