//! Checks that systemd will bring a store up at boot and stop it at shutdown.

use std::fs;
use std::path::Path;

use crate::node::cib;
use ha_core::finding::{Code, Finding};
use ha_core::model::facts::Facts;
use ha_core::placement::Resource;

const BOOT: &str = "ha-failover-boot";
const SHUTDOWN: &str = "ha-failover-shutdown";
const AGENT: &str = "failover-agent";

/// Lists what would keep this node from rebooting cleanly, from the files below `root`. Runs no
/// program.
///
/// Empty without systemd, before the store is adopted or initialized, and where Pacemaker manages
/// it.
#[must_use]
pub fn boot_findings(root: &Path, facts: &Facts, resource: &Resource) -> Vec<Finding> {
    // A standby that was only prepared has recorded no owner yet.
    let standby = facts
        .drbd
        .as_ref()
        .is_some_and(|d| d.primary_peer().is_some())
        && facts.module.helper.as_deref() == facts.module.wanted_helper.to_str();
    let managed = (facts.ledger.owner.is_some() || standby) && !facts.ledger.handed_back;
    if !managed
        || !root.join("run/systemd/system").exists()
        || cib::Control::of(&resource.name, &facts.node).is_some()
    {
        return Vec::new();
    }
    let automatic = resource.automatic.is_some() && resource.has_data(&facts.node);
    let starter = if automatic { AGENT } else { BOOT };
    unit_findings(root, &facts.node, &resource.name, starter)
}

fn unit_findings(root: &Path, node: &str, resource: &str, starter: &str) -> Vec<Finding> {
    let units = root.join("etc/systemd/system");
    let masked = |unit: &str| {
        let link = fs::read_link(units.join(format!("{unit}.service")));
        link.is_ok_and(|to| to == Path::new("/dev/null"))
    };
    let finding = |unit: &str, problem: String, verb: &str| {
        let mut remedy = format!("systemctl {verb} {unit}.service");
        if masked(unit) {
            remedy = format!("systemctl unmask {unit}.service; {remedy}");
        }
        let evidence = format!("{unit}.service {problem}");
        Finding::warning(Code::NotAtBoot, node, evidence, remedy)
    };
    let mut findings = Vec::new();
    let file = format!("{starter}.service");
    let mut targets = fs::read_dir(&units).into_iter().flatten().flatten();
    if masked(starter) || !targets.any(|wants| wants.path().join(&file).is_symlink()) {
        let problem = format!("is not enabled: nothing brings {resource} up when this node boots");
        findings.push(finding(starter, problem, "enable --now"));
    }
    // Each has a RuntimeDirectory of its own name.
    let active = |unit: &str| root.join("run").join(unit).exists();
    if !active(SHUTDOWN) && !active(BOOT) {
        let problem = format!("is not active: a shutdown would not stop {resource} cleanly");
        findings.push(finding(SHUTDOWN, problem, "start"));
    }
    findings
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn disabled_inactive_or_masked_boot_units_are_reported_with_the_systemctl_remedy() {
        let dir = tempfile::tempdir().unwrap();
        let remedies = |starter| -> Vec<_> {
            let found = unit_findings(dir.path(), "node1", "r0", starter);
            found.into_iter().map(|f| f.remedy).collect()
        };
        let enable = "systemctl enable --now ha-failover-boot.service";
        let start = "systemctl start ha-failover-shutdown.service";
        assert_eq!(remedies(BOOT), [enable, start]);

        let units = dir.path().join("etc/systemd/system");
        let wants = units.join("multi-user.target.wants");
        fs::create_dir_all(&wants).unwrap();
        symlink("unit", wants.join("ha-failover-boot.service")).unwrap();
        assert_eq!(remedies(BOOT), [start]);
        fs::create_dir_all(dir.path().join("run/ha-failover-shutdown")).unwrap();
        assert_eq!(remedies(BOOT), [""; 0]);
        let agent = "systemctl enable --now failover-agent.service";
        assert_eq!(remedies(AGENT), [agent]);

        symlink("/dev/null", units.join("ha-failover-boot.service")).unwrap();
        let unmask = format!("systemctl unmask ha-failover-boot.service; {enable}");
        assert_eq!(remedies(BOOT), [unmask]);
    }
}
