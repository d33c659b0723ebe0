//! Reads and edits a settings file of the backup jobs.

/// Sets lines of a settings file, and keeps all others.
pub(crate) fn with_values(text: &str, values: &[(&str, String)]) -> String {
    let mut lines = Vec::from_iter(text.lines().map(str::to_owned));
    for (key, value) in values {
        let new = format!("{key}={value}");
        match lines.iter_mut().rfind(|line| value_of(line, key).is_some()) {
            Some(line) => *line = new,
            None => lines.push(new),
        }
    }
    lines.join("\n") + "\n"
}

pub(crate) fn value_in<'t>(text: &'t str, key: &str) -> Option<&'t str> {
    text.lines().rev().find_map(|line| value_of(line, key))
}

fn value_of<'t>(line: &'t str, key: &str) -> Option<&'t str> {
    let (name, value) = line.split_once('=')?;
    (name.trim() == key).then_some(value.trim())
}

/// The options in a value of `TARGET` that do not say where it is, each after a space. `None` unless its quoting is plain.
pub(crate) fn other_options(value: &str) -> Option<String> {
    let is_comment = |rest: &str| rest.trim().is_empty() || rest.trim().starts_with('#');
    let text = match value.strip_prefix('"') {
        Some(rest) => rest.split_once('"').filter(|(_, rest)| is_comment(rest))?.0,
        None => value
            .split(" #")
            .next()
            .filter(|text| !text.contains('\''))?,
    };
    if text.contains(['"', '\\']) || text.matches('\'').count() % 2 == 1 {
        return None;
    }
    let mut in_quotes = false;
    let is_gap = |c: char| {
        in_quotes ^= c == '\'';
        c.is_whitespace() && !in_quotes
    };
    let (mut words, mut kept) = (
        text.split(is_gap).filter(|word| !word.is_empty()),
        String::new(),
    );
    while let Some(word) = words.next() {
        match word {
            "--to" | "--via" => drop(words.next()),
            "--files" => {}
            _ if word.starts_with("--to=") || word.starts_with("--via=") => {}
            _ => kept.extend([" ", word]),
        }
    }
    Some(kept)
}

/// The lines of a settings file that say what is kept, without the place of the target or a login.
pub(crate) fn retention(settings: &str) -> String {
    let options = value_in(settings, "TARGET")
        .and_then(other_options)
        .unwrap_or_default();
    let kept = ["CONTAINERS", "POLICY", "MAX_AGE"].into_iter();
    let kept = kept.filter_map(|key| Some((key, value_in(settings, key)?.to_owned())));
    with_values(
        "",
        &Vec::from_iter(kept.chain([("TARGET", format!("\"--files{options}\""))])),
    )
}
