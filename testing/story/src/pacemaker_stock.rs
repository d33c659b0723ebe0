//! For comparison: Pacemaker decides, with the agents that people use who have no others: `ocf:linbit:drbd`,
//! `ocf:heartbeat:Filesystem`, and one for containers that knows their lxcpath.

use anyhow::Result;

use crate::pacemaker;
use crate::story::{PAIR, Story};

pub(crate) const PACKAGES: [&str; 8] = [
    "corosync",
    "corosync-qdevice",
    "corosync-qnetd",
    "pacemaker",
    "pacemaker-cli-utils",
    "resource-agents",
    "drbd-utils",
    "lxc",
];

/// What is promoted.
pub(crate) const CLONE: &str = "copies";

const RESOURCES: &str = include_str!("../rival/usual.xml");
const CONSTRAINTS: &str = include_str!("../rival/usual-order.xml");
const CREATE: &str = "cibadmin --modify --allow-create --scope resources --xml-file resources.xml && \
                      cibadmin --modify --allow-create --scope constraints --xml-file constraints.xml";
pub(crate) const AGENT: &str = include_str!("../rival/lxc-agent");
/// The agent, and DRBD's handlers for Pacemaker.
const INSTALL: &str = include_str!("../rival/usual.sh");

/// Leaves to Pacemaker what runs on `first`.
pub(crate) fn begin(story: &mut Story, resource: &str, first: &str) -> Result<()> {
    story
        .stage
        .act("start Corosync and Pacemaker with the stock resource agents");
    for node in PAIR {
        story.stage.failover(node, &["hand-back", resource], 0)?;
        install(story, node)?;
    }
    pacemaker::repair(story)?;
    let files = [
        ("resources.xml", RESOURCES),
        ("constraints.xml", CONSTRAINTS),
    ];
    pacemaker::create(story, first, &files, CREATE)
}

/// Boots every node that is off, and starts what should run and does not.
pub(crate) fn repair(story: &mut Story) -> Result<()> {
    for node in PAIR {
        if story.boot_if_off(node)? {
            install(story, node)?;
        }
    }
    pacemaker::repair(story)
}

fn install(story: &mut Story, node: &str) -> Result<()> {
    let what = format!("install the agents that others use on {node}");
    story.stage.lab_does(&what, |nodes| {
        nodes
            .node(node)
            .write_file("/usr/lib/ocf/resource.d/story/lxc", AGENT, 0o755)?;
        nodes.run_script(node, INSTALL)
    })
}
