//! Cuts a failure down to a short scenario file.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use crate::checks::{Checks, Violation};
use crate::script::{Player, Script};

/// The steps that have led to a violation.
#[derive(Clone, Debug)]
pub struct Failure {
    settings: String,
    /// Each with whether it has left the cluster as it was.
    steps: Vec<(String, bool)>,
    /// What the last step has broken.
    pub violation: Violation,
}

impl Failure {
    pub(super) fn new(settings: &str, steps: &[(String, bool)], violation: Violation) -> Self {
        Failure {
            settings: settings.to_owned(),
            steps: steps.to_vec(),
            violation,
        }
    }

    /// The number of its steps.
    pub fn length(&self) -> usize {
        self.steps.len()
    }

    /// The same for failures that differ only in their names and numbers.
    pub fn kind(&self) -> String {
        let Violation {
            check,
            rule,
            detail,
        } = &self.violation;
        let last = self.steps.last().map_or("", |(text, _)| text);
        let words = last
            .split([' ', '\n'])
            .filter(|word| !word.ends_with('?') && *word != "--json");
        let is_general = |word: &&str| word.bytes().all(|it| it.is_ascii_alphabetic());
        let general = words
            .take(2)
            .chain(detail.split(' ').take(12))
            .filter(is_general);
        format!("{check:?} {rule} {}", Vec::from_iter(general).join(" "))
    }

    /// Plays a checked file up to its first violation, or to the first that is like `wanted`.
    ///
    /// # Errors
    ///
    /// If the file is not valid or not checked, or the lab fails.
    pub fn replay(
        text: &str,
        programs: &Path,
        wanted: Option<&Violation>,
    ) -> Result<Option<Self>, String> {
        let script: Script = text.parse().map_err(|error| format!("line {error}"))?;
        let layout = script.checked.ok_or("it has no line `checked`")?;
        let is_setting = |line: &&str| line.starts_with("cluster ") || line.starts_with("checked ");
        let settings = String::from_iter(
            text.trim_start_matches('\u{feff}')
                .lines()
                .filter(is_setting)
                .flat_map(|line| [line, "\n"]),
        );
        let play = || {
            let mut show = |_: &str| ();
            let mut checks = Checks::new(
                Player {
                    programs,
                    shape: script.shapes[0],
                },
                layout,
                &script,
                &mut show,
            )?;
            let mut history = Vec::new();
            script.steps.iter().find_map(|step| {
                let is_like = |it: &Violation| {
                    wanted.is_none_or(|wanted| (it.check, it.rule) == (wanted.check, wanted.rule))
                };
                let violation = checks.step(step).into_iter().find(is_like);
                history.push((step.text.clone(), checks.was_inert));
                Some(Failure::new(&settings, &history, violation?))
            })
        };
        catch_unwind(AssertUnwindSafe(play)).map_err(|_| "the lab has failed".into())
    }

    fn only(&self, wanted: impl Fn(usize, &(String, bool)) -> bool) -> Self {
        let last = self.steps.len() - 1;
        let steps = self
            .steps
            .iter()
            .enumerate()
            .filter(|(n, step)| *n == last || wanted(*n, step));
        Failure {
            steps: steps.map(|(_, step)| step.clone()).collect(),
            ..self.clone()
        }
    }
}

/// The scenario file.
impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let violation = self.violation.to_string();
        writeln!(f, "# {}\n{}", violation.replace('\n', " "), self.settings)?;
        self.steps
            .iter()
            .try_for_each(|(text, _)| writeln!(f, "{text}"))
    }
}

/// The containers that a text names.
fn containers(text: &str) -> Vec<&str> {
    let is_name = |word: &&str| {
        ["c", "old"].iter().any(|it| {
            word.strip_prefix(it)
                .is_some_and(|n| n.parse::<u32>().is_ok())
        })
    };
    text.split(|it: char| !it.is_ascii_alphanumeric())
        .filter(is_name)
        .collect()
}

/// Removes steps while the failure recurs, with at most `replays` calls of `replay`. Returns the shortest failure that
/// `replay` has confirmed.
pub fn cut_down(
    failure: &Failure,
    replays: usize,
    mut replay: impl FnMut(&Failure) -> Option<Failure>,
) -> Option<Failure> {
    let mut left = replays;
    let mut try_out = |candidate: Failure| {
        left.checked_sub(1)
            .map(|rest| left = rest)
            .and_then(|()| replay(&candidate))
    };
    // A replay takes minutes, so the likeliest guesses come first.
    let text = failure
        .steps
        .last()
        .map(|it| it.0.clone())
        .unwrap_or_default()
        + " "
        + &failure.violation.detail;
    let named = containers(&text);
    let recent = failure.steps[..failure.length() - 1]
        .iter()
        .rposition(|it| it.0 == "check advice")
        .unwrap_or(0);
    let builds = |n: usize, text: &str| {
        let next = failure.steps.get(n + 1).map_or("", |it| &it.0);
        let is_image_of =
            |name: &&str| text.contains("cp -a /run/image") && containers(next).contains(name);
        named
            .iter()
            .any(|name| containers(text).contains(name) || is_image_of(name))
    };
    let guesses = [
        failure.only(|n, (text, inert)| !inert && builds(n, text)),
        failure.only(|n, (text, inert)| !inert && (n > recent || builds(n, text))),
        failure.only(|_, (_, inert)| !inert),
        failure.clone(),
    ];
    let mut tried = 0;
    let untried = guesses
        .into_iter()
        .filter(|it| std::mem::replace(&mut tried, it.length()) < it.length());
    let mut best = untried.into_iter().find_map(&mut try_out)?;
    let mut size = best.length() / 2;
    while size > 0 {
        let mut start = 0;
        while start + 1 < best.length() {
            match try_out(best.only(|n, _| !(start..start + size).contains(&n))) {
                Some(shorter) => best = shorter,
                None => start += size,
            }
        }
        size /= 2;
    }
    Some(best)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::Check;

    fn failure() -> Failure {
        let steps = Vec::from_iter((0..60).map(|n| (format!("node1? step {n}"), n % 3 == 1)));
        let violation = Violation {
            check: Check::Data,
            rule: "lost",
            detail: "a\nfile".into(),
        };
        Failure::new("cluster manual\nchecked created r0\n", &steps, violation)
    }

    fn needs(steps: &'static [u32]) -> impl FnMut(&Failure) -> Option<Failure> {
        |it| {
            let has = |n| {
                it.steps
                    .iter()
                    .any(|(text, _)| *text == format!("node1? step {n}"))
            };
            steps.iter().all(has).then(|| it.clone())
        }
    }

    #[test]
    fn shrinking_leaves_a_valid_script_with_only_the_needed_steps() {
        for needed in [&[3, 41, 59], &[4, 5, 59]] {
            let short = cut_down(&failure(), 100, needs(needed)).unwrap();
            let script: Script = short.to_string().parse().unwrap();
            let steps = Vec::from_iter(script.steps.iter().map(|it| it.text.clone()));
            assert_eq!(steps, needed.map(|n| format!("node1? step {n}")));
        }
    }

    #[test]
    fn shrinking_returns_a_script_that_still_fails_within_the_replay_limit() {
        assert!(cut_down(&failure(), 100, |_| None).is_none());
        let (mut calls, mut replay) = (0, needs(&[3, 41]));
        let short = cut_down(&failure(), 5, |it| replay(it).inspect(|_| calls += 1));
        assert!(
            calls <= 5
                && short.is_some_and(|it| it.length() < 60 && needs(&[3, 41])(&it).is_some())
        );
    }
}
