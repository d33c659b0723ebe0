//! The upgrade from Debian 12 to 13, as docs/operations/debian-upgrade.md describes it.

use anyhow::Result;

use super::Scenario;
use crate::log;
use crate::node::{Machine, Node};

impl Scenario<'_> {
    pub(super) fn upgrade_debian(&mut self) -> Result<()> {
        self.without_restart(|s| {
            s.upgrade(Machine::Witness)?;
            s.await_health()?;
            s.upgrade_node(s.active.peer())
        })?;
        self.with_clean_stop(|s| s.upgrade_node(s.active))?;
        self.operator
            .both("uname -r | grep -v '^6\\.1\\.' && command -v fence_ipmilan")
    }

    fn upgrade_node(&mut self, node: Node) -> Result<()> {
        let on = format!("failover maintenance {node} on --reason 'Ann: Debian 13'");
        self.operator
            .insist(node, &on, &[super::SLOW_FENCE_DEVICE, "mount-held"])?;
        self.active = node.peer();
        self.await_commits()?;
        self.upgrade(node.into())?;
        self.operator.poll(node, "failover wait-sync r0")?;
        self.operator
            .run(node, &format!("failover maintenance {node} off"))?;
        self.await_health()
    }

    fn upgrade(&self, machine: Machine) -> Result<()> {
        self.shut_down(&[machine])?;
        log(format!("{machine} is upgraded to Debian 13"));
        self.operator.rack.vm(machine).upgrade_debian()?;
        self.boot(&[machine])?;
        self.await_commits()
    }
}
