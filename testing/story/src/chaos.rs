//! Random faults, while an [engine](Engine) decides: whatever happens, nothing may be lost, no two nodes may serve at the
//! same time, and the service has to come back by itself when enough is alive.

mod schedule;

use std::collections::BTreeMap;
use std::fmt;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde::Serialize;
use testkit::{Effect, IncidentKind, NodeFault};

use crate::automatic::{self, AGENT};
use crate::engine::Engine;
use crate::play::{millis, retry};
use crate::result::Cause;
use crate::story::{Story, other};
use schedule::Event;
pub use schedule::{Fault, schedule, shortest};

/// What the clients saw of one fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Played {
    /// What is common to faults like it.
    pub kind: String,
    /// The longest time without an answer, of any service.
    pub away_ms: u64,
    /// The same without the time in which too little was alive for the service.
    pub away_with_enough_ms: u64,
}

/// All faults of a story.
#[derive(Clone, Debug, Serialize)]
pub struct Tally {
    /// What decided.
    pub engine: &'static str,
    /// From the first fault until the service was back after the last one.
    pub ms: u64,
    /// In the order in which they were played.
    pub all: Vec<Played>,
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut kinds: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
        for played in &self.all {
            let all = kinds.entry(&played.kind).or_default();
            all.push(played.away_with_enough_ms);
        }
        writeln!(f, "  without an answer while enough was alive, in ms")?;
        writeln!(
            f,
            "  {:<24} {:>6} {:>7} {:>7}",
            "", "times", "median", "most"
        )?;
        for (kind, all) in &mut kinds {
            all.sort_unstable();
            let (times, median, most) = (all.len(), all[all.len() / 2], all[all.len() - 1]);
            writeln!(f, "  {kind:<24} {times:>6} {median:>7} {most:>7}")?;
        }
        let seconds = |ms: fn(&Played) -> u64| self.all.iter().map(ms).sum::<u64>() / 1000;
        writeln!(
            f,
            "  {} faults in {} s, {} decides: {} s without an answer, {} s of them while enough was alive",
            self.all.len(),
            self.ms / 1000,
            self.engine,
            seconds(|played| played.away_ms),
            seconds(|played| played.away_with_enough_ms),
        )
    }
}

/// Plays the faults one after the other until `limit` is over, and notes how long the service was away.
pub(crate) fn run(
    story: &mut Story,
    engine: Engine,
    resource: &'static str,
    faults: &[Fault],
    limit: Option<Duration>,
) -> Result<()> {
    engine.begin(story, resource)?;
    let begun = Instant::now();
    let mut all = Vec::new();
    let mut owner = settle(story, engine, resource, true)?;
    let resources: Vec<_> = story.resources().iter().map(|(name, _)| *name).collect();
    for (at, fault) in faults.iter().enumerate() {
        story.stage.act(&fault.to_string());
        let marks = story.marks();
        let whole = !fault.early
            || resources
                .iter()
                .all(|r| engine.serving(story, r, true).is_ok());
        let owners = resources
            .iter()
            .map(|r| story.owner(r))
            .collect::<Result<Vec<_>>>()?;
        let named = fault.named(owner)?;
        let mut enough = whole
            && owners
                .iter()
                .all(|node| fault.leaves_enough(engine, &named, node));
        let since = Instant::now();
        begin(story, engine, resource, owner, &fault.what, &named)?;
        sleep(fault.lasts);
        if enough && fault.stays {
            let answers = story.await_writes(100);
            // On a slow machine the watchdog of a killed agent may come before the next agent feeds it. Then both nodes are off.
            let guarded = story.changes.watchdog && matches!(fault.what, Event::TakerKilled(_));
            if guarded && was_reset(story, other(owner)) {
                detail!("lab    * the watchdog has reset {}", other(owner));
                enough = false;
            } else {
                answers.with_context(|| format!("{fault}: enough is alive for the service"))?;
            }
        }
        // With a quorum the old owner lets go in its own time. Every other engine has to silence it first. A node that
        // hangs is silent, and its watchdog in software hangs with it.
        for (resource, owner) in resources.iter().zip(owners) {
            let hang = Effect::Node(owner, NodeFault::Hang);
            let hangs = story.changes.watchdog && named.iter().any(|it| it.effect == hang);
            if engine != Engine::Quorum && !hangs && story.answered_last(resource)? != owner {
                unless_off(story, owner, |story| story.count_silenced(owner, resource))?;
            }
        }
        end(story, owner, &fault.what)?;
        let excused = if enough { 0 } else { millis(since.elapsed()) };
        let last = limit.is_some_and(|limit| begun.elapsed() > limit);
        let whole = last || faults.get(at + 1).is_none_or(|next| !next.early);
        owner = settle(story, engine, resource, whole).with_context(|| format!("after {fault}"))?;
        let gaps = story.note_gaps(&marks, Cause::Fault, &resources);
        let away_ms = gaps.into_iter().max().unwrap_or_default();
        detail!("client | at most {away_ms} ms without an answer");
        all.push(Played {
            kind: fault.what.title(),
            away_ms,
            away_with_enough_ms: away_ms.saturating_sub(excused),
        });
        if last {
            break;
        }
    }
    story.faults = Some(Tally {
        engine: engine.name(),
        ms: millis(begun.elapsed()),
        all,
    });

    story
        .stage
        .act("all faults are repaired: switchover, to verify both replicas");
    story.read_stores()?;
    resources.into_iter().try_for_each(|resource| {
        let owner = story.owner(resource)?;
        engine.switch(story, resource, owner, other(owner))?;
        story.served_by(resource, other(owner))
    })
}

/// Waits until all stores are served, and returns the node of `first`. With `whole`, also waits
/// for the standbys, and moves a second store to the opposite node.
fn settle(
    story: &mut Story,
    engine: Engine,
    first: &'static str,
    whole: bool,
) -> Result<&'static str> {
    let owner = engine.served(story, first, whole)?;
    for (second, _) in story.resources() {
        if second != first && engine.served(story, second, whole)? == owner && whole {
            engine.switch(story, second, owner, other(owner))?;
            engine.served(story, second, true)?;
        }
    }
    Ok(owner)
}

fn begin(
    story: &mut Story,
    engine: Engine,
    resource: &str,
    owner: &str,
    what: &Event,
    named: &[testkit::Fault],
) -> Result<()> {
    match what {
        Event::Incident(_) => named.iter().try_for_each(|fault| {
            if let Effect::Node(
                node,
                NodeFault::Killed { program } | NodeFault::Stopped { program },
            ) = &fault.effect
            {
                await_program(story, node, program)?;
            }
            story.stage.inject(fault)?;
            // The container's next write must block before its server is killed.
            if fault.of_node() == Some(&NodeFault::FrozenStore) {
                sleep(Duration::from_secs(1));
            }
            Ok(())
        }),
        Event::TakerKilled(point) => {
            let taker = other(owner);
            let ended = |story: &Story| {
                retry(|| {
                    let runs = automatic::runs(story, taker, AGENT)?;
                    ensure!(!runs, "{AGENT} goes on on {taker}");
                    Ok(())
                })
            };
            await_program(story, taker, AGENT)?;
            automatic::signal(story, taker, AGENT, "TERM")?;
            ended(story)?;
            story.stage.begin_agent(taker, &["--die-at", point])?;
            retry(|| engine.serving(story, resource, true))?;
            story.kill(owner)?;
            // Its watchdog may come before the next agent.
            unless_off(story, taker, |story| {
                ended(story)?;
                story.stage.begin_agent(taker, &[])
            })
        }
        Event::Switch => engine.switch(story, resource, owner, other(owner)),
    }
}

/// Waits for a program that may only be about to start.
fn await_program(story: &Story, node: &str, program: &str) -> Result<()> {
    retry(|| {
        let runs = automatic::runs(story, node, program)?;
        ensure!(runs, "{program} does not run on {node}");
        Ok(())
    })
}

/// Ends a fault, except for nodes that are off: these boot later, with everything that runs there.
fn end(story: &mut Story, owner: &str, what: &Event) -> Result<()> {
    // A disk that has failed or hung is attached again by a reboot.
    if matches!(
        what.kind(),
        Some(IncidentKind::FailedDisk | IncidentKind::HungDisk)
    ) {
        story.kill(owner)?;
    }
    story.stage.repair()
}

/// Does something to a node that the other one may switch off at any time.
fn unless_off(
    story: &mut Story,
    node: &str,
    act: impl FnOnce(&mut Story) -> Result<()>,
) -> Result<()> {
    match act(story) {
        Err(_) if !story.stage.nodes.node(node).is_running() => Ok(()),
        result => result,
    }
}

/// Whether the node's last boot was ended by its watchdog.
fn was_reset(story: &Story, node: &str) -> bool {
    let console = story.stage.nodes.node(node).console_tail(1000);
    let last_boot = console.iter().rev();
    last_boot
        .take_while(|line| !line.contains("as init process"))
        .any(|line| line.contains("softdog: Initiating system reboot"))
}
