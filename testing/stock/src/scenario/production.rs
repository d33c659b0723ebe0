//! The quick start from `enable` on, and what the whole cluster must survive afterwards.

use anyhow::{Result, ensure};
use tools::exit;

use super::Scenario;
use crate::log;
use crate::node::{Machine, Node};
use crate::rack::{BMC_PASSWORD, BMCS, NTFY, WITNESS};

/// The checklist's open items, by name.
const OPEN_ITEMS: &str = r#"failover checklist --json | python3 -c 'import json, sys
print(*sorted(it["item"] for it in json.load(sys.stdin)["items"] if it["state"] == "open"))'"#;

impl Scenario<'_> {
    pub(super) fn enable_fencing(&mut self) -> Result<()> {
        let [one, two] = BMCS;
        let command = format!(
            "failover enable fencing --agent fence_ipmilan --username admin node1={one} node2={two}"
        );
        self.operator.answer(self.active, &command, BMC_PASSWORD)
    }

    pub(super) fn enable_automatic(&mut self) -> Result<()> {
        // In emulation, etcd takes seconds for a TLS handshake.
        let command = format!(
            "failover enable automatic --witness witness={WITNESS} --timing relaxed --lease 160s"
        );
        self.operator.run(self.active, &command)?;
        self.agent_runs = true;
        self.await_health()
    }

    pub(super) fn enable_monitoring(&mut self) -> Result<()> {
        let op = &self.operator;
        let command = format!("failover enable monitoring --notify ntfy=http://{NTFY}/cluster");
        op.run(self.active, &command)?;
        let tests = op.rack.inbox.count("test");
        ensure!(tests == 2, "{tests} test notifications have arrived");
        self.is_monitored = true;
        Ok(())
    }

    pub(super) fn enable_backups(&mut self) -> Result<()> {
        let op = &self.operator;
        op.run(
            self.active,
            "failover enable backups --to backup-host:/srv/backups",
        )?;
        op.run(
            Machine::Witness,
            "find /srv/backups/r0 -type f -size +50M | grep db",
        )?;
        self.await_health()
    }

    /// Only the tests are open, which the administrator has yet to run.
    pub(super) fn checklist(&mut self) -> Result<()> {
        let op = &self.operator;
        op.expect(self.active, "failover checklist", &[exit::DEGRADED])?;
        // An emulated etcd misses a deadline now and then, which opens other items.
        op.wait("a checklist on which only the tests are open", || {
            let open = op.ask(self.active, OPEN_ITEMS)?.text;
            ensure!(open.trim() == "drill restore-test", "open items: {open}");
            Ok(())
        })?;
        self.await_health()
    }

    pub(super) fn drill(&mut self) -> Result<()> {
        let (op, standby) = (&self.operator, self.active.peer());
        let vm = op.rack.vm(standby);
        vm.expect_off();
        op.run(self.active, "failover drill r0 --with-power-off")?;
        op.wait(&format!("{standby} to be switched on"), || {
            ensure!(vm.outlet.is_on(), "it is off");
            Ok(())
        })?;
        self.boot(&[standby.into()])?;
        self.await_health()
    }

    pub(super) fn reboot_all(&mut self) -> Result<()> {
        self.with_clean_stop(|s| {
            s.shut_down(&Machine::ALL)?;
            s.boot_all()
        })
    }

    pub(super) fn black_out(&mut self) -> Result<()> {
        self.sabotage()?;
        log("all machines lose power");
        for vm in Machine::ALL.map(|it| self.operator.rack.vm(it)) {
            vm.expect_off();
            vm.outlet.cut();
        }
        self.boot_all()
    }

    /// The service returns without a command, on either node.
    fn boot_all(&mut self) -> Result<()> {
        let from = self.client.state().history.len();
        self.boot(&Machine::ALL)?;
        let answering = || {
            let history = &self.client.state().history;
            Node::BOTH
                .into_iter()
                .find(|node| history.answered_by(node.name(), from))
        };
        self.operator.wait("commits on either node", || {
            ensure!(answering().is_some(), "there are none");
            Ok(())
        })?;
        self.active = answering().unwrap_or(self.active);
        self.await_health()
    }
}
