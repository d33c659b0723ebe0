//! The node that serves is lost again and again, while an [engine](Engine) decides: what each part of the takeovers takes.

use std::fmt;
use std::fs::{self, File};
use std::os::fd::AsFd;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use serde::Serialize;
use uml_lab::{EntryKind, Lab};

pub use crate::automatic::await_etcd_leader;
use crate::engine::{Engine, Timeouts};
pub use crate::load::flood;
use crate::load::{self, DISCONNECTED, FalseAlarms};
use crate::pacemaker::{self, MEMBER_LOST};
use crate::play::{PATIENCE, millis};
use crate::result::Cause;
use crate::stage::SERVICES;
use crate::story::{CLIENT, Story, other};

/// Said by a kernel and by the lab at one moment: the clock of a kernel begins some time after its process.
const NOW: &str = "story: now";
const MOUNTED: &str = "story: the store is mounted";

/// Noted by the lab when the active node fails.
const FAILS: &str = "story: the active node fails";

/// A cluster that has not answered by then counts as not recovering.
const LONGEST_DOWNTIME: Duration = Duration::from_secs(90);

/// How the active node fails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Failure {
    /// It loses power, and its fence device confirms that.
    #[default]
    PowerLoss,
    /// Its kernel stands still.
    Hang,
    /// It loses power together with its fence device.
    PowerLossWithFenceDevice,
}

impl Failure {
    fn inject(self, story: &mut Story, node: &str) -> Result<()> {
        let inject = |story: &mut Story, name: &str| {
            let fault = format!("{name} {node}").parse();
            story.stage.inject(&fault.map_err(anyhow::Error::msg)?)
        };
        if self == Failure::PowerLossWithFenceDevice {
            inject(story, "silent-fence-device")?;
        }
        story.stage.nodes.lab.note(FAILS);
        match self {
            Failure::Hang => inject(story, "hang"),
            _ => story.kill(node),
        }
    }
}

/// What accompanies the node failures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::Args)]
pub struct Conditions {
    /// With `--losses`: how the active node fails.
    #[arg(
        long,
        value_name = "HOW",
        default_value = "power-loss",
        requires = "losses"
    )]
    pub failure: Failure,
    /// With `--losses` and etcd: its leader is on the node that fails, instead of on the third.
    #[arg(long, requires = "losses")]
    pub lose_etcd_leader: bool,
    /// With `--losses`: the operation journals are full, and the store has this many containers.
    #[arg(long, value_name = "CONTAINERS", requires = "losses", value_parser = clap::value_parser!(u8).range(1..=100))]
    pub aged: Option<u8>,
    /// With `--losses`, which may be 0: finally load CPUs, disk and the replication link for this long, and count false alarms.
    #[arg(long, value_name = "SECONDS", requires = "losses", value_parser = clap::value_parser!(u64).range(1..))]
    pub load: Option<u64>,
}

/// When something was seen after the loss of a node, in milliseconds; `None` if it was not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Loss {
    /// The other node had noticed it: Corosync where Pacemaker decides, otherwise DRBD.
    pub noticed: Option<u64>,
    /// It had turned to the power switch for the first time.
    pub decided: Option<u64>,
    /// And for the last time before it was Primary.
    pub fenced: Option<u64>,
    /// It was Primary.
    pub promoted: Option<u64>,
    /// It had mounted the store.
    pub mounted: Option<u64>,
    /// The client had an answer again; counted from the last one before.
    pub answered: Option<u64>,
}

impl Loss {
    /// Reads what the other node has done, and its kernel has said, so many milliseconds after the loss.
    fn of<'a>(engine: Engine, seen: impl Iterator<Item = (u64, EntryKind, &'a str)>) -> Self {
        let notices = if engine.is_pacemaker() {
            MEMBER_LOST
        } else {
            DISCONNECTED
        };
        let mut loss = Loss::default();
        for (ms, kind, text) in seen {
            let first = if text.contains(notices) {
                &mut loss.noticed
            } else if kind == EntryKind::PowerSwitch && loss.promoted.is_none() {
                loss.fenced = Some(ms);
                &mut loss.decided
            } else if text.contains("role( Secondary -> Primary") {
                &mut loss.promoted
            } else if text.contains(MOUNTED) {
                &mut loss.mounted
            } else {
                continue;
            };
            first.get_or_insert(ms);
        }
        loss
    }
}

/// What the lab has seen of `taker`, with the milliseconds since its peer failed.
fn seen_since_loss(lab: &Lab, taker: &str) -> Result<Vec<(u64, EntryKind, String)>> {
    let entries = lab.timeline().entries;
    let last = |console, text| {
        let found = entries
            .iter()
            .rfind(|e| e.console == console && e.text.ends_with(text));
        found
            .map(|e| e.at)
            .with_context(|| format!("the lab has not seen `{text}`"))
    };
    let behind = last(false, NOW)?.saturating_sub(last(true, NOW)?);
    let failed = last(false, FAILS)?;
    let seen = entries
        .into_iter()
        .filter(|e| e.who == taker)
        .filter_map(|e| {
            let at = if e.console { e.at + behind } else { e.at };
            Some((millis(at.checked_sub(failed)?), e.kind, e.text))
        });
    let mut seen: Vec<_> = seen.collect();
    seen.sort_by_key(|(ms, ..)| *ms);
    Ok(seen)
}

/// In a node: waits until the store is mounted, and says so in the kernel's log. Btrfs only says when it begins.
pub fn tell_mount() -> Result<()> {
    const TABLE: &str = "/proc/self/mounts";
    let changes = File::open(TABLE).context(TABLE)?;
    while !fs::read_to_string(TABLE)?.contains(SERVICES[0].mount) {
        poll(
            &mut [PollFd::new(changes.as_fd(), PollFlags::POLLPRI)],
            PollTimeout::NONE,
        )?;
    }
    fs::write("/dev/kmsg", format!("{MOUNTED}\n")).context("/dev/kmsg")
}

/// All losses of a story.
#[derive(Clone, Debug, Serialize)]
pub struct Losses {
    /// What decided.
    pub engine: &'static str,
    /// In the order in which they were played.
    pub all: Vec<Loss>,
    /// The result of `--load`.
    pub false_alarms: Option<FalseAlarms>,
}

impl fmt::Display for Losses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "\n  {} failovers with {}; ms since the node failure\n  {:<34} {:>7} {:>7} {:>7}",
            self.all.len(),
            self.engine,
            "",
            "least",
            "median",
            "most"
        )?;
        type Part = fn(&Loss) -> Option<u64>;
        let parts: [(&str, Part); 5] = [
            ("it was noticed", |loss| loss.noticed),
            ("the power switch was asked", |loss| loss.decided),
            ("the other node is Primary", |loss| loss.promoted),
            ("it has mounted the store", |loss| loss.mounted),
            ("time without an answer", |loss| loss.answered),
        ];
        for (what, part) in parts {
            let mut all: Vec<u64> = self.all.iter().filter_map(part).collect();
            all.sort_unstable();
            let (Some(least), Some(most)) = (all.first(), all.last()) else {
                writeln!(f, "  {what:<34} never")?;
                continue;
            };
            let median = all[all.len() / 2];
            writeln!(f, "  {what:<34} {least:>7} {median:>7} {most:>7}")?;
        }
        if let Some(FalseAlarms {
            seconds,
            count,
            longest_pause_ms,
            ..
        }) = self.false_alarms
        {
            writeln!(
                f,
                "  {count} false alarms in {seconds} s of load; longest pause {longest_pause_ms} ms"
            )?;
        }
        Ok(())
    }
}

fn place_etcd_leader(
    story: &mut Story,
    active: &str,
    round: usize,
    conditions: Conditions,
) -> Result<()> {
    let mut await_leader = |arguments: &[&str]| {
        let arguments = [&["in-node", "etcd-leader"], arguments].concat();
        story.stage.run(CLIENT, "story", &arguments)
    };
    if conditions.lose_etcd_leader {
        return await_leader(&[active]);
    }
    if !matches!(story.changes.timeouts, Timeouts::Default | Timeouts::Fast) {
        return await_leader(&[CLIENT]);
    }
    // The agents have to move it away.
    if round == 1 {
        await_leader(&[active])?;
    }
    await_leader(&[CLIENT, "--only-wait"])
}

/// Moves the service, then loses the node that serves, so many times each. It returns each time, and has all data again before the next loss.
pub(crate) fn run(
    story: &mut Story,
    engine: Engine,
    resource: &'static str,
    moves: usize,
    times: usize,
    conditions: Conditions,
) -> Result<()> {
    engine.begin(story, resource)?;
    for round in 1..=moves {
        let from = engine.served(story, resource, true)?;
        story.stage.act(&format!("switchover {round} of {moves}"));
        let marks = story.marks();
        engine.switch(story, resource, from, other(from))?;
        story.served_by(resource, other(from))?;
        story.note_gaps(&marks, Cause::Planned, &[resource]);
    }
    let mut all = Vec::new();
    for round in 1..=times {
        let first = engine.served(story, resource, true)?;
        let second = other(first);
        story.stage.act(&format!(
            "failover {round} of {times}: {first} fails during writes"
        ));
        let tell = story
            .stage
            .nodes
            .command("story", &["in-node", "tell-mount"]);
        let tells = story.stage.nodes.node(second).spawn(tell)?;
        if engine.is_pacemaker() {
            pacemaker::await_rest(story, first)?;
        }
        if engine == Engine::Etcd {
            place_etcd_leader(story, first, round, conditions)?;
        }
        let nodes = &story.stage.nodes;
        if conditions.aged.is_some() {
            nodes.run_script(second, include_str!("../stage/fill-journal.sh"))?;
        }
        nodes.run_script(second, &format!("echo {NOW} >/dev/kmsg"))?;
        nodes.lab.note(NOW);
        // At any moment between two of DRBD's pings.
        let ping_ms = if matches!(
            story.changes.timeouts,
            Timeouts::Manual | Timeouts::Heartbeat | Timeouts::Default
        ) {
            3000
        } else {
            1000
        };
        std::thread::sleep(Duration::from_millis(1000 + fastrand::u64(..ping_ms)));
        let marks = story.marks();
        conditions.failure.inject(story, first)?;
        let has_recovered = story.await_answers_of(second, resource, LONGEST_DOWNTIME);
        // An operator resets a node that still hangs.
        if story.stage.nodes.node(first).is_hung() {
            story.kill(first)?;
        }
        if let Err(error) = has_recovered {
            ensure!(engine.needs_replaced(), error);
            all.push(Loss::default());
            story.stage.repair()?;
            break;
        }
        story.served_by(resource, second)?;
        tells.wait(PATIENCE)?;
        let seen = seen_since_loss(&story.stage.nodes.lab, second)?;
        story.stage.repair()?;
        let gaps = story.note_gaps(&marks, Cause::NodeLoss, &[resource]);
        let loss = Loss {
            answered: gaps.first().copied(),
            ..Loss::of(
                engine,
                seen.iter()
                    .map(|(ms, kind, text)| (*ms, *kind, text.as_str())),
            )
        };
        detail!(
            "lab    * {}",
            serde_json::to_string(&loss).context("as JSON")?
        );
        all.push(loss);
    }
    engine.served(story, resource, true)?;
    let false_alarms = conditions
        .load
        .map(|seconds| load::run(story, engine, resource, seconds));
    story.losses = Some(Losses {
        false_alarms: false_alarms.transpose()?,
        engine: engine.name(),
        all,
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loss_is_timed_from_the_drbd_log_for_etcd_and_corosync_for_pacemaker() {
        let seen = [
            (
                1500,
                EntryKind::Other,
                "drbd r0: peer( Primary -> Unknown ) conn( Connected -> NetworkFailure )",
            ),
            (
                2200,
                EntryKind::Other,
                "[TOTEM ] A new membership (2.e) was formed. Members left: 1",
            ),
            (2300, EntryKind::PowerSwitch, "status node1"),
            (2400, EntryKind::PowerSwitch, "off node1"),
            (
                2600,
                EntryKind::Other,
                "block drbd0: role( Secondary -> Primary )",
            ),
            (2700, EntryKind::PowerSwitch, "status node1"),
            (2900, EntryKind::Other, MOUNTED),
        ];
        for (engine, noticed) in [(Engine::Etcd, 1500), (Engine::PacemakerUsual, 2200)] {
            let loss = Loss::of(engine, seen.into_iter());
            assert_eq!(
                [
                    loss.noticed,
                    loss.decided,
                    loss.fenced,
                    loss.promoted,
                    loss.mounted
                ],
                [noticed, 2300, 2400, 2600, 2900].map(Some)
            );
        }
    }

    #[test]
    fn loss_summary_prints_never_for_phases_that_were_not_observed() {
        let seen = |noticed, answered| Loss {
            noticed: Some(noticed),
            answered: Some(answered),
            ..Loss::default()
        };
        let losses = Losses {
            engine: "etcd",
            false_alarms: None,
            all: vec![seen(30, 900), seen(10, 700), seen(20, 800)],
        };
        let text = losses.to_string();
        let line = |what: &str| {
            let line = text.lines().find(|line| line.contains(what));
            line.map(|line| line.split_whitespace().rev().take(3).collect::<Vec<_>>())
        };
        assert_eq!(line("noticed"), Some(vec!["30", "20", "10"]), "{text}");
        assert_eq!(line("answer"), Some(vec!["900", "800", "700"]), "{text}");
        assert!(text.contains("mounted the store           never"), "{text}");
    }
}
