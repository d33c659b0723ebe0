//! Plays a script on lab nodes, and writes the transcript.

use std::io::Write;
use std::path::Path;
use std::time::Instant;

use super::session::Session;
use super::{Script, Shape, Step};
use crate::checks::Checks;

/// Where and with what a script is played.
#[derive(Clone, Copy, Debug)]
pub struct Player<'a> {
    /// The directory of `failover` and the other programs; an absolute path.
    pub programs: &'a Path,
    /// One of the script's clusters.
    pub shape: Shape,
}

/// The result of a script.
#[derive(Debug, PartialEq, Eq)]
pub enum Played {
    /// Every expectation has held.
    Passed,
    /// The step in this line has failed, and the later ones have not run.
    Failed {
        /// The number of the step's first line.
        line: usize,
        /// What has not held.
        unmet: Vec<String>,
    },
    /// This machine cannot run a lab.
    Skipped,
}

impl Player<'_> {
    /// Boots a new cluster and plays the script. Panics if the cluster cannot be set up.
    pub fn play(&self, script: &Script, transcript: &mut dyn Write) -> Played {
        // A closed pipe must not change the verdict.
        let mut show = |text: &str| _ = writeln!(transcript, "{text}");
        let begun = Instant::now();
        let booted = || format!("cluster {}\n[{:.1?}]", self.shape, begun.elapsed());
        if let Some(layout) = script.checked {
            let Some(mut checks) = Checks::new(*self, layout, script, &mut show) else {
                return Played::Skipped;
            };
            checks.show(&booted());
            return until_failure(script, |step| {
                Vec::from_iter(checks.step(step).iter().map(ToString::to_string))
            });
        }
        let Some(mut session) = Session::new(*self, script) else {
            return Played::Skipped;
        };
        show(&booted());
        let played = until_failure(script, |step| {
            show(&step.text);
            session.step(&step.action, &mut show)
        });
        if played != Played::Passed {
            session.show_agent_logs(&mut show);
        }
        played
    }
}

fn until_failure(script: &Script, mut play: impl FnMut(&Step) -> Vec<String>) -> Played {
    let mut results = script.steps.iter().map(|step| (step.line, play(step)));
    let failure = results.find(|(_, unmet)| !unmet.is_empty());
    failure.map_or(Played::Passed, |(line, unmet)| Played::Failed {
        line,
        unmet,
    })
}
