//! Checks of the node itself: state directory, mount options, client networks, boot unit and agent.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};
use node_ops::mounts::{self, Mount};

use super::report::is_active;
use crate::control::agent::Health;
use crate::control::cluster::Cluster;
use ha_core::finding::{Code, Finding, Severity};
use ha_core::model::facts::Facts;
use ha_core::model::preflight::Published;
use ha_core::placement::{ClientNetwork, Resource};
use ha_core::remedy::{Subcommand as Run, advice};
use ha_core::reserve;
use ha_core::stored;
use ha_node::node::mount_checks;
use ha_node::node::probe::{self, NetworkFault};

const GATEWAY_TIMEOUT: Duration = Duration::from_secs(2);

/// What the checks of all resources share.
pub(super) struct Host<'a> {
    state_dir: &'a Path,
    unwritable: Option<Finding>,
    mounts: OnceCell<Vec<Mount>>,
    networks: BTreeMap<ClientNetwork, Option<NetworkFault>>,
}

impl<'a> Host<'a> {
    pub(super) fn new(cluster: &'a Cluster) -> Self {
        let state_dir = &cluster.placement().local.state_dir;
        Host {
            state_dir,
            unwritable: unusable(state_dir, takes_files(state_dir)),
            mounts: OnceCell::new(),
            networks: BTreeMap::new(),
        }
    }

    /// Also restores the resource's reserved space.
    pub(super) fn state_dir(&self, resource: &Resource) -> Option<Finding> {
        let dir = self.state_dir.join(&resource.name);
        let writable =
            |path: &Path| unusable(path, access(path, AccessFlags::W_OK).map_err(Into::into));
        (self.unwritable.clone())
            .or_else(|| writable(&dir))
            .or_else(|| writable(&dir.join(stored::JOURNAL.name)))
            .or_else(|| unusable(&dir, reserve::keep(&dir)))
    }

    pub(super) fn client_network(
        &mut self,
        resource: &Resource,
        facts: &Facts,
        known: &Published,
    ) -> Option<Finding> {
        let known = known.get(&resource.name);
        let mut links = known
            .map(|it| super::requirements::links(it, resource))
            .unwrap_or_default();
        // A standby reports a missing link among the requirements.
        links.retain(|link| is_active(facts) || Path::new("/sys/class/net").join(link).exists());
        let mut networks = resource.client_networks_with(&links);
        let has_one_elsewhere =
            |name: &&String| known.is_some_and(|it| it.with_uplink.contains(name));
        let bridges = networks
            .iter()
            .map(|it| &it.interface)
            .filter(has_one_elsewhere);
        bridges.for_each(|name| probe::expect_uplink(name));
        // A missing bridge has its own finding.
        networks.retain(|n| {
            resource.has_data(&facts.node) && facts.bridges.get(&n.interface) != Some(&false)
        });
        let probe = |n: &ClientNetwork| {
            probe::client_network(std::slice::from_ref(n), GATEWAY_TIMEOUT).ok()?
        };
        let fault = networks
            .into_iter()
            .find_map(|n| self.networks.entry(n).or_insert_with_key(probe).clone())?;
        let remedy = "check the cable, switch port and gateway, or correct `client_network`";
        Some(Finding::error(
            Code::ClientNetworkDown,
            &facts.node,
            fault.to_string(),
            remedy,
        ))
    }

    /// What would spoil the next mount of the store, or the hooks around it.
    pub(super) fn mount(
        &self,
        resource: &Resource,
        facts: &Facts,
        known: &Published,
    ) -> Vec<Finding> {
        if !resource.has_data(&facts.node) {
            return Vec::new();
        }
        let mut findings = mount_checks::check_mount_options(resource);
        findings.extend(super::installed::hooks(resource));
        if facts.mount.store.is_some() {
            let table = self
                .mounts
                .get_or_init(|| mounts::table().unwrap_or_default());
            let mount = table.iter().rfind(|m| m.mount_point == resource.mount);
            findings.extend(mount.and_then(|m| mount_checks::check_mounted_subvolume(resource, m)));
        } else if let Some(volume) = facts.conf.volumes.get(&resource.volume) {
            let published = known.get(&resource.name).and_then(|r| r.fsid.as_ref());
            let fsid = published.or(facts.ledger.fsid.as_ref());
            findings.extend(
                fsid.and_then(|id| mount_checks::check_mounted_copy(resource, id, &volume.device)),
            );
        }
        findings
    }
}

pub(super) fn agent(resource: &Resource, agent: Option<&Health>) -> Option<Finding> {
    (*agent?.placement.as_ref()? != resource.digest()).then(|| {
        Finding::new(Severity::Error, Code::AgentPlacementStale,
            "failover-agent",
            "it runs with an older placement, so a failover would ignore the change",
            advice!(
                "run {} on the node whose file you have edited; if the files are equal, run \
                 {} or `systemctl restart failover-agent` on each node; the containers keep running",
                Run::Apply.alone(),
                Run::Reload.of(&resource.name).on_each(resource.nodes.keys())
            ),
        )
    })
}

/// Creates an unnamed file: a file system that has shut down after errors may still be mounted
/// read-write.
fn takes_files(dir: &Path) -> io::Result<()> {
    if !reserve::has_room(dir, reserve::SIZE)? {
        return Err(Errno::ENOSPC.into());
    }
    let mut options = File::options();
    match options.write(true).custom_flags(libc::O_TMPFILE).open(dir) {
        Err(e) if e.raw_os_error() != Some(libc::EOPNOTSUPP) => Err(e),
        _ => Ok(()),
    }
}

fn unusable(path: &Path, probe: io::Result<()>) -> Option<Finding> {
    let error = probe.err()?;
    let remedy = match error.kind() {
        // The first operation creates it.
        io::ErrorKind::NotFound => return None,
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            "free space on its file system"
        }
        _ => "make it writable, and check the kernel log for disk errors",
    };
    Some(Finding::error(
        Code::StateDirUnusable,
        "state directory",
        format!("{} cannot be written: {error}", path.display()),
        remedy,
    ))
}
