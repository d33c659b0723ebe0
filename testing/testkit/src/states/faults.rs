//! How each fault in `docs/internals/faults.md` becomes visible.

use Symptom::{Message, Nothing, Refusal, State};

/// How a fault becomes visible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Symptom {
    /// The cluster is in the state of this name.
    State(&'static str),
    /// A command refuses with this code.
    Refusal(&'static str),
    /// This program reports it.
    Message(&'static str),
    /// It has no effect.
    Nothing,
}

/// A short description and the symptom of each fault, in the order of the page.
pub const FAULTS: [(&str, Symptom); 63] = [
    ("the active node fails", State("owner-lost")),
    ("the active node fails", State("owner-lost")),
    ("after an automatic failover", State("serves-alone")),
    (
        "the standby fails, with automatic failover",
        State("serves-alone"),
    ),
    ("the active node is isolated", State("waits-alone")),
    ("etcd is unreachable", State("agent-not-able")),
    ("`failover-agent` is killed", State("agent-dead")),
    (
        "manual failover to an outdated replica",
        Refusal("data-may-be-stale"),
    ),
    (
        "failback",
        Message("the journal of `failover-agent`, and `failover history`"),
    ),
    (
        "`failover-agent` hangs: the watchdog resets its node",
        State("serves-alone"),
    ),
    (
        "a container fails its health check on all nodes",
        State("held"),
    ),
    ("DRBD 9 has no quorum", State("quorum-lost")),
    (
        "the standby fails, with automatic failover",
        State("serves-alone"),
    ),
    ("the link fails, without `fencing`", State("link-lost")),
    ("after an automatic failover", State("serves-alone")),
    ("after an automatic failover", State("serves-alone")),
    ("Pacemaker fences a node", State("serves-alone")),
    ("the active node fails", State("owner-lost")),
    ("a node boots alone", State("cannot-tell")),
    ("the active node fails", State("owner-lost")),
    (
        "the link fails, then the active node, without `fencing`",
        Refusal("freshness-not-proved"),
    ),
    (
        "the standby fails, in manual mode with `fencing`",
        State("waits-alone"),
    ),
    ("only a stale replica remains", Refusal("data-may-be-stale")),
    ("the link fails, with `fencing`", State("writes-held")),
    (
        "a false attestation that the active node is off",
        State("false-attestation"),
    ),
    (
        "peer and fence device are unreachable",
        State("cannot-tell"),
    ),
    ("a lossy or one-way link", State("link-lost")),
    ("the active node hangs", State("owner-lost")),
    ("the active node's disk fails", State("disk-lost")),
    ("the standby's disk fails", State("standby-disk-lost")),
    ("disk and link fail", State("read-only")),
    ("a disk hangs", State("hangs")),
    ("split brain", State("split-brain")),
    ("a resync is interrupted", State("resync-interrupted")),
    (
        "a container ignores its shutdown",
        Message("the step `stop-container` of the command, and `failover history`"),
    ),
    ("a container is frozen", State("container-frozen")),
    ("a container does not stop", State("command-cut-short")),
    ("the store is full", State("full")),
    ("no space for a snapshot", State("full")),
    ("Btrfs is forced read-only", State("read-only")),
    ("the mount is busy", Refusal("mount-held")),
    ("a bridge is missing", Refusal("bridge-missing")),
    (
        "a container is missing, or its configuration is wrong",
        Refusal("container-missing"),
    ),
    ("clocks differ", Nothing),
    ("a command is killed", State("command-cut-short")),
    (
        "two commands at once",
        Message("the second command, with the process of the first"),
    ),
    ("the active node fails", State("owner-lost")),
    ("both nodes have lost power", State("nobody-serves")),
    (
        "the fence agent hangs",
        Message("`failover takeover`, with the fence agent's output"),
    ),
    ("`backup` is killed", Message("the next run of `backup`")),
    (
        "a backup is incomplete",
        Message("`backup`, by exit status 6; its unit fails, and `failover status` notes it"),
    ),
    ("a snapshot was changed", Message("`backup send`")),
    ("a backup cannot be read", State("backup-failed")),
    (
        "`/proc` is missing",
        Message("`backup prune` and `failover delete-snapshot`"),
    ),
    (
        "a symbolic link in the place of a file",
        Message("the command that would have written the file"),
    ),
    (
        "a damaged journal or ledger",
        Message("`failover status`, as degraded"),
    ),
    (
        "the fence agent fails",
        Message("`failover takeover`, with the fence agent's output"),
    ),
    ("DRBD's module is missing", State("module-missing")),
    (
        "the module is unloaded during a command",
        State("module-missing"),
    ),
    ("a container that writes while it is stopped", Nothing),
    ("too many failovers", State("held")),
    (
        "etcd rejects the login, or is full",
        State("agent-not-able"),
    ),
    (
        "the link fails at the end of a resync",
        Message("`failover-agent status` there, or `crm_mon -A`"),
    ),
];
