//! The paths that the rustdoc of the released `ha-failover` shows. Many are re-exported from `ha-core` and `ha-node`, which
//! `cargo semver-checks` cannot follow.

mod root {
    use ha_failover::{
        Action, Attestation, Code, Error, ErrorKind, EvidenceNeed, ExitStatus, Failure,
        FailureKind, FenceEvidence, Fencer, Finding, GroupRequest, GrowOptions, Irreversible,
        Maintenance, NewContainer, Node, Outcome, Plan, Power, Refusal, Remedy, Request, Result,
        Severity, SpaceReport, Step, Takeover, Undo, WhatIf, plan,
    };
}

mod agent {
    use ha_failover::agent::{
        AgentState, Client, ClientError, FailoverTimes, Health, ResourceStatus, arm, disarm,
        resume, status,
    };
}

mod exit {
    use ha_failover::exit::{
        CANNOT_TELL, DEGRADED, DONE, ERROR, INCOMPLETE, NOBODY_SERVES, REFUSED, SPLIT_BRAIN,
        UNDONE, UNKNOWN, USAGE,
    };
}

mod facts {
    use ha_failover::facts::{
        BackingDisk, BackingFacts, Before, Conf, ConfPeer, ConfProblem, ConfQuorum, ConfVolume,
        ContainerFacts, ContainerState, Disk, DiskMismatch, Drbd, Drift, Facts, Link, Module,
        MountFacts, OpenOperation, PeerFacts, PeerVolume, Protocol, QuorumFacts, Replication, Role,
        SnapshotFacts, StepOutcome, StoreMount, Unseen, UnseenKind, VolumeFacts, WholeDisk,
    };
}

mod journal {
    use ha_failover::journal::{
        Entry, HistoryEntry, Journal, Line, PastStep, Record, Records, history,
    };
}

mod operate {
    use ha_failover::operate::{
        CancelHandle, Cluster, Eligibility, EndOutcome, EndRecord, Event, EventBody, EventKind,
        EventRecord, FailedStep, GroupOptions, GroupRecord, GroupReport, Guard, HELPER, Observer,
        PlanRecord, Report, SCHEMA, StepOutcome, StepRecord, StepResult, SwitchPlan, SwitchRecord,
        boot, create_container, group, maintenance, power, run, serve_peer, shutdown, switch,
        switch_from, takeover_all, try_in_child, wait_sync, why,
    };
}

mod operate_dry_run {
    use ha_failover::operate::dry_run::{
        Planned, Skipped, boot, create_container, group, run, shutdown, switch, switch_from,
        takeover_all,
    };
}

mod operate_integrity {
    use ha_failover::operate::integrity::{
        Affected, AffectedFile, CheckKind, CheckOptions, CheckPlan, CheckResult, CheckSummary,
        Integrity, cancel, is_due, last, overwrite_peers, plan,
    };
}

mod peer {
    use ha_failover::peer::{COMMAND, Line, Peer, Ssh};
}

mod placement {
    use ha_failover::placement::{
        Address, Automatic, ClientNetwork, ContainerBuilder, ContainerSpec, DEFAULT_PATH,
        Deadlines, EngineKind, EngineLost, Failback, Fence, FenceDevice, Heartbeat, HookCommand,
        Hooks, HttpUrl, Kind, Local, MacAddress, Node, Placement, PlacementBuilder, Ready,
        Resource, ResourceBuilder, StartFailed, Timing, Watchdog,
    };
}

mod runtime {
    use ha_failover::runtime::{dir, relocate, resolve};
}

#[cfg(feature = "tools")]
mod sim {
    use ha_failover::sim::{Model, SimFencer, SimWorld, Simulator};
}

mod status {
    use ha_failover::status::{
        Check, CheckKind, CheckResult, Failover, FailoverKind, NodeState, Overview, Problem,
        ProblemKind, Space, Status, StatusRecord, Verdict, VerdictKind, View, Working, status,
        survey,
    };
}

mod watch {
    use ha_failover::watch::{
        Counters, Durations, Job, JobKind, Operation, Operations, Resync, Snapshot, Store, Update,
        WatchOptions, watch,
    };
}
