//! Resets by the kernel's drivers for hardware watchdogs.

use anyhow::{Result, ensure};

use super::Scenario;

impl Scenario<'_> {
    /// Gives the standby a BMC as its only watchdog, and makes it active.
    pub(super) fn use_ipmi_watchdog(&mut self) -> Result<()> {
        let (op, standby) = (&self.operator, self.active.peer());
        op.rack.vm(standby).add_bmc();
        op.run(
            standby,
            "printf 'ipmi_si\\nipmi_watchdog\\n' >/etc/modules-load.d/ipmi.conf",
        )?;
        self.reboot_standby()?;
        // systemd-modules-load skips the watchdog drivers that a distribution deny-lists.
        self.operator.run(standby, "modprobe ipmi_watchdog")?;
        self.switch_over()
    }

    /// The watchdog resets a node whose agent hangs. The standby's agent is stopped, so that it cannot fence first.
    pub(super) fn hang_agent(&mut self, driver: &str) -> Result<()> {
        let (op, hung) = (&self.operator, self.active);
        op.poll(hung, &format!("failover-agent status | grep '({driver}'"))?;
        op.run(hung.peer(), "systemctl stop failover-agent")?;
        let vm = op.rack.vm(hung);
        vm.expect_off();
        op.run(hung, "systemctl service-watchdogs no && systemctl kill --kill-who=main -s STOP failover-agent")?;
        op.wait(&format!("the watchdog to reset {hung}"), || {
            ensure!(!vm.outlet.is_on(), "{hung} is still running");
            Ok(())
        })?;
        self.active = hung.peer();
        // An agent distrusts a fence device that reports a connected peer as off.
        op.poll(self.active, "drbdadm cstate r0 | grep -v -x Connected")?;
        op.run(self.active, "systemctl start failover-agent")?;
        self.await_commits()?;
        self.boot(&[hung.into()])?;
        self.await_health()
    }
}
