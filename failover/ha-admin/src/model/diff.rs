//! The difference between two configurations, without secrets.

use std::collections::BTreeSet;
use std::path::Path;

use ha_failover::placement::parse_duration;
use serde_json::Value;
use similar::TextDiff;
use toml_edit::{Item, TableLike};

use crate::model::files::Files;

/// Each changed file with its changed lines.
pub(crate) fn between(old: &Files, new: &Files, placement: &Path) -> Vec<(String, Vec<String>)> {
    let mut all = Vec::new();
    let paths: BTreeSet<_> = old.drbd.keys().chain(new.drbd.keys()).collect();
    for path in paths
        .into_iter()
        .filter(|path| old.drbd.get(*path) != new.drbd.get(*path))
    {
        let [old, new] =
            [old, new].map(|files| masked(files.drbd.get(path).cloned().unwrap_or_default()));
        all.push((path.display().to_string(), lines(&old, &new, 1)));
    }
    if old.placement != new.placement {
        all.push((placement.display().to_string(), changed_keys(old, new)));
    }
    all
}

fn lines(old: &str, new: &str, context: usize) -> Vec<String> {
    let diff = TextDiff::from_lines(old, new);
    let groups = diff.grouped_ops(context);
    let changes = groups.iter().flatten().flat_map(|op| diff.iter_changes(op));
    changes
        .map(|change| {
            format!(
                "{} {}",
                change.tag(),
                change.value().trim_end().replace('\t', "    ")
            )
        })
        .collect()
}

/// The keys of the placement that differ, as the files spell them.
fn changed_keys(old: &Files, new: &Files) -> Vec<String> {
    let [old, new] = [old, new].map(|files| {
        let (mut keys, shown) = (Vec::new(), settings(files));
        if let Ok(document) = files.document() {
            collect_keys("", document.as_table(), &shown, &mut keys);
        }
        keys
    });
    let only_in = |sign: char, these: &[String], others: &[String]| {
        let own = these.iter().filter(|line| !others.contains(line));
        Vec::from_iter(own.map(|line| format!("{sign} {line}")))
    };
    [only_in('-', &old, &new), only_in('+', &new, &old)].concat()
}

/// Adds a line for each key. A table of an array goes by its name, as in `resource[r0].mount`.
fn collect_keys(prefix: &str, table: &dyn TableLike, shown: &str, keys: &mut Vec<String>) {
    for (key, item) in table.iter().filter(|(key, _)| *key != "name") {
        let path = format!("{prefix}{key}");
        if let Some(table) = item.as_table_like() {
            collect_keys(&format!("{path}."), table, shown, keys);
        } else if let Some(tables) = item.as_array_of_tables() {
            for (table, number) in tables.iter().zip(1..) {
                let name = table.get("name").and_then(Item::as_str);
                let (path, before) = (
                    format!(
                        "{path}[{}]",
                        name.map_or(format!("{number}"), str::to_owned)
                    ),
                    keys.len(),
                );
                collect_keys(&format!("{path}."), table, shown, keys);
                keys.extend((keys.len() == before).then_some(path));
            }
        } else if let Some(value) = item.as_value() {
            keys.push(format!("{path} = {}", without_secrets(value, shown)));
        }
    }
}

/// Masks each string that the [`settings`] do not show. They spell a duration in seconds.
fn without_secrets(value: &toml_edit::Value, shown: &str) -> String {
    let list = |items: Vec<String>| items.join(", ");
    match value {
        toml_edit::Value::String(text) => {
            let quoted = Value::from(text.value().as_str()).to_string();
            let seconds = parse_duration(text.value()).map(|it| format!("\"{}s\"", it.as_secs()));
            let is_public = shown.contains(&quoted) || seconds.is_ok_and(|it| shown.contains(&it));
            if is_public {
                quoted
            } else {
                "\"***\"".to_owned()
            }
        }
        toml_edit::Value::Array(items) => {
            format!(
                "[{}]",
                list(items.iter().map(|it| without_secrets(it, shown)).collect())
            )
        }
        toml_edit::Value::InlineTable(table) => {
            let fields = table
                .iter()
                .map(|(key, it)| format!("{key} = {}", without_secrets(it, shown)));
            format!("{{ {} }}", list(fields.collect()))
        }
        other => other.clone().decorated("", "").to_string(),
    }
}

fn masked(mut text: String) -> String {
    for secret in drbd_conf::secret_values(&text).into_iter().rev() {
        text.replace_range(secret, "\"***\"");
    }
    text
}

/// The placement's effective settings, one per line. Unlike its text, their serialized form masks secrets.
pub(crate) fn settings(files: &Files) -> String {
    let mut text = String::new();
    let defaults =
        serde_json::to_value(ha_failover::placement::Deadlines::default()).unwrap_or_default();
    for resource in files.resources() {
        let mut value = serde_json::to_value(&resource).unwrap_or_default();
        if let Some(Value::Object(deadlines)) = value.get_mut("deadlines") {
            deadlines.retain(|key, value| defaults[key] != *value);
        }
        flatten(&resource.name, &value, &mut text);
        for (name, node) in &resource.nodes {
            flatten(
                &format!("{}.nodes.{name}.ssh", resource.name),
                &node.ssh.clone().into(),
                &mut text,
            );
        }
    }
    text
}

fn flatten(key: &str, value: &Value, text: &mut String) {
    match value {
        Value::Null => {}
        Value::Object(fields) => {
            for (name, field) in fields.iter().filter(|(name, _)| *name != "name") {
                flatten(&format!("{key}.{name}"), field, text);
            }
        }
        Value::Array(items) if items.iter().all(|item| item["name"].is_string()) => {
            for item in items {
                flatten(
                    &format!("{key}.{}", item["name"].as_str().unwrap_or_default()),
                    item,
                    text,
                );
            }
        }
        _ => text.push_str(&format!("{key} = {value}\n")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::files::tests::example;

    #[test]
    fn diff_shows_changed_settings_and_hides_secrets() {
        let old = example("net { shared-secret hunter1; timeout 60; }");
        let mut new = example("net { shared-secret hunter2; timeout 50; }");
        new.placement = new
            .placement
            .replace("\"off\", ", "\"off\", \"--password=hunter3\", ")
            .replace("stop_deadline = \"30s\"", "stop_deadline = \"45s\"");
        let lines: Vec<_> = between(&old, &new, Path::new("placement.toml"))
            .into_iter()
            .flat_map(|(_, lines)| lines)
            .collect();
        let text = lines.join("\n");
        assert!(!text.contains("hunter"), "{text}");
        for shown in [
            "timeout 50",
            "+ resource[r0].fence.off",
            "+ resource[r0].container[db].stop_deadline = \"45s\"",
        ] {
            assert!(text.contains(shown), "{text}");
        }
    }
}
