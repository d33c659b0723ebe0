//! The output of `failover --json`.

use std::io::{BufRead, BufReader};
use std::sync::LazyLock;

use serde_json::Value;
use uml_lab::Child;

use super::wait::DEADLINE;
use crate::schema::assert_valid;
use crate::workspace::read_workspace_file;

/// The exit statuses of `failover status` that are verdicts: healthy, degraded, down, split brain, unknown.
const STATUS: [i32; 5] = [0, 10, 11, 12, 13];

static SCHEMA: LazyLock<Value> = LazyLock::new(|| {
    serde_json::from_str(read_workspace_file("failover/tools/schema/failover.json")).unwrap()
});

/// The output of one run of `failover --json`.
#[derive(Debug)]
pub struct Run {
    /// The exit status; `None` after a signal.
    pub status: Option<i32>,
    /// The lines of standard output, validated against the schema.
    pub events: Vec<Value>,
    /// Standard error.
    pub stderr: String,
}

impl Run {
    /// The last event.
    pub fn end(&self) -> &Value {
        self.events.last().unwrap_or(&Value::Null)
    }

    /// Asserts exit status 0.
    #[track_caller]
    pub fn ok(self, what: &str) -> Run {
        assert_eq!(self.status, Some(0), "{what}: {self:#?}");
        self
    }

    /// Asserts that the command was refused with exactly these finding codes.
    #[track_caller]
    pub fn assert_refused(&self, codes: &[&str]) {
        assert_eq!(self.codes(), codes, "{self:#?}");
        assert_eq!(self.status, Some(3), "{self:#?}");
    }

    /// The result event of the first step with this name.
    #[track_caller]
    pub fn step(&self, name: &str) -> &Value {
        let found = self
            .events
            .iter()
            .find(|e| e["event"] == "step" && e["step"] == name);
        found.unwrap_or_else(|| panic!("no step {name}: {self:#?}"))
    }

    /// The first resource in the output of `status`, whatever its verdict.
    pub fn resource_status(self, what: &str) -> Value {
        assert!(
            self.status.is_some_and(|s| STATUS.contains(&s)),
            "{what}: {self:#?}"
        );
        let resource = &self.events[0]["resources"][0];
        assert!(resource["verdict"].is_string(), "{what}: {self:#?}");
        resource.clone()
    }

    /// Prints the duration of each step into the test's output.
    pub fn show(self, what: &str) -> Run {
        for e in self
            .events
            .iter()
            .filter(|e| e["event"] == "step" || e["event"] == "evidence")
        {
            eprintln!(
                "{what}: {:>6} ms  {}",
                e["ms"],
                e["text"].as_str().unwrap_or_default()
            );
        }
        eprintln!(
            "{what}: gap {} of {} ms",
            self.end()["gap_ms"],
            self.end()["ms"]
        );
        self
    }

    /// The finding codes of a refusal.
    pub fn codes(&self) -> Vec<String> {
        let refused = self.events.iter().filter(|e| e["event"] == "refused");
        codes(refused.map(|e| &e["findings"]), "error")
    }

    /// The warnings of the executed plans.
    pub fn warnings(&self) -> Vec<String> {
        let plans = self.events.iter().filter(|e| e["event"] == "plan");
        codes(plans.map(|e| &e["plan"]["findings"]), "warning")
    }

    /// The names of the completed steps.
    pub fn steps(&self) -> Vec<String> {
        self.events
            .iter()
            .filter(|e| e["event"] == "step")
            .map(|e| e["step"].as_str().unwrap_or_default().to_owned())
            .collect()
    }

    /// Parses and validates the output.
    pub fn parse(status: Option<i32>, stdout: &str, stderr: String) -> Run {
        let events: Vec<_> = stdout
            .lines()
            .map(|line| {
                serde_json::from_str(line).unwrap_or_else(|e| panic!("{line}: {e}; {stderr}"))
            })
            .collect();
        events.iter().for_each(|event| assert_valid(&SCHEMA, event));
        Run {
            status,
            events,
            stderr,
        }
    }
}

fn codes<'a>(lists: impl Iterator<Item = &'a Value>, severity: &str) -> Vec<String> {
    lists
        .flat_map(|list| list.as_array().cloned().unwrap_or_default())
        .filter(|f| f["severity"] == severity)
        .map(|f| f["code"].as_str().unwrap_or_default().to_owned())
        .collect()
}

/// A `failover` that continues to run while the test does something else.
#[derive(Debug)]
pub struct Running {
    child: Child,
    reader: BufReader<uml_lab::OutputReader>,
    seen: String,
}

impl Running {
    pub(super) fn new(child: Child) -> Self {
        let reader = BufReader::new(child.stdout());
        Running {
            child,
            reader,
            seen: String::new(),
        }
    }

    /// Reads until a step begins.
    pub fn until(&mut self, step: &str) {
        self.until_all(step, 1);
    }

    /// Reads until a step has begun so many times, for as many resources.
    pub fn until_all(&mut self, step: &str, times: usize) {
        for _ in 0..times {
            self.until_event(step, |e| e["event"] == "begin" && e["step"] == step);
        }
    }

    /// Reads up to the next event that is `wanted`.
    pub fn until_event(&mut self, what: &str, wanted: impl Fn(&Value) -> bool) {
        let mut line = String::new();
        loop {
            line.clear();
            let n = self.reader.read_line(&mut line).unwrap();
            assert!(n > 0, "ended before {what}: {}", self.seen);
            self.seen.push_str(&line);
            if wanted(&serde_json::from_str(&line).unwrap()) {
                return;
            }
        }
    }

    /// Waits for the exit.
    pub fn wait(mut self) -> Run {
        let mut line = String::new();
        while self.reader.read_line(&mut line).unwrap() > 0 {
            self.seen.push_str(&line);
            line.clear();
        }
        let output = self.child.wait(DEADLINE).unwrap();
        Run::parse(output.status.code(), &self.seen, output.stderr_text())
    }
}

/// Asserts that a message names each of these objects: paths, nodes, commands, values. Its wording is free.
#[track_caller]
pub fn assert_names(message: impl std::fmt::Display, objects: &[&str]) {
    let message = message.to_string();
    for object in objects {
        assert!(
            message.contains(object),
            "{object:?} is missing in: {message}"
        );
    }
}
