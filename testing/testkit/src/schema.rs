//! Validates JSON documents against the subset of JSON Schema that `schemars` generates.
//!
//! It is stricter than the standard: a member that the schema does not name is an error, so no field goes undocumented.

use serde_json::Value;

/// Asserts that every document is valid. `schema` is the text of a schema file.
#[track_caller]
pub fn assert_fit(schema: &str, documents: &[Value]) {
    let schema: Value = serde_json::from_str(schema).expect("a schema is JSON");
    documents
        .iter()
        .for_each(|document| assert_valid(&schema, document));
}

/// Asserts that a document is valid.
#[track_caller]
pub fn assert_valid(schema: &Value, document: &Value) {
    if let Err(reason) = validate(schema, document) {
        panic!(
            "violates the schema {}: {reason}\n{document:#}",
            schema["title"]
        );
    }
}

/// Validates one document.
///
/// # Errors
///
/// The location and kind of the violation.
pub fn validate(schema: &Value, document: &Value) -> Result<(), String> {
    check(schema, schema, document, "")
}

enum Mismatch {
    /// The schema describes another variant of a tagged enum.
    OtherVariant,
    Invalid(String),
}

/// The subschemas that together describe one value, for one choice among the alternatives.
type Parts<'a> = Vec<&'a Value>;

fn check(root: &Value, schema: &Value, value: &Value, at: &str) -> Result<(), String> {
    let choices = apply(root, schema, value, at).map_err(|mismatch| match mismatch {
        Mismatch::OtherVariant => format!("{at}: no variant has this tag"),
        Mismatch::Invalid(reason) => reason,
    })?;
    let unnamed: Option<Vec<_>> = choices
        .iter()
        .map(|parts| unnamed_member(parts, value))
        .collect();
    match unnamed {
        Some(names) => Err(format!("{at}/{} is not in the schema", names.join(" or "))),
        None => Ok(()),
    }
}

fn unnamed_member<'a>(parts: &[&Value], value: &'a Value) -> Option<&'a str> {
    let has = |keyword| parts.iter().any(|part| part.get(keyword).is_some());
    let allows = |keyword| {
        parts
            .iter()
            .any(|part| part.get(keyword).is_some_and(|v| *v != false))
    };
    if !has("properties") || allows("additionalProperties") || allows("unevaluatedProperties") {
        return None;
    }
    let mut names = members(value).map(|(name, _)| name.as_str());
    names.find(|name| {
        parts
            .iter()
            .all(|part| part["properties"].get(name).is_none())
    })
}

/// Applies a schema and those it combines. Returns each way in which the value matches.
fn apply<'a>(
    root: &'a Value,
    schema: &'a Value,
    value: &Value,
    at: &str,
) -> Result<Vec<Parts<'a>>, Mismatch> {
    if *schema == false {
        return Err(Mismatch::Invalid(format!("{at} is not allowed")));
    }
    let other_tag = |(name, property): (&String, &Value)| {
        property
            .get("const")
            .is_some_and(|tag| match value.get(name) {
                Some(actual) => actual != tag,
                None => list(&schema["required"])
                    .iter()
                    .any(|required| required == name),
            })
    };
    if value.is_object() && members(&schema["properties"]).any(other_tag) {
        return Err(Mismatch::OtherVariant);
    }
    let mut choices = vec![vec![schema]];
    let mut combine = |more: Vec<Parts<'a>>| {
        let extended = choices
            .iter()
            .flat_map(|old| more.iter().map(move |new| [&old[..], new].concat()));
        choices = extended.collect();
    };
    for (keyword, wanted) in members(schema) {
        match keyword.as_str() {
            "$ref" => {
                let pointer = wanted.as_str().and_then(|text| text.strip_prefix('#'));
                let target = pointer.and_then(|pointer| root.pointer(pointer));
                let target = target.unwrap_or_else(|| panic!("the schema lacks {wanted}"));
                combine(apply(root, target, value, at)?);
            }
            "allOf" => {
                for part in list(wanted) {
                    combine(apply(root, part, value, at)?);
                }
            }
            "anyOf" | "oneOf" => {
                let (mut matches, mut reasons) = (Vec::new(), Vec::new());
                for alternative in list(wanted) {
                    match apply(root, alternative, value, at) {
                        Ok(found) => matches.push(found),
                        Err(Mismatch::Invalid(reason)) => reasons.push(reason),
                        Err(Mismatch::OtherVariant) => {}
                    }
                }
                match matches.len() {
                    0 if reasons.is_empty() => return Err(Mismatch::OtherVariant),
                    0 => return Err(Mismatch::Invalid(reasons.join("\nor "))),
                    2.. if keyword == "oneOf" => {
                        return Err(Mismatch::Invalid(format!("{at} matches several of oneOf")));
                    }
                    _ => combine(matches.concat()),
                }
            }
            _ if satisfies(value, keyword, wanted) => {}
            _ => {
                return Err(Mismatch::Invalid(format!(
                    "{at} violates {keyword} {wanted}"
                )));
            }
        }
    }
    check_children(root, schema, value, at).map_err(Mismatch::Invalid)?;
    Ok(choices)
}

fn check_children(root: &Value, schema: &Value, value: &Value, at: &str) -> Result<(), String> {
    for (index, item) in list(value).iter().enumerate() {
        if let Some(schema) = schema["prefixItems"].get(index).or(schema.get("items")) {
            check(root, schema, item, &format!("{at}/{index}"))?;
        }
    }
    for (name, member) in members(value) {
        let by_pattern =
            members(&schema["patternProperties"]).find(|(pattern, _)| key_matches(name, pattern));
        let named = schema["properties"]
            .get(name)
            .or(by_pattern.map(|(_, schema)| schema));
        if let Some(schema) = named.or(schema.get("additionalProperties")) {
            check(root, schema, member, &format!("{at}/{name}"))?;
        }
    }
    Ok(())
}

/// Knows the patterns of maps with integer keys.
fn key_matches(key: &str, pattern: &str) -> bool {
    match pattern {
        r"^\d+$" => key.parse::<u64>().is_ok(),
        r"^-?\d+$" => key.parse::<i64>().is_ok(),
        _ => panic!("the validator does not support the pattern {pattern}"),
    }
}

fn satisfies(value: &Value, keyword: &str, wanted: &Value) -> bool {
    let items = list(value);
    let measure = match (keyword, value) {
        ("minItems" | "maxItems", Value::Array(_)) => Some(items.len() as f64),
        ("minLength" | "maxLength", Value::String(text)) => Some(text.chars().count() as f64),
        ("minimum" | "maximum", _) => value.as_f64(),
        _ => None,
    };
    match keyword {
        "$schema" | "$id" | "$defs" | "$comment" | "title" | "description" | "default"
        | "examples" | "format" | "deprecated" | "readOnly" | "writeOnly" => true,
        // `check_children` and `unnamed_member` handle these.
        "items" | "prefixItems" | "properties" | "patternProperties" | "additionalProperties" => {
            true
        }
        "unevaluatedProperties" if wanted.is_boolean() => true,
        "const" => value == wanted,
        "enum" => list(wanted).contains(value),
        "type" if wanted.is_array() => list(wanted).iter().any(|name| has_type(value, name)),
        "type" => has_type(value, wanted),
        "required" => {
            let mut names = list(wanted).iter().filter_map(Value::as_str);
            !value.is_object() || names.all(|name| value.get(name).is_some())
        }
        "minimum" | "minItems" | "minLength" => measure.is_none() || measure >= wanted.as_f64(),
        "maximum" | "maxItems" | "maxLength" => measure.is_none() || measure <= wanted.as_f64(),
        "uniqueItems" => {
            *wanted == false || (0..items.len()).all(|n| !items[..n].contains(&items[n]))
        }
        _ => panic!("the validator does not support the keyword {keyword}"),
    }
}

fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn has_type(value: &Value, wanted: &Value) -> bool {
    match wanted.as_str() {
        Some("null") => value.is_null(),
        Some("boolean") => value.is_boolean(),
        Some("integer") => value.is_u64() || value.is_i64(),
        Some("number") => value.is_number(),
        Some("string") => value.is_string(),
        Some("array") => value.is_array(),
        Some("object") => value.is_object(),
        _ => panic!("{wanted}: no type"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_flattened_enum_accepts_only_the_members_of_its_variant() {
        let schema = json!({
            "properties": {"node": {"type": ["string", "null"]}},
            "oneOf": [
                {"properties": {"event": {"const": "step"}}, "required": ["event"], "$ref": "#/$defs/Step"},
                {"properties": {"event": {"const": "end"}, "detail": true}, "required": ["event"]},
            ],
            "$defs": {"Step": {"properties": {"ms": {"type": "integer", "minimum": 0}}, "required": ["ms"]}},
        });
        for (valid, document) in [
            (true, json!({"event": "step", "ms": 1, "node": null})),
            (true, json!({"event": "end", "detail": {"any": 1}})),
            (false, json!({"event": "end", "ms": 1})),
            (false, json!({"event": "end", "node": 1})),
            (false, json!({"event": "step"})),
            (false, json!({"event": "step", "ms": -1})),
            (false, json!({"event": "other"})),
        ] {
            assert_eq!(validate(&schema, &document).is_ok(), valid, "{document}");
        }
    }

    #[test]
    fn validation_refuses_a_wrong_map_key_tuple_item_or_tuple_length() {
        let tuple = json!({"prefixItems": [{"type": "string"}], "minItems": 1, "maxItems": 1});
        let schema = json!({"patternProperties": {r"^\d+$": tuple}, "additionalProperties": false});
        assert_valid(&schema, &json!({"0": ["a"]}));
        for document in [json!({"x": ["a"]}), json!({"0": [1]}), json!({"0": []})] {
            assert!(validate(&schema, &document).is_err(), "{document}");
        }
    }
}
