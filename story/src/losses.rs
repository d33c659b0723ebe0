//! The node that serves is lost again and again, while an [engine](Engine) decides: what each part of the takeovers takes.

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result};
use serde::Serialize;
use uml_lab::Timeline;

use crate::cluster::{Cluster, other};
use crate::ending::Cause;
use crate::engine::Engine;

/// When something was seen after the loss of a node, in milliseconds; `None` if it was not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Loss {
    /// The other node's DRBD had noticed that the connection was lost.
    pub noticed: Option<u64>,
    /// The other node had asked the power switch to switch the lost one off.
    pub fenced: Option<u64>,
    /// It was Primary.
    pub promoted: Option<u64>,
    /// It had mounted the store.
    pub mounted: Option<u64>,
    /// The client had an answer again; counted from the last one before.
    pub answered: Option<u64>,
}

impl Loss {
    /// Reads the events that the lab has seen since `lost` was switched off.
    fn of(timeline: &Timeline, lost: &str, taker: &str) -> Self {
        let mut since: Option<Duration> = None;
        let mut loss = Loss::default();
        let asked = format!("power switch: off {lost}");
        for entry in &timeline.entries {
            if entry.who == lost && !entry.console && entry.text == "it was killed" {
                since = Some(entry.at);
                loss = Loss::default();
            }
            let (Some(since), true) = (since, entry.who == taker) else {
                continue;
            };
            let seen = match (entry.console, entry.text.as_str()) {
                (false, text) if text == asked => &mut loss.fenced,
                (true, text) if text.contains("Connected -> ") => &mut loss.noticed,
                (true, text) if text.contains("Secondary -> Primary") => &mut loss.promoted,
                (true, text) if text.contains("BTRFS info (device drbd") => &mut loss.mounted,
                _ => continue,
            };
            let ms = entry.at.saturating_sub(since).as_millis();
            seen.get_or_insert(u64::try_from(ms).unwrap_or(u64::MAX));
        }
        loss
    }
}

/// All losses of a story.
#[derive(Clone, Debug, Serialize)]
pub struct Losses {
    /// What decided.
    pub engine: &'static str,
    /// In the order in which they were played.
    pub all: Vec<Loss>,
}

impl fmt::Display for Losses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "\n  {} losses of the node that serves, {} decides; ms since the loss\n  {:<34} {:>7} {:>7} {:>7}",
            self.all.len(),
            self.engine,
            "",
            "least",
            "median",
            "most"
        )?;
        type Part = fn(&Loss) -> Option<u64>;
        let parts: [(&str, Part); 5] = [
            ("DRBD has noticed", |loss| loss.noticed),
            ("the power switch was asked", |loss| loss.fenced),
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
        Ok(())
    }
}

/// Loses the node that serves so many times. It returns each time, and has all data again before the next loss.
pub(crate) fn tell(
    cluster: &mut Cluster,
    engine: Engine,
    resource: &'static str,
    times: usize,
) -> Result<()> {
    engine.begin(cluster, resource)?;
    let mut all = Vec::new();
    for round in 1..=times {
        let first = engine.served(cluster, resource, true)?;
        let second = other(first);
        cluster.stage.act(&format!(
            "loss {round} of {times}: {first} is lost in mid-write"
        ));
        let marks = cluster.marks();
        cluster.kill(first)?;
        cluster.served_by(resource, second)?;
        let gaps = cluster.note_gaps(&marks, Cause::NodeLoss, &[resource]);
        let loss = Loss {
            answered: gaps.first().copied(),
            ..Loss::of(&cluster.stage.lab.timeline(), first, second)
        };
        println!(
            "lab    * {}",
            serde_json::to_string(&loss).context("as JSON")?
        );
        all.push(loss);
    }
    engine.served(cluster, resource, true)?;
    cluster.losses = Some(Losses {
        engine: engine.name(),
        all,
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_that_were_never_seen_are_named() {
        let seen = |noticed, answered| Loss {
            noticed: Some(noticed),
            answered: Some(answered),
            ..Loss::default()
        };
        let losses = Losses {
            engine: "etcd",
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
