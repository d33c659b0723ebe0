//! Fence devices: selecting the configured method, and testing it before it is needed.
//!
//! Exit status 2 means "off", but shells, Python and fence agents also use it for their own errors.
//! So the fencer of [`for_resource`] distrusts a program that reports the local node as off, and
//! every [`FenceEvidence`](ha_core::model::evidence::FenceEvidence) also requires a successful `off` action.

mod agents;
pub mod command;
mod ipmitool;
mod run;

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use ha_core::error::Result;
use ha_core::finding::{Code, Finding};
use ha_core::model::evidence::{Fencer, Power};
use ha_core::placement::FenceAction;
use ha_core::placement::{Fence, Resource};
use run::Invocation;

/// Returns the fencer for a resource's fence method; `None` for `method = "operator"`.
#[must_use]
pub fn for_resource(resource: &Resource) -> Option<Box<dyn Fencer + Send + Sync>> {
    let host = node_ops::host::hostname().unwrap_or_default();
    let local = resource.spelled(&host.to_string_lossy());
    (resource.fence != Fence::Operator)
        .then(|| Box::new(Configured::new(&resource.fence, local)) as _)
}

/// Switches `node` on with its fence device. A node that is on stays on. Blocks for up to the fence deadline.
///
/// # Errors
///
/// [`ErrorKind::Fence`](ha_core::error::ErrorKind::Fence) if the device fails, or [cannot do that](Fence::can_power_on).
pub fn power_on(resource: &Resource, node: &str) -> Result<()> {
    Invocation::new(&resource.fence, FenceAction::On, node)?.on(node)
}

/// Tests the fence device of `peer`, which the caller knows to be running, by asking for its power
/// state.
///
/// Changes nothing. Blocks for up to the fence deadline. Succeeds for `method = "operator"`.
///
/// # Errors
///
/// [`Code::FenceDeviceUnusable`] unless the device reports the node as on, and its password file is
/// not world-readable.
pub fn check_device(resource: &Resource, peer: &str) -> Result<(), Finding> {
    device_fault(resource, peer).map_or(Ok(()), |fault| Err(fault.finding))
}

/// Why a fence device failed its test.
#[derive(Debug)]
pub struct DeviceFault {
    /// The fault and its remedy.
    pub finding: Finding,
    /// The device works, and it is right if the peer has just failed.
    pub reported_off: bool,
}

/// The test behind [`check_device`].
pub fn device_fault(resource: &Resource, peer: &str) -> Option<DeviceFault> {
    if resource.fence == Fence::Operator || !resource.has_data(peer) {
        return None;
    }
    const CHECK: &str = "check the device's address, user and password in [resource.fence], and that this node can reach it";
    let command = resource.fence.status_command(peer).unwrap_or_default();
    let power = Configured::new(&resource.fence, None).status(peer);
    let reported_off = matches!(power, Ok(Power::Off));
    let (evidence, remedy) = match power {
        Ok(Power::On) => {
            let file = exposed_file(&resource.fence, peer)?;
            (
                format!(
                    "every user can read {}, which holds a secret of its fence device",
                    file.display()
                ),
                format!("run `chmod 600 {}`", file.display()),
            )
        }
        Ok(Power::Off) => (
            format!("`{command}` reports {peer} as off (exit status 2), although it is running"),
            "run the program manually: it either fails with status 2 or addresses another machine"
                .to_owned(),
        ),
        Ok(Power::Unknown(why)) => (
            format!("`{command}` cannot read the power state of {peer}: {why}"),
            CHECK.to_owned(),
        ),
        Ok(other) => (
            format!("`{command}` reports {peer} as {other}"),
            CHECK.to_owned(),
        ),
        Err(error) => (error.chain(), error.hint().unwrap_or(CHECK).to_owned()),
    };
    Some(DeviceFault {
        finding: Finding::error(Code::FenceDeviceUnusable, peer, evidence, remedy),
        reported_off,
    })
}

/// A secret file of a node's device that every user can read.
fn exposed_file<'a>(fence: &'a Fence, node: &str) -> Option<&'a Path> {
    let Fence::Agent { nodes, .. } = fence else {
        return None;
    };
    let allows = |path: &Path, bit| path.metadata().is_ok_and(|m| m.mode() & bit != 0);
    let mut files = nodes.get(node)?.secret_files.values().map(Path::new);
    files.find(|file| {
        allows(file, libc::S_IROTH)
            && file
                .ancestors()
                .skip(1)
                .all(|dir| allows(dir, libc::S_IXOTH))
    })
}

/// The fence method of a placement.
struct Configured {
    fence: Fence,
    /// The local node, until the program has shown that it does not report every node as off.
    control: Option<String>,
}

impl Configured {
    fn new(fence: &Fence, local: Option<&str>) -> Self {
        Configured {
            fence: fence.clone(),
            control: local.map(str::to_owned),
        }
    }
}

impl Fencer for Configured {
    fn status(&mut self, node: &str) -> Result<Power> {
        let begun = Instant::now();
        let power = Invocation::new(&self.fence, FenceAction::Status, node)?.status()?;
        if let (Power::Off, Some(local)) = (&power, &self.control) {
            // Many hosts cannot reach their own BMC, so only a second "off" counts against the program. A broken one
            // gives that about as fast as the first.
            let patience = begun.elapsed() * 2 + Duration::from_secs(2);
            let control = Invocation::new(&self.fence, FenceAction::Status, local);
            if let Ok(Power::Off) = control.and_then(|c| c.within(patience).status()) {
                return Ok(Power::Unknown(format!(
                    "the fence program is broken: it also exits with status 2 (off) for {local}, which is running"
                )));
            }
        }
        if matches!(power, Power::On | Power::Off) {
            self.control = None;
        }
        Ok(power)
    }

    fn off(&mut self, node: &str) -> Result<()> {
        Invocation::new(&self.fence, FenceAction::Off, node)?.off(node)
    }

    fn describe(&self) -> String {
        self.fence.off_command("{node}").unwrap_or_default()
    }
}

#[cfg(test)]
mod tests;
