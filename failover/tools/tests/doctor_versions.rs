//! `doctor` names releases with known defects, and settings that a newer release rejects.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;

use tools::doctor::{self, Finding, Options, Severity};

/// The findings about a node with only these files.
fn findings(files: &[(&str, &str)]) -> Vec<Finding> {
    let dir = tempfile::tempdir().unwrap();
    for (path, text) in files {
        let path = dir.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    let mut options = Options::default();
    options.trees.push(("alpha".into(), dir.path().into()));
    doctor::check(&options).unwrap().findings
}

#[test]
fn drbd_9_version_with_known_lost_write_bugs_gets_a_warning_with_the_fixed_version() {
    for (version, upgrade) in [
        ("8.4.11 (api:1/proto:86-101)", None),
        ("9.1.23", Some("9.2.21")),
        ("9.2.20 (api:2/proto:118-124)", Some("9.2.21")),
        ("9.2.21", None),
        ("9.3.4", Some("9.3.5")),
        ("9.3.5-rc.1", Some("9.3.5")),
        ("9.3.5-1", None),
        ("9.4.0-rc.1", None),
        ("8.4.11 (compat 8.4) core: 9.3.5-rc.1", Some("9.3.5")),
        ("8.4.11 (compat 8.4) core: 9.3.5", None),
        ("unknown", None),
    ] {
        let all = findings(&[("proc/drbd", &format!("version: {version}\n"))]);
        let defect = all.iter().find(|f| f.code == "drbd-known-defect");
        assert_eq!(defect.is_some(), upgrade.is_some(), "{version}");
        if let Some((defect, upgrade)) = defect.zip(upgrade) {
            assert_eq!(defect.severity, Severity::Warning);
            assert!(defect.remedy.contains(upgrade), "{defect:?}");
        }
        let emulated = all.iter().any(|f| f.code == "drbd-emulates-84");
        assert_eq!(emulated, version.contains("core:"), "{version}");
    }
}

#[test]
fn cgroup_v1_keys_are_found_before_an_upgrade_to_liblxc_7() {
    let config = "lxc.include = /usr/share/lxc/config/common.conf
lxc.include = /etc/lxc/site.conf
lxc.cgroup.dir.container = web
lxc.cgroup.relative = 1
lxc.cgroup2.pids.max = 100
lxc.cgroup.memory.limit_in_bytes = 1G
";
    let all = findings(&[
        ("var/lib/lxc/web/config", config),
        ("etc/lxc/site.conf", "lxc.cgroup.devices.allow =\n"),
        // The upgrade replaces this one.
        (
            "usr/share/lxc/config/common.conf",
            "lxc.cgroup.devices.deny = a\n",
        ),
    ]);
    let found = all.iter().filter(|f| f.code == "lxc-cgroup-v1");
    let lines: Vec<_> = found.flat_map(|f| &f.evidence).map(|at| at.line).collect();
    assert_eq!(lines, [1, 6]);
}

#[test]
fn known_defect_of_the_loaded_drbd_version_is_reported() {
    let conf = testkit::fenced();
    let Some(cluster) =
        testkit::Cluster::builder("doctor-versions", &conf, testkit::PLACEMENT).boot()
    else {
        return;
    };
    let script = format!(
        "/sbin/modprobe drbd; echo 'version: 9.3.3' >/run/banner; mount --bind /run/banner /proc/drbd
         {} --json || true",
        env!("CARGO_BIN_EXE_doctor")
    );
    let report: serde_json::Value = serde_json::from_str(&cluster.sh("node1", &script)).unwrap();
    let mut findings = report["findings"].as_array().unwrap().iter();
    let found = findings.find(|finding| finding["code"] == "drbd-known-defect");
    assert!(
        found.is_some_and(|finding| finding["message"].to_string().contains("9.3.3")),
        "{report:#}"
    );
}
