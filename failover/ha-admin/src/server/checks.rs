//! Checks a configuration against this node.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use ha_failover::placement::DEFAULT_PATH;
use ha_failover::preflight::Proposal;
use ha_failover::{Code, Finding, Result, Severity};

use super::local::Local;
use crate::applied;
use crate::base::error::{failed, refusal};
use crate::base::system;
use crate::model::files::Files;

pub(super) fn new_store(local: &Local, address: SocketAddr, mount: &Path) -> Vec<Finding> {
    let (node, shown) = (&local.name, mount.display());
    let mut findings = Vec::new();
    if let Err(e) = TcpListener::bind(address) {
        let remedy = if e.kind() == ErrorKind::AddrInUse {
            "choose another --port"
        } else {
            "give an address of one of its interfaces"
        };
        findings.push(Finding::error(
            Code::AddressNotHere,
            node,
            format!("it cannot listen on {address}: {e}"),
            remedy,
        ));
    }
    let mounted =
        node_ops::mounts::table().is_ok_and(|table| table.iter().any(|m| m.mount_point == mount));
    if mounted || (mount.exists() && !mount.is_dir()) || !system::entries(mount).is_empty() {
        findings.push(Finding::error(
            Code::MountPointNotEmpty,
            node,
            format!("{shown} is not an empty, unused directory"),
            "choose another --mount",
        ));
    }
    findings
}

/// Why this node could not change from the files `old` to `new`.
pub(super) fn validate(local: &Local, old: &Files, new: &Files, check_disks: bool) -> Vec<Finding> {
    let node = &local.name;
    let (placement, config) = match (new.placement(), new.drbd_config()) {
        (Ok(placement), Ok(config)) => (placement, config),
        (Err(e), _) => return vec![refusal(Code::PlacementDiffers, node, &e)],
        (_, Err(e)) => return vec![refusal(Code::DrbdConfUnusable, node, &e)],
    };
    // After the same edit on every node, only the copy of the last operation has the earlier placement.
    // drbd.conf may differ all the same: a first `apply` pins DRBD 9's node ids.
    let last_used = (old.placement == new.placement)
        .then(|| applied::last_used(&local.settings().state_dir))
        .flatten();
    let before = last_used
        .or_else(|| old.placement().ok())
        .zip(old.drbd_config().ok());
    let proposal = Proposal::new(&placement, &config);
    let proposal = if check_disks {
        proposal
    } else {
        proposal.without_disks()
    };
    let mut findings = proposal.check(
        before
            .as_ref()
            .map(|(placement, config)| Proposal::new(placement, config)),
        node,
    );
    // A new node gets its credentials and this directory later.
    let copied = Path::new(DEFAULT_PATH).with_file_name("");
    let comes_later = |f: &Finding| {
        f.code == Code::CannotBeRead || f.evidence.starts_with(&*copied.to_string_lossy())
    };
    findings.retain(|f| f.code != Code::DrbdConfAdvice && !(before.is_none() && comes_later(f)));
    findings
}

/// Returns the warnings.
pub(super) fn preflight(local: &Local) -> Result<Vec<String>> {
    let checked = ha_failover::setup::check(&local.cluster()?, true)?;
    let findings: Vec<_> = checked
        .into_iter()
        .flat_map(|resource| resource.findings)
        .collect();
    let lines: Vec<_> = findings.iter().map(ToString::to_string).collect();
    // The peer keys have just been installed, so a failed login is this operation's failure.
    if findings
        .iter()
        .any(|f| f.severity == Severity::Error || f.code == Code::NodeNotReached)
    {
        return Err(failed(lines.join("\n  ")));
    }
    Ok(lines)
}
