//! Runs Pacemaker's command-line tools.

use std::process::Command;
use std::time::Duration;

use node_ops::program::{self, Ended};

use crate::error::{Error, Result};
use crate::xml::{DEGRADED_PREFIX, document, has_joined, parse_failures};

const TIMEOUT: Duration = Duration::from_secs(20);

/// In characters.
const MAX_REASON: usize = 300;

/// `cibadmin` has found nothing (`ENXIO`, as an exit status of Pacemaker).
const NOT_FOUND: i32 = 105;
/// A tool does not know an option (`CRM_EX_USAGE`).
const USAGE: i32 = 64;

/// Lists the failed and degraded actions of a resource, each with node and reason. `None` if
/// Pacemaker does not run the resource.
///
/// # Errors
///
/// [`Pacemaker`](crate::ErrorKind::Pacemaker) if a tool fails.
#[must_use]
pub fn failures(resource: &str) -> Option<Result<Vec<String>>> {
    let instance = ha_failover::pacemaker::instance(resource)?;
    let seen = run_checked("crm_mon", &["--one-shot", "--output-as=xml"]);
    Some(seen.and_then(|seen| Ok(parse_failures(&document("crm_mon", &seen)?, &instance))))
}

/// Sets or deletes this node's promotion score. Call it from within a resource agent.
///
/// # Errors
///
/// [`Pacemaker`](crate::ErrorKind::Pacemaker) if a tool fails.
pub fn set_promotion_score(score: Option<u32>) -> Result<()> {
    let attribute = |how: &[&str]| {
        run_checked(
            "crm_attribute",
            &[&["--promotion", "--lifetime=reboot"], how].concat(),
        )
    };
    let Some(score) = score.map(|score| score.to_string()) else {
        return attribute(&["--delete"]).map(drop);
    };
    // This reads the CIB, which the scheduler goes by.
    if attribute(&["--query", "--quiet"]).is_ok_and(|known| known.trim() == score) {
        return Ok(());
    }
    attribute(&["--update", &score])?;
    // When a node's controller is restarted, its attributes are erased from the CIB.
    // pacemaker-attrd still has them, and writes no value again that has not changed (2.1.5).
    run_checked("attrd_updater", &["--refresh"]).map(drop)
}

/// Sets or deletes the node attribute that says why an instance is degraded.
pub(crate) fn set_degraded(instance: &str, reason: Option<&str>) -> Result<()> {
    let name = format!("--name={DEGRADED_PREFIX}{instance}");
    let change = reason.map_or("--delete".to_owned(), |reason| {
        let line = reason.chars().map(|c| if c.is_control() { ' ' } else { c });
        format!("--update={}", line.take(MAX_REASON).collect::<String>())
    });
    run_checked("attrd_updater", &[&name, &change]).map(drop)
}

/// The part of the CIB that matches `xpath`, if any.
pub(crate) fn query_cib(xpath: &str) -> Result<Option<String>> {
    match tool("cibadmin", &["--query", "--xpath", xpath])? {
        (0, found) => Ok(Some(found)),
        (NOT_FOUND, _) => Ok(None),
        (code, _) => Err(Error::tool("cibadmin", format_args!("exit status {code}"))),
    }
}

/// Confirms that `node` has received a constraint that is in the local CIB.
pub(crate) fn confirm_constraint(node: &str, id: &str) -> Result<()> {
    let path = format!("//rsc_location[@id='{id}']");
    // A node that has just lost its power is still a member, so the wait is short.
    match tool(
        "cibadmin",
        &["--query", "--node", node, "--timeout=3", "--xpath", &path],
    )? {
        (0, _) => return Ok(()),
        (USAGE, _) => {}
        (code, _) => return Err(Error::tool("cibadmin", format_args!("exit status {code}"))),
    }
    // Pacemaker 3.0.2 deprecates `--node`. Corosync delivers all messages in one order, so a node
    // that answers a later message has received the constraint.
    let status = run_checked("crmadmin", &["--status", node, "--output-as=xml"])?;
    if has_joined(&document("crmadmin", &status)?) && query_cib(&path)?.is_some() {
        return Ok(());
    }
    Err(Error::failed(format!(
        "{node} has not confirmed constraint {id}"
    )))
}

/// Changes the constraints, and waits until that is done.
pub(crate) fn change_constraints(how: &str, constraint: &str) -> Result<()> {
    let scope = ["--scope", "constraints", "--xml-text", constraint];
    run_checked("cibadmin", &[&[how], &scope[..]].concat()).map(drop)
}

/// Runs a tool of Pacemaker; its exit status, and what it printed.
fn tool(program: &str, arguments: &[&str]) -> Result<(i32, String)> {
    let mut command = Command::new(program);
    command.args(arguments);
    let (ran, output) =
        program::run_for_output(&mut command, TIMEOUT).map_err(|e| Error::tool(program, e))?;
    match ran.ended {
        Ended::Status(status) => match status.code() {
            Some(code) => Ok((code, String::from_utf8_lossy(&output).into_owned())),
            None => Err(Error::tool(program, status)),
        },
        _ => Err(Error::tool(
            program,
            format_args!("timed out after {} s", TIMEOUT.as_secs()),
        )),
    }
}

/// The same, for what has to succeed.
pub(crate) fn run_checked(program: &str, arguments: &[&str]) -> Result<String> {
    match tool(program, arguments)? {
        (0, output) => Ok(output),
        (code, _) => Err(Error::tool(program, format_args!("exit status {code}"))),
    }
}
