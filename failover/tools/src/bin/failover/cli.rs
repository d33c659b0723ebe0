//! The command line.

mod admin;
pub(crate) mod checks;
mod container;
pub(crate) mod enable;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};

pub(crate) use admin::{AdminCommand, CreateStore, Login, Machines, NewReplica};
pub(crate) use container::Create;

/// High availability for LXC containers on DRBD and Btrfs.
///
/// Each operation inspects the system, makes a plan and runs it. If the plan cannot work, the
/// command lists all reasons and changes nothing. To resume an interrupted command, run it again.
#[derive(Debug, Parser)]
#[command(name = "failover", version, max_term_width = 100, after_help = AFTER)]
pub(crate) struct Cli {
    /// The placement file.
    #[arg(long, global = true, default_value = ha_failover::placement::DEFAULT_PATH, value_name = "FILE")]
    pub(crate) placement: PathBuf,
    /// This node's name [default: the host name].
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) node: Option<String>,
    /// Print JSON: one event per line for operations, one document for queries.
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// Print the plan and every step, not only the phases.
    #[arg(long, global = true)]
    pub(crate) verbose: bool,
    /// Who requests this, and why. Recorded in the operation journal.
    #[arg(long, global = true, value_name = "TEXT")]
    pub(crate) reason: Option<String>,
    #[command(subcommand)]
    pub(crate) command: Command,
    /// For tests: kills itself, as `kill -9` does, at `before:STEP` or `after:STEP`.
    #[arg(long, global = true, hide = true, value_name = "WHEN:STEP")]
    pub(crate) die_at: Option<String>,
}

const AFTER: &str = "\
Examples:
  failover status
  failover plan switch r0
  failover switch r0

Exit status:
  0  done, or no action was needed
  1  error: a step failed and there was nothing to roll back, or the rollback failed too
  2  invalid command line
  3  refused; nothing was changed
  4  undone: a step failed, and the operation was rolled back
  5  unknown: a step timed out, or the command was aborted; run the same command again
  6  incomplete: the resource is active, but a container did not start or fails its health check
`failover status` has others, for monitoring: see `failover status --help`.";

const STATUS_EXIT: &str = "\
Exit status; for several resources the most severe, in the order 12, 11, 13, 10, 0:
   0  healthy: a node is active and the replicas are in sync; or the resource
      was handed back to other tools
  10  degraded: a node is active, but a peer is disconnected or cannot take
      over, the replicas differ, a container is down, the store is read-only,
      a command was interrupted, or the resource has not been adopted; also if
      I/O is suspended while all nodes respond (CRITICAL with --nagios)
  11  no active node: the store is not mounted, or no container is running
  12  split brain: the replicas have diverged, or two nodes are Primary
  13  unknown: the peer is unreachable, and this node is not active or its I/O
      is suspended
   1  error, for example not root, or this host is not in the placement
   2  invalid command line";

const SWITCH: &str = "\
The peer is reached over ssh, at its `ssh` target in the placement or else at its
name. This needs a key without a passphrase; see `failover peer-key`. Without ssh,
run `failover handover` on the standby, then `failover release` on the active node.

Example:
  failover switch r0 --to node2 --reason \"Ann: new disks in node1\"";

const DRILL: &str = "\
Each switchover restarts all containers of the store, as `failover switch` does.

Exit status: 0 if no record was lost, 1 if any was; otherwise that of the failed switchover.";

const INIT: &str = "\
Run it on the active node, where the stores are mounted. Then review the file,
fill in the missing settings, and copy it to the other nodes.

Exit status of --check: 0 if the placement matches this machine, 3 if not.

Example, for a cluster that drbdadm and lxc-start manage:
  failover init
  failover init --check
  failover adopt r0            # then on the standby";

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show the active node, any problems, and the command to run.
    #[command(after_help = STATUS_EXIT)]
    Status {
        /// Only this resource [default: all].
        resource: Option<String>,
        /// Do not query the peers.
        #[arg(long)]
        here: bool,
        /// Act as a Nagios or Icinga plugin: one line; 0 OK, 1 WARNING, 2 CRITICAL, 3 UNKNOWN.
        #[arg(long)]
        nagios: bool,
    },
    /// Show a live view of all stores and their nodes.
    #[command(after_help = STATUS_EXIT)]
    Watch(Watch),
    /// Generate the placement file from drbd.conf, the mounts and the containers. Overwrites
    /// nothing.
    #[command(after_help = INIT)]
    Init(Init),
    /// Switchover: check both nodes, stop the resource on one and start it on the other. Run it on
    /// any node.
    #[command(after_help = SWITCH, visible_alias = "switchover")]
    Switch {
        #[command(flatten)]
        what: Switchover,
        /// Write a timeline as SVG.
        #[arg(long, value_name = "FILE", conflicts_with_all = ["from", "all"])]
        svg: Option<PathBuf>,
    },
    /// Test a switchover and failback while a temporary container writes numbered records, and
    /// verify that none is lost.
    #[command(after_help = DRILL)]
    Drill(Drill),
    /// Manual failover of all resources of a failed node, which is fenced once.
    TakeoverAll {
        /// The failed node.
        lost: String,
        #[command(flatten)]
        risks: Risks,
    },
    /// Drain a node and keep resources off it until maintenance ends.
    Maintenance {
        /// The node.
        #[arg(value_name = "NODE")]
        of: String,
        /// `on` needs `--reason`.
        state: OnOff,
    },
    /// Pause automatic failover on all nodes, for example during work on the network or etcd.
    Disarm {
        /// What remains allowed.
        mode: Disarm,
    },
    /// Enable automatic failover again on all nodes.
    Arm,
    /// Retry automatic recovery on this node now, after failed starts, failed health checks or too
    /// many failovers.
    Resume {
        /// The resource.
        resource: String,
    },
    /// Switch a node on, or show its power state, with the stored login of its fence device.
    Power {
        /// What to do.
        action: PowerAction,
        /// The node.
        #[arg(value_name = "NODE")]
        of: String,
    },
    /// Describe a finding code, such as `data-may-be-stale`.
    Explain {
        /// The code.
        code: String,
    },
    /// List why a node cannot take over a resource, with remedies.
    Why {
        /// The resource.
        resource: String,
        /// The node [default: this one].
        #[arg(value_name = "NODE")]
        of: Option<String>,
    },
    /// List this node's operations with their reason, outcome and downtime.
    History {
        /// The resource.
        resource: String,
        /// Write a timeline of the last switchover, failover, start or stop as SVG.
        #[arg(long, value_name = "FILE")]
        svg: Option<PathBuf>,
    },
    /// Print an authorized_keys line that restricts a peer's key to this program.
    PeerKey {
        /// The public key of root on the peer, such as id_ed25519.pub.
        key: PathBuf,
    },
    /// Internal: speak the peer protocol on standard input and output.
    #[command(hide = true)]
    ServePeer,
    /// Internal: carry out an administrator's command on this node.
    #[command(hide = true)]
    ServeAdmin,
    /// Dry run: print a command's plan, or why it would be refused.
    Plan {
        /// Assume a failure: `link=cut` or `NODE=lost`.
        #[arg(long, value_name = "WHAT")]
        what_if: Option<String>,
        #[command(subcommand)]
        request: PlanCommand,
    },
    #[command(flatten)]
    Request(RequestCommand),
    #[command(flatten)]
    Check(checks::CheckCommand),
    #[command(flatten)]
    Group(GroupCommand),
    /// Evaluate the production checklist on all nodes. Exits with 10 while an item is open.
    Checklist {
        /// First record that you have checked these items, which the program cannot.
        #[arg(long, value_name = "ITEMS", value_delimiter = ',', requires = "by")]
        tick: Vec<String>,
        /// Who has checked them.
        #[arg(long, value_name = "NAME", requires = "tick")]
        by: Option<String>,
        #[command(flatten)]
        login: Login,
    },
    #[command(flatten)]
    Admin(AdminCommand),
    /// At boot: bring the resources up, wait for the peer, and start those that it confirms this
    /// node owns.
    Boot {
        /// Only these resources [default: all].
        resources: Vec<String>,
        /// Retry a `boot` that was refused or did not reach its peer, without a timeout.
        #[arg(long)]
        retry: bool,
    },
    /// Before a shutdown: stop this node's resources and remove them from the kernel.
    ///
    /// Terminates processes that use a store, interrupts a running operation, and fails writes that DRBD has suspended.
    Shutdown {
        /// The system is shutting down: also stops resources that failover-agent controls.
        #[arg(long)]
        system: bool,
        /// Only these resources [default: all].
        resources: Vec<String>,
    },
    /// Open a shell or run a command in a container, on whichever node is active.
    Shell {
        /// The container, as NAME, RESOURCE/NAME or RESOURCE NAME.
        container: String,
        /// The command [default: a login shell].
        #[arg(last = true)]
        command: Vec<String>,
        #[command(flatten)]
        login: Login,
    },
    /// Check the machines of a new cluster, and print what closes each gap. Exits with 10 while there is one.
    CheckMachines(Machines),
    /// List the containers with their state, health, addresses, usage and last backup.
    Containers {
        /// Only those of this resource [default: all].
        resource: Option<String>,
        #[command(flatten)]
        login: Login,
    },
    /// Show a container's console and its starts, from whichever node is active.
    Logs {
        /// The container, as NAME, RESOURCE/NAME or RESOURCE NAME.
        container: String,
        /// How many of the last lines to show.
        #[arg(long, short = 'n', value_name = "NUMBER", default_value_t = 100)]
        lines: usize,
        /// Then show new lines, until the store moves.
        #[arg(long, short)]
        follow: bool,
        #[command(flatten)]
        login: Login,
    },
    /// List the snapshots and backups of the mounted store.
    Snapshots {
        /// The resource.
        resource: String,
        /// Only snapshots of this container [default: all].
        container: Option<String>,
    },
    /// Show the space usage of the mounted store.
    Space {
        /// The resource.
        resource: String,
    },
    /// Wait until the replicas are in sync (UpToDate), and show the progress.
    WaitSync {
        /// The resource.
        resource: String,
        /// The timeout, such as 90s, 5m or 2h.
        #[arg(long, default_value = "300s", value_parser = duration, value_name = "TIME")]
        deadline: Duration,
    },
    /// Create a container from a template, archive or directory, register it on all nodes, and start it.
    CreateContainer(Create),
}

/// The options of `drill`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Drill {
    /// The resource, which must be active on this node.
    pub(crate) resource: String,
    /// Also test a failover by powering off the peer while it is active. This affects everything
    /// that runs there.
    #[arg(long)]
    pub(crate) with_power_off: bool,
    /// The port of the test workload, on the nodes' addresses in the placement.
    #[arg(long, value_name = "PORT", default_value_t = 7790)]
    pub(crate) port: u16,
    /// Write a timeline as SVG.
    #[arg(long, value_name = "FILE")]
    pub(crate) svg: Option<PathBuf>,
    /// Only remove the leftovers of an interrupted drill.
    #[arg(long, conflicts_with_all = ["with_power_off", "svg"])]
    pub(crate) clean: bool,
}

/// The options of `switch`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Switchover {
    /// The resource.
    #[arg(required_unless_present_any = ["from", "all"])]
    pub(crate) resource: Option<String>,
    /// The target node [default: the standby].
    #[arg(long, value_name = "NODE", conflicts_with_all = ["from", "all"])]
    pub(crate) to: Option<String>,
    /// Switch over all resources that are active on NODE.
    #[arg(long, value_name = "NODE", conflicts_with_all = ["resource", "all"])]
    from: Option<String>,
    /// Switch over all resources that are active on the local node.
    #[arg(long, conflicts_with = "resource")]
    all: bool,
}

impl Switchover {
    /// The node to drain, unless a single resource is named.
    pub(crate) fn drained_node<'a>(&'a self, here: &'a str) -> Option<&'a str> {
        self.from.as_deref().or(self.all.then_some(here))
    }
}

/// The options of `init`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Init {
    /// Only these resources of drbd.conf [default: all].
    pub(crate) resources: Vec<String>,
    /// Print the file instead of writing it; with resources named, only their tables.
    #[arg(long)]
    pub(crate) print: bool,
    /// Check the existing placement file against this machine.
    #[arg(long, conflicts_with_all = ["print", "resources"])]
    pub(crate) check: bool,
    /// Internal: rehearse the stores of which this node is a standby.
    #[arg(long, hide = true)]
    pub(crate) rehearse: bool,
}

/// The options of `watch`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Watch {
    /// Only this resource [default: all].
    pub(crate) resource: Option<String>,
    /// Print the state once, and exit as `status` does.
    #[arg(long)]
    pub(crate) once: bool,
    /// Enable the `s` key, which starts a switchover. Otherwise the view is read-only.
    #[arg(long)]
    pub(crate) allow_actions: bool,
    /// Use only ASCII characters [default: depends on the locale].
    #[arg(long)]
    pub(crate) ascii: bool,
    /// Replay a recording of `failover --json watch`, on any machine.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["resource", "allow_actions"])]
    pub(crate) replay: Option<PathBuf>,
    /// Publish one JSON snapshot per second on this Unix socket, for `failover-statusd`.
    #[arg(long, value_name = "PATH", conflicts_with_all = ["allow_actions", "once", "replay"])]
    pub(crate) socket: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Disarm {
    /// Active resources keep running. No failover, switchover or restart takes place, not even a
    /// manual one.
    Freeze,
    /// Manual mode: commands work as they do without an agent.
    Ignore,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum PowerAction {
    /// Switch it on. A node that is on stays on.
    On,
    /// Show whether it is on.
    Status,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnOff {
    On,
    Off,
}

/// The commands that `plan` takes.
#[derive(Debug, Subcommand)]
pub(crate) enum PlanCommand {
    #[command(flatten)]
    Request(RequestCommand),
    #[command(flatten)]
    Check(checks::CheckCommand),
    #[command(flatten)]
    Group(GroupCommand),
    #[command(flatten)]
    Admin(AdminCommand),
    /// Switch a resource over to another node.
    #[command(visible_alias = "switchover")]
    Switch(Switchover),
    /// Create a container from a template, archive or directory, register it on all nodes, and start it.
    CreateContainer(Create),
    /// Test a switchover and failback.
    Drill(Drill),
    /// Manual failover of all resources of a failed node, which is fenced once.
    TakeoverAll {
        /// The failed node.
        lost: String,
        #[command(flatten)]
        risks: Risks,
    },
    /// Drain a node and keep resources off it until maintenance ends.
    Maintenance {
        /// The node.
        #[arg(value_name = "NODE")]
        of: String,
        /// `off` does not fail back.
        state: OnOff,
    },
    /// At boot: bring the resources up, wait for the peer, and start those that it confirms this
    /// node owns.
    Boot {
        /// Only these resources [default: all].
        resources: Vec<String>,
    },
    /// Before a shutdown: stop this node's resources and remove them from the kernel.
    Shutdown {
        /// Only these resources [default: all].
        resources: Vec<String>,
    },
}

/// Commands for all resources of a node.
#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// Drain a node without ssh. Run it on the peer first, then on the node to drain.
    Evacuate {
        // Not called `node`: that is the global option.
        /// The node to drain.
        #[arg(value_name = "NODE")]
        empty: String,
        /// On the node to drain: release even if the peer is not waiting to take over.
        #[arg(long)]
        alone: bool,
        /// A copy of the peer's placement file. If it differs, refuse before stopping anything.
        #[arg(long, value_name = "FILE")]
        peer_placement: Option<PathBuf>,
    },
    /// Fail each resource back to its preferred node. Run it on both nodes, the receiving one
    /// first.
    Balance {
        /// Only take over the resources that prefer this node. Run this first.
        #[arg(long, conflicts_with = "give")]
        take: bool,
        /// Only release the resources that prefer the peer.
        #[arg(long)]
        give: bool,
        /// Release even if the peer is not waiting to take over.
        #[arg(long)]
        alone: bool,
        /// A copy of the peer's placement file. If it differs, refuse before stopping anything.
        #[arg(long, value_name = "FILE")]
        peer_placement: Option<PathBuf>,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum RequestCommand {
    /// Initial setup: create one partition on each disk whose first partition drbd.conf names.
    Partition {
        /// The resource.
        resource: String,
        /// Dangerous: erase the disks. State who decided this, and why.
        #[arg(long, value_name = "TEXT")]
        erase: Option<String>,
    },
    /// Remove this node's DRBD metadata and its records of the store, to set it up again.
    WipeMetadata {
        /// The resource.
        resource: String,
        /// Dangerous: discard this node's replica of a store that was in use. State who decided
        /// this, and why.
        #[arg(long, value_name = "TEXT")]
        erase: Option<String>,
    },
    /// Grow the store online after enlarging the disks. Run it on the standby first, then on the
    /// active node.
    Grow {
        /// The resource.
        resource: String,
        /// Size of the peer's disk, from `facts.backing` in its `status --json`: refuse early if it is too small.
        #[arg(long, value_name = "BYTES")]
        peer_offers: Option<u64>,
        /// Wait until the added space is in sync.
        #[arg(long)]
        wait_sync: bool,
    },
    /// Adopt a resource from drbdadm and lxc-start without downtime. Run it on both nodes, the
    /// active one first.
    Adopt {
        /// The resource.
        resource: String,
    },
    /// Hand a resource back to drbdadm and lxc-* without downtime. Run it on both nodes.
    HandBack {
        /// The resource.
        resource: String,
    },
    /// Overwrite the blocks that an online verify found to differ with the peer's.
    Resync {
        /// The resource.
        resource: String,
        /// Dangerous: discard this node's version of those blocks. State who decided this, and why.
        #[arg(long, value_name = "TEXT")]
        accept: String,
    },
    /// Apply changes to the placement file and drbd.conf online.
    Reload {
        /// The resource.
        resource: String,
    },
    /// Restart one container.
    Restart {
        /// The resource.
        resource: String,
        /// The container.
        container: String,
    },
    /// Stop one container, and keep it stopped across switchovers, failovers and reboots.
    StopContainer {
        /// The resource.
        resource: String,
        /// The container.
        container: String,
    },
    /// Start one container, also after `stop-container`.
    StartContainer {
        /// The resource.
        resource: String,
        /// The container.
        container: String,
    },
    /// Roll a container and its mounted data back to a snapshot. Its current state is kept as a new snapshot.
    Rollback {
        /// The resource.
        resource: String,
        /// The container.
        container: String,
        /// The snapshot's name; `failover snapshots` lists them.
        #[arg(id = "snapshot", value_name = "NAME")]
        name: String,
        /// The name of the new snapshot [default: before-rollback-TIME].
        #[arg(long, value_name = "NAME")]
        keep_as: Option<String>,
    },
    /// Resolve a split brain: save one node's changes, then discard them. Run it on both nodes.
    ResolveSplitBrain {
        /// The resource.
        resource: String,
        /// The node whose changes since the split are discarded.
        #[arg(long, value_name = "NODE")]
        victim: String,
        /// Needed on the victim: a directory outside the store, where its changes are saved as Btrfs streams.
        #[arg(long, value_name = "DIR")]
        keep: Option<PathBuf>,
        /// Dangerous: the store loses the victim's changes. State who decided this, and why.
        #[arg(long, value_name = "TEXT")]
        accept: String,
    },
    /// Take a read-only snapshot of a container and its mounted data, in the store.
    Snapshot {
        /// The resource.
        resource: String,
        /// The container.
        container: String,
        /// The snapshot's name [default: the time, e.g. 20261231T235959Z].
        #[arg(long)]
        name: Option<String>,
    },
    /// Create a new container from a snapshot. Overwrites nothing.
    RestoreSnapshot {
        /// The resource.
        resource: String,
        /// The container of the snapshot.
        container: String,
        /// The snapshot's name; `failover snapshots` lists them.
        #[arg(id = "snapshot", value_name = "NAME")]
        name: String,
        /// Name of the new container.
        #[arg(long, value_name = "NAME")]
        into: String,
    },
    /// Delete a snapshot.
    DeleteSnapshot {
        /// The resource.
        resource: String,
        /// The container of the snapshot.
        container: String,
        /// The snapshot's name; `failover snapshots` lists them.
        #[arg(id = "snapshot", value_name = "NAME")]
        name: String,
    },
    /// Initial setup, on each node: load the module, create the mount point and the metadata of
    /// blank disks, then run `up`.
    Prepare {
        /// The resource.
        resource: String,
    },
    /// Bring the resource up as Secondary: attach the disks and connect to the peer. Starts no
    /// container.
    Up {
        /// The resource.
        resource: String,
    },
    /// Remove the resource from the kernel. Refused on the active node.
    Down {
        /// The resource.
        resource: String,
    },
    /// Initial setup, on one node: create Btrfs on the DRBD device and mount it.
    Initialize {
        /// The resource.
        resource: String,
        /// Wait for the initial sync.
        #[arg(long)]
        wait_sync: bool,
    },
    /// Start a resource that this node owns: promote, mount, start the containers. Skips steps that
    /// are already done.
    Start {
        /// The resource.
        resource: String,
    },
    /// Stop the containers, unmount and demote. The resource then has no active node.
    Stop {
        /// The resource.
        resource: String,
        /// Dangerous: if I/O is suspended after losing the peer, kill the containers and fail their
        /// pending writes. State who decided this, and why.
        #[arg(long, value_name = "TEXT")]
        fail_held_writes: Option<String>,
    },
    /// Switchover without ssh, step 2: run it on the active node, after `failover handover` on the
    /// standby.
    Release {
        /// The resource.
        resource: String,
        /// Release even if the peer is not waiting to take over. The service stays down until this
        /// node starts it again.
        #[arg(long)]
        alone: bool,
        /// The target node [default: the one that is waiting to take over].
        #[arg(long, value_name = "NODE")]
        to: Option<String>,
        #[command(flatten)]
        peer: PeerPlacement,
    },
    /// Switchover without ssh, step 1: run it on the standby. It waits for `failover release` on
    /// the active node.
    Handover {
        /// The resource.
        resource: String,
        #[command(flatten)]
        peer: PeerPlacement,
    },
    /// Manual failover: fence the failed peer, then start the resource on this node.
    Takeover {
        /// The resource.
        resource: String,
        #[command(flatten)]
        risks: Risks,
    },
}

/// The risks that an operator may accept for a takeover.
#[derive(Debug, Args)]
pub(crate) struct Risks {
    /// Dangerous: attest that the peer is off instead of fencing it. If it is not, both nodes
    /// become active. State who and how, such as "Ann: pulled both cords of node1".
    #[arg(long, value_name = "TEXT")]
    pub(crate) attest: Option<String>,
    /// Dangerous: take over although this replica may be stale. Writes that only the peer has are
    /// lost. State who decided this, and why.
    #[arg(long, value_name = "TEXT")]
    pub(crate) declare_data_current: Option<String>,
    /// Dangerous: promote despite the `fencing` policy in drbd.conf. State who decided this, and
    /// why.
    #[arg(long, value_name = "TEXT")]
    pub(crate) promote_unfenced: Option<String>,
}

/// The other node's placement: the command refuses before anything stops if it differs from this one.
#[derive(Debug, Args)]
pub(crate) struct PeerPlacement {
    /// A copy of the peer's placement file. If it differs, refuse before stopping anything.
    #[arg(long, value_name = "FILE")]
    pub(crate) peer_placement: Option<PathBuf>,
    /// Like --peer-placement, with the digest from `failover status --json` on the peer.
    #[arg(long, value_name = "HEX", conflicts_with = "peer_placement")]
    pub(crate) peer_placement_digest: Option<String>,
}

impl RequestCommand {
    pub(crate) fn resource(&self) -> &str {
        match self {
            RequestCommand::Partition { resource, .. }
            | RequestCommand::WipeMetadata { resource, .. }
            | RequestCommand::Grow { resource, .. }
            | RequestCommand::Adopt { resource }
            | RequestCommand::HandBack { resource }
            | RequestCommand::Resync { resource, .. }
            | RequestCommand::Reload { resource }
            | RequestCommand::StopContainer { resource, .. }
            | RequestCommand::StartContainer { resource, .. }
            | RequestCommand::Rollback { resource, .. }
            | RequestCommand::Restart { resource, .. }
            | RequestCommand::ResolveSplitBrain { resource, .. }
            | RequestCommand::Snapshot { resource, .. }
            | RequestCommand::RestoreSnapshot { resource, .. }
            | RequestCommand::DeleteSnapshot { resource, .. }
            | RequestCommand::Prepare { resource }
            | RequestCommand::Up { resource }
            | RequestCommand::Down { resource }
            | RequestCommand::Initialize { resource, .. }
            | RequestCommand::Start { resource }
            | RequestCommand::Stop { resource, .. }
            | RequestCommand::Release { resource, .. }
            | RequestCommand::Handover { resource, .. }
            | RequestCommand::Takeover { resource, .. } => resource,
        }
    }
}

/// `90s`, `5m`, `500ms`, `2h`.
fn duration(text: &str) -> Result<Duration, String> {
    ha_failover::placement::parse_duration(text)
}
