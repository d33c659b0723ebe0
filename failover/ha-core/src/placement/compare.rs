//! Compares placements without revealing their secrets.
//!
//! The digest covers the *full* form of a resource, which release 0.2.0 also stored. The
//! *sealed* form has every possible secret masked and, if that changed anything, carries the digest
//! of the full form.

use std::collections::BTreeSet;
use std::hash::Hasher;

use serde_json::{Value, json};

use super::network::without_query;
use super::{Fence, Ready, Resource, is_public_parameter};
use crate::secret::{self, MASK};

/// The key of the full form's digest in a sealed form.
const DIGEST: &str = "digest";

impl Resource {
    /// The canonical form with its secrets, from which the digest is computed.
    #[must_use]
    pub fn canonical_with_secrets(&self) -> Value {
        let mut full = serde_json::to_value(self).expect("strings, numbers, lists and tables only");
        if let Fence::Command {
            status, off, on, ..
        } = &self.fence
        {
            full["fence"]["status"] = json!(status);
            full["fence"]["off"] = json!(off);
            if !on.is_empty() {
                full["fence"]["on"] = json!(on);
            }
        }
        for (key, command) in self.hooks.commands() {
            full["hooks"][key] = command.expose().into();
        }
        if let Fence::Agent { nodes, .. } = &self.fence {
            for (node, device) in nodes {
                for (name, value) in &device.parameters {
                    full["fence"]["nodes"][node]["parameters"][name] = value.expose().into();
                }
            }
        }
        if let Some(automatic) = self.automatic.as_ref().filter(|a| !a.endpoints.is_empty()) {
            full["automatic"]["endpoints"] = json!(automatic.endpoints);
        }
        for (i, container) in self.containers.iter().filter(|c| !c.guest).enumerate() {
            if let Some(Ready::Exec(argv)) = &container.ready {
                full["containers"][i]["ready"]["exec"] = json!(argv);
            }
            if let Some(Ready::Http(url)) = &container.ready {
                full["containers"][i]["ready"]["http"] = url.expose().into();
            }
        }
        full
    }
}

/// Converts a canonical form of either kind to the sealed one.
pub fn sealed(canonical: Value) -> Value {
    let mut masked = canonical.clone();
    let mask = |list: Option<&mut Value>, how: fn(&[&str]) -> Vec<String>| {
        if let Some(Value::Array(list)) = list {
            let words: Vec<_> = list.iter().filter_map(Value::as_str).collect();
            *list = how(&words).into_iter().map(Value::String).collect();
        }
    };
    let command = |argv: &[&str]| secret::masked_arguments(argv);
    mask(masked.pointer_mut("/fence/status"), command);
    mask(masked.pointer_mut("/fence/off"), command);
    mask(masked.pointer_mut("/fence/on"), command);
    mask(masked.pointer_mut("/hooks/activate"), command);
    mask(masked.pointer_mut("/hooks/deactivate"), command);
    mask(masked.pointer_mut("/automatic/endpoints"), |urls| {
        urls.iter().copied().map(secret::url).collect()
    });
    let containers = masked.get_mut("containers").and_then(Value::as_array_mut);
    for container in containers.into_iter().flatten() {
        mask(container.pointer_mut("/ready/exec"), command);
        if let Some(Value::String(url)) = container.pointer_mut("/ready/http") {
            *url = without_query(url);
        }
    }
    let devices = masked
        .pointer_mut("/fence/nodes")
        .and_then(Value::as_object_mut);
    let parameters = devices
        .into_iter()
        .flatten()
        .filter_map(|(_, device)| device.get_mut("parameters")?.as_object_mut());
    for (_, value) in parameters
        .flatten()
        .filter(|(name, _)| !is_public_parameter(name))
    {
        *value = MASK.into();
    }
    if masked != canonical {
        masked[DIGEST] = digest_of(&canonical).into();
    }
    masked
}

/// The digest of a canonical form of either kind.
pub fn digest_of(canonical: &Value) -> String {
    if let Some(digest) = canonical[DIGEST].as_str() {
        return digest.to_owned();
    }
    format!("{:016x}", fnv1a(&canonical.to_string()))
}

/// The 64-bit FNV-1a hash, which is the same in every release.
pub fn fnv1a(text: &str) -> u64 {
    let mut hasher = fnv::FnvHasher::default();
    hasher.write(text.as_bytes());
    hasher.finish()
}

/// Lists the differences of two canonical forms, as `key: ours here, theirs there`. Secrets are not
/// shown.
#[must_use]
pub fn differences(ours: &Value, theirs: &Value) -> Vec<String> {
    if ours == theirs {
        return Vec::new();
    }
    let (ours, theirs) = (sealed(ours.clone()), sealed(theirs.clone()));
    let mut found = Found::default();
    found.compare("", &ours, &theirs);
    if found.differences.is_empty() && ours[DIGEST] != theirs[DIGEST] {
        let keys = found.masked.join(" or ");
        return vec![format!(
            "{keys}: a value differs that is not shown because it may be a secret"
        )];
    }
    found.differences
}

/// The [`differences`] that make two placements describe different stores.
pub fn identity_differences(ours: &Value, theirs: &Value) -> Vec<String> {
    let mut found = Found::default();
    for key in ["name", "volume"] {
        found.compare(key, &ours[key], &theirs[key]);
    }
    found.differences
}

#[derive(Default)]
struct Found {
    differences: Vec<String>,
    /// The keys with masked values.
    masked: Vec<String>,
}

impl Found {
    fn compare(&mut self, path: &str, ours: &Value, theirs: &Value) {
        match (ours, theirs) {
            // The other keys follow from the method.
            _ if path == "fence" && ours["method"] != theirs["method"] => {
                self.compare("fence.method", &ours["method"], &theirs["method"]);
            }
            (Value::Object(a), Value::Object(b)) => {
                for key in a.keys().chain(b.keys()).collect::<BTreeSet<_>>() {
                    if !path.is_empty() {
                        self.compare(&format!("{path}.{key}"), &ours[key], &theirs[key]);
                    } else if key != DIGEST {
                        self.compare(key, &ours[key], &theirs[key]);
                    }
                }
            }
            (Value::Array(a), Value::Array(b)) if path == "containers" => self.containers(a, b),
            (Value::Array(a), Value::Array(b)) if a.iter().chain(b).any(Value::is_object) => {
                for i in 0..a.len().max(b.len()) {
                    self.compare(&format!("{path}[{i}]"), &ours[i], &theirs[i]);
                }
            }
            _ if ours != theirs => {
                let (ours, theirs) = (described(ours), described(theirs));
                self.differences
                    .push(format!("{path}: {ours} here, {theirs} there"));
            }
            _ if described(ours).contains(MASK) => self.masked.push(path.to_owned()),
            _ => {}
        }
    }

    /// Pairs containers by name, so that an added one is one difference.
    fn containers(&mut self, ours: &[Value], theirs: &[Value]) {
        fn names(all: &[Value]) -> Vec<&str> {
            all.iter()
                .map(|c| c["name"].as_str().unwrap_or_default())
                .collect()
        }
        let (mut here, mut there) = (names(ours), names(theirs));
        for name in here.iter().chain(&there).collect::<BTreeSet<_>>() {
            let [a, b] = [ours, theirs].map(|all| {
                all.iter()
                    .find(|c| c["name"] == *name)
                    .unwrap_or(&Value::Null)
            });
            self.compare(&format!("containers.{name}"), a, b);
        }
        here.retain(|name| there.contains(name));
        there.retain(|name| here.contains(name));
        self.compare("start order of the containers", &json!(here), &json!(there));
    }
}

fn described(value: &Value) -> String {
    match value {
        Value::Null => "absent".to_owned(),
        Value::Object(_) => "present".to_owned(),
        Value::Array(items) if items.is_empty() => "empty".to_owned(),
        Value::Array(items) => items.iter().map(described).collect::<Vec<_>>().join(" "),
        scalar => scalar.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_has_the_value_that_released_nodes_compute() {
        let canonical = serde_json::json!({"name": "caf\u{e9}"});
        assert_eq!(digest_of(&canonical), "1a4efd6703d5e166");
    }
}
