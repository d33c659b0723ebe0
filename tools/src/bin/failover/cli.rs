//! The command line.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::error::{ContextKind, ContextValue};
use clap::{Args, Parser, Subcommand, ValueEnum};

/// Failover of LXC containers on Btrfs on DRBD: checked, planned, resumable.
///
/// Every command that changes something looks at the system, makes a plan,
/// prints it and then runs it. If the plan cannot work, the command refuses it,
/// names all reasons at once and changes nothing. If a run was interrupted, run
/// the same command again: it looks first and does what is left.
#[derive(Debug, Parser)]
#[command(name = "failover", version, max_term_width = 100, after_help = AFTER)]
pub(crate) struct Cli {
    /// The placement file.
    #[arg(long, global = true, default_value = ha_failover::placement::DEFAULT_PATH, value_name = "FILE")]
    pub(crate) placement: PathBuf,
    /// This node's name [default: the host name].
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) node: Option<String>,
    /// Print JSON: one document for `status` and `plan`, one event on each line for all other commands.
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// Who wants this, and why: for the journal.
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
  1  error: a step failed and there was nothing to undo, or the undo failed too
  2  the command line is wrong
  3  refused; nothing was changed
  4  undone: a step failed, and the steps before it were taken back
  5  unknown: a step did not end in its time, or the command was stopped at once; run the same command again
  6  incomplete: the service runs, but a container did not start or does not answer
`failover status` has others, for monitoring: see `failover status --help`.";

const STATUS_EXIT: &str = "\
Exit status; of several resources the one that is worst, in the order 12, 11, 13, 10, 0:
   0  well: a node serves, and both copies of the data are the same; or the
      resource was left to other tools
  10  degraded: a node serves, but its peer is not connected, the two copies
      differ, a resync runs, a container does not run, the store is read-only,
      a command was interrupted, or the resource was not adopted yet
  11  nobody serves: no node is Primary and has the store mounted, or none of
      its containers runs
  12  split brain: both nodes have written on their own, or both are Primary
  13  cannot tell: this node does not serve, and the peer does not answer
   1  error, for example not root, or this host is not in the placement
   2  the command line is wrong";

const SWITCH: &str = "\
The other node is reached by ssh, at the target that the placement gives as `ssh`
or else at its name. That needs a key without a passphrase; `failover peer-key`
prints the line for its authorized_keys. Without that, run `failover handover` on the node that
will serve, then `failover release` on the one that serves.

Example:
  failover switch r0 --to node2 --reason \"Ann: new disks in node1\"";

const DRILL: &str = "\
Each move takes the services of the store away for about a second, as `failover switch` does.

Exit status: 0 if nothing was lost, 1 if something was; else that of the move that was not done.";

const INIT: &str = "\
Run it on the node that serves, where the stores are mounted. Then read the file,
fill in what it says is missing, and copy it to the other nodes.

Exit status of --check: 0 if all fits, 3 if something does not.

Example, for a cluster that drbdadm and lxc-start run now:
  failover init
  failover init --check
  failover adopt r0            # then the same on the other node";

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Tells which node serves, what is wrong, and what to run. Changes nothing.
    #[command(after_help = STATUS_EXIT)]
    Status {
        /// Only this resource [default: all].
        resource: Option<String>,
        /// Do not ask the other nodes.
        #[arg(long)]
        here: bool,
        /// One line, and the exit statuses of a plugin for Nagios or Icinga: 0 OK, 1 WARNING, 2 CRITICAL, 3 UNKNOWN.
        #[arg(long)]
        nagios: bool,
    },
    /// Shows all stores on one screen, as they change: where they run, which node could take over, and why not.
    #[command(after_help = STATUS_EXIT)]
    Watch(Watch),
    /// Writes the placement file: from drbd.conf, what is mounted, and the containers there. Overwrites nothing.
    #[command(after_help = INIT)]
    Init(Init),
    /// Moves a resource to another node, from any node: checks both nodes, stops the resource on one and starts it on
    /// the other.
    #[command(after_help = SWITCH)]
    Switch {
        #[command(flatten)]
        what: Move,
        /// Draw what happened, as SVG.
        #[arg(long, value_name = "FILE", conflicts_with_all = ["from", "all"])]
        svg: Option<PathBuf>,
    },
    /// Tries a move out: a throw-away container in the store keeps numbered records, while the store moves to another node
    /// and back. Then it says whether a record was lost. The containers of the store move as well.
    #[command(after_help = DRILL)]
    Drill(Drill),
    /// After the loss of a node: proves once that it is off, then takes over everything it served.
    TakeoverAll {
        /// The node that is lost.
        lost: String,
        #[command(flatten)]
        risks: Risks,
    },
    /// Keeps a node empty: moves away what it serves, and lets nothing begin to serve there until `off`.
    Maintenance {
        /// The node.
        #[arg(value_name = "NODE")]
        of: String,
        /// `on` needs `--reason`.
        state: OnOff,
    },
    /// Switches the decisions of `failover-agent` off for a while, on all nodes: for work on the network or on etcd.
    Disarm {
        /// What is still allowed meanwhile.
        mode: Disarm,
    },
    /// Lets `failover-agent` decide again, on all nodes.
    Arm,
    /// Lets `failover-agent` on this node try again at once: after starts or containers that have failed, or too many takeovers.
    Resume {
        /// The resource.
        resource: String,
    },
    /// Tells what a code in a message means, e.g. `data-may-be-stale`.
    Explain {
        /// The code.
        code: String,
    },
    /// Tells why a node could not serve a resource now: all reasons, each with what to do. Changes nothing.
    Why {
        /// The resource.
        resource: String,
        /// The node [default: this one].
        #[arg(value_name = "NODE")]
        of: Option<String>,
    },
    /// Lists what was done on this node: when, by whom, how it ended, how long the service was down.
    History {
        /// The resource.
        resource: String,
        /// Draw the last move, start or stop of the service, as SVG.
        #[arg(long, value_name = "FILE")]
        svg: Option<PathBuf>,
    },
    /// Prints the line that lets another node's key run operations here, and nothing else.
    PeerKey {
        /// The public key of root on the other node, e.g. id_ed25519.pub.
        key: PathBuf,
    },
    /// Answers another node over ssh. Not for people.
    #[command(hide = true)]
    ServePeer,
    /// Prints the plan of a command, or why the command would be refused. Runs nothing.
    Plan {
        /// Plan as if something had happened: `link=cut`, `NODE=lost`.
        #[arg(long, value_name = "WHAT")]
        what_if: Option<String>,
        #[command(subcommand)]
        request: PlanCommand,
    },
    #[command(flatten)]
    Request(RequestCommand),
    #[command(flatten)]
    Group(GroupCommand),
    /// At boot: as `up`, but waits longer for the peer; then serves what this node owns, if the peer agrees.
    Boot {
        /// Only these resources [default: all].
        resources: Vec<String>,
        /// Finishes an earlier `boot` that was refused or did not reach its peer, waiting as long as necessary.
        #[arg(long)]
        retry: bool,
    },
    /// Before the machine goes down: stops what this node serves and takes the resources out of the kernel.
    ///
    /// Terminates processes that use a store, interrupts a running operation, and fails writes that DRBD has suspended.
    Shutdown {
        /// The system is shutting down: also stops resources that failover-agent controls.
        #[arg(long)]
        system: bool,
        /// Only these resources [default: all].
        resources: Vec<String>,
    },
    /// Lists the snapshots of the mounted store.
    Snapshots {
        /// The resource.
        resource: String,
        /// Only snapshots of this container [default: all].
        container: Option<String>,
    },
    /// Reports how the space of the mounted store is used.
    Space {
        /// The resource.
        resource: String,
    },
    /// Waits until both copies of the data are the same (both disks UpToDate), and shows the progress.
    WaitSync {
        /// The resource.
        resource: String,
        /// Give up after this time, e.g. 90s, 5m, 2h.
        #[arg(long, default_value = "300s", value_parser = duration, value_name = "TIME")]
        deadline: Duration,
    },
    /// Makes a container of the placement, on a Btrfs subvolume of the mounted store. Does not start it.
    CreateContainer(Create),
}

/// How `drill` is done.
#[derive(Args, Clone, Debug)]
pub(crate) struct Drill {
    /// The resource. Run it on the node that serves it.
    pub(crate) resource: String,
    /// Then also switch the other node off while it serves, and take over. Everything that runs there loses its power.
    #[arg(long)]
    pub(crate) with_power_off: bool,
    /// The port for the records, at the addresses that the placement has.
    #[arg(long, value_name = "PORT", default_value_t = 7790)]
    pub(crate) port: u16,
    /// Draw what happened, as SVG.
    #[arg(long, value_name = "FILE")]
    pub(crate) svg: Option<PathBuf>,
    /// Only remove what a drill that was killed has left in the store.
    #[arg(long, conflicts_with_all = ["with_power_off", "svg"])]
    pub(crate) clean: bool,
}

/// What `switch` moves.
#[derive(Args, Clone, Debug)]
pub(crate) struct Move {
    /// The resource.
    #[arg(required_unless_present_any = ["from", "all"])]
    pub(crate) resource: Option<String>,
    /// The node that will serve [default: the one that does not].
    #[arg(long, value_name = "NODE", conflicts_with_all = ["from", "all"])]
    pub(crate) to: Option<String>,
    /// Move everything away from this node.
    #[arg(long, value_name = "NODE", conflicts_with_all = ["resource", "all"])]
    from: Option<String>,
    /// Move everything away from the node on which it runs.
    #[arg(long, conflicts_with = "resource")]
    all: bool,
}

impl Move {
    /// The node that everything is moved away from, if not only one resource is moved.
    pub(crate) fn away_from<'a>(&'a self, here: &'a str) -> Option<&'a str> {
        self.from.as_deref().or(self.all.then_some(here))
    }
}

/// What `create-container` makes.
#[derive(Args, Clone, Debug)]
pub(crate) struct Create {
    /// The resource.
    pub(crate) resource: String,
    /// The container's name, as in the placement.
    pub(crate) name: String,
    /// The directory tree to copy into its root file system.
    #[arg(long, value_name = "DIR")]
    pub(crate) rootfs: PathBuf,
    /// Its configuration in liblxc's format, without `lxc.rootfs.*`.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// How long the copy may take, e.g. 90s, 10m.
    #[arg(long, default_value = "10m", value_parser = duration, value_name = "TIME")]
    pub(crate) deadline: Duration,
}

/// What `init` does.
#[derive(Args, Clone, Debug)]
pub(crate) struct Init {
    /// Only these resources of drbd.conf [default: all].
    pub(crate) resources: Vec<String>,
    /// Print what would be written; with resources named, only their tables.
    #[arg(long)]
    pub(crate) print: bool,
    /// Write nothing: say what does not fit between the placement file that is there and this machine.
    #[arg(long, conflicts_with_all = ["print", "resources"])]
    pub(crate) check: bool,
}

/// What `watch` shows, and where.
#[derive(Args, Clone, Debug)]
pub(crate) struct Watch {
    /// Only this resource [default: all].
    pub(crate) resource: Option<String>,
    /// Print the current state once, and end with the exit status of `status`.
    #[arg(long)]
    pub(crate) once: bool,
    /// Let the key `s` move a store to another node. Without this nothing can be changed.
    #[arg(long)]
    pub(crate) allow_actions: bool,
    /// Use only ASCII characters [default: depends on the locale].
    #[arg(long)]
    pub(crate) ascii: bool,
    /// Show the output of `failover --json watch` from a file, on any machine.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["resource", "allow_actions"])]
    pub(crate) replay: Option<PathBuf>,
    /// Write what is seen to everybody who connects to this Unix socket, a line of JSON each second, and show nothing.
    /// `failover-statusd` reads it.
    #[arg(long, value_name = "PATH", conflicts_with_all = ["allow_actions", "once", "replay"])]
    pub(crate) socket: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Disarm {
    /// What serves goes on. Nothing is taken over, moved or restarted, and commands that would do so are refused.
    Freeze,
    /// People decide, with the same commands as without an agent.
    Ignore,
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
    Group(GroupCommand),
    /// Moves a resource to another node, from any node.
    Switch(Move),
    /// Makes a container of the placement, on a Btrfs subvolume of the mounted store.
    CreateContainer(Create),
    /// After the loss of a node: takes over everything it served.
    TakeoverAll {
        /// The node that is lost.
        lost: String,
        #[command(flatten)]
        risks: Risks,
    },
    /// Keeps a node empty: moves away what it serves.
    Maintenance {
        /// The node.
        #[arg(value_name = "NODE")]
        of: String,
        /// `off` moves nothing.
        state: OnOff,
    },
    /// At boot: brings the resources up, then serves what this node owns.
    Boot {
        /// Only these resources [default: all].
        resources: Vec<String>,
    },
    /// Before the machine goes down: stops what this node serves and takes the resources out of the kernel.
    Shutdown {
        /// Only these resources [default: all].
        resources: Vec<String>,
    },
}

/// Commands for all resources of a node.
#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// Moves everything away from a node: run it on the other node first, then on the node to empty.
    Evacuate {
        // Not called `node`: that is the global option.
        /// Node to empty.
        #[arg(value_name = "NODE")]
        empty: String,
        /// On the node that releases: do so although the other node does not wait to take over.
        #[arg(long)]
        alone: bool,
        /// A copy of the other node's placement file: refuse before anything stops if they differ.
        #[arg(long, value_name = "FILE")]
        peer_placement: Option<PathBuf>,
    },
    /// Moves each resource back to its owner in the placement. Run it on both nodes, the node that takes first.
    Balance {
        /// Only take the resources that this node owns. Run this first.
        #[arg(long, conflicts_with = "give")]
        take: bool,
        /// Only release the resources that the other node owns.
        #[arg(long)]
        give: bool,
        /// Release although the other node does not wait to take over.
        #[arg(long)]
        alone: bool,
        /// A copy of the other node's placement file: refuse before anything stops if they differ.
        #[arg(long, value_name = "FILE")]
        peer_placement: Option<PathBuf>,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum RequestCommand {
    /// First set-up only: makes one partition on each disk whose first partition drbd.conf names.
    Partition {
        /// The resource.
        resource: String,
        /// Dangerous: destroys what is on the disks. Say who decided that and why.
        #[arg(long, value_name = "TEXT")]
        erase: Option<String>,
    },
    /// Before setting up again: removes DRBD's metadata from this node's disks, and deletes this node's records about
    /// the store.
    WipeMetadata {
        /// The resource.
        resource: String,
        /// Dangerous: gives up this node's copy of a store that was in use. Say who decided that and why.
        #[arg(long, value_name = "TEXT")]
        erase: Option<String>,
    },
    /// Takes larger disks into use while the containers run: first on the node that does not serve, then on the other.
    Grow {
        /// The resource.
        resource: String,
        /// Size of the peer's disk, from `facts.backing` in its `status --json`: refuse early if it is too small.
        #[arg(long, value_name = "BYTES")]
        peer_offers: Option<u64>,
        /// Wait until the new part is on both disks.
        #[arg(long)]
        wait_sync: bool,
    },
    /// Starts to manage what drbdadm and lxc-start run, without stopping it. Run it on both nodes, the serving node
    /// first.
    Adopt {
        /// The resource.
        resource: String,
    },
    /// Returns the management to drbdadm and lxc-*, without stopping anything. Run it on both nodes.
    HandBack {
        /// The resource.
        resource: String,
    },
    /// Replaces this node's copy by the peer's where an online verify found differences.
    Resync {
        /// The resource.
        resource: String,
        /// Dangerous: discards this node's copy of the parts that differ. Say who decided that and why.
        #[arg(long, value_name = "TEXT")]
        accept: String,
    },
    /// Applies a changed placement file while this node serves.
    Reload {
        /// The resource.
        resource: String,
    },
    /// Stops one container and starts it again, while the others go on.
    Restart {
        /// The resource.
        resource: String,
        /// The container.
        container: String,
    },
    /// Ends a split brain: discards the changes of one node, after saving them. Run it on both nodes.
    ResolveSplitBrain {
        /// The resource.
        resource: String,
        /// The node whose changes since the split are discarded.
        #[arg(long, value_name = "NODE")]
        victim: String,
        /// Needed on the victim: a directory outside the store, where its changes are saved as Btrfs streams.
        #[arg(long, value_name = "DIR")]
        keep: Option<PathBuf>,
        /// Dangerous: the store loses the victim's changes. Say who decided that and why.
        #[arg(long, value_name = "TEXT")]
        accept: String,
    },
    /// Makes a read-only snapshot of a container, in the store.
    Snapshot {
        /// The resource.
        resource: String,
        /// The container.
        container: String,
        /// The snapshot's name [default: the time, e.g. 20261231T235959Z].
        #[arg(long)]
        name: Option<String>,
    },
    /// Makes a new container from a snapshot. Overwrites nothing.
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
    /// Deletes a snapshot.
    DeleteSnapshot {
        /// The resource.
        resource: String,
        /// The container of the snapshot.
        container: String,
        /// The snapshot's name; `failover snapshots` lists them.
        #[arg(id = "snapshot", value_name = "NAME")]
        name: String,
    },
    /// First set-up, on each node: loads the module, makes the mount point and, on blank disks, the metadata; then as `up`.
    Prepare {
        /// The resource.
        resource: String,
    },
    /// Brings the resource up as Secondary: attaches the disks and connects to the peer. Starts no container.
    Up {
        /// The resource.
        resource: String,
    },
    /// Removes the resource from the kernel. Refused while this node serves it.
    Down {
        /// The resource.
        resource: String,
    },
    /// First set-up only, on one node: makes a new Btrfs on the DRBD device and mounts it here.
    Initialize {
        /// The resource.
        resource: String,
        /// Wait until the first sync to the peer has ended.
        #[arg(long)]
        wait_sync: bool,
    },
    /// Serves what this node owns: becomes Primary, mounts, starts the containers. Does only what is missing.
    Start {
        /// The resource.
        resource: String,
    },
    /// Stops the containers, unmounts, becomes Secondary. Then no node serves the resource.
    Stop {
        /// The resource.
        resource: String,
        /// Dangerous: if this node lost its peer and its writes are suspended, kills the containers and makes those
        /// writes fail. Say who decided that and why.
        #[arg(long, value_name = "TEXT")]
        fail_held_writes: Option<String>,
    },
    /// Second half of a planned move: run it on the serving node, after `failover handover` on the other.
    Release {
        /// The resource.
        resource: String,
        /// Release although the other node does not wait to take over: the service is down until this node starts it
        /// again.
        #[arg(long)]
        alone: bool,
        /// The node that will serve; without it, the one that waits to take over.
        #[arg(long, value_name = "NODE")]
        to: Option<String>,
        #[command(flatten)]
        peer: PeerPlacement,
    },
    /// First half of a planned move: run it on the node that will serve. It waits for `failover release` on the other.
    Handover {
        /// The resource.
        resource: String,
        #[command(flatten)]
        peer: PeerPlacement,
    },
    /// After the loss of the other node: switches it off by its fence agent, then serves here.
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
    /// Dangerous: states that the peer is off, instead of fencing it. If that is wrong, two nodes serve.
    /// Say who and how, e.g. "Ann: pulled both cords of node1".
    #[arg(long, value_name = "TEXT")]
    pub(crate) attest: Option<String>,
    /// Dangerous: serves although the data here may be old. Writes that only the peer has are lost.
    /// Say who decided that and why.
    #[arg(long, value_name = "TEXT")]
    pub(crate) declare_data_current: Option<String>,
    /// Dangerous: becomes Primary against the `fencing` policy of drbd.conf. Say who decided that and why.
    #[arg(long, value_name = "TEXT")]
    pub(crate) promote_unfenced: Option<String>,
}

/// The other node's placement: the command refuses before anything stops if it differs from this one.
#[derive(Debug, Args)]
pub(crate) struct PeerPlacement {
    /// A copy of the other node's placement file: refuse before anything stops if they differ.
    #[arg(long, value_name = "FILE")]
    pub(crate) peer_placement: Option<PathBuf>,
    /// The same with its digest, which `failover status --json` on the other node shows.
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

/// The message for a wrong command line.
///
/// clap's suggestions are left out: they are similar words, and after a typing error a similar word may stop a service
/// or destroy a disk. Only commands that change nothing are suggested.
pub(crate) fn complaint(error: clap::Error, arguments: &[OsString]) -> String {
    let error = tools::without_suggestions(error);
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) else {
        return error.render().to_string();
    };
    let at = |word: &str| arguments.iter().position(|a| a == word);
    let of_plan = at("plan").is_some_and(|plan| at(word).is_some_and(|at| plan < at));
    let (plan, lists) = if of_plan {
        ("plan ", "lists what can be planned")
    } else {
        ("", "lists them")
    };
    let hint = READS
        .iter()
        .find(|(name, _)| *name == word || looks_like(word, name))
        .map(|(name, does)| format!("\n  `failover {name}` {does}; it changes nothing"));
    format!(
        "failover: there is no command `{plan}{word}`; `failover {plan}--help` {lists}{}\n",
        hint.unwrap_or_default()
    )
}

/// Commands that change nothing, which may be suggested.
const READS: [(&str, &str); 8] = [
    ("status", "tells which node serves"),
    ("watch", "shows all resources as they change"),
    ("why", "tells why a node could not serve"),
    ("history", "lists what was done"),
    ("explain", "tells what a code means"),
    ("plan", "prints what a command would do"),
    ("snapshots", "lists the snapshots"),
    ("space", "tells how the space is used"),
];

/// At most two letters are missing, added or different.
fn looks_like(word: &str, name: &str) -> bool {
    let name: Vec<char> = name.chars().collect();
    // The last row of the table for the Levenshtein distance.
    let mut row: Vec<usize> = (0..=name.len()).collect();
    for (i, letter) in word.chars().enumerate() {
        let mut left_above = row[0];
        row[0] = i + 1;
        for (j, other) in name.iter().enumerate() {
            let same = left_above + usize::from(letter != *other);
            left_above = row[j + 1];
            row[j + 1] = same.min(left_above + 1).min(row[j] + 1);
        }
    }
    row[name.len()] <= 2
}

/// `90s`, `5m`, `500ms`, `2h`.
fn duration(text: &str) -> Result<Duration, String> {
    ha_failover::placement::parse_duration(text)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]
    use super::*;
    use clap::CommandFactory;
    use tools::exit::{CANNOT_TELL, DEGRADED, NOBODY_SERVES, SPLIT_BRAIN};

    #[test]
    fn the_command_line_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn there_is_no_force() {
        let help = Cli::command().render_long_help().to_string();
        assert!(!help.contains("force"), "{help}");
        assert!(Cli::try_parse_from(["failover", "takeover", "r0", "--force"]).is_err());
        let cli = Cli::try_parse_from(["failover", "evacuate", "node1"]).unwrap();
        assert_eq!(cli.node, None, "the node to be emptied is not this one");
        let cli = Cli::try_parse_from(["failover", "plan", "release", "r0", "--json"]).unwrap();
        assert!(cli.json && matches!(cli.command, Command::Plan { .. }));
    }

    fn said(line: &[&str]) -> Option<String> {
        let line: Vec<OsString> = line.iter().map(OsString::from).collect();
        let error = Cli::try_parse_from(&line).err()?;
        Some(complaint(error, &line))
    }

    /// All words that one typing error makes of a word, and the words that a second error at the same place makes of
    /// these.
    fn slips(word: &str) -> Vec<String> {
        let letters: Vec<char> = word.chars().collect();
        let join = |parts: [&[char]; 3]| parts.concat().into_iter().collect::<String>();
        let mut all = Vec::new();
        for i in 0..letters.len() {
            for cut in 1..=2.min(letters.len() - i) {
                let rest = &letters[i + cut..];
                all.push(join([&letters[..i], &[], rest]));
                all.push(join([&letters[..i], &['x'; 2][..cut], rest]));
                let twice = [&letters[i..i + cut], &letters[i..i + cut]].concat();
                all.push(join([&letters[..i], &twice, rest]));
                let turned: Vec<char> = letters[i..i + cut].iter().rev().copied().collect();
                all.push(join([&letters[..i], &turned, rest]));
            }
        }
        all
    }

    #[test]
    fn a_slip_is_never_answered_with_a_command_that_changes_something() {
        let command = Cli::command();
        let reads = [
            "status",
            "watch",
            "plan",
            "snapshots",
            "space",
            "wait-sync",
            "why",
            "history",
            "explain",
        ];
        let all: Vec<&str> = command
            .get_subcommands()
            .map(clap::Command::get_name)
            .collect();
        let acts: Vec<&str> = all.iter().copied().filter(|c| !reads.contains(c)).collect();
        assert!(
            acts.len() >= 20 && acts.contains(&"initialize") && acts.contains(&"stop"),
            "{acts:?}"
        );
        let mut tried = 0;
        for verb in &all {
            for slip in slips(verb)
                .into_iter()
                .chain([verb[..verb.len() - 1].to_owned()])
            {
                for line in [
                    vec!["failover", &slip, "r0"],
                    vec!["failover", "plan", &slip, "r0"],
                ] {
                    let known = all.contains(&slip.as_str()) || slip == "help" || slip.is_empty();
                    if known {
                        continue;
                    }
                    tried += 1;
                    let said = said(&line).unwrap_or_else(|| panic!("{line:?} was taken"));
                    assert!(said.contains(&format!("{slip}`")), "{line:?}: {said}");
                    let rest = said.replacen(&slip, "", 1);
                    let words = rest.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
                    for word in words {
                        assert!(!acts.contains(&word), "{line:?}: {said}");
                    }
                }
            }
        }
        assert!(tried > 1000, "{tried}");
    }

    #[test]
    fn a_command_that_is_not_there_is_named_plainly() {
        assert_eq!(
            said(&["failover", "begin", "r0"]).unwrap(),
            "failover: there is no command `begin`; `failover --help` lists them\n"
        );
        let hinted = said(&["failover", "--json", "stauts"]).unwrap();
        assert!(
            hinted.contains("\n  `failover status` tells which"),
            "{hinted}"
        );
        let planned = said(&["failover", "plan", "status", "r0"]).unwrap();
        assert!(
            planned.starts_with(
                "failover: there is no command `plan status`; `failover plan --help` lists"
            ) && planned.contains("`failover status` tells"),
            "{planned}"
        );
        // An option of a command that changes something is not suggested for one that changes nothing.
        for line in [
            &["failover", "status", "--attest", "x"][..],
            &["failover", "takeover", "r0", "--promote", "x"],
            &["failover", "partition", "r0", "--eras", "x"],
        ] {
            let said = said(line).unwrap();
            assert!(
                said.contains("unexpected argument") && !said.contains("tip:"),
                "{said}"
            );
        }
    }

    /// Collects texts between backquotes in the sources that look like a call of this program.
    fn named_commands(dir: &std::path::Path, found: &mut Vec<String>) {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                named_commands(&path, found);
                continue;
            }
            let text = std::fs::read_to_string(&path).unwrap();
            let calls = text.split(concat!("`", "failover ")).skip(1);
            found.extend(calls.filter_map(|rest| Some(rest.split_once('`')?.0.to_owned())));
        }
    }

    #[test]
    fn every_command_that_a_message_names_is_one() {
        let mut found = Vec::new();
        for dir in ["src", "../ha-failover/src"] {
            let dir = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join(dir);
            named_commands(&dir, &mut found);
        }
        assert!(found.len() > 150, "{}", found.len());
        let command = Cli::command();
        let mut wrong = Vec::new();
        // Pacemaker runs `ocf`, people do not.
        found.retain(|named| named.split(' ').next() != Some("ocf"));
        for named in found {
            // A single word only mentions a command, and `...` stands for omitted arguments.
            if !named.contains(' ') {
                let known =
                    named.starts_with(['{', '-']) || command.find_subcommand(&named).is_some();
                wrong.extend((!known).then_some(named));
                continue;
            }
            if named.starts_with('{') || named.ends_with("...") {
                continue;
            }
            let mut line = vec!["failover".to_owned()];
            for (n, part) in named.replace("\\\"", "\"").split('"').enumerate() {
                if n % 2 == 1 {
                    line.push(part.to_owned());
                } else {
                    line.extend(part.split_whitespace().map(str::to_owned));
                }
            }
            let refused = Cli::try_parse_from(&line).is_err_and(|e| e.use_stderr());
            wrong.extend(refused.then_some(named));
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
    }

    #[test]
    fn the_help_of_status_names_its_exit_statuses() {
        let mut command = Cli::command();
        let status = command.find_subcommand_mut("status").unwrap();
        let help = status.render_long_help().to_string();
        for (status, word) in [
            (DEGRADED, "degraded"),
            (NOBODY_SERVES, "nobody serves"),
            (SPLIT_BRAIN, "split brain"),
            (CANNOT_TELL, "cannot tell"),
        ] {
            assert!(help.contains(&format!("{status}  {word}")), "{help}");
        }
    }
}
