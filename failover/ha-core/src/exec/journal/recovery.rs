//! Finds the interrupted operation that a rerun must resume.

use std::collections::HashMap;

use serde::Deserialize;
use serde_json::Value;

use super::record::{Entry, Record, request};
use crate::model::action::Action;
use crate::model::facts::{Before, LastStep, OpenOperation, StepOutcome};
use crate::model::last_step::encode_last_step;
use crate::model::request::{BEGINS_TO_SERVE, Request};

/// The records of the newest operation that changes who serves, if it has no end. An operation that
/// changed nothing does not close an earlier one.
pub fn open_records(records: &[Record]) -> Option<Vec<&Record>> {
    // The outcome of each operation whose beginning has not been reached yet. Ids can repeat.
    let mut outcomes = HashMap::new();
    let mut rolled_back = Vec::new();
    for (at, record) in records.iter().enumerate().rev() {
        let outcome = match &record.entry {
            Entry::End { outcome } => {
                outcomes.insert(&record.op, outcome.as_str());
                continue;
            }
            Entry::Begin { .. } => outcomes.remove(&record.op),
            _ => continue,
        };
        let Some(name) = request(record).filter(|name| Request::name_serves(name)) else {
            continue;
        };
        match outcome {
            Some("failed") => {}
            Some("undone") => rolled_back.push(name),
            Some(_) => return None,
            None => {
                let resumed = rolled_back
                    .iter()
                    .any(|later| Request::name_carries_on(later, name));
                let steps = records[at + 1..]
                    .iter()
                    .filter(|step| step.op == record.op)
                    .take_while(|step| !matches!(step.entry, Entry::Begin { .. }));
                return (!resumed).then(|| std::iter::once(record).chain(steps).collect());
            }
        }
    }
    None
}

/// Finds the operation with a beginning and no end. A later beginning replaces an earlier one.
///
/// Operations that do not change the active node (`prepare`, `up`, `down`) are ignored.
#[must_use]
pub fn open_operation(records: &[Record]) -> Option<OpenOperation> {
    let all = records;
    let records = open_records(all)?;
    let (begin, rest) = records.split_first()?;
    let Entry::Begin { plan, pid, .. } = &begin.entry else {
        return None;
    };
    // It does not matter which operation has connected since: if the connection is closed after that, this one did not
    // do it.
    let since = all.iter().rposition(|r| r == *begin).unwrap_or(0);
    let mut disconnected = plan["disconnected"] == true;
    for record in &all[since..] {
        match &record.entry {
            Entry::Intent {
                action: Action::Disconnect { .. },
                ..
            } if record.op == begin.op => disconnected = true,
            Entry::Intent { action, .. } if action.connects() => disconnected = false,
            _ => {}
        }
    }
    let (mut last, mut number) = (None, 0);
    for record in rest {
        let intent = |name: &str, undo: bool| {
            Some(LastStep {
                step: name.to_owned(),
                undo,
                outcome: None,
            })
        };
        match &record.entry {
            Entry::Intent { n, action, undo } => {
                last = intent(action.name(), *undo);
                number = *n;
            }
            // An action that this version does not know.
            Entry::Other(other) => {
                let name = other.get("action").and_then(|a| a["do"].as_str());
                let undo = other.get("undo").is_some_and(|undo| undo == true);
                last = name.map_or(last, |name| intent(name, undo));
                let n = other.get("n").and_then(Value::as_u64);
                number = n.and_then(|n| n.try_into().ok()).unwrap_or(number);
            }
            // Other steps may have run in parallel.
            Entry::Result { n, outcome, .. } if *n == number => {
                if let Some(last) = &mut last {
                    last.outcome.get_or_insert(StepOutcome::from_name(outcome));
                }
            }
            Entry::Result { .. } | Entry::Begin { .. } | Entry::End { .. } => {}
        }
    }
    let request = request(begin).unwrap_or_default();
    let mut before = Before::deserialize(plan).unwrap_or_default();
    if plan["was_primary"].is_null() && !BEGINS_TO_SERVE.contains(&request) {
        // Written by version 0.1.0, for an operation that starts where a node serves.
        before.was_primary = true;
        before.was_mounted = true;
        before.was_serving = true;
    }
    before.disconnected = disconnected;
    Some(OpenOperation {
        id: begin.op.clone(),
        pid: *pid,
        request: request.to_owned(),
        boot_id: plan["boot_id"].as_str().unwrap_or_default().to_owned(),
        before,
        began: begin.wall.clone(),
        last: last.as_ref().map(encode_last_step),
    })
}
