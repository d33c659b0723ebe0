//! Draws sequences of operations, plays them under the checks, and cuts a failure down to a short scenario file.

mod commands;
mod faults;
mod generator;
mod shrink;
mod workloads;
mod world;

use std::path::Path;

use fastrand::Rng;

use self::generator::Generator;
pub use self::shrink::{Failure, cut_down};
use self::world::World;
use crate::checks::{Checks, Tally};
use crate::script::{Player, Script, Shape};

/// One cluster, and the operations on it.
#[derive(Clone, Copy, Debug)]
pub struct Sequence<'a> {
    /// Decides the cluster, and each operation for a given state.
    pub seed: u64,
    /// The directory of the programs; an absolute path.
    pub programs: &'a Path,
    /// The clusters to draw from.
    pub shapes: &'a [Shape],
    /// Whether each cluster has two stores, instead of one in three.
    pub two_stores: bool,
    /// The number of operations, after which the cluster is repaired.
    pub length: usize,
}

/// Follows a sequence while it runs.
pub trait Watcher {
    /// A part of the transcript.
    fn show(&self, text: &str);
    /// A step has been played. Returns whether there is time for more.
    fn played(&self) -> bool;
    /// A check has failed. The sequence goes on, unless the cluster is beyond repair.
    fn failed(&self, failure: Failure);
}

impl Sequence<'_> {
    /// Plays it on a new cluster. Returns `None` if no lab can start here.
    pub fn play(&self, watcher: &dyn Watcher) -> Option<Tally> {
        let mut rng = Rng::with_seed(self.seed);
        let shape = self.shapes[rng.usize(..self.shapes.len())];
        let origins = ["adopted", "cloned", "created", "created"];
        let origin = origins[rng.usize(..if shape == Shape::Quorum { 2 } else { 4 })];
        let stores = if rng.u8(..3) == 0 || self.two_stores {
            "r0 r1"
        } else {
            "r0"
        };
        let settings = format!("cluster {shape}\nchecked {origin} {stores}\n");
        watcher.show(&settings);
        let mut script = Script::default();
        script.append(&settings).unwrap();
        let layout = script.checked.unwrap();
        let mut show = |text: &str| watcher.show(text);
        let player = Player {
            programs: self.programs,
            shape,
        };
        let mut checks = Checks::new(player, layout, &script, &mut show)?;
        let mut generator = Generator::new(rng);
        let mut history = Vec::new();
        let mut goes_on = true;
        while !checks.is_stuck {
            let is_last = !goes_on || history.len() >= self.length;
            let text = if is_last {
                "check advice".into()
            } else {
                generator.next(&World::of(&checks))
            };
            for step in script
                .append(&text)
                .unwrap_or_else(|error| panic!("{text}: {error}"))
            {
                let violations = checks.step(step);
                history.push((step.text.clone(), checks.was_inert));
                for violation in violations {
                    watcher.show(&format!("FAILED: {violation}"));
                    watcher.failed(Failure::new(&settings, &history, violation));
                }
                goes_on = watcher.played();
            }
            if is_last {
                break;
            }
        }
        Some(checks.tally)
    }
}
