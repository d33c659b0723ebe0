//! For comparison: drbd-reactor decides, by the quorum of DRBD 9.

use anyhow::{Context, Result, bail, ensure};

use crate::automatic::runs;
use crate::pacemaker_stock::AGENT;
use crate::story::{PAIR, Story, other};

const CONF: &str = include_str!("../rival/reactor.toml");
const START: &str = "mkdir -p /var/lib/drbd /run/drbd /run/lock && modprobe drbd usermode_helper=disabled && \
                     modprobe drbd_transport_tcp && { setsid /opt/story/drbd-reactor >/run/reactor.log 2>&1 </dev/null & }";

/// Leaves to drbd-reactor what runs.
pub(crate) fn begin(story: &mut Story, resource: &str) -> Result<()> {
    story.stage.act("start drbd-reactor");
    for node in PAIR {
        story.stage.failover(node, &["hand-back", resource], 0)?;
    }
    repair(story)
}

/// Boots every node that is off, and starts what should run and does not.
pub(crate) fn repair(story: &mut Story) -> Result<()> {
    let path = std::env::var("RIVAL_REACTOR")
        .context("RIVAL_REACTOR must name the program drbd-reactor")?;
    for name in PAIR {
        let node = story.stage.nodes.node(name);
        story.boot_if_off(name)?;
        if !runs(story, name, "drbd-reactor")? {
            let program = std::fs::read(&path).with_context(|| format!("RIVAL_REACTOR: {path}"))?;
            node.write_file("/opt/story/drbd-reactor", program, 0o755)?;
            node.write_file("/opt/story/lxc-agent", AGENT, 0o755)?;
            node.write_file("/etc/drbd-reactor.toml", CONF, 0o644)?;
            story.stage.shell(name, "start drbd-reactor", START)?;
        }
    }
    Ok(())
}

/// The node that serves; `whole`: and the other one has all data and the third vote.
pub(crate) fn serving(story: &Story, resource: &str, whole: bool) -> Result<&'static str> {
    for node in PAIR {
        if !story.serves(node, resource)? {
            continue;
        }
        if whole {
            let standby = story.stage.nodes.node(other(node));
            let seen = standby
                .run_ok(["drbdsetup", "status", resource])?
                .stdout_text();
            let ready =
                seen.matches("disk:UpToDate").count() == 2 && seen.contains("peer-disk:Diskless");
            ensure!(ready, "not ready: {seen}");
        }
        return Ok(node);
    }
    bail!("no node serves")
}
