//! The result of a command: a document for programs, lines for people.

use std::time::Duration;

use node_ops::{shown, shown_lines};
use serde_json::Value;
use tools::exit;

/// A result for programs and for people.
pub(crate) struct Report {
    pub(crate) json: Value,
    /// Sentences.
    pub(crate) text: Vec<String>,
    /// Something is wrong, or could not be done.
    pub(crate) bad: bool,
    /// Done, but something is missing, which the text names.
    pub(crate) incomplete: bool,
}

impl Report {
    pub(crate) fn new(json: Value, text: Vec<String>) -> Self {
        Self {
            json,
            text,
            bad: false,
            incomplete: false,
        }
    }

    /// Prints it, and returns the exit status.
    pub(crate) fn print(&self, json: bool) -> u8 {
        let status = match (self.bad, self.incomplete) {
            (true, _) => exit::ERROR,
            (false, true) => exit::INCOMPLETE,
            (false, false) => exit::DONE,
        };
        if json {
            tools::answer("backup", &self.json.to_string(), status)
        } else if self.text.is_empty() {
            status
        } else {
            let text = self.text.join("\n");
            tools::answer("backup", &shown_lines(&text).to_string(), status)
        }
    }
}

/// A line with the missing parts of a snapshot.
pub(crate) fn not_in_it(container: &str, what: &[String]) -> Option<String> {
    let what = what.join(", ");
    (!what.is_empty()).then(|| format!("{}: NOT IN IT: {what}", shown(container)))
}

/// The serialized reason of a decision as text.
pub(crate) fn reason(reason: &Value) -> String {
    let pinned = reason["pinned"].as_str();
    let word = pinned.or(reason.as_str()).unwrap_or_default();
    let words = match word {
        "last-common" => "the target has it too, and the next difference is based on it",
        "mounted" => "it is mounted",
        "unreadable" => "it cannot be read, or something of it is missing",
        "not-known" => {
            "a kept one is based on a file that cannot be read, so nothing of the container is deleted"
        }
        "needed-by-a-kept-one" => "a kept stream file is based on it",
        "not-asked-for" => "the policy does not keep it",
        "in-the-future" => "its time is in the future",
        "young" => "it is younger than the minimum",
        "latest" => "it is the newest",
        "everything" => "the policy keeps everything",
        "hourly" => "it is the first of an hour",
        "daily" => "it is the first of a day",
        "weekly" => "it is the first of a week",
        "monthly" => "it is the first of a month",
        "quarterly" => "it is the first of a quarter",
        "yearly" => "it is the first of a year",
        other => return shown(other).to_string(),
    };
    words.to_owned()
}

/// The copies of `backup status` in the text format of Prometheus. What never happened has the time 0.
pub(crate) fn metrics(copies: &[Value], now: jiff::Timestamp) -> Vec<String> {
    let label = |value: &Value| {
        let text = shown(value.as_str().unwrap_or_default()).to_string();
        text.replace('\\', "\\\\").replace('"', "\\\"")
    };
    let mut lines = Vec::new();
    for (what, age, help) in [
        ("backup", "age_s", "When the newest whole copy was taken."),
        (
            "restore_test",
            "tested_age_s",
            "When a copy was last restored as a test.",
        ),
    ] {
        let name = format!("ha_failover_{what}_last_success_timestamp_seconds");
        lines.push(format!("# HELP {name} {help}\n# TYPE {name} gauge"));
        for copy in copies {
            let (container, target) = (label(&copy["container"]), label(&copy["dir"]));
            let at = copy[age].as_i64().map_or(0, |age| now.as_second() - age);
            lines.push(format!(
                "{name}{{container=\"{container}\",target=\"{target}\"}} {at}"
            ));
        }
    }
    lines
}

/// `1 snapshot`, `2 snapshots`.
pub(crate) fn count(number: usize, what: &str) -> String {
    let s = if number == 1 { "" } else { "s" };
    format!("{number} {what}{s}")
}

/// A time in its largest unit, as people say it.
pub(crate) fn age(time: Duration) -> String {
    let minutes = time.as_secs() / 60;
    match minutes {
        0..120 => format!("{minutes} min"),
        120..2880 => format!("{} h", minutes / 60),
        _ => format!("{} days", minutes / 1440),
    }
}
