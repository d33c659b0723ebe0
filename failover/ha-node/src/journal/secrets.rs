//! Secrets in the lines that release 0.2.0 wrote: masked when read, and removed from the files.

use std::io::ErrorKind as IoKind;

use bounded_read::Limit;
use serde_json::Value;

use super::scrub::{may_expose, scrub};
use super::{Journal, OLDER, TORN, parse, torn, unread};
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::secret::MASK;

/// The key that exempts a line from [`scrub`], because its writer has masked the secrets.
const REDACTED: &str = "redacted";
/// The end of such a line.
const MARKED: &[u8] = br#","redacted":true}"#;

impl Journal {
    /// Rewrites the files that have such lines. Only call this with the resource's lock held.
    pub(crate) fn remove_secrets(&mut self) -> Result<()> {
        for n in 0..=OLDER {
            let path = self.older(n);
            let old = match bounded_read::read(&path, Limit::LOG) {
                Err(e) if e.kind() == IoKind::NotFound => continue,
                read => read.map_err(|e| unread(&path, e))?,
            };
            let mut new = Vec::with_capacity(old.len());
            for line in old.split_inclusive(|b| *b == b'\n') {
                new.extend_from_slice(replacement(line).as_deref().unwrap_or(line));
            }
            if new != old {
                self.file = None;
                node_ops::files::replace(&path, &new)
                    .map_err(|e| Error::host(ErrorKind::State, e))?;
            }
        }
        Ok(())
    }
}

fn replacement(old: &[u8]) -> Option<Vec<u8>> {
    if !suspect(old) {
        return None;
    }
    // A line that cannot be parsed loses its content, and stays torn or damaged.
    Some(match parse(old) {
        Some(_) => {
            let mut value: Value = serde_json::from_slice(old).ok()?;
            mask(old, &mut value);
            let mut new = value.to_string().into_bytes();
            mark(&mut new);
            new.push(b'\n');
            new
        }
        None if torn(old) => [MASK.as_bytes(), TORN].concat(),
        None => format!("{{{MASK}}}\n").into_bytes(),
    })
}

/// Whether any of these lines may have a secret.
pub(super) fn may_be_in(lines: &[u8]) -> bool {
    lines.split(|byte| *byte == b'\n').any(suspect)
}

fn suspect(line: &[u8]) -> bool {
    !line.trim_ascii_end().ends_with(MARKED) && may_expose(&String::from_utf8_lossy(line))
}

/// Marks a serialized record that could be mistaken for one with secrets.
pub(super) fn mark(line: &mut Vec<u8>) {
    if suspect(line) {
        line.pop();
        line.extend_from_slice(MARKED);
    }
}

/// Masks the secrets in `value`, which was parsed from `line`.
pub(super) fn mask(line: &[u8], value: &mut Value) {
    let marked = value
        .as_object_mut()
        .and_then(|fields| fields.remove(REDACTED));
    if marked.is_none() && suspect(line) {
        scrub(value);
    }
}
