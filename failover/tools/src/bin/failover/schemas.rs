//! Generates `failover/tools/schema/*.json` and the tables in `docs/reference/json.md`.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeSet;

use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde_json::Value;
use testkit::golden;

use crate::documents::{Document, Line};

fn schema<T: JsonSchema>(title: &str) -> schemars::Schema {
    let generator = SchemaSettings::draft2020_12()
        .for_serialize()
        .into_generator();
    let mut schema = generator.into_root_schema_for::<T>();
    schema.insert("title".into(), title.into());
    schema
}

fn failover() -> schemars::Schema {
    let mut schema = schema::<Line<Document<'_>>>("failover --json");
    // Two released guarantees that the types do not express: a drill never counts foreign tools,
    // and a refusal always names its resource.
    let types = &mut schema.ensure_object()["$defs"];
    types["Verdict"]["properties"]["foreign_tools"] = serde_json::json!({"type": "null"});
    for event in types["EventRecord"]["oneOf"].as_array_mut().unwrap() {
        if event.pointer("/properties/event/const") == Some(&"refused".into()) {
            event["properties"]["resource"] = serde_json::json!({"type": "string"});
            event["required"]
                .as_array_mut()
                .unwrap()
                .push("resource".into());
        }
    }
    schema
}

#[test]
fn json_schema_files_match_the_rust_types() {
    for (program, schema) in [
        ("failover", failover()),
        (
            "failover-agent",
            schema::<Vec<ha_failover::agent::ResourceStatus>>("failover-agent status"),
        ),
        (
            "backup",
            schema::<ha_backup::json::Document>("backup --json"),
        ),
        ("doctor", schema::<tools::doctor::Report>("doctor --json")),
    ] {
        let text = serde_json::to_string_pretty(&schema).unwrap();
        golden::check(format!("failover/tools/schema/{program}.json"), text + "\n");
    }
}

#[test]
fn watch_document_of_every_state_matches_the_schema() {
    let schema = failover();
    for (_, snapshot) in testkit::states::states() {
        let line = serde_json::to_value(Line::new(Document::Watch(&snapshot))).unwrap();
        testkit::schema::assert_valid(schema.as_value(), &line);
    }
}

#[test]
fn field_tables_of_the_json_reference_page_match_the_schema() {
    let root = failover().to_value();
    let mut text = String::from("| command | fields |\n|---|---|\n");
    for document in root["anyOf"].as_array().unwrap() {
        let object = referenced(document).map_or(document, |name| &root["$defs"][name]);
        let mut names: Vec<_> = fields(object).map(|(name, _)| name).collect();
        let events = items(&object["oneOf"])
            .filter_map(|event| event["properties"]["event"]["const"].as_str());
        let events: Vec<_> = events.collect();
        if !events.is_empty() {
            names.push(format!("`event` ({}) and its fields", events.join(", ")));
        }
        text += &format!("| {} | {} |\n", description(document), names.join(", "));
    }
    for (name, place) in [
        ("StatusEntry", "`resources[]` of `status`"),
        ("Store", "`stores[]` of `watch`"),
        ("Overview", "`everywhere` and `overview`"),
        ("View", "`nodes.*` of an overview"),
    ] {
        text += &format!("\n### {name}: {place}\n\n| field | type | meaning |\n|---|---|---|\n");
        for (name, field) in fields(&root["$defs"][name]) {
            text += &format!(
                "| {name} | {} | {} |\n",
                type_name(field),
                description(field)
            );
        }
    }
    golden::check_section(
        "docs/reference/json.md",
        "<!-- fields: begin -->\n",
        "<!-- fields: end -->",
        text,
    );
}

/// The properties of an object, with their names in Markdown.
fn fields(object: &Value) -> impl Iterator<Item = (String, &Value)> {
    let required: BTreeSet<_> = items(&object["required"])
        .filter_map(Value::as_str)
        .collect();
    object["properties"]
        .as_object()
        .unwrap()
        .iter()
        .map(move |(name, field)| {
            let mark = if required.contains(name.as_str()) {
                ""
            } else {
                "?"
            };
            (format!("`{name}`{mark}"), field)
        })
}

fn type_name(schema: &Value) -> String {
    let simple = |name: &Value| match name.as_str().unwrap() {
        "array" if schema["items"].is_object() => format!("{}[]", type_name(&schema["items"])),
        name => name.to_owned(),
    };
    let names: Vec<_> = match (referenced(schema), &schema["type"]) {
        (Some(name), _) => vec![name.to_owned()],
        (None, Value::Null) => items(&schema["anyOf"]).map(type_name).collect(),
        (None, Value::Array(names)) => names.iter().map(simple).collect(),
        (None, name) => vec![simple(name)],
    };
    names.join("/")
}

fn referenced(schema: &Value) -> Option<&str> {
    schema["$ref"].as_str()?.strip_prefix("#/$defs/")
}

fn description(schema: &Value) -> String {
    schema["description"].as_str().unwrap().replace('\n', " ")
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
