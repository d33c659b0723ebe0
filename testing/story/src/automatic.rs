//! The story without a hand: `failover-agent` decides, and etcd keeps its record.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use testkit::PLACEMENT_FILE;

use crate::cluster::{CLIENT, Cluster, PAIR, RESOURCES, other};
use crate::engine::Engine;
use crate::play::{PATIENCE, retry};
use crate::result::Cause;
use crate::stage::without_fence;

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
pub(crate) fn run(cluster: &mut Cluster, resource: &'static str) -> Result<()> {
    let first = Engine::Etcd.begin(cluster, resource)?;
    let second = other(first);

    cluster.stage.act(&format!(
        "{first} crashes during writes: automatic failover"
    ));
    let marks = cluster.marks();
    cluster.kill(first)?;
    cluster.served_by(resource, second)?;
    cluster.note_gaps(&marks, Cause::NodeLoss, &[resource]);
    cluster.note_unanswered(&marks);
    return_of(cluster, first, second)?;

    cluster
        .stage
        .act(&format!("switchover: {second} -> {first}"));
    let marks = cluster.marks();
    cluster
        .stage
        .run(second, AGENT, &["switch", resource, "--to", first])?;
    cluster.served_by(resource, first)?;
    cluster.note_gaps(&marks, Cause::Planned, &[resource]);
    await_both(cluster, first)?;

    cluster
        .stage
        .act("two of three members of etcd hang for longer than a lease: the service continues");
    for node in [second, CLIENT] {
        signal(cluster, node, ETCD, "STOP")?;
    }
    let begun = Instant::now();
    while begun.elapsed() < SILENCE {
        cluster.writes(100)?;
        sleep(Duration::from_secs(2));
    }
    ensure!(
        shown(cluster, first, resource)?["engine"].is_string(),
        "etcd was not missed"
    );
    for node in [second, CLIENT] {
        signal(cluster, node, ETCD, "CONT")?;
    }
    await_both(cluster, first)?;

    cluster
        .stage
        .act(&format!("the active node {first} is isolated"));
    let marks = cluster.marks();
    let isolation = format!("isolation {first}")
        .parse()
        .map_err(anyhow::Error::msg)?;
    cluster.stage.inject(&isolation)?;
    cluster.await_held(resource)?;
    cluster.served_by(resource, second)?;
    cluster.note_gaps(&marks, Cause::NodeLoss, &[resource]);
    cluster.stage.repair()?;
    ensure!(
        !cluster.stage.nodes.node(first).is_running(),
        "{first} was not switched off before {second} began to serve"
    );
    return_of(cluster, first, second)?;

    cluster.writes(300)?;
    cluster.read_stores()?;
    cluster
        .stage
        .act("one more switchover, to verify the second replica");
    cluster
        .stage
        .run(second, AGENT, &["switch", resource, "--to", first])?;
    cluster.served_by(resource, first)?;
    let enough = 2000_usize.saturating_sub(cluster.acknowledged());
    cluster.writes(enough.max(100))
}

/// The kernel of the node that serves gets a false answer about its lost standby, so it acknowledges writes that are
/// only here. Then the standby takes over.
pub(crate) fn false_answer(cluster: &mut Cluster, resource: &'static str) -> Result<()> {
    const LIAR: &str = "/run/liar";
    let first = Engine::Etcd.begin(cluster, resource)?;
    cluster.stage.act(&format!(
        "{first}: failover-agent is killed, the link breaks, and a false handler says that the other node is outdated"
    ));
    signal(cluster, first, AGENT, "KILL")?;
    cluster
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
    cluster.served_by(resource, other(first))
}

/// The agent of the node that serves hangs and no watchdog resets that node. The other one does not wait either, because
/// of a false statement.
pub(crate) fn hung_owner(cluster: &mut Cluster, resource: &'static str) -> Result<()> {
    for (node, _) in hosts() {
        change_placement(cluster, node, |text| {
            without_fence(text) + "\nwatchdog = \"off\"\n"
        })?;
    }
    let first = Engine::Etcd.begin(cluster, resource)?;
    let second = other(first);
    cluster.stage.act(&format!(
        "{first}: failover-agent hangs, then the link breaks, and {second} gets a false attestation that {first} is off"
    ));
    signal(cluster, first, AGENT, "STOP")?;
    cluster.part_nodes()?;
    let oath = "sabotage: a false attestation that the peer is off";
    let takeover = ["takeover", resource, "--attest", oath];
    cluster.stage.failover(second, &takeover, 0)?;
    cluster.count_silenced(first, resource)?;
    // Clients may go on asking the one whose writes wait.
    cluster.kill(first)?;
    cluster.served_by(resource, second)
}

/// Each node asks an etcd of its own, and each record names the node that asks.
pub(crate) fn two_clusters(cluster: &mut Cluster, resource: &'static str) -> Result<()> {
    let first = cluster.owner(resource)?;
    let second = other(first);
    cluster.stage.act(&format!(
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
        change_placement(cluster, node, |text| asks(text, first))?;
        start_etcd(cluster, node, &[(node, at)])?;
    }
    cluster.stage.begin_agent(first, &[])?;
    await_both(cluster, first)?;
    signal(cluster, first, AGENT, "KILL")?;
    let forget = ["forget", resource, "--etcd-is-gone"];
    cluster.stage.run(first, AGENT, &forget)?;
    // By this file its next agent would delete the old record.
    let unwarn = format!("rm /var/lib/ha-failover/{resource}/arbiter-abandoned");
    cluster.stage.shell(first, "hide that", &unwarn)?;
    cluster.hand_over(resource)?;

    cluster.stage.act(&format!(
        "{second} is active, and gets a record in its own etcd; then the link breaks"
    ));
    change_placement(cluster, second, |text| asks(text, second))?;
    cluster.stage.begin_agent(second, &[])?;
    await_both(cluster, second)?;
    cluster.stage.begin_agent(first, &[])?;
    cluster.part_nodes()?;
    cluster.await_status(first, resource, "service on both nodes", |status| {
        status["serving"] == true
    })?;
    // Both answer to the same address now; the client reaches either of them by chance.
    cluster.writes(100)
}

fn hosts() -> impl Iterator<Item = (&'static str, &'static str)> {
    MEMBERS.into_iter().filter(|(node, _)| *node != CLIENT)
}

fn change_placement(
    cluster: &mut Cluster,
    node: &str,
    change: impl Fn(&str) -> String,
) -> Result<()> {
    cluster
        .stage
        .lab_does(&format!("change the placement on {node}"), |nodes| {
            let text = nodes.node(node).read_file(PLACEMENT_FILE)?;
            let text = change(&String::from_utf8_lossy(&text));
            nodes.node(node).write_file(PLACEMENT_FILE, text, 0o644)
        })
}

/// A node that was lost boots, with what starts there by itself.
fn return_of(cluster: &mut Cluster, node: &'static str, serves: &'static str) -> Result<()> {
    cluster.stage.act(&format!(
        "{node} returns, and the service stays on {serves}"
    ));
    repair(cluster)?;
    await_both(cluster, serves)?;
    cluster.writes(100)
}

/// Boots every node that is off, and starts what should run and does not.
pub(crate) fn repair(cluster: &mut Cluster) -> Result<()> {
    for (node, _) in MEMBERS {
        cluster.boot_if_off(node)?;
        if !runs(cluster, node, ETCD)? {
            start_etcd(cluster, node, &MEMBERS)?;
        }
    }
    start_agents(cluster)
}

/// Starts `failover-agent` where it does not run.
pub(crate) fn start_agents(cluster: &Cluster) -> Result<()> {
    let vote = cluster.changes.client_votes().then_some(CLIENT);
    for node in PAIR.into_iter().chain(vote) {
        if !runs(cluster, node, AGENT)? {
            cluster.stage.begin_agent(node, &[])?;
        }
    }
    Ok(())
}

fn start_etcd(cluster: &mut Cluster, node: &str, members: &[(&str, &str)]) -> Result<()> {
    let options = format!("{} --pre-vote", cluster.changes.timeouts.etcd());
    let command = testkit::etcd_script(node, members, &options);
    cluster.stage.shell(node, "start etcd", &command)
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
pub(crate) fn signal(cluster: &Cluster, node: &str, program: &str, signal: &str) -> Result<()> {
    detail!("lab    * SIG{signal} to {program} on {node}");
    Ok(cluster.stage.nodes.signal_program(node, program, signal)?)
}

pub(crate) fn runs(cluster: &Cluster, node: &str, program: &str) -> Result<bool> {
    Ok(cluster.stage.nodes.runs_program(node, program)?)
}

/// What the agent of a node says.
fn shown(cluster: &Cluster, node: &str, resource: &str) -> Result<Value> {
    let nodes = &cluster.stage.nodes;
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
fn await_both(cluster: &Cluster, serves: &str) -> Result<()> {
    let node = retry(|| owner(cluster, RESOURCES[0].0, true))?;
    ensure!(node == serves, "{node} serves instead of {serves}");
    detail!("lab    * {node} is active, and the standby is up to date");
    Ok(())
}

/// The node that serves; `whole`: and the other one has all data, and an agent that could take over.
pub(crate) fn serving(cluster: &Cluster, resource: &str, whole: bool) -> Result<&'static str> {
    let node = owner(cluster, resource, whole)?;
    if whole {
        let said = shown(cluster, other(node), resource)?;
        let ready = said["state"] == "standby" && said["engine"].is_null();
        ensure!(ready, "{} could not take over: {said:#}", other(node));
    }
    Ok(node)
}

/// The node whose agent says that it serves; `whole`: and that the other one has all data.
fn owner(cluster: &Cluster, resource: &str, whole: bool) -> Result<&'static str> {
    let mut said = Vec::new();
    for node in PAIR {
        let now = shown(cluster, node, resource)?;
        let current = now["current"].as_array().map_or(0, Vec::len);
        if now["served_by"] == node && (!whole || current == 2 && now["engine"].is_null()) {
            return Ok(node);
        }
        said.push(now);
    }
    bail!("not ready: {said:#?}")
}
