//! Fails if a module imports from a higher layer.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// The top-level modules, lowest first. Each may use only those before it.
///
/// A module of `compat::text` has no layer of its own: its imports count for whoever uses it.
const LAYERS: &[&str] = &[
    "base",
    "secret",
    "placement",
    "state",
    "model",
    "fence",
    "planner",
    "exec",
    "node",
    "event",
    "control",
    "confirmation",
    "preflight",
    "status",
    "watch",
    "setup",
    "operate",
    "drbd_helper",
    "embedded",
    "sim",
    "fuzz",
    "compat",
];

/// Source text by module path, without comments and inline tests.
type Sources = BTreeMap<String, String>;

fn read_sources(dir: &Path, prefix: &str, sources: &mut Sources) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap();
        if matches!(name, "tests" | "layers") {
            continue;
        }
        if path.is_dir() {
            read_sources(&path, &format!("{prefix}{name}::"), sources);
        } else if path.extension().is_some_and(|e| e == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            let code = text.lines().take_while(|line| *line != "mod tests {");
            let code: Vec<_> = code
                .filter(|line| !line.trim_start().starts_with("//"))
                .collect();
            sources.insert(format!("{prefix}{name}"), code.join("\n"));
        }
    }
}

/// Expands the path or use tree at the start of `text`. An alias becomes a further segment.
fn expand(text: &str) -> Vec<String> {
    let (mut paths, mut prefixes, mut path) = (Vec::new(), Vec::new(), String::new());
    for c in text
        .split(';')
        .next()
        .unwrap()
        .replace(" as ", "::")
        .chars()
    {
        match c {
            _ if c.is_alphanumeric() || matches!(c, '_' | ':') => path.push(c),
            '{' => prefixes.push(path.clone()),
            _ if prefixes.is_empty() => break,
            ',' | '}' => {
                if c == '}' {
                    prefixes.pop();
                }
                paths.push(path);
                path = prefixes.last().cloned().unwrap_or_default();
            }
            _ => {}
        }
    }
    paths.push(path);
    paths.retain(|path| !path.is_empty() && !path.ends_with(':'));
    paths
}

fn paths_after(marker: &str, code: &str) -> Vec<String> {
    code.split(marker).skip(1).flat_map(expand).collect()
}

fn first_segment(path: &str) -> &str {
    path.split("::").next().unwrap()
}

fn layer(path: &str) -> Option<usize> {
    LAYERS
        .iter()
        .position(|layer| *layer == first_segment(path))
}

fn upward_imports(sources: &Sources) -> BTreeSet<String> {
    let exports = paths_after("pub use ", &sources["lib"]);
    let exported_layer = |path: &str| {
        let suffix = format!("::{}", first_segment(path));
        layer(exports.iter().find(|export| export.ends_with(&suffix))?)
    };
    let mut found = BTreeSet::new();
    for (module, code) in sources.iter().filter(|(module, _)| *module != "lib") {
        assert!(layer(module).is_some(), "add {module} to LAYERS");
        let mut imports = paths_after("crate::", code);
        // Enough `super`s reach the crate root too.
        imports.extend(paths_after(
            &"super::".repeat(module.split("::").count()),
            code,
        ));
        let mut visited = BTreeSet::new();
        while let Some(import) = imports.pop() {
            if let Some(rest) = import.strip_prefix("compat::text::") {
                let codec = format!("compat::text::{}", first_segment(rest));
                if visited.insert(codec.clone()) {
                    imports.extend(paths_after("crate::", &sources[&codec]));
                }
            } else if layer(&import).or_else(|| exported_layer(&import)) > layer(module) {
                found.insert(format!("{module} -> {import}"));
            }
        }
    }
    found
}

#[test]
fn no_module_imports_from_a_higher_layer() {
    let mut sources = Sources::new();
    read_sources(
        &Path::new(env!("CARGO_MANIFEST_DIR")).join("src"),
        "",
        &mut sources,
    );
    let found = upward_imports(&sources);
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn layer_check_detects_grouped_relative_and_aliased_imports_from_a_higher_layer() {
    for (code, count) in [
        ("use crate::base::{exit, human};", 0),
        ("use crate::{base::{exit, human}, node::Node};", 1),
        ("let node = crate::node::Node::new();", 1),
        ("use super::node;", 1),
        ("use crate::Alias;", 1),
        ("use crate::compat::text::codec::decode;", 1),
    ] {
        let sources = [
            ("lib", "pub use node::{Node, Node as Alias};"),
            ("compat::text::codec", "use crate::node::Node;"),
            ("model", code),
        ];
        let sources = sources.map(|(module, code)| (module.to_owned(), code.to_owned()));
        assert_eq!(upward_imports(&sources.into()).len(), count, "{code}");
    }
}
