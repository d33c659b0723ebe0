//! Pacemaker decides: Corosync on both nodes, the client's node gives a third vote, and the lab's power switch fences.

use anyhow::{Context, Result, bail, ensure};
use uml_lab::Disk;

use crate::automatic::{runs, signal};
use crate::engine::Timeouts;
use crate::play::{PATIENCE, retry};
use crate::story::{CLIENT, PAIR, Story};

/// Its programs, by the names of their processes, which have at most 15 characters.
pub(crate) const COROSYNC: &str = "corosync";
pub(crate) const PACEMAKER: &str = "pacemakerd";
pub(crate) const CONTROLLER: &str = "pacemaker-contr";
pub(crate) const VOTE: &str = "corosync-qnetd";
/// Asks for the third vote.
const ASKS: &str = "corosync-qdevic";

pub(crate) const PACKAGES: [&str; 6] = [
    "corosync",
    "corosync-qdevice",
    "corosync-qnetd",
    "e2fsprogs",
    "pacemaker",
    "pacemaker-cli-utils",
];

const CONF: &str = include_str!("../stage/corosync.conf");
const THIRD_VOTE: &str = include_str!("../stage/corosync-device.conf");
/// What Corosync says when it has given a member up.
pub(crate) const MEMBER_LOST: &str = "Members left";
const FENCE: &str = include_str!("../stage/fence_lab");
/// What Debian's packages create when they are installed, and the disk with the cluster's configuration.
const INSTALL: &str = include_str!("../stage/pacemaker.sh");
const GUIDE: &str = include_str!("../../../docs/automatic-failover/pacemaker.md");

/// The cluster's configuration has to survive the loss of both nodes.
pub(crate) fn disk() -> Disk {
    Disk::new("64M")
}

/// The placement for a resource that Pacemaker fences.
pub(crate) fn placement(text: &str) -> String {
    let (before, rest) = text
        .split_once("# The lab's power switch")
        .unwrap_or((text, ""));
    let after = rest
        .find("[[resource.container]]")
        .map_or("", |at| &rest[at..]);
    format!("{before}[resource.fence]\nmethod = \"operator\"\n\n{after}")
}

/// A block of the guide's section about Pacemaker.
fn of_guide(kind: &str) -> Result<&'static str> {
    let block = GUIDE.split_once(&format!("```{kind}\n"));
    let block = block.and_then(|(_, block)| block.split_once("```"));
    Ok(block.context("the guide has no such block")?.0)
}

/// Starts the cluster, with the resource as the guide has it, which `first` serves.
pub(crate) fn begin(story: &mut Story, first: &str) -> Result<()> {
    story.stage.act("start Corosync and Pacemaker");
    repair(story)?;
    create(
        story,
        first,
        &[("r0.xml", of_guide("xml")?)],
        of_guide("sh")?,
    )
}

/// Once both nodes are members: the fence device, and the resources that `commands` make of the files.
pub(crate) fn create(
    story: &mut Story,
    first: &str,
    files: &[(&str, &str)],
    commands: &str,
) -> Result<()> {
    retry(|| {
        let both = shown(story, first)?.contains("Online: [ node1 node2 ]");
        ensure!(both && has_vote(story, first)?, "the nodes are no cluster");
        Ok(())
    })?;
    let script = format!(
        "crm_attribute --name stonith-enabled --update true && cibadmin --create --scope resources \
         --xml-text '<primitive id=\"power\" class=\"stonith\" type=\"fence_lab\"/>' && cd /run && {commands}"
    );
    story.stage.lab_does("create the resources", |nodes| {
        let node = nodes.node(first);
        for (name, text) in files {
            node.write_file(format!("/run/{name}"), *text, 0o600)?;
        }
        nodes.run_script(first, &script)
    })
}

/// Boots every node that is off, and starts what should run and does not.
pub(crate) fn repair(story: &mut Story) -> Result<()> {
    if third_vote(story) && !runs(story, CLIENT, VOTE)? {
        run(story, CLIENT, "mkdir -p /run/corosync-qnetd")?;
        start(story, CLIENT, "corosync-qnetd -f -s off")?;
    }
    for node in PAIR {
        story.boot_if_off(node)?;
        join(story, node)?;
    }
    Ok(())
}

/// Starts on a node what does not run there.
fn join(story: &mut Story, node: &str) -> Result<()> {
    if runs(story, node, PACEMAKER)? && runs(story, node, COROSYNC)? {
        return ask_for_vote(story, node);
    }
    if runs(story, node, PACEMAKER)? {
        // Without Corosync it is of no use.
        signal(story, node, PACEMAKER, "KILL")?;
    }
    let failover = story.stage.nodes.program("failover");
    let install = format!("failover={}\n{INSTALL}", failover.display());
    let votes = if third_vote(story) {
        THIRD_VOTE
    } else {
        "two_node: 1"
    };
    let token = story.changes.timeouts.token().to_string();
    let conf = CONF.replace("{token}", &token).replace("{votes}", votes);
    story
        .stage
        .lab_does(&format!("install Pacemaker on {node}"), |nodes| {
            let machine = nodes.node(node);
            machine.write_file("/etc/corosync/corosync.conf", conf.as_str(), 0o644)?;
            machine.write_file("/usr/sbin/fence_lab", FENCE, 0o755)?;
            nodes.run_script(node, &install)
        })?;
    if !runs(story, node, COROSYNC)? {
        // The loss of a member goes into the kernel's log, which the lab has with its time.
        let told =
            format!("sh -c \"corosync -f 2>&1 | grep --line-buffered '{MEMBER_LOST}' >/dev/kmsg\"");
        start(story, node, &told)?;
    }
    // Its exit status is 1 as long as corosync does not answer.
    let answers = "while corosync-quorumtool -s >/dev/null 2>&1; [ $? = 1 ]; do sleep 0.3; done";
    run(story, node, answers)?;
    ask_for_vote(story, node)?;
    start(
        story,
        node,
        "env PCMK_logfile=/run/pacemaker.log pacemakerd -f",
    )
}

fn third_vote(story: &Story) -> bool {
    story.changes.timeouts == Timeouts::Patient
}

fn ask_for_vote(story: &mut Story, node: &str) -> Result<()> {
    if third_vote(story) && !runs(story, node, ASKS)? {
        start(story, node, "corosync-qdevice -f")?;
    }
    Ok(())
}

fn start(story: &mut Story, node: &str, command: &str) -> Result<()> {
    let background = format!("setsid {command} >/dev/null 2>&1 </dev/null &");
    story
        .stage
        .shell(node, &format!("start {command}"), &background)
}

fn run(story: &Story, node: &str, script: &str) -> Result<String> {
    Ok(story.stage.nodes.script_output(node, script, PATIENCE)?)
}

/// What Pacemaker shows on a node.
fn shown(story: &Story, node: &str) -> Result<String> {
    run(story, node, "crm_mon -1 -r -A -f")
}

/// The node that serves; `whole`: and the other one has all data and could take over.
pub(crate) fn serving(story: &Story, whole: bool) -> Result<&'static str> {
    for node in PAIR {
        if !story.serves(node, "r0")? {
            continue;
        }
        if whole {
            let seen = shown(story, node)?;
            let both = seen.contains("Online: [ node1 node2 ]")
                && seen.matches("master-r0").count() == 2
                && seen.matches(": 10000").count() == 2;
            ensure!(both, "not ready: {seen}");
            let rules = run(story, node, "cibadmin --query --scope constraints")?;
            let outdated = rules.contains("failover-outdated") || rules.contains("drbd-fence");
            ensure!(!outdated, "a node is on record as outdated: {rules}");
            for node in PAIR {
                ensure!(has_vote(story, node)?, "{node} lacks the third vote");
            }
        }
        return Ok(node);
    }
    bail!("no node serves")
}

/// Whether the third vote is alive and votes, where there is one.
fn has_vote(story: &Story, node: &str) -> Result<bool> {
    if !third_vote(story) {
        return Ok(true);
    }
    let votes = run(story, node, "corosync-quorumtool -s")?;
    let mut own = votes.lines().filter(|line| line.contains("(local)"));
    Ok(own.any(|line| line.contains(" A,V")))
}

/// Waits until Pacemaker has nothing left to do.
pub(crate) fn await_rest(story: &Story, node: &str) -> Result<()> {
    run(story, node, "crm_resource --wait --timeout=150s").map(drop)
}

/// Moves the service, as the guide has it.
pub(crate) fn switch(story: &mut Story, clone: &str, node: &str, to: &str) -> Result<()> {
    let script = format!(
        "crm_resource --move --promoted --resource {clone} --node {to} && crm_resource --wait --timeout=150s; \
         crm_resource --clear --resource {clone}"
    );
    story
        .stage
        .shell(node, &format!("ask for a move of {clone} to {to}"), &script)
}
