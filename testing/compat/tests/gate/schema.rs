//! JSON fields: the current schemas must describe everything that the released ones describe.
//!
//! The comparison is structural. It ignores the names of definitions and how unions are nested.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::build::{Build, assert_no_breaks, frozen, last_release, read_json};

/// One alternative of a schema, with references and unions resolved.
#[derive(Clone, Default)]
struct Shape<'a> {
    /// `None` allows any type.
    kind: Option<&'a str>,
    constant: Option<&'a Value>,
    /// Fields by name; `[]` stands for the items of an array and `*` for the values of a map.
    members: BTreeMap<&'a str, &'a Value>,
    required: BTreeSet<&'a str>,
}

pub(crate) fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// The values of a keyword that takes one value or a list.
fn values<'a>(schema: &'a Value, keyword: &str) -> std::slice::Iter<'a, Value> {
    match schema.get(keyword) {
        Some(Value::Array(list)) => list.iter(),
        Some(one) => std::slice::from_ref(one).iter(),
        None => [].iter(),
    }
}

/// The alternatives of `schema`, each combined with `base`.
fn shapes<'a>(root: &'a Value, schema: &'a Value, mut base: Shape<'a>) -> Vec<Shape<'a>> {
    let fields = schema["properties"].as_object().into_iter().flatten();
    base.members
        .extend(fields.map(|(name, field)| (name.as_str(), field)));
    for (name, member) in [
        ("[]", &schema["items"]),
        ("[]", &schema["prefixItems"][0]),
        ("*", &schema["additionalProperties"]),
    ] {
        if member.is_object() {
            base.members.insert(name, member);
        }
    }
    base.required
        .extend(values(schema, "required").filter_map(Value::as_str));

    let with = |kind, constant| Shape {
        kind,
        constant,
        ..base.clone()
    };
    let constants = values(schema, "const").chain(values(schema, "enum"));
    let mut all: Vec<_> = constants
        .map(|value| with(Some(type_of(value)), Some(value)))
        .collect();
    if all.is_empty() {
        all.extend(values(schema, "type").map(|kind| with(kind.as_str(), base.constant)));
    }
    if all.is_empty() {
        all.push(base);
    }

    let target = schema["$ref"]
        .as_str()
        .map(|to| root.pointer(&to[1..]).unwrap());
    let parts = target
        .into_iter()
        .chain(values(schema, "allOf"))
        .map(std::slice::from_ref);
    let unions = ["anyOf", "oneOf"].map(|keyword| values(schema, keyword).as_slice());
    for choices in parts.chain(unions).filter(|choices| !choices.is_empty()) {
        let pairs = all
            .iter()
            .flat_map(|shape| choices.iter().map(move |choice| (shape, choice)));
        all = pairs
            .flat_map(|(shape, choice)| shapes(root, choice, shape.clone()))
            .collect();
    }
    all
}

struct Comparison<'a> {
    released: &'a Value,
    current: &'a Value,
}

impl Comparison<'_> {
    fn schemas(&self, path: &str, old: &Value, new: &Value, required: bool) -> Vec<String> {
        let old = shapes(self.released, old, Shape::default());
        let new = shapes(self.current, new, Shape::default());
        if old.iter().any(|shape| shape.kind.is_none()) {
            return Vec::new();
        }
        let mut breaks = Vec::new();
        for kind in new.iter().map(|shape| shape.kind.unwrap_or("anything")) {
            // schemars allows null for a field that is omitted when it is `None`.
            let omitted = kind == "null" && !required;
            if !omitted && old.iter().all(|shape| shape.kind != Some(kind)) {
                breaks.push(format!("{path}: can now be {kind}"));
            }
        }
        for shape in old.iter().filter(|shape| shape.kind != Some("null")) {
            let candidates = new.iter().filter(|new| {
                new.kind == shape.kind
                    && new.constant.zip(shape.constant).is_none_or(|(a, b)| a == b)
            });
            let closest = candidates
                .map(|new| self.members(path, shape, new))
                .min_by_key(Vec::len);
            breaks.extend(closest.unwrap_or_else(|| {
                let what = shape
                    .constant
                    .map_or(shape.kind.unwrap().into(), Value::to_string);
                vec![format!("{path}: is no longer {what}")]
            }));
        }
        breaks
    }

    fn members(&self, path: &str, old: &Shape<'_>, new: &Shape<'_>) -> Vec<String> {
        let mut breaks = Vec::new();
        for (name, member) in &old.members {
            let path = format!("{path}.{name}");
            let required = old.required.contains(name);
            match new.members.get(name) {
                None => breaks.push(format!("{path}: is missing")),
                Some(_) if required && !new.required.contains(name) => {
                    breaks.push(format!("{path}: is now optional"))
                }
                Some(current) => breaks.extend(self.schemas(&path, member, current, required)),
            }
        }
        breaks
    }
}

fn breaks(name: &str, released: &Value, current: &Value) -> Vec<String> {
    Comparison { released, current }.schemas(name, released, current, true)
}

#[test]
fn json_schemas_keep_every_field_and_type_of_the_last_release() {
    let files = frozen(last_release()).join("schema").read_dir().unwrap();
    let mut all = Vec::new();
    for file in files.map(Result::unwrap) {
        let name = file.file_name().into_string().unwrap();
        let current = Build::current()
            .source_file(&["failover/tools/schema", "failover/statusd/schema"], &name);
        all.extend(breaks(
            &name,
            &read_json(file.path()),
            &current.parse().unwrap(),
        ));
    }
    assert_no_breaks(last_release(), &all);
}

#[test]
fn gate_detects_a_removed_optional_or_retyped_json_field() {
    let released = read_json(frozen(last_release()).join("schema/failover.json"));
    assert_no_breaks(last_release(), &breaks("", &released, &released));
    for (pointer, replacement, expected) in [
        ("/View/properties", json!({}), "nodes.*.role: is missing"),
        ("/View/required", json!([]), "nodes.*.role: is now optional"),
        (
            "/View/properties/age_ms/type",
            json!("string"),
            "age_ms: is no longer integer",
        ),
        (
            "/View/properties/serves/type",
            json!(["boolean", "null"]),
            "serves: can now be null",
        ),
        (
            "/Severity/oneOf",
            json!([{"type": "string", "const": "error"}]),
            "severity: is no longer \"warning\"",
        ),
        (
            "/EventRecord/oneOf/2/properties/event/const",
            json!("renamed"),
            "event: is no longer \"group\"",
        ),
    ] {
        let mut changed = released.clone();
        *changed["$defs"].pointer_mut(pointer).unwrap() = replacement;
        // The root union could report a break against another document that happens to be closer.
        let comparison = Comparison {
            released: &released,
            current: &changed,
        };
        let found = ["Overview", "Finding", "EventRecord"]
            .map(|name| {
                comparison.schemas("", &released["$defs"][name], &changed["$defs"][name], true)
            })
            .concat();
        assert!(
            found.iter().any(|line| line.ends_with(expected)),
            "{pointer}: {found:#?}"
        );
        assert!(!breaks("", &released, &changed).is_empty(), "{pointer}");
    }
}
