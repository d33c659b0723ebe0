//! Refusals and warnings about how an etcd cluster is set up.

use std::time::Duration;

use serde::Deserialize;

use crate::error::{Error, ErrorKind, Result};

pub(super) fn check_voters(voters: Option<usize>, allows_single_witness: bool) -> Result<()> {
    let Some(voters) = voters.filter(|voters| *voters < 3 && !allows_single_witness) else {
        return Ok(());
    };
    let why = format!(
        "it has {voters} voting members: if one fails, there is no failover, and a link failure \
         suspends I/O; use three members on independent machines, or set `single_witness` to \
         accept that"
    );
    Err(Error::new(ErrorKind::Unfit, "etcd", why))
}

pub(super) fn voters_warning(voters: Option<usize>) -> Option<String> {
    match voters {
        Some(3..) => None,
        Some(voters) => Some(format!(
            "etcd has {voters} voting members: while one is down, there is no failover, and a node \
             failure suspends I/O"
        )),
        None => Some(
            "etcd lists its members only to root: check with `etcdctl member list` that at least \
             three of them vote"
                .to_owned(),
        ),
    }
}

/// Warns if so many members are silent that one more failure would end etcd's majority. With fewer
/// than three voters there is no warning: the operator has accepted that none may fail.
pub(super) fn silent_members_warning(
    voters: usize,
    list_silent_members: impl Fn() -> Vec<String>,
) -> Option<String> {
    // A busy member may miss one request, so the members are asked a second time before any is
    // reported as silent.
    let first_check_found_silent_member = voters >= 3 && !list_silent_members().is_empty();
    let silent_members = if first_check_found_silent_member {
        list_silent_members()
    } else {
        Vec::new()
    };
    (!silent_members.is_empty() && voters.saturating_sub(silent_members.len() + 1) <= voters / 2).then(|| {
        format!(
            "etcd at {} does not answer or has no leader, so the service stops if a node fails too, even one that is \
             confirmed off. If that machine runs, start its member or open its peer port; if it never returns, `failover enable automatic` replaces it",
            silent_members.join(" and ")
        )
    })
}

pub(super) fn lease_warning(granted: Duration) -> String {
    format!(
        "etcd expires no lease before {} s because of its --election-timeout, which delays failover",
        granted.as_secs()
    )
}

/// Refuses a `value` that another machine has written under this node's name.
pub(super) fn reject_duplicate_node_name(
    value: &str,
    resource: &str,
    node: &str,
    machine: Option<&str>,
) -> Result<()> {
    #[derive(Deserialize)]
    struct WriterIdentity {
        node: String,
        machine: String,
    }
    let is_from_other_machine = |machine| {
        serde_json::from_str(value)
            .is_ok_and(|writer: WriterIdentity| writer.node == node && writer.machine != machine)
    };
    if !machine.is_some_and(is_from_other_machine) {
        return Ok(());
    }
    let why = format!(
        "another machine also manages {resource} as {node}: two clusters of nodes use the same \
         keys; give each its own `prefix` in the placement. If {node} was replaced by a new \
         machine, this clears within a minute"
    );
    Err(Error::new(ErrorKind::Unfit, "etcd", why))
}
