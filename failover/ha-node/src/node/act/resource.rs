//! DRBD's module, and the resource in it.

use std::path::Path;
use std::time::Duration;

use drbd_nl::{ErrorKind, Operation as DrbdOperation};
use node_ops::{holders, modules};

use crate::node::Operation;
use crate::node::drbd::{failure, outcome};
use crate::node::step::{Performed, error, failed, host};
use crate::state::verify;
use ha_core::done::{Done, Failure};
use ha_core::error::chain;
use ha_core::model::records::ledger::Ledger;
use ha_core::runtime;

impl Operation<'_> {
    pub(super) fn load_module(&self, helper: &Path) -> Performed {
        let path = for_kernel(helper)?;
        match self.change("loaded", || {
            modules::load("drbd", &[("usermode_helper", path)])
        })? {
            // Loaded since the plan was made, perhaps with the default helper.
            Ok(node_ops::Outcome::AlreadyThere) => self.set_helper(helper),
            Ok(_) => Ok(Done::now()),
            Err(e) => Err(host(&e)),
        }
    }

    pub(super) fn set_helper(&self, helper: &Path) -> Performed {
        const NAME: &str = "usermode_helper";
        let helper = for_kernel(helper)?;
        if modules::parameter("drbd", NAME).is_ok_and(|now| now == helper) {
            return Ok(Done::already());
        }
        self.distrust_marks()?;
        self.change("set", || modules::set_parameter("drbd", NAME, helper))?
            .map(|()| Done::now())
            .map_err(|e| host(&e))
    }

    /// The previous handler program has not recorded the results of a verify.
    fn distrust_marks(&self) -> Performed<()> {
        let state = self.node.state_of_drbd().map_err(|e| error(&e))?;
        for resource in &state.resources {
            for connection in &resource.connections {
                let marked = connection
                    .peer_devices
                    .iter()
                    .any(|v| v.out_of_sync().0 > 0);
                let ends = connection
                    .paths
                    .iter()
                    .map(|p| p.addresses.remote.socket_addr());
                for end in ends.filter(|_| marked) {
                    let (dir, name) = (&runtime::resolve(verify::DIR), resource.name.to_string());
                    let peer = end.map(|end| end.ip());
                    self.records
                        .tidy(|| {
                            verify::found(dir, &name, peer, "marked before this helper was called")
                        })?
                        .map_err(|e| host(&e))?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn attach(&self, deadline: Duration) -> Performed {
        self.node.suspect_unjudged_segment()?;
        self.node.publish_guards()?;
        self.distrust_one_slot_logs()?;
        let operations = self
            .node
            .conf
            .attach(&self.node.family()?)
            .map_err(failed)?;
        self.node.distrust_detached_disk();
        self.invalidate_detached_disk()?;
        let done = self.run_all(&operations, deadline)?;
        // The links that a minor's previous resource has left are replaced only once the minor exists.
        self.node.publish_guards()?;
        if !done.already {
            self.node.record_arrival();
        }
        Ok(done)
    }

    pub(in crate::node) fn run_all(
        &self,
        operations: &[DrbdOperation],
        deadline: Duration,
    ) -> Performed {
        let request = |operation: &DrbdOperation, left| {
            let done = outcome(
                self.run("request", operation, left)?,
                &operation.to_string(),
            )?;
            Ok(!done.already)
        };
        let apply_activity_log = |target: &drbd_md::Target| {
            let applied = self.change("applied", || drbd_md::apply_activity_log(target))?;
            Ok(applied.map_err(|e| failed(chain(&e)))?.changed())
        };
        let steps = Vec::from_iter(operations.iter().cloned().map(drbd_conf::Step::from));
        drbd_conf::execute(&steps, deadline, request, apply_activity_log).map(|has_changed| {
            if has_changed {
                Done::now()
            } else {
                Done::already()
            }
        })
    }

    pub(super) fn take_down(&self, deadline: Duration) -> Performed {
        let resource = self.node.resource_name()?;
        let before = self.node.snapshot().ok().flatten();
        let result = match self.try_run("down", &DrbdOperation::Down { resource }, deadline)? {
            Ok(o) => outcome(o, "down"),
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(Done::already()),
            Err(e) => Err(self.busy(&e)),
        }?;
        self.node.forget_resync()?;
        // An unreadable ledger does not prevent this, and is not overwritten.
        if self.records.state.ledger().is_ok() {
            self.record(Ledger::forget_data_was_current)?;
            self.records.tidy(|| self.node.forget_confirmations())?;
        }
        if let Some(drbd) = &before {
            self.node.record_disks(drbd);
        }
        Ok(result)
    }

    /// If the device is in use, the message names its users.
    pub(super) fn busy(&self, e: &drbd_nl::Error) -> Failure {
        let mut failure = failure(e);
        if e.kind() == ErrorKind::Busy {
            let volumes = self.node.conf.facts.volumes.values();
            let held = |device: &Path| holders::of_device(device).is_ok_and(|all| !all.is_empty());
            let mut devices = volumes.map(|v| ha_core::model::facts::kernel_device(v.minor));
            let device = devices
                .find(|device| held(device))
                .unwrap_or_else(|| self.node.device());
            match holders::of_device(&device) {
                Ok(holders) if !holders.is_empty() => {
                    for holder in holders {
                        failure
                            .message
                            .push_str(&format!("; {} is held by {holder}", device.display()));
                    }
                    failure.remedy =
                        Some("stop these processes, then run the command again".into());
                }
                _ => {
                    failure.message.push_str(&format!(
                        "; no process was found using {}",
                        device.display()
                    ));
                    failure.remedy = Some(
                        "a short-lived process (udev, blkid) held it; run the command again".into(),
                    );
                }
            }
        }
        failure
    }
}

fn for_kernel(helper: &Path) -> Performed<&str> {
    let path = helper.display();
    let text = helper.to_str();
    text.ok_or_else(|| failed(format!("{path}: the helper path must be valid UTF-8")))
}
