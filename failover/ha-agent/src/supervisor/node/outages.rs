//! Judges a network by the share of recent time for which it was down.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

/// A network that was down for this long within [`WINDOW`] has failed. One that has been up for as long works.
const SETTLE_TIME: Duration = Duration::from_secs(10);
const WINDOW: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Works,
    Failed,
}

#[derive(Default)]
pub(super) struct Outages {
    /// Oldest first.
    ended: VecDeque<Range<Duration>>,
    down_since: Option<Duration>,
}

impl Outages {
    pub(super) fn note_probe(&mut self, now: Duration, has_failed: bool) {
        self.ended.retain(|outage| outage.end + WINDOW > now);
        if has_failed {
            self.down_since.get_or_insert(now);
        } else if let Some(since) = self.down_since.take() {
            self.ended.push_back(since..now);
        }
    }

    pub(super) fn is_down(&self) -> bool {
        self.down_since.is_some()
    }

    /// `None` while the network has had too little downtime to move a store, but has not settled either.
    pub(super) fn verdict(&self, now: Duration) -> Option<Verdict> {
        let has_settled = |outage: &Range<Duration>| now >= outage.end + SETTLE_TIME;
        if !self.is_down() && self.ended.back().is_none_or(has_settled) {
            return Some(Verdict::Works);
        }
        let all = (self.ended.iter().cloned()).chain(self.down_since.map(|since| since..now));
        let window_start = now.saturating_sub(WINDOW);
        let downtime = all.map(|outage| outage.end.saturating_sub(outage.start.max(window_start)));
        // The end of a single outage is a repair, but the end of a repeated one is not.
        let persists = self.is_down() || self.ended.len() > 1;
        (persists && downtime.sum::<Duration>() >= SETTLE_TIME).then_some(Verdict::Failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds of the first minute at which the network has this verdict.
    fn seconds_with(verdict: Verdict, is_down: impl Fn(u64) -> bool) -> Vec<u64> {
        let mut outages = Outages::default();
        let has_verdict = |second: &u64| {
            let now = Duration::from_secs(*second);
            outages.note_probe(now, is_down(*second));
            outages.verdict(now) == Some(verdict)
        };
        (0..60).filter(has_verdict).collect()
    }

    #[test]
    fn a_single_outage_counts_from_its_tenth_second_to_its_end() {
        assert_eq!(seconds_with(Verdict::Failed, |second| second < 9), [0; 0]);
        assert_eq!(
            seconds_with(Verdict::Failed, |second| second < 12),
            [10, 11]
        );
        assert_eq!(
            seconds_with(Verdict::Works, |second| second < 12),
            Vec::from_iter(22..60)
        );
    }

    #[test]
    fn a_network_that_is_mostly_down_has_failed_and_one_that_is_mostly_up_has_not() {
        assert_eq!(
            seconds_with(Verdict::Failed, |second| second % 10 < 7),
            Vec::from_iter(13..60)
        );
        assert_eq!(
            seconds_with(Verdict::Failed, |second| second % 10 < 2),
            [0; 0]
        );
    }
}
