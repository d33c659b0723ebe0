//! Compares a command's result with its expectations.

use serde_json::Value;
use testkit::Run;

use super::Expected;

/// What a command has left.
#[derive(Debug)]
pub(super) struct Seen {
    /// `None` after a signal.
    pub(super) status: Option<i32>,
    pub(super) stdout: String,
    pub(super) stderr: String,
}

fn lines(text: &str) -> Vec<&str> {
    text.trim().lines().map(str::trim).collect()
}

impl Expected {
    /// Describes each expectation that does not hold.
    pub(super) fn unmet(&self, seen: &Seen) -> Vec<String> {
        let mut unmet = Vec::new();
        let exit = if self.exit.is_empty() {
            &[0]
        } else {
            &self.exit[..]
        };
        if !seen.status.is_some_and(|status| exit.contains(&status)) {
            let exit = Vec::from_iter(exit.iter().map(i32::to_string));
            unmet.push(format!("expected exit status {}", exit.join(" or ")));
        }
        if !self.prints.is_empty() && lines(&seen.stdout) != lines(&self.prints.join("\n")) {
            unmet.push(format!("expected the lines {:?}", self.prints));
        }
        let has = |text: &&String| seen.stdout.contains(*text) || seen.stderr.contains(*text);
        let missing = self.contains.iter().filter(|text| !has(text));
        unmet.extend(missing.map(|text| format!("the output lacks `{text}`")));
        let present = self.lacks.iter().filter(has);
        unmet.extend(present.map(|text| format!("the output contains `{text}`")));
        let lists = [&self.warnings, &self.steps];
        let reads_events = self.codes.is_some()
            || self.no_steps.is_some()
            || lists.iter().any(|it| !it.is_empty());
        if reads_events || !self.fields.is_empty() {
            let documents = serde_json::Deserializer::from_str(&seen.stdout).into_iter();
            match documents.collect() {
                Ok(documents) => unmet.extend(self.unmet_in_json(documents)),
                Err(error) => unmet.push(format!("the output is not JSON ({error}); use --json")),
            }
        }
        unmet
    }

    fn unmet_in_json(&self, events: Vec<Value>) -> Vec<String> {
        let run = Run {
            status: None,
            events,
            stderr: String::new(),
        };
        let mut unmet = Vec::new();
        let mut codes = run.codes();
        codes.sort();
        codes.dedup();
        let has_all = |found: &[String], all: &[String]| all.iter().all(|it| found.contains(it));
        let fits = |expected: &[String]| {
            has_all(&codes, expected) && (self.more_codes || expected == codes)
        };
        if let Some(expected) = self.codes.as_ref().filter(|expected| !fits(expected)) {
            unmet.push(format!("expected the codes {expected:?}, found {codes:?}"));
        }
        let (warnings, steps) = (run.warnings(), run.steps());
        if !has_all(&warnings, &self.warnings) {
            unmet.push(format!(
                "expected the warnings {:?}, found {warnings:?}",
                self.warnings
            ));
        }
        let mut later = steps.iter();
        if !self.steps.iter().all(|name| later.any(|step| step == name)) {
            unmet.push(format!(
                "expected the steps {:?}, found {steps:?}",
                self.steps
            ));
        }
        let is_barred = |step: &&String| {
            self.no_steps
                .as_ref()
                .is_some_and(|it| it.is_empty() || it.contains(step))
        };
        unmet.extend(
            steps
                .iter()
                .find(is_barred)
                .map(|step| format!("the step {step} has run")),
        );
        for (pointer, expected) in &self.fields {
            match run.end().pointer(pointer) {
                Some(found) if found == expected => {}
                Some(found) => unmet.push(format!("{pointer} is {found}, expected {expected}")),
                None => unmet.push(format!("{pointer} is missing, expected {expected}")),
            }
        }
        unmet
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::{Action, Script};

    #[test]
    fn each_kind_of_expectation_accepts_matching_output_and_rejects_other() {
        let refusal = r#"{"event":"refused","findings":[{"severity":"error","code":"a"}]}"#;
        let events = r#"{"event":"plan","plan":{"findings":[{"severity":"warning","code":"w"}]}}
            {"event":"step","step":"s"} {"event":"step","step":"t"}"#;
        let seen = |stdout: &str| Seen {
            status: Some(3),
            stdout: stdout.into(),
            stderr: "complaint".into(),
        };
        let (text, json) = (
            seen("one\ntwo\n"),
            seen(&format!("{refusal}\n{events}\n{{\"x\":null}}")),
        );
        for (seen, holds, fails) in [
            (&text, "exit 1 3", "exit 1"),
            (&text, "exit 3", "eventually"),
            (
                &text,
                "exit 3\n prints one\n prints two",
                "exit 3\n prints one",
            ),
            (&text, "exit 3\n contains plain", "exit 3\n contains three"),
            (&text, "exit 3\n lacks three", "exit 3\n lacks plain"),
            (&text, "exit 3", "exit 3\n codes a"),
            (&json, "exit 3\n codes a", "exit 3\n codes a b"),
            (&json, "exit 3\n codes a ...", "exit 3\n codes b ..."),
            (&json, "exit 3\n warnings w", "exit 3\n warnings a"),
            (&json, "exit 3\n steps s t", "exit 3\n steps t s"),
            (&json, "exit 3\n no-steps u", "exit 3\n no-steps u t"),
            (&json, "exit 3", "exit 3\n no-steps"),
            (&json, "exit 3\n field /x null", "exit 3\n field /x 1"),
            (&json, "exit 3", "exit 3\n field /y null"),
        ] {
            let unmet = |lines| {
                let script: Script = format!("cluster blank\nnode1$ x\n {lines}")
                    .parse()
                    .unwrap();
                let Action::Run(command) = &script.steps[0].action else {
                    panic!("{script:?}");
                };
                command.expected.unmet(seen).len()
            };
            assert_eq!((unmet(holds), unmet(fails)), (0, 1), "{holds} / {fails}");
        }
    }
}
