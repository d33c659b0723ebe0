//! The one generator of random faults, for random operations and `./demo --chaos`.

use std::fmt;

use fastrand::Rng;

use super::Link;

/// What a cluster has that can fail.
#[derive(Clone, Copy, Debug)]
pub struct Targets<'a> {
    /// The nodes that can crash, hang or be isolated.
    pub nodes: &'a [&'static str],
    /// The links that can fail.
    pub links: &'a [Link],
    /// The faults of the programs that decide about a failover, such as `killed node1 etcd`.
    pub processes: &'a [String],
    /// The process name of a server in the active node's container.
    pub server: &'a str,
    /// The kinds of incident to draw from.
    pub kinds: &'a [IncidentKind],
}

/// What happens in an [`Incident`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "`Incident::draw` has the faults of each")]
pub enum IncidentKind {
    Crash,
    PowerCut,
    Hang,
    Isolation,
    OneCutLink,
    TwoCutLinks,
    BadLink,
    WrongClock,
    Process,
    KilledHelper,
    FailedDisk,
    FullStore,
    HungDisk,
    ReadOnlyStore,
    ReadOnlyState,
    HungState,
    NoCarrier,
    HungServer,
    UnkillableContainer,
    CrashDuringVerify,
    CrashWithFullState,
    CrashWithSlowWitness,
}

impl IncidentKind {
    /// The failures of a whole node or link. A kind that is listed twice is drawn twice as often.
    pub const OUTAGES: [Self; 6] = [
        Self::Crash,
        Self::Crash,
        Self::Hang,
        Self::Isolation,
        Self::OneCutLink,
        Self::TwoCutLinks,
    ];

    /// The failures that leave the active node running but unable to serve, or that hinder a failover.
    pub const PARTIAL: [Self; 10] = [
        Self::HungDisk,
        Self::ReadOnlyStore,
        Self::ReadOnlyState,
        Self::HungState,
        Self::NoCarrier,
        Self::HungServer,
        Self::UnkillableContainer,
        Self::CrashDuringVerify,
        Self::CrashWithFullState,
        Self::CrashWithSlowWitness,
    ];
}

/// One or two faults that happen together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incident {
    /// What happens.
    pub kind: IncidentKind,
    /// What incidents of this kind have in common, for tables.
    pub title: String,
    /// The texts of its faults, separated by `; `. `$A` stands for the active node, and `$B` for the standby.
    faults: String,
}

impl Incident {
    /// Draws an incident. The same state of `rng` and the same targets give the same one.
    pub fn draw(rng: &mut Rng, targets: &Targets<'_>) -> Self {
        use IncidentKind as K;
        let kind = targets.kinds[rng.usize(..targets.kinds.len())];
        let (node, seed) = (targets.nodes[rng.usize(..targets.nodes.len())], rng.u32(..));
        let mut links = targets.links.to_vec();
        rng.shuffle(&mut links);
        let cut = |count| {
            let cuts = links
                .iter()
                .take(count)
                .map(|link| format!("cut-link {link}"));
            Vec::from_iter(cuts).join("; ")
        };
        let server = targets.server;
        let process_title;
        let (title, faults): (&str, String) = match kind {
            K::Crash => ("node lost", format!("crash {node}")),
            K::PowerCut => ("power cut", format!("power-cut {node} {seed}")),
            K::Hang => ("node hangs", format!("hang {node}")),
            K::Isolation => ("node cut off", format!("isolation {node}")),
            K::OneCutLink => ("one link cut", cut(1)),
            K::TwoCutLinks => ("two links cut", cut(2)),
            K::BadLink => ("bad wire", format!("bad-link {} {seed}", links[0])),
            K::WrongClock => (
                "clock",
                format!("wrong-clock {node} {}", rng.i32(-86_400..86_400)),
            ),
            K::Process => {
                let fault = &targets.processes[rng.usize(..targets.processes.len())];
                let program = fault.rsplit(' ').next().unwrap_or_default();
                process_title = if fault.starts_with("killed") {
                    format!("kill -9 {program}")
                } else {
                    format!("{program} hangs")
                };
                (&process_title, fault.clone())
            }
            K::KilledHelper => (
                "kill -9 drbd-helper",
                format!("killed-helper $A {}; cut-link repl $A $B", rng.u8(..100)),
            ),
            // The standby's disk is spared: if that node is lost as well, DRBD 8.4 may forget a flush, for which the
            // active node's file system would wait until a reboot.
            K::FailedDisk if rng.bool() => ("disk fails", "failed-disk $A 0".into()),
            K::FailedDisk => ("disk fails", "unwritable-disk $A 0".into()),
            K::FullStore => ("store full", "full-store $A".into()),
            K::HungDisk => ("disk hangs", "hung-disk $A 0".into()),
            K::ReadOnlyStore => ("store read-only", "read-only-store $A".into()),
            K::ReadOnlyState => ("state dir read-only", "read-only-state $A".into()),
            K::HungState => ("state dir hangs", "hung-state $A".into()),
            K::NoCarrier => ("no carrier", "no-carrier $A".into()),
            K::HungServer => ("server hangs", format!("stopped $A {server}")),
            K::UnkillableContainer => (
                "unkillable container",
                format!("frozen-store $A; killed $A {server}"),
            ),
            K::CrashDuringVerify => ("crash during verify", "running-verify $A; crash $A".into()),
            K::CrashWithFullState => ("crash, peer's /var full", "full-state $B; crash $A".into()),
            K::CrashWithSlowWitness => {
                let to_witness = |link: &&Link| link.ends[0] == "node1" && link.ends[1] != "node2";
                let slow = links
                    .iter()
                    .filter(to_witness)
                    .map(|Link { wire, ends }| format!("slow-link {wire} $B {} 150; ", ends[1]));
                ("crash, slow witness", String::from_iter(slow) + "crash $A")
            }
        };
        let title = title.to_owned();
        Incident {
            kind,
            title,
            faults,
        }
    }

    /// The texts of its faults, in the order of their injection.
    pub fn faults(&self, active: &str, standby: &str) -> Vec<String> {
        let text = self.faults.replace("$A", active).replace("$B", standby);
        text.split("; ").map(str::to_owned).collect()
    }
}

impl fmt::Display for Incident {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.faults("ACTIVE", "STANDBY").join("; "))
    }
}
