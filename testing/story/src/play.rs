//! Runs programs in nodes, shows their output at once, and measures their time.

use std::fmt::Write as _;
use std::io::{BufRead, BufReader, Read};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use testkit::{Effect, Fault, NodeFault};
use uml_lab::Child;

/// How long one program may take before the demo fails; long, because a slow machine is not an
/// error.
pub const PATIENCE: Duration = Duration::from_secs(180);

/// What the lab does first.
pub(crate) const BOOT_ALL: &str = "boot all nodes";

/// An event for the timeline.
#[derive(Clone, Debug, Serialize)]
pub struct Step {
    /// Milliseconds since the story began.
    pub at_ms: u64,
    /// Its duration.
    pub ms: u64,
    /// Where: a node, or `lab`.
    pub place: String,
    /// What.
    pub what: String,
    /// The stable name of a step of a plan.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// The change of a node's power that this step made.
    #[serde(skip)]
    pub power: Option<Power>,
}

/// The new power state of the named node.
#[derive(Clone, Debug)]
pub enum Power {
    /// It crashed or lost power.
    Off(String),
    /// It booted.
    On(String),
}

/// The nodes, and the clock of the story.
#[derive(Debug)]
pub struct Stage {
    /// The nodes and their wires.
    pub nodes: testkit::Cluster,
    begin: Instant,
    steps: Vec<Step>,
    acts: Mutex<Vec<(u64, String)>>,
}

/// A program that runs in a node.
#[derive(Debug)]
pub struct Running {
    child: Child,
    heard: Arc<Mutex<Captured>>,
    readers: Vec<JoinHandle<()>>,
    place: String,
    what: String,
    begin: Instant,
}

/// The output of a program: text, or events if it prints these.
#[derive(Debug, Default)]
struct Captured {
    text: String,
    events: Vec<(Instant, Event)>,
}

/// A line of `failover --json`. Events that the demo does not need are skipped.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "event")]
enum Event {
    Plan {
        text: String,
    },
    Switch {
        text: String,
    },
    Evidence {
        text: String,
    },
    Begin {
        step: String,
    },
    Step {
        step: String,
        text: String,
        ms: u64,
        outcome: String,
        #[serde(default)]
        undo: bool,
        note: Option<String>,
        /// The node, if another one reports it.
        on: Option<String>,
    },
    Refused {
        findings: Vec<Value>,
    },
    Error {
        message: String,
        remedy: Option<String>,
    },
    End {
        outcome: String,
        ms: u64,
        gap_ms: Option<u64>,
    },
    #[serde(other)]
    Other,
}

/// Marks the error of a command that was refused and changed nothing.
#[derive(Debug)]
struct Refused;

impl std::fmt::Display for Refused {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("refused")
    }
}

impl Stage {
    /// Takes over the nodes, which began to boot at `begin`.
    pub fn new(nodes: testkit::Cluster, begin: Instant) -> Result<Self> {
        for tool in ["failover", "doctor"].map(|name| nodes.program(name)) {
            if !tool.exists() {
                bail!(
                    "{} is not there; build it with: cargo build -p tools",
                    tool.display()
                );
            }
        }
        let mut stage = Self {
            nodes,
            begin,
            steps: Vec::new(),
            acts: Mutex::default(),
        };
        stage.note("lab", BOOT_ALL, None, begin, begin.elapsed());
        Ok(stage)
    }

    /// Announces the next act.
    pub fn act(&self, title: &str) {
        crate::transcript::phase(self.begin.elapsed().as_secs_f64(), title);
        let mut acts = self.acts.lock().unwrap_or_else(PoisonError::into_inner);
        acts.push((self.at(Instant::now()), title.to_owned()));
    }

    /// The acts so far: when each began, in milliseconds since the story began, and its title.
    #[must_use]
    pub fn acts(&self) -> Vec<(u64, String)> {
        let acts = self.acts.lock().unwrap_or_else(PoisonError::into_inner);
        acts.clone()
    }

    /// A time in milliseconds since the story began.
    #[must_use]
    pub fn at(&self, when: Instant) -> u64 {
        millis(when.saturating_duration_since(self.begin))
    }

    /// Runs an operation on the lab itself, and records it.
    pub fn lab_does<T>(
        &mut self,
        what: &str,
        act: impl FnOnce(&testkit::Cluster) -> uml_lab::Result<T>,
    ) -> Result<()> {
        let start = Instant::now();
        detail!("lab    * {what}");
        let result = act(&self.nodes).with_context(|| what.to_owned());
        self.note("lab", what, None, start, start.elapsed());
        result.map(drop)
    }

    /// [`Self::lab_does`] for an operation that powers a node off or on.
    pub fn lab_powers(
        &mut self,
        power: Power,
        act: impl FnOnce(&testkit::Cluster) -> uml_lab::Result<()>,
    ) -> Result<()> {
        let what = match &power {
            Power::Off(node) => format!("{node} loses power"),
            Power::On(node) => format!("{node} is switched on"),
        };
        let result = self.lab_does(&what, act);
        if let Some(step) = self.steps.last_mut() {
            step.power = Some(power);
        }
        result
    }

    /// Injects a named fault, and records it.
    pub fn inject(&mut self, fault: &Fault) -> Result<()> {
        let result = self.lab_does(&fault.to_string(), |nodes| nodes.inject(fault));
        if let (Effect::Node(node, NodeFault::Crash | NodeFault::PowerCut { .. }), Some(step)) =
            (&fault.effect, self.steps.last_mut())
        {
            step.power = Some(Power::Off((*node).into()));
        }
        result
    }

    /// Ends all named faults. A node that is off stays off.
    pub fn repair(&mut self) -> Result<()> {
        self.lab_does("repair the faults", testkit::Cluster::repair_all)
    }

    /// Cuts the replication network between all nodes.
    pub fn cut_replication(&mut self) -> Result<()> {
        self.lab_does("cut the replication wire", |nodes| {
            nodes.lab.wire("repl").cut_all();
            Ok(())
        })
    }

    /// Repairs the replication network.
    pub fn heal_replication(&mut self) -> Result<()> {
        self.lab_does("heal the replication wire", |nodes| {
            nodes.lab.wire("repl").heal_all();
            Ok(())
        })
    }

    /// Runs a shell script in a node, which must succeed, and records it as `what`.
    pub fn shell(&mut self, node: &str, what: &str, script: &str) -> Result<()> {
        self.lab_does(&format!("{what} on {node}"), |nodes| {
            nodes.run_script(node, script)
        })
    }

    /// Starts `failover` in a node.
    pub fn begin_failover(&self, node: &str, arguments: &[&str]) -> Result<Running> {
        self.begin(node, "failover", &[&["--json"], arguments].concat())
    }

    /// Runs `failover` in a node, and expects the exit status `exit`.
    pub fn failover(&mut self, node: &str, arguments: &[&str], exit: i32) -> Result<String> {
        let running = self.begin_failover(node, arguments)?;
        self.finish(running, exit)
    }

    /// Runs `failover` in a node, and again as long as it is refused: a refusal changes nothing, and may be due to the
    /// fault before.
    pub fn failover_until_accepted(&mut self, node: &str, arguments: &[&str]) -> Result<()> {
        retry(|| {
            let running = self.begin_failover(node, arguments)?;
            match self.finish(running, 0) {
                Err(error) if error.is::<Refused>() => Err(error),
                ended => Ok(ended.map(drop)),
            }
        })?
    }

    /// Runs `failover` in several nodes at once, which must all succeed.
    pub fn side_by_side<'a>(
        &mut self,
        nodes: impl Iterator<Item = &'a str>,
        arguments: &[&str],
    ) -> Result<()> {
        let running: Vec<_> = nodes
            .map(|node| self.begin_failover(node, arguments))
            .collect();
        for running in running {
            self.finish(running?, 0)?;
        }
        Ok(())
    }

    /// Starts `failover-agent` in a node, as its unit does. It runs until the node is lost.
    pub fn begin_agent(&self, node: &str, arguments: &[&str]) -> Result<()> {
        self.begin(node, "failover-agent", arguments).map(drop)
    }

    /// Runs a program in a node, as [`Self::begin`] starts it. It must succeed.
    pub fn run(&mut self, node: &str, program: &str, arguments: &[&str]) -> Result<()> {
        let running = self.begin(node, program, arguments)?;
        self.finish(running, 0).map(drop)
    }

    /// Waits for a program, expects `exit`, and records the steps; returns its output.
    pub fn finish(&mut self, running: Running, exit: i32) -> Result<String> {
        let Running {
            child,
            heard,
            readers,
            place,
            what,
            begin,
        } = running;
        let output = child
            .wait(PATIENCE)
            .with_context(|| format!("{place}: {what}"))?;
        for reader in readers {
            // A reader that panicked has no more output.
            let _ = reader.join();
        }
        let Captured { text, events } = std::mem::take(&mut *lock(&heard));
        self.note(&place, &what, None, begin, begin.elapsed());
        let refused = events
            .iter()
            .any(|(_, event)| matches!(event, Event::End { outcome, .. } if outcome == "refused"));
        for (when, event) in events {
            if let Event::Step {
                step,
                text,
                ms,
                undo,
                on,
                ..
            } = event
            {
                let took = Duration::from_millis(ms);
                let what = if undo {
                    format!("  undo: {text}")
                } else {
                    format!("  {text}")
                };
                let place = on.as_ref().unwrap_or(&place);
                let began = when.checked_sub(took).unwrap_or(when);
                self.note(place, &what, Some(step), began, took);
            }
        }
        if output.status.code() != Some(exit) {
            let error = anyhow!(
                "{place}: {what}: expected exit status {exit}, got {:?}\n{text}",
                output.status
            );
            return Err(if refused {
                error.context(Refused)
            } else {
                error
            });
        }
        Ok(text)
    }

    /// The steps so far, in the order in which they began.
    #[must_use]
    pub fn steps(&self) -> Vec<Step> {
        let mut steps = self.steps.clone();
        steps.sort_by_key(|step| step.at_ms);
        steps
    }

    /// Starts a program in a node: one of the project's by its name, or another by its absolute path.
    pub fn begin(&self, node: &str, program: &str, arguments: &[&str]) -> Result<Running> {
        let name = program.rsplit('/').next().unwrap_or(program);
        let what = format!("{name} {}", arguments.join(" ").replace("--json ", ""));
        detail!("{node:<6} $ {what}");
        let begin = Instant::now();
        let child = self
            .nodes
            .node(node)
            .spawn(self.nodes.command(program, arguments))
            .with_context(|| format!("{node}: {what}"))?;
        let heard = Arc::<Mutex<Captured>>::default();
        let readers = [child.stdout(), child.stderr()]
            .into_iter()
            .map(|stream| {
                let (heard, node) = (Arc::clone(&heard), node.to_owned());
                thread::spawn(move || listen(stream, &node, &heard))
            })
            .collect();
        Ok(Running {
            child,
            heard,
            readers,
            place: node.to_owned(),
            what,
            begin,
        })
    }

    fn note(
        &mut self,
        place: &str,
        what: &str,
        step: Option<String>,
        start: Instant,
        took: Duration,
    ) {
        self.steps.push(Step {
            at_ms: self.at(start),
            ms: millis(took),
            place: place.to_owned(),
            what: what.to_owned(),
            step,
            power: None,
        });
    }
}

impl Running {
    /// Waits until the program has begun the step of this name.
    pub fn wait_for_step(&self, name: &str) -> Result<()> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let begun = |event: &Event| matches!(event, Event::Begin { step } if step == name);
            if lock(&self.heard)
                .events
                .iter()
                .any(|(_, event)| begun(event))
            {
                return Ok(());
            }
            if Instant::now() > deadline || self.readers.iter().all(JoinHandle::is_finished) {
                let text = lock(&self.heard).text.clone();
                bail!(
                    "{}: {}: did not come to the step {name}\n{text}",
                    self.place,
                    self.what
                );
            }
            thread::sleep(Duration::from_millis(2));
        }
    }
}

/// Tries until it succeeds; after [`PATIENCE`] the last error counts.
pub(crate) fn retry<T>(attempt: impl FnMut() -> Result<T>) -> Result<T> {
    testkit::try_poll(PATIENCE, attempt)
}

/// Reads a program's output to its end, keeps it, and prints it.
fn listen(stream: impl Read, node: &str, heard: &Mutex<Captured>) {
    for line in BufReader::new(stream).split(b'\n').map_while(Result::ok) {
        let when = Instant::now();
        let line = String::from_utf8_lossy(&line).into_owned();
        let event = serde_json::from_str::<Event>(&line).ok();
        let place = match &event {
            Some(Event::Step { on: Some(on), .. }) => on,
            _ => node,
        };
        for shown in event.as_ref().map_or_else(|| line.clone(), show).lines() {
            detail!("{place:<6} | {shown}");
        }
        let mut heard = lock(heard);
        heard.text.push_str(&line);
        heard.text.push('\n');
        heard.events.extend(event.map(|event| (when, event)));
    }
}

/// An event as text for people.
fn show(event: &Event) -> String {
    match event {
        Event::Plan { text } | Event::Switch { text } => text.clone(),
        Event::Evidence { text } => format!("evidence: {text}"),
        Event::Step {
            text,
            ms,
            outcome,
            undo,
            note,
            ..
        } => {
            let undo = if *undo { "undo: " } else { "" };
            let note = note
                .as_ref()
                .map_or(String::new(), |note| format!(" ({note})"));
            format!("{ms:>6} ms  {undo}{text}: {outcome}{note}")
        }
        Event::Refused { findings } => {
            let mut text = "refused:".to_owned();
            for finding in findings {
                let word = |key: &str| finding[key].as_str().unwrap_or_default().to_owned();
                // Writing to a String cannot fail.
                let _ = write!(
                    text,
                    "\n  {} [{}] {}: {}\n      -> {}",
                    word("severity"),
                    word("code"),
                    word("subject"),
                    word("evidence"),
                    word("remedy")
                );
            }
            text
        }
        Event::Error { message, remedy } => match remedy {
            Some(remedy) => format!("error: {message}\n  -> {remedy}"),
            None => format!("error: {message}"),
        },
        Event::End {
            outcome,
            ms,
            gap_ms,
        } => {
            let gap = gap_ms.map_or(String::new(), |gap| format!(", downtime {gap} ms"));
            format!("{outcome} in {ms} ms{gap}")
        }
        Event::Begin { .. } | Event::Other => String::new(),
    }
}

fn lock(heard: &Mutex<Captured>) -> MutexGuard<'_, Captured> {
    heard.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
