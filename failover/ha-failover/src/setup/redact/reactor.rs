//! drbd-reactor's TOML. The result is valid TOML with the same promoters.

use std::collections::{BTreeMap, BTreeSet};

use super::masker::{MASKED, Masker, split_while, unquoted};
use super::shape::{among, is_path};

const KEYS: &str = "address agentx command debugger dependencies-as enums env file id level log \
    name on-drbd-demote-failure on-quorum-loss preferred-nodes prometheus promoter resource \
    resources runner secondary-force snippets start statistics-poll-interval stop \
    stop-services-on-exit target-as umh";
const VALUES: &str = "debug error false freeze info reboot reboot-immediate Requires shell \
    shutdown systemd trace true Wants warn";
const UNITS: &str = "mount service target";

pub(super) fn mask(out: &mut Masker<'_>, text: &str) {
    // Where the strings of an invalid file end is not known.
    let Ok(table) = text.parse::<toml::Table>() else {
        return out.lines(text, Masker::hide);
    };
    let promoted = promoted(&table);
    // Masked keys are numbered, because two equal ones would be an error.
    let mut numbers = BTreeMap::new();
    let mut brackets = Vec::new();
    let mut in_value = false;
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let length = match first {
            '#' => split_while(rest, |c| c != '\n').0.len(),
            '"' | '\'' => string_length(rest, first),
            _ if is_punctuation(first) => first.len_utf8(),
            _ if in_value => split_while(rest, |c| !",]}#\n".contains(c))
                .0
                .trim_end()
                .len(),
            _ => split_while(rest, |c| !is_punctuation(c)).0.len(),
        };
        let (token, after) = rest.split_at(length);
        rest = after;
        let name = unquoted(token).1;
        match first {
            '#' => out.comment(token),
            _ if is_punctuation(first) => {
                out.keep(token);
                match first {
                    '[' | '{' => brackets.push(first),
                    ']' | '}' => drop(brackets.pop()),
                    _ => {}
                }
                in_value = match first {
                    '=' => true,
                    '{' => false,
                    ',' => brackets.last() == Some(&'['),
                    '\n' => in_value && !brackets.is_empty(),
                    _ => in_value,
                };
            }
            _ if in_value => value(out, token),
            _ if among(KEYS, name) || promoted.contains(name) => out.keep(token),
            _ => {
                let next = numbers.len() + 1;
                out.omit(name);
                out.keep(&format!("{MASKED}-{}", numbers.entry(name).or_insert(next)));
            }
        }
    }
}

/// The names of the resources that have a promoter.
fn promoted(table: &toml::Table) -> BTreeSet<&str> {
    let promoters = table.get("promoter").and_then(toml::Value::as_array);
    let resources = promoters.into_iter().flatten();
    let resources = resources.filter_map(|promoter| promoter.get("resources")?.as_table());
    resources
        .flat_map(|resources| resources.keys().map(String::as_str))
        .collect()
}

fn value(out: &mut Masker<'_>, token: &str) {
    let text = unquoted(token).1;
    let kind = text.rsplit_once('.').map_or("", |(_, kind)| kind);
    if among(VALUES, text) || among(UNITS, kind) && is_path(text) {
        return out.keep(token);
    }
    out.omit(text);
    match "\n".repeat(token.matches('\n').count()).as_str() {
        "" => out.keep(&format!("\"{MASKED}\"")),
        breaks => out.keep(&format!("\"\"\"{MASKED}{breaks}\"\"\"")),
    }
}

fn is_punctuation(c: char) -> bool {
    c.is_whitespace() || "[]{}=,.\u{feff}".contains(c)
}

/// The length of the string at the start of valid TOML, with its quotes.
fn string_length(text: &str, quote: char) -> usize {
    let triple = quote.to_string().repeat(3);
    let delimiter = &triple[..if text.starts_with(&triple) { 3 } else { 1 }];
    let mut escaped = false;
    for (at, c) in text.char_indices().skip(delimiter.len()) {
        if !escaped && text[at..].starts_with(delimiter) {
            // The content of a multi-line string may end with quotes.
            return at + split_while(&text[at..], |c| c == quote).0.len();
        }
        escaped = !escaped && c == '\\' && quote == '"';
    }
    text.len()
}
