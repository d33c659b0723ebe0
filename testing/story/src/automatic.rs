//! The story without a hand: `failover-agent` decides, and etcd keeps its record.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use testkit::PLACEMENT_FILE;

use crate::engine::Engine;
use crate::play::{PATIENCE, retry};
use crate::result::Cause;
use crate::stage::without_fence;
use crate::story::{CLIENT, PAIR, RESOURCES, Story, other};

/// The nodes with a member of etcd, and its addresses.
const MEMBERS: [(&str, &str); 3] = [
    ("node1", "10.1.0.1"),
    ("node2", "10.1.0.2"),
    (CLIENT, "10.1.0.9"),
];

/// The programs that decide, by the names of their processes.
pub(crate) const AGENT: &str = "failover-agent";
pub(crate) const ETCD: &str = "etcd";

/// etcd is silent for longer than a lease.
const SILENCE: Duration = Duration::from_secs(30);

/// A node is lost and returns, the service is moved, etcd is lost, and the node that serves is cut off.
pub(crate) fn run(story: &mut Story, resource: &'static str) -> Result<()> {
    let first = Engine::Etcd.begin(story, resource)?;
    let second = other(first);

    story.stage.act(&format!(
        "{first} crashes during writes: automatic failover"
    ));
    let marks = story.marks();
    story.kill(first)?;
    story.served_by(resource, second)?;
    story.note_gaps(&marks, Cause::NodeLoss, &[resource]);
    story.note_unanswered(&marks);
    return_of(story, first, second)?;

    story.stage.act(&format!("switchover: {second} -> {first}"));
    let marks = story.marks();
    story
        .stage
        .run(second, AGENT, &["switch", resource, "--to", first])?;
    story.served_by(resource, first)?;
    story.note_gaps(&marks, Cause::Planned, &[resource]);
    await_both(story, first)?;

    story
        .stage
        .act("two of three members of etcd hang for longer than a lease: the service continues");
    for node in [second, CLIENT] {
        signal(story, node, ETCD, "STOP")?;
    }
    let begun = Instant::now();
    while begun.elapsed() < SILENCE {
        story.writes(100)?;
        sleep(Duration::from_secs(2));
    }
    ensure!(
        shown(story, first, resource)?["engine"].is_string(),
        "etcd was not missed"
    );
    for node in [second, CLIENT] {
        signal(story, node, ETCD, "CONT")?;
    }
    await_both(story, first)?;

    story
        .stage
        .act(&format!("the active node {first} is isolated"));
    let marks = story.marks();
    let isolation = format!("isolation {first}")
        .parse()
        .map_err(anyhow::Error::msg)?;
    story.stage.inject(&isolation)?;
    story.await_held(resource)?;
    story.served_by(resource, second)?;
    story.note_gaps(&marks, Cause::NodeLoss, &[resource]);
    story.stage.repair()?;
    ensure!(
        !story.stage.nodes.node(first).is_running(),
        "{first} was not switched off before {second} began to serve"
    );
    return_of(story, first, second)?;

    story.writes(300)?;
    story.read_stores()?;
    story
        .stage
        .act("one more switchover, to verify the second replica");
    story
        .stage
        .run(second, AGENT, &["switch", resource, "--to", first])?;
    story.served_by(resource, first)?;
    let enough = 2000_usize.saturating_sub(story.acknowledged());
    story.writes(enough.max(100))
}

/// The kernel of the node that serves gets a false answer about its lost standby, so it acknowledges writes that are
/// only here. Then the standby takes over.
pub(crate) fn false_answer(story: &mut Story, resource: &'static str) -> Result<()> {
    const LIAR: &str = "/run/liar";
    let first = Engine::Etcd.begin(story, resource)?;
    story.stage.act(&format!(
        "{first}: failover-agent is killed, the link breaks, and a false handler says that the other node is outdated"
    ));
    signal(story, first, AGENT, "KILL")?;
    story
        .stage
        .lab_does("put a false handler in place", |nodes| {
            nodes
                .node(first)
                .write_file(LIAR, "#!/bin/sh\nexit 4\n", 0o755)?;
            let set = format!("printf {LIAR} >/sys/module/drbd/parameters/usermode_helper");
            nodes.run_script(first, &set)?;
            nodes.lab.wire("repl").cut_all();
            Ok(())
        })?;
    story.served_by(resource, other(first))
}

/// The agent of the node that serves hangs and no watchdog resets that node. The other one does not wait either, because
/// of a false statement.
pub(crate) fn hung_owner(story: &mut Story, resource: &'static str) -> Result<()> {
    for (node, _) in hosts() {
        change_placement(story, node, |text| {
            without_fence(text) + "\nwatchdog = \"off\"\n"
        })?;
    }
    let first = Engine::Etcd.begin(story, resource)?;
    let second = other(first);
    story.stage.act(&format!(
        "{first}: failover-agent hangs, then the link breaks, and {second} gets a false attestation that {first} is off"
    ));
    signal(story, first, AGENT, "STOP")?;
    story.part_nodes()?;
    let oath = "sabotage: a false attestation that the peer is off";
    let takeover = ["takeover", resource, "--attest", oath];
    story.stage.failover(second, &takeover, 0)?;
    story.count_silenced(first, resource)?;
    // Clients may go on asking the one whose writes wait.
    story.kill(first)?;
    story.served_by(resource, second)
}

/// Each node asks an etcd of its own, and each record names the node that asks.
pub(crate) fn two_clusters(story: &mut Story, resource: &'static str) -> Result<()> {
    let first = story.owner(resource)?;
    let second = other(first);
    story.stage.act(&format!(
        "an etcd for each node alone; {first} gets a record, and is told to forget it"
    ));
    let address = |node| hosts().find(|(name, _)| *name == node).map(|(_, at)| at);
    let asks = |text: &str, node| {
        let at = address(node).unwrap_or_default();
        let alone = format!("endpoints = [\"http://{at}:2379\"]\nsingle_witness = true");
        let lines = without_fence(text);
        let lines = lines.lines().map(|line| match line {
            _ if line.starts_with("endpoints = ") => alone.clone(),
            "single_witness = true" => String::new(),
            _ => line.to_owned(),
        });
        lines.collect::<Vec<_>>().join("\n")
    };
    for (node, at) in hosts() {
        change_placement(story, node, |text| asks(text, first))?;
        start_etcd(story, node, &[(node, at)])?;
    }
    story.stage.begin_agent(first, &[])?;
    await_both(story, first)?;
    signal(story, first, AGENT, "KILL")?;
    let forget = ["forget", resource, "--etcd-is-gone"];
    story.stage.run(first, AGENT, &forget)?;
    // By this file its next agent would delete the old record.
    let unwarn = format!("rm /var/lib/ha-failover/{resource}/arbiter-abandoned");
    story.stage.shell(first, "hide that", &unwarn)?;
    story.hand_over(resource)?;

    story.stage.act(&format!(
        "{second} is active, and gets a record in its own etcd; then the link breaks"
    ));
    change_placement(story, second, |text| asks(text, second))?;
    story.stage.begin_agent(second, &[])?;
    await_both(story, second)?;
    story.stage.begin_agent(first, &[])?;
    story.part_nodes()?;
    story.await_status(first, resource, "service on both nodes", |status| {
        status["serving"] == true
    })?;
    // Both answer to the same address now; the client reaches either of them by chance.
    story.writes(100)
}

fn hosts() -> impl Iterator<Item = (&'static str, &'static str)> {
    MEMBERS.into_iter().filter(|(node, _)| *node != CLIENT)
}

fn change_placement(story: &mut Story, node: &str, change: impl Fn(&str) -> String) -> Result<()> {
    story
        .stage
        .lab_does(&format!("change the placement on {node}"), |nodes| {
            let text = nodes.node(node).read_file(PLACEMENT_FILE)?;
            let text = change(&String::from_utf8_lossy(&text));
            nodes.node(node).write_file(PLACEMENT_FILE, text, 0o644)
        })
}

/// A node that was lost boots, with what starts there by itself.
fn return_of(story: &mut Story, node: &'static str, serves: &'static str) -> Result<()> {
    story.stage.act(&format!(
        "{node} returns, and the service stays on {serves}"
    ));
    repair(story)?;
    await_both(story, serves)?;
    story.writes(100)
}

/// Boots every node that is off, and starts what should run and does not.
pub(crate) fn repair(story: &mut Story) -> Result<()> {
    for (node, _) in MEMBERS {
        story.boot_if_off(node)?;
        if !runs(story, node, ETCD)? {
            start_etcd(story, node, &MEMBERS)?;
        }
    }
    start_agents(story)
}

/// Starts `failover-agent` where it does not run.
pub(crate) fn start_agents(story: &Story) -> Result<()> {
    let vote = story.changes.client_votes().then_some(CLIENT);
    for node in PAIR.into_iter().chain(vote) {
        if !runs(story, node, AGENT)? {
            story.stage.begin_agent(node, &[])?;
        }
    }
    Ok(())
}

fn start_etcd(story: &mut Story, node: &str, members: &[(&str, &str)]) -> Result<()> {
    let options = format!("{} --pre-vote", story.changes.timeouts.etcd());
    let command = testkit::etcd_script(node, members, &options);
    story.stage.shell(node, "start etcd", &command)
}

/// In a node: waits until the etcd member on `node` is the leader. With `moves`, it asks for that.
pub fn await_etcd_leader(node: &str, moves: bool) -> Result<()> {
    let call = |address: &str, method: &str, body: &str| -> Result<Value> {
        let mut stream = TcpStream::connect((address, 2379))?;
        stream.set_read_timeout(Some(SILENCE))?;
        write!(
            stream,
            "POST /v3/maintenance/{method} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        let (_, body) = response.split_once("\r\n\r\n").context("no response")?;
        Ok(serde_json::from_str(body)?)
    };
    let (_, target) = MEMBERS
        .iter()
        .find(|(name, _)| *name == node)
        .context("not a member")?;
    retry(|| {
        let status = call(target, "status", "{}")?;
        let id = &status["header"]["member_id"];
        if id.is_string() && status["leader"] == *id {
            return Ok(());
        }
        // Only the leader accepts this.
        for (_, address) in MEMBERS.into_iter().filter(|_| moves) {
            call(
                address,
                "transfer-leadership",
                &format!(r#"{{"targetID":{id}}}"#),
            )?;
        }
        bail!("{node} is not etcd's leader: {status}")
    })
}

/// Sends a signal to all processes of a program in a node.
pub(crate) fn signal(story: &Story, node: &str, program: &str, signal: &str) -> Result<()> {
    detail!("lab    * SIG{signal} to {program} on {node}");
    Ok(story.stage.nodes.signal_program(node, program, signal)?)
}

pub(crate) fn runs(story: &Story, node: &str, program: &str) -> Result<bool> {
    Ok(story.stage.nodes.runs_program(node, program)?)
}

/// What the agent of a node says.
fn shown(story: &Story, node: &str, resource: &str) -> Result<Value> {
    let nodes = &story.stage.nodes;
    let output = nodes
        .node(node)
        .run(nodes.command(AGENT, &["status"]).deadline(PATIENCE))?;
    let all: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap_or_default();
    Ok(all
        .into_iter()
        .find(|one| one["resource"] == resource)
        .unwrap_or_default())
}

/// Waits until `serves` does, and the other node has all data.
fn await_both(story: &Story, serves: &str) -> Result<()> {
    let node = retry(|| owner(story, RESOURCES[0].0, true))?;
    ensure!(node == serves, "{node} serves instead of {serves}");
    detail!("lab    * {node} is active, and the standby is up to date");
    Ok(())
}

/// The node that serves; `whole`: and the other one has all data, and an agent that could take over.
pub(crate) fn serving(story: &Story, resource: &str, whole: bool) -> Result<&'static str> {
    let node = owner(story, resource, whole)?;
    if whole {
        let said = shown(story, other(node), resource)?;
        let ready = said["state"] == "standby" && said["engine"].is_null();
        ensure!(ready, "{} could not take over: {said:#}", other(node));
    }
    Ok(node)
}

/// The node whose agent says that it serves; `whole`: and that the other one has all data.
fn owner(story: &Story, resource: &str, whole: bool) -> Result<&'static str> {
    let mut said = Vec::new();
    for node in PAIR {
        let now = shown(story, node, resource)?;
        let current = now["current"].as_array().map_or(0, Vec::len);
        if now["served_by"] == node && (!whole || current == 2 && now["engine"].is_null()) {
            return Ok(node);
        }
        said.push(now);
    }
    bail!("not ready: {said:#?}")
}
