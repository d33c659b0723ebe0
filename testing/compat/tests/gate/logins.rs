//! The protocols that run over ssh: peer requests, admin calls, forwarded command lines and remote backups.
//!
//! Each command is checked from both ends. The current client runs against the released replies, and then the current
//! server gets the released requests. Together they change the cluster as the command did, and need no sshd.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use ha_failover::Request;
use ha_failover::operate::{EventBody, EventRecord};
use serde_json::{Value, json};
use testkit::DEADLINE;
use uml_lab::Command;

use crate::build::{assert_no_breaks, frozen, last_release, read};
use crate::cluster::{Cluster, INSTALLED, peer_of};
use crate::freeze::{download, save_lines};
use crate::session::{Protocol, Session, describe_requests, describe_result, documents, stand_in};
use crate::stored::lost;

/// Records each login in a numbered directory.
pub(crate) const TAP: &str = r#"#!/bin/sh
HOME=/run PATH=/usr/lib/ha-failover:$PATH
mkdir -p /run/tap; cd /run/tap
n=0; until mkdir $n 2>/dev/null; do n=$((n + 1)); done
printf %s "$SSH_ORIGINAL_COMMAND" >$n/command
tee $n/input | { sh -c "$SSH_ORIGINAL_COMMAND"; echo $? >$n/ended; } | tee -p $n/output
status=$(cat $n/ended); mv $n/ended $n/status; exit $status
"#;

/// A command that logs in to the active node.
pub(crate) struct Step {
    /// The directory of its recording.
    pub(crate) name: &'static str,
    pub(crate) client: &'static str,
    pub(crate) server: &'static str,
    /// A script that the client runs before.
    pub(crate) prepare: &'static str,
    pub(crate) command: &'static str,
}

pub(crate) const fn on_standby(name: &'static str, command: &'static str) -> Step {
    Step {
        name,
        client: "node2",
        server: "node1",
        prepare: "",
        command,
    }
}

pub(crate) const REMOVE_IDLE: &str =
    "failover --json remove-container r0 idle --erase 'Ann: unused'";

pub(crate) const STEPS: [Step; 11] = [
    on_standby("status", "failover --json status r0"),
    on_standby("init-check", "failover --json init --check"),
    on_standby("maintenance", "failover --json maintenance node1 off"),
    on_standby("plan-switch", "failover --json plan switch r0"),
    on_standby("scrub", "failover --json scrub r0 --last"),
    on_standby("shell", "failover shell app -- /bin/sh -c 'exit 7'"),
    // Refused, after all inspections: the disk is in use.
    on_standby(
        "plan-create",
        "failover --json plan create r1 node1=10.0.254.1 node2=10.0.254.2 --disk /dev/ubda",
    ),
    on_standby(
        "plan-create-container",
        "failover --json plan create-container r0 new --rootfs /run/rootfs --address 10.1.0.21/24",
    ),
    on_standby("remove-container", REMOVE_IDLE),
    // Only the active node has a Btrfs, so it is its own backup host.
    Step {
        client: "node1",
        ..on_standby(
            "backup-send",
            "backup --json send --from /srv/store1/backups --to /srv/store1/remote --via 'ssh node1 backup'",
        )
    },
    Step {
        client: "node1",
        ..on_standby(
            "backup-prune",
            "backup --json prune /srv/store1/backups --policy '*d' --to /srv/store1/remote \
                  --via 'ssh node1 backup' --target-policy '*d'",
        )
    },
];

fn recording(name: &str) -> PathBuf {
    frozen(last_release()).join("protocols").join(name)
}

/// Runs a command, saves the sessions that `server` had meanwhile, and describes the result.
fn record(
    cluster: &Cluster,
    client: &str,
    command: &str,
    server: &str,
    dir: &Path,
) -> BTreeSet<String> {
    let ended = "for n in /run/tap/*/; do [ ! -d $n ] || [ -e $n/status ] || exit 1; done";
    cluster.eventually(server, ended);
    cluster.sh(server, "rm -rf /run/tap");
    let output = cluster.output(client, command);
    eprintln!("{client}# {command}: {}", output.status);
    eprint!("{}", output.stderr_text());
    cluster.eventually(server, ended);
    download(cluster, server, "/run/tap", dir);
    describe_result(output.status.code().unwrap(), &output.stdout_text())
}

pub(crate) fn record_steps(cluster: &Cluster, dir: &Path, steps: &[Step]) {
    for step in steps {
        let dir = dir.join(step.name);
        cluster.sh(step.client, step.prepare);
        let result = record(cluster, step.client, step.command, step.server, &dir);
        save_lines(&dir.join("result.txt"), result);
    }
}

/// Records both halves of a switchover from node1 to node2, each when the other node coordinates it.
pub(crate) fn record_switchover(cluster: &Cluster, dir: &Path) {
    let switch = |client, server, name| {
        let command = "failover switch r0 --to node2";
        let result = record(cluster, client, command, server, &dir.join(name));
        assert!(result.contains("exit 0"), "{result:?}");
    };
    switch("node1", "node2", "handover");
    cluster.run("node1", "failover switch r0 --to node1");
    switch("node2", "node1", "release");
}

fn absent(context: &str, released: &BTreeSet<String>, current: &BTreeSet<String>) -> Vec<String> {
    let lines = released.difference(current);
    lines.map(|line| format!("{context}: {line}")).collect()
}

/// `known` are the release's sessions of all steps: a client may ask what the release answered in any of them.
fn client_breaks(
    cluster: &Cluster,
    step: &Step,
    dir: &Path,
    sessions: &[Session],
    known: &[Session],
) -> Vec<String> {
    let (work, command) = (format!("/run/stand-in/{}", step.name), step.command);
    let prepare = step.prepare;
    let script = format!(
        "mkdir -p {work}; cat >{work}/ssh; chmod +x {work}/ssh; : >{work}/requests
        {prepare}
        PATH={work}:$PATH {INSTALLED}/{command}; status=$?
        echo --- >&2; cat {work}/requests >&2; exit $status"
    );
    let shell = Command::new("/bin/sh").args(["-c", &script]);
    let admin = known.iter().filter(|s| {
        s.protocol() == Protocol::Admin && sessions.iter().any(|own| own.command == s.command)
    });
    let mut answers = Vec::from_iter(sessions.iter().chain(admin).cloned());
    if dir.join("witness").exists() {
        answers.extend(Session::all_in(&dir.join("witness")));
    }
    let shell = shell
        .stdin(stand_in(&answers, &work, cluster.now()))
        .deadline(DEADLINE);
    let output = cluster.node(step.client).run(shell).unwrap();
    let (stdout, stderr) = (output.stdout_text(), output.stderr_text());
    let (complaints, requests) = stderr.split_once("---\n").unwrap();

    let mut released: Vec<_> = sessions.iter().flat_map(Session::requests).collect();
    // The reply to `facts` includes that to this query.
    released.retain(|request| request.get("drbd").is_none());
    let result = read(dir.join("result.txt"));
    let mut expected = describe_requests(&released);
    expected.extend(result.lines().map(str::to_owned));
    let mut found = describe_requests(&documents(requests));
    found.extend(describe_result(output.status.code().unwrap(), &stdout));
    let breaks = absent(&format!("{}, client", step.name), &expected, &found);
    if !breaks.is_empty() {
        eprintln!("{command}: {stdout}{complaints}");
    }
    breaks
}

/// Gives a released session to the current server. `redirect` is appended to its command line.
pub(crate) fn server_breaks(
    cluster: &Cluster,
    node: &str,
    released: &Session,
    redirect: &str,
) -> Vec<String> {
    let script = format!("PATH={INSTALLED}:$PATH; {} {redirect}", released.command);
    let shell = Command::new("/bin/sh").args(["-c", &script]);
    let shell = shell.stdin(released.input.clone()).deadline(2 * DEADLINE);
    let output = cluster.node(node).run(shell).unwrap();
    let current = Session {
        output: output.stdout_text(),
        status: output.status.code().unwrap(),
        ..released.clone()
    };
    let context = released.dir.strip_prefix(frozen("")).unwrap().display();
    let mut expected = released.describe_replies();
    // `examine` asks the peer, which has no sshd here. The server's own entry has the same format.
    expected.retain(|line| !line.contains(&format!(".overviews[].nodes.{}.", peer_of(node))));
    let breaks = absent(
        &format!("{context}, server"),
        &expected,
        &current.describe_replies(),
    );
    if !breaks.is_empty() {
        eprintln!("{script}: {}{}", current.output, output.stderr_text());
    }
    breaks
}

/// Runs the commands with the current programs: against the recordings in the directory `name` on the last release's
/// cluster, and over ssh on that of an earlier one, which needs the nodes' sshd.
pub(crate) fn check_steps(cluster: &Cluster, version: &str, name: &str, steps: &[Step]) {
    if version == last_release() {
        let breaks = step_breaks(cluster, &frozen(version).join(name), steps);
        return assert_no_breaks(version, &breaks);
    }
    for step in steps {
        cluster.sh(step.client, step.prepare);
        cluster.run_incomplete(step.client, step.command);
    }
}

fn step_breaks(cluster: &Cluster, dir: &Path, steps: &[Step]) -> Vec<String> {
    let (mut breaks, mut replayed) = (Vec::new(), BTreeSet::new());
    let known = Vec::from_iter(
        steps
            .iter()
            .flat_map(|step| Session::all_in(&dir.join(step.name))),
    );
    for step in steps {
        let dir = dir.join(step.name);
        let sessions = Session::all_in(&dir);
        breaks.extend(client_breaks(cluster, step, &dir, &sessions, &known));
        for session in sessions.iter().filter(|it| it.runs_a_program()) {
            // Each forwarded command begins with the same test login.
            if replayed.insert((session.command.clone(), session.output.clone())) {
                breaks.extend(server_breaks(cluster, step.server, session, ""));
            }
        }
    }
    breaks
}

/// The session in which a node ran its half of the switchover.
fn half(name: &str) -> Session {
    let mut sessions = Session::all_in(&recording(name)).into_iter();
    let runs = |session: &Session| session.requests().iter().any(|line| line["ask"] == "run");
    sessions.find(runs).unwrap()
}

/// Switches over from node1 to node2 with the requests of a released coordinator.
pub(crate) fn switchover_breaks(cluster: &Cluster) -> Vec<String> {
    let [handover, release] = ["handover", "release"].map(half);
    std::thread::scope(|scope| {
        let target = scope.spawn(|| server_breaks(cluster, "node2", &handover, "| tee /run/half"));
        testkit::wait_until("node2 waits for the release", || {
            let waits = "grep '\"event\":\"begin\"' /run/half | grep await-peer-secondary";
            target.is_finished() || !cluster.try_sh("node2", waits).is_empty()
        });
        let source = server_breaks(cluster, "node1", &release, "");
        [source, target.join().unwrap()].concat()
    })
}

/// The coordinator's end: it must send the same request, and understand each event.
fn coordinator_breaks(session: &Session) -> Vec<String> {
    let run = session.exchanges().pop().unwrap();
    let released = &run.request["request"];
    let request = serde_json::from_value::<Request>(released.clone()).ok();
    let mut breaks = lost("request", released, &json!(request));
    assert!(run.replies.len() > 2);
    for event in &run.replies {
        let record = EventRecord::parse(event);
        let known = (record.body != EventBody::Other).then_some(record);
        breaks.extend(lost("event", event, &json!(known)));
    }
    breaks
}

#[test]
fn switch_coordinator_parses_the_events_of_released_peers() {
    for name in ["handover", "release"] {
        assert_no_breaks(last_release(), &coordinator_breaks(&half(name)));
    }
}

#[test]
fn gate_detects_a_changed_peer_event() {
    for (from, to) in [
        (r#""event":"begin""#, r#""event":"renamed""#),
        (r#""in_gap""#, r#""renamed""#),
    ] {
        let mut session = half("release");
        session.output = session.output.replace(from, to);
        assert!(!coordinator_breaks(&session).is_empty(), "{from}");
    }
}

#[test]
fn gate_detects_a_changed_peer_message() {
    let describe = |session: &Session| {
        let mut lines = describe_requests(&session.requests());
        lines.extend(session.describe_replies());
        lines
    };
    for (step, from, to, expected) in [
        ("status", r#""schema":2"#, r#""schema":3"#, ".schema = 2"),
        ("status", r#""holders""#, r#""renamed""#, ".holders"),
        ("status", r#""canonical""#, r#""renamed""#, ".canonical"),
        ("status", r#""Primary""#, r#""primary""#, r#"= "Primary""#),
        (
            "remove-container",
            r#""behind":[]"#,
            r#""behind":0"#,
            ".behind array",
        ),
        (
            "remove-container",
            r#"{"done":"#,
            r#"{"failed":"#,
            "commit: .done",
        ),
        ("backup-prune", r#""keep""#, r#""renamed""#, "[].keep"),
    ] {
        let (mut released, mut changed) = (BTreeSet::new(), BTreeSet::new());
        for mut session in Session::all_in(&recording(step)) {
            released.extend(describe(&session));
            let input = String::from_utf8(session.input).unwrap();
            session.input = input.replace(from, to).into();
            session.output = session.output.replace(from, to);
            changed.extend(describe(&session));
        }
        let breaks = absent(step, &released, &changed);
        assert!(
            breaks.iter().any(|line| line.ends_with(expected)),
            "{from}: {breaks:#?}"
        );
    }
}

/// Sends one admin call to a node, and returns its result.
pub(crate) fn admin_call(cluster: &Cluster, node: &str, call: &Value) -> Value {
    let script = format!("echo '{call}' | {INSTALLED}/failover serve-admin");
    documents(&cluster.sh(node, &script)).pop().unwrap()["done"].take()
}
