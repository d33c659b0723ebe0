//! Removes secrets from the journal lines that release 0.2.0 wrote.
//!
//! That release quoted commands in free text, and the password may have been changed since. So the secrets are found
//! by the wording around them, which is fixed because the release is.

use serde_json::Value;

use ha_core::placement::sealed;
use ha_core::secret::{MASK, command_line, url};

/// What precedes a quoted command, and what can follow it.
const COMMANDS: [(&str, &[&str]); 4] = [
    (
        "fence agent `",
        &["` did not switch", "` gave no answer", "` cannot be run"],
    ),
    ("switched off by ", &[", reads back off"]),
    (" is off: ", &[", then read back", "`\n"]),
    ("`", &[PROBE_FAILED]),
];
const PROBE_FAILED: &str = "` did not succeed";
/// What precedes the standard error of a fence program.
const OUTPUT: &str = "; it said: ";
const HERE: &str = " here, ";

/// A quick test of a journal line: if it is false, [`scrub`] changes nothing.
pub(super) fn may_expose(line: &str) -> bool {
    let signs = [
        "`",
        "@",
        HERE,
        OUTPUT,
        "\"agent\":",
        "\"fencer\":\"",
        " back",
    ];
    signs.iter().any(|sign| line.contains(sign))
}

/// Masks the secrets in a JSON document of release 0.2.0. Placements in it still compare as before.
pub(super) fn scrub(document: &mut Value) {
    match document {
        Value::String(text) => *text = message(text),
        Value::Array(items) => items.iter_mut().for_each(scrub),
        Value::Object(fields) => {
            let node = fields
                .get("node")
                .and_then(Value::as_str)
                .map(str::to_owned);
            for (key, value) in fields {
                match (key.as_str(), value) {
                    ("canonical" | "placement", placement @ Value::Object(_)) => {
                        *placement = sealed(placement.take());
                    }
                    ("agent" | "fencer" | "from", Value::String(text)) if is_command(text) => {
                        let end = text.rfind(", then read back").unwrap_or(text.len());
                        *text = command(&text[..end], node.as_deref()) + &text[end..];
                    }
                    (_, value) => scrub(value),
                }
            }
        }
        _ => {}
    }
}

/// Fence programs have absolute paths.
fn is_command(text: &str) -> bool {
    text.trim_start_matches('`').starts_with('/')
}

/// Masks a command whose arguments were joined by spaces, and keeps the backticks around it.
fn command(text: &str, node: Option<&str>) -> String {
    let bare = text.trim_matches('`');
    let words = bare
        .split(' ')
        .map(|word| if Some(word) == node { "{node}" } else { word });
    let masked = command_line(&words.collect::<Vec<_>>());
    text.replacen(bare, &masked.replace("{node}", node.unwrap_or("{node}")), 1)
}

fn message(text: &str) -> String {
    let mut text = differences(text);
    for (before, after) in COMMANDS {
        text = commands(&text, before, after);
    }
    text.split('\n').map(line).collect::<Vec<_>>().join("\n")
}

fn commands(mut rest: &str, before: &str, after: &[&str]) -> String {
    let is_probe = after == [PROBE_FAILED];
    let mut masked = String::new();
    while let Some((head, tail)) = rest.split_once(before) {
        masked.extend([head, before]);
        let end = match after.iter().filter_map(|end| tail.find(end)).min() {
            end if is_probe => end.unwrap_or(0),
            end if is_command(tail) => end.unwrap_or(tail.len()),
            _ => 0,
        };
        masked += &command(&tail[..end], None);
        rest = &tail[end..];
    }
    masked + rest
}

/// Drops a program's output and a quoted line of the placement file, and masks logins in URLs.
fn line(text: &str) -> String {
    let text = match (text.split_once(OUTPUT), syntax_error(text)) {
        (_, Some(end)) => format!("{} invalid line", &text[..end]),
        (Some((head, _)), None) => format!("{head}{OUTPUT}{MASK}"),
        (None, None) => text.to_owned(),
    };
    let word = |word: &str| {
        if word.contains("://") {
            url(word)
        } else {
            word.to_owned()
        }
    };
    text.split(' ').map(word).collect::<Vec<_>>().join(" ")
}

/// The end of `placement FILE:LINE:COLUMN:`.
fn syntax_error(text: &str) -> Option<usize> {
    let start = text.find("placement ")?;
    let mut ends = text[start..].match_indices(": ").map(|(at, _)| start + at);
    let is_position = |end: &usize| {
        text[..*end]
            .rsplit(':')
            .take(2)
            .all(|n| n.parse::<u32>().is_ok())
    };
    ends.find(is_position).map(|end| end + 1)
}

/// Drops the values from `KEY: JSON here, JSON there` where they can hold a command.
fn differences(mut rest: &str) -> String {
    let mut masked = String::new();
    while let Some((head, tail)) = rest.split_once(": ") {
        masked.extend([head, ": "]);
        rest = tail;
        let key = head.rsplit([' ', '(']).next().unwrap_or(head);
        let can_hold_command = key.starts_with("fence")
            || key.starts_with("containers") && (key.contains(".ready") || key.ends_with(']'));
        let after_values =
            || after_json(after_json(tail)?.strip_prefix(HERE)?)?.strip_prefix(" there");
        if can_hold_command && let Some(after) = after_values() {
            masked += "differs";
            rest = after;
        }
    }
    masked + rest
}

fn after_json(text: &str) -> Option<&str> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<Value>();
    values.next()?.ok()?;
    text.get(values.byte_offset()..)
}
