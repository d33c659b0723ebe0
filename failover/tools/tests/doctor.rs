//! `doctor`: every known defect, each one alone in a correct set-up, and the
//! correct set-up itself.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use testkit::schema;

const CONF: &str = "global { usage-count no; }
common {
  net { protocol C; cram-hmac-alg sha256; shared-secret \"abc\"; }
  disk { resync-rate 100M; fencing resource-and-stonith; }
  handlers { fence-peer /usr/sbin/drbd-helper; }
  startup { degr-wfc-timeout 60; wfc-timeout 120; }
}
resource data {
  device /dev/drbd3; disk /dev/vg/data; meta-disk internal;
  on alpha { address 192.168.9.1:7788; }
  on beta { address 192.168.9.2:7788; }
}
resource logs {
  device /dev/drbd4; disk /dev/vg/logs; meta-disk internal;
  on alpha { address 192.168.9.1:7789; }
  on beta { address 192.168.9.2:7789; }
}
";

const INTERFACES: &str =
    "auto lo\niface lo inet loopback\n\nauto br7\niface br7 inet manual\n\tbridge_ports eth0\n";

const LXC: &str = "lxc.net.0.type = veth\nlxc.net.0.link = br7\nlxc.net.0.flags = up\n";

const COMMANDS: &str = "# the set-up
all: drbdadm up all
alpha: drbdadm primary data
alpha: mkfs.btrfs /dev/drbd3
alpha: mount /dev/drbd3 /srv/data
beta: drbdadm primary logs
beta: sudo mkfs.btrfs /dev/drbd4
beta: mount /dev/drbd4 /srv/logs
alpha: lxc-create -P /srv/data/containers -n db -t none
alpha: lxc-start -P/srv/data/containers -n db
";

const PLACEMENT: &str = "version = 1
[[resource]]
name = \"data\"
mount = \"/srv/data\"
lxcpath = \"/srv/data/containers\"
owner = \"alpha\"
[resource.nodes]
alpha = { address = \"192.168.9.1\" }
beta = { address = \"192.168.9.2\" }
[resource.fence]
method = \"operator\"
[[resource]]
name = \"logs\"
mount = \"/srv/logs\"
lxcpath = \"/srv/logs/containers\"
owner = \"beta\"
[resource.nodes]
alpha = { address = \"192.168.9.1\" }
beta = { address = \"192.168.9.2\" }
[resource.fence]
method = \"operator\"
";

/// The files of two nodes, by path, and the files that belong to them.
struct Setup {
    nodes: [&'static str; 2],
    files: BTreeMap<String, String>,
    commands: String,
    placement: Option<String>,
}

impl Setup {
    fn clean() -> Setup {
        let mut files = BTreeMap::new();
        for node in ["alpha", "beta"] {
            for (path, text) in [
                ("etc/drbd.conf", CONF),
                ("etc/network/interfaces", INTERFACES),
                ("etc/lxc/default.conf", LXC),
                ("etc/fstab", "/dev/sda1 / ext4 defaults 0 1\n"),
            ] {
                files.insert(format!("{node}/{path}"), text.to_owned());
            }
        }
        Setup {
            nodes: ["alpha", "beta"],
            files,
            commands: COMMANDS.into(),
            placement: Some(PLACEMENT.into()),
        }
    }

    fn run(&self) -> (i32, Vec<Value>, tempfile::TempDir) {
        let (status, report, dir) = self.run_with(|_, _| ());
        let findings = report["findings"].as_array().unwrap().clone();
        let errors = findings.iter().filter(|f| f["severity"] == "error").count();
        assert_eq!(report["errors"], errors);
        (status, findings, dir)
    }

    /// Corrects the files into `fixed`: returns the remaining problems, and the
    /// changes.
    fn fix(&self) -> (i32, Vec<Value>, Vec<Value>, tempfile::TempDir) {
        self.fix_for("8.4")
    }

    fn fix_for(&self, drbd: &str) -> (i32, Vec<Value>, Vec<Value>, tempfile::TempDir) {
        let (status, report, dir) = self.run_with(|command, dir| {
            command.arg("--fix-into").arg(dir.join("fixed"));
            command.args(["--drbd", drbd]);
        });
        let list = |key: &str| report[key].as_array().unwrap().clone();
        (status, list("findings"), list("fixed"), dir)
    }

    fn run_with(&self, more: impl FnOnce(&mut Command, &Path)) -> (i32, Value, tempfile::TempDir) {
        let dir = tempfile::tempdir().unwrap();
        for (path, text) in &self.files {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let mut command = Command::new(env!("CARGO_BIN_EXE_doctor"));
        command.arg("--json");
        for node in self.nodes {
            command.arg("--tree");
            command.arg(format!("{node}={}", dir.path().join(node).display()));
        }
        let commands = dir.path().join("commands");
        fs::write(&commands, &self.commands).unwrap();
        command.arg("--commands").arg(&commands);
        if let Some(text) = &self.placement {
            let path = dir.path().join("placement.toml");
            fs::write(&path, text).unwrap();
            command.arg("--placement").arg(path);
        }
        more(&mut command, dir.path());
        let out = command.output().unwrap();
        let text = String::from_utf8_lossy(&out.stdout);
        let report: Value = serde_json::from_str(&text)
            .unwrap_or_else(|e| panic!("{e}: {text}{}", String::from_utf8_lossy(&out.stderr)));
        let schema = include_str!("../schema/doctor.json");
        schema::assert_fit(schema, std::slice::from_ref(&report));
        (out.status.code().unwrap(), report, dir)
    }

    /// The set-up with some text replaced in a file of each node (or of one).
    fn with(mut self, path: &str, from: &str, to: &str) -> Setup {
        let mut changed = false;
        for (name, text) in &mut self.files {
            if name.ends_with(path) {
                changed |= text.contains(from);
                *text = text.replacen(from, to, 1);
            }
        }
        assert!(changed, "{path} has no {from}");
        self
    }

    fn file(mut self, path: &str, text: &str) -> Setup {
        self.files.insert(path.into(), text.into());
        self
    }

    fn commanded(mut self, from: &str, to: &str) -> Setup {
        assert!(self.commands.contains(from));
        self.commands = self.commands.replacen(from, to, 1);
        self
    }
}

/// The codes of the defects. What the trees cannot show is no defect, and has tests of its own.
fn codes(findings: &[Value]) -> Vec<String> {
    let mut codes: Vec<String> = findings
        .iter()
        .filter(|f| f["code"] != "not-checked")
        .map(|f| f["code"].as_str().unwrap().to_owned())
        .collect();
    codes.sort();
    codes.dedup();
    codes
}

/// Every finding has a position, and that position of the file contains the
/// quoted text.
fn placed(findings: &[Value], dir: &Path) {
    for f in findings {
        assert!(!f["remedy"].as_str().unwrap().is_empty(), "{f}");
        for p in f["evidence"].as_array().unwrap() {
            let file = dir.join(p["file"].as_str().unwrap());
            let text = fs::read_to_string(&file).unwrap();
            let line = text.lines().nth(p["line"].as_u64().unwrap() as usize - 1);
            let column = p["column"].as_u64().unwrap() as usize;
            let line = line.unwrap_or_else(|| panic!("{f}"));
            assert!(column <= line.chars().count() + 1, "{f}");
            if !p["text"].as_str().unwrap().contains('*') {
                assert_eq!(p["text"], line, "{f}");
            }
        }
    }
}

#[test]
fn clean_setup_has_no_findings() {
    let (status, findings, _dir) = Setup::clean().run();
    assert!(findings.is_empty(), "{findings:#?}");
    assert_eq!(status, 0);
}

#[test]
fn missing_lxcbr0_is_reported_only_if_a_container_uses_it() {
    let stock = Setup::clean()
        .with("default.conf", "br7", "lxcbr0")
        .file("beta/etc/default/lxc-net", "USE_LXC_BRIDGE=\"false\"\n")
        .file(
            "beta/etc/systemd/system/multi-user.target.wants/lxc-net.service",
            "",
        );
    assert_eq!(codes(&stock.run().1), [""; 0]);
    let used = stock.file(
        "alpha/srv/data/containers/db/config",
        &LXC.replace("br7", "lxcbr0"),
    );
    assert_eq!(codes(&used.run().1), ["missing-bridge"]);
}

#[test]
fn only_an_lxc_unit_that_needs_action_is_reported() {
    let wants = "beta/etc/systemd/system/multi-user.target.wants";
    let stock = Setup::clean().file(&format!("{wants}/lxc.service"), "");
    assert_eq!(codes(&stock.run().1), [""; 0]);
    let instance = stock.file(&format!("{wants}/lxc@db.service"), "");
    assert_eq!(codes(&instance.run().1), ["lxc-service"]);
}

#[test]
fn become_primary_on_is_reported_as_a_single_error() {
    let setup = Setup::clean().with(
        "drbd.conf",
        "startup {",
        "startup { become-primary-on alpha;",
    );
    let (_, _, dir) = setup.run();
    let mut doctor = Command::new(env!("CARGO_BIN_EXE_doctor"));
    doctor.args(["--tree", "alpha=alpha", "--placement", "placement.toml"]);
    let output = doctor.current_dir(&dir).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("\n1 error, 0 warnings"), "{text}");
}

/// Each defect alone: its code, the set-up, and its position.
fn defects() -> Vec<(&'static str, Setup, &'static str, u64)> {
    let promoted = "startup { degr-wfc-timeout 60; wfc-timeout 120; become-primary-on alpha;";
    let startup = "startup { degr-wfc-timeout 60; wfc-timeout 120;";
    let conf = "etc/drbd.conf";
    let clean = Setup::clean;
    vec![
        ("startup-owner", clean().with(conf, startup, promoted), "drbd.conf", 6),
        ("boot-promotion", clean().with(conf, startup, promoted), "drbd.conf", 6),
        (
            "device-differs",
            clean()
                .with(conf, "device /dev/drbd4; disk", "disk")
                .with(conf, "on alpha { address 192.168.9.1:7789;", "on alpha { device /dev/drbd4; address 192.168.9.1:7789;")
                .with(conf, "on beta { address 192.168.9.2:7789;", "on beta { device /dev/drbd5; address 192.168.9.2:7789;"),
            "drbd.conf",
            16,
        ),
        ("missing-device", clean().commanded("mkfs.btrfs /dev/drbd4", "mkfs.btrfs /dev/drbd9"), "commands", 7),
        ("not-promoted", clean().commanded("mount /dev/drbd4 /srv/logs", "mount /dev/drbd3 /srv/logs"), "commands", 8),
        ("missing-bridge", clean().with("beta/etc/network/interfaces", "iface br7", "iface eth0"), "default.conf", 2),
        ("bad-lxc-key", clean().with("default.conf", "lxc.net.0.type", "lxc.betwork.type"), "default.conf", 1),
        ("bad-lxc-key", clean().with("default.conf", "lxc.net.0.flags", "lxc.network.flags"), "default.conf", 3),
        (
            "config-copied",
            clean().commanded("alpha: lxc-start", "alpha: scp /srv/data/containers/db/config beta:/srv/logs/containers/db/\nalpha: lxc-start"),
            "commands",
            10,
        ),
        (
            "config-copied",
            clean()
                .file("alpha/srv/data/containers/db/config", LXC)
                .file("beta/srv/logs/containers/db/config", LXC),
            "config",
            1,
        ),
        ("no-fencing", clean().with(conf, "fencing resource-and-stonith;", ""), "drbd.conf", 8),
        ("not-mounted", clean().commanded("beta: mount /dev/drbd4 /srv/logs\n", "beta: du -h /srv/logs\n"), "commands", 7),
        ("fstab-automount", clean().with("alpha/etc/fstab", "/dev/sda1 /", "/dev/drbd3 /srv/data"), "fstab", 1),
        ("autostart", clean().with("default.conf", "lxc.net.0.flags = up", "lxc.start.auto = 1"), "default.conf", 3),
        ("syncer", clean().with(conf, "handlers {", "syncer { rate 10M; } handlers {"), "drbd.conf", 5),
        ("implicit-lxcpath", clean().commanded("lxc-start -P/srv/data/containers", "lxc-start"), "commands", 10),
        ("weak-protocol", clean().with(conf, "protocol C;", "protocol A;"), "drbd.conf", 3),
        ("split-brain-automatic", clean().with(conf, "protocol C;", "after-sb-1pri discard-secondary;"), "drbd.conf", 3),
        ("two-primaries", clean().with(conf, "protocol C;", "allow-two-primaries yes;").with(conf, "resource-and-stonith", "resource-only"), "drbd.conf", 3),
        ("no-peer-authentication", clean().with(conf, "cram-hmac-alg sha256; ", ""), "drbd.conf", 3),
        ("wfc-order", clean().with(conf, "wfc-timeout 120", "wfc-timeout 30"), "drbd.conf", 6),
        ("unsafe-disk", clean().with(conf, "resync-rate 100M;", "disk-flushes no;"), "drbd.conf", 4),
        ("unsafe-disk", clean().with(conf, "resync-rate 100M;", "md-flushes no;"), "drbd.conf", 4),
        ("unsafe-disk", clean().with(conf, "resync-rate 100M;", "no-disk-drain;"), "drbd.conf", 4),
        ("unsafe-disk", clean().with(conf, "resync-rate 100M;", "disk-barrier;"), "drbd.conf", 4),
        ("unsafe-disk", clean().with(conf, "disk /dev/vg/data; meta", "disk { al-updates no; } meta").with(conf, "on alpha { address 192.168.9.1:7788;", "on alpha { disk /dev/vg/data; address 192.168.9.1:7788;").with(conf, "on beta { address 192.168.9.2:7788;", "on beta { disk /dev/vg/data; address 192.168.9.2:7788;"), "drbd.conf", 9),
        ("unknown-node", clean().with("beta/etc/drbd.conf", "on beta", "on gamma"), "drbd.conf", 8),
        ("resync-after-unknown", clean().with(conf, "resync-rate 100M;", "resync-after gone;"), "drbd.conf", 4),
        (
            "resync-after",
            clean()
                .with(
                    conf,
                    "device /dev/drbd3; disk /dev/vg/data; meta-disk internal;",
                    "volume 0 { device /dev/drbd3; disk /dev/vg/data; meta-disk internal; }
                     volume 1 { device /dev/drbd5; disk /dev/vg/more; meta-disk internal; }",
                )
                .with(conf, "resource logs {", "resource logs { disk { resync-after data; }"),
            "drbd.conf",
            14,
        ),
        ("drbd-conf-differs", clean().with("beta/etc/drbd.conf", "192.168.9.2:7788", "192.168.9.2:7799"), "", 0),
        ("handlers-off", clean().file("beta/etc/modprobe.d/drbd.conf", "options drbd usermode_helper=/bin/true\n"), "modprobe.d/drbd.conf", 1),
        ("address-used-twice", clean().with(conf, "192.168.9.1:7789", "192.168.9.1:7788"), "drbd.conf", 15),
        ("drbd-conf-no-resource", clean().file("beta/etc/drbd.conf", ""), "", 0),
        ("syntax", clean().file("beta/etc/drbd.conf", &format!("# a\n{CONF}").replace('\n', "\r")), "", 0),
        ("drbd-conf-no-resource", clean().with(conf, "resource data", "resource other"), "", 0),
        ("placement-disagrees-with-drbd-conf", clean().with(conf, "device /dev/drbd3; disk /dev/vg/data; meta-disk internal;", "volume 1 { device /dev/drbd3; disk /dev/vg/data; meta-disk internal; }"), "drbd.conf", 8),
        ("foreign-fence-handler", clean().with(conf, "/usr/sbin/drbd-helper", "/usr/local/sbin/stonith"), "drbd.conf", 5),
        ("no-drbd-conf", { let mut s = clean(); s.files.remove("beta/etc/drbd.conf"); s }, "", 0),
    ]
}

#[test]
fn each_defect_is_reported_with_its_file_and_line() {
    for (code, setup, file, line) in defects() {
        let (status, findings, dir) = setup.run();
        placed(&findings, dir.path());
        let hit = findings.iter().find(|f| f["code"] == code);
        let hit = hit.unwrap_or_else(|| panic!("{code} not found: {:?}", codes(&findings)));
        if !file.is_empty() {
            let there = hit["evidence"]
                .as_array()
                .unwrap()
                .iter()
                .any(|p| p["file"].as_str().unwrap().ends_with(file) && p["line"] == line);
            assert!(there, "{code}: expected {file}:{line}: {hit:#}");
        }
        let errors = findings.iter().any(|f| f["severity"] == "error");
        assert_eq!(status, if errors { 3 } else { 0 }, "{code}");
    }
}

#[test]
fn fix_corrects_each_defect_except_those_that_need_an_operator() {
    // What an operator must decide or do.
    let left = [
        "missing-device",
        "not-promoted",
        "config-copied",
        "not-mounted",
        "implicit-lxcpath",
        "unknown-node",
        "resync-after-unknown",
        "resync-after",
        "drbd-conf-differs",
        "address-used-twice",
        "no-drbd-conf",
        "syntax",
        "drbd-conf-no-resource",
        "placement-disagrees-with-drbd-conf",
        "foreign-fence-handler",
    ];
    let (_, clean, fixed, dir) = Setup::clean().fix();
    assert!(
        clean.is_empty() && fixed.is_empty(),
        "{clean:#?} {fixed:#?}"
    );
    for (path, text) in &Setup::clean().files {
        let copy = fs::read_to_string(dir.path().join("fixed").join(path)).unwrap();
        assert_eq!(copy, *text, "{path}: nothing was to be corrected");
    }
    for (code, setup, ..) in defects() {
        let before = codes(&setup.run().1);
        let (_, findings, fixed, dir) = setup.fix();
        let after = codes(&findings);
        assert_eq!(
            after.iter().any(|c| c == code),
            left.contains(&code),
            "{code}: {after:?}"
        );
        assert!(
            after.iter().all(|c| before.contains(c)),
            "{code} made {after:?}"
        );
        assert!(!fixed.is_empty() || left.contains(&code), "{code}");
        for f in &fixed {
            let name = format!(
                "{}/{}",
                f["node"].as_str().unwrap(),
                f["file"].as_str().unwrap()
            );
            let original = fs::read_to_string(dir.path().join(&name)).unwrap();
            let corrected = fs::read_to_string(dir.path().join("fixed").join(&name)).unwrap();
            assert_ne!(original, corrected, "{f}");
            assert_eq!(original, setup.files[&name], "the original is not touched");
        }
        // The second time there is nothing to do.
        let mut again = setup;
        for (name, text) in &mut again.files {
            *text = fs::read_to_string(dir.path().join("fixed").join(name)).unwrap_or(text.clone());
        }
        assert_eq!(again.fix().2, [Value::Null; 0], "{code}");
    }
}

/// The files of the original report, unchanged.
fn seed() -> Setup {
    let seed = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../testing/story/seed");
    let read = |p: &str| fs::read_to_string(seed.join(p)).unwrap();
    let lxc = "lxc.betwork.type = veth\nlxc.network.link = br0\nlxc.network.flags = up\n\
               lxc.network.hwaddr = 00:16:3e:xx:xx:xx\n";
    let mut files = BTreeMap::new();
    for node in ["node1", "node2"] {
        files.insert(format!("{node}/etc/drbd.conf"), read("drbd.conf"));
        let common = "drbd.d/global_common.conf";
        files.insert(format!("{node}/etc/{common}"), read(common));
        files.insert(format!("{node}/etc/lxc/default.conf"), lxc.into());
    }
    files.insert(
        "node1/etc/network/interfaces".into(),
        "auto br0\niface br0 inet static\n\taddress 10.1.0.5\n\tbridge_ports eth0\n".into(),
    );
    files.insert(
        "node2/etc/network/interfaces".into(),
        "auto eth0\niface eth0 inet static\n\taddress 10.1.0.6\n".into(),
    );
    Setup {
        nodes: ["node1", "node2"],
        files,
        commands: "node1: sudo drbdadm -- --overwrite-data-of-peer primary all
node1: drbdadm secondary r1
node2: drbdadm primary r1
node1: sudo mkfs.btrfs /dev/drbd0
node2: sudo mkfs.btrfs /dev/drbd1
node1: du -h /srv/store1
node1: lxc-create -t ubuntu -n mysql -B btrfs
node1: scp /srv/store1/containers/mysql/config node2:/srv/store2/containers/mysql/
node2: drbdadm primary r1
node2: mount /dev/drbd0 /srv/store1
node2: lxc-start -n mysql -d
"
        .into(),
        placement: None,
    }
}

#[test]
fn every_defect_of_the_seed_setup_is_reported_without_secrets() {
    let (status, findings, dir) = seed().run();
    placed(&findings, dir.path());
    let found = codes(&findings);
    for code in [
        "startup-owner",
        "device-differs",
        "missing-device",
        "not-promoted",
        "missing-bridge",
        "bad-lxc-key",
        "config-copied",
        "no-fencing",
        "boot-promotion",
        "become-primary-on",
        "not-mounted",
        "syncer",
        "implicit-lxcpath",
    ] {
        assert!(found.iter().any(|c| c == code), "{code} not in {found:?}");
    }
    assert_eq!(status, 3);
    let r1 = findings
        .iter()
        .find(|f| f["code"] == "startup-owner")
        .unwrap();
    assert_eq!(
        r1["evidence"][1]["text"], "node2: drbdadm primary r1",
        "{r1}"
    );
    let secret = serde_json::to_string(&findings).unwrap();
    assert!(
        !secret.contains("secret_random") && !secret.contains("secret_code"),
        "{secret}"
    );
}

/// Where a node of the lab has the files that the doctor wrote for it.
const SEED_FILES: [&str; 2] = ["etc/drbd.conf", "etc/drbd.d/global_common.conf"];

#[test]
fn fixed_seed_setup_comes_up_on_real_drbd() {
    let (status, findings, fixed, dir) = seed().fix();
    let (_, left, _, for_9) = seed().fix_for("9");
    assert_eq!(left.len(), findings.len(), "{left:#?}");
    // The remaining problems are in the commands of the report, not in its
    // files.
    let of_files: Vec<_> = findings
        .iter()
        .filter(|f| {
            let evidence = f["evidence"].as_array().unwrap();
            !evidence
                .iter()
                .any(|p| p["file"].as_str().unwrap().ends_with("commands"))
        })
        .collect();
    assert!(of_files.is_empty(), "{of_files:#?}");
    assert_eq!(status, 3);
    assert!(fixed.len() > 10, "{fixed:#?}");
    let text = serde_json::to_string(&fixed).unwrap();
    assert!(
        !text.contains("secret_random") && !text.contains("secret_code"),
        "{text}"
    );
    // drbdadm calls a handler without arguments.
    assert!(
        text.contains("fence-peer /usr/lib/ha-failover/drbd-helper fence-peer"),
        "{text}"
    );

    let furnished = |n: uml_lab::NodeBuilder| n.disk("64M").disk("64M");
    let lab = uml_lab::Lab::builder()
        .name("doctor")
        .packages(["drbd-utils"])
        .node("node1", furnished)
        .node("node2", furnished)
        .wire("repl", |w| {
            w.port("node1", "10.0.254.1/30")
                .port("node2", "10.0.254.2/30")
        });
    let Some(lab) = lab.start_for_test() else {
        return;
    };
    let on_both = |test: &'static str| {
        std::thread::scope(|scope| {
            for name in ["node1", "node2"] {
                let node = lab.node(name);
                scope.spawn(move || node.run_test(test).unwrap());
            }
        });
    };
    let furnish = |name: &str, dir: &tempfile::TempDir, root: &str| {
        for file in SEED_FILES {
            let text = fs::read_to_string(dir.path().join("fixed").join(name).join(file)).unwrap();
            let to = format!("{root}/{file}");
            lab.node(name).write_file(to, text, 0o600).unwrap();
        }
    };
    for name in ["node1", "node2"] {
        let node = lab.node(name);
        node.load_module("drbd", ["usermode_helper=/bin/true"])
            .unwrap();
        let version = node.read_file("/sys/module/drbd/version").unwrap();
        match version.starts_with(b"8.4") {
            true => furnish(name, &dir, ""),
            false => furnish(name, &for_9, ""),
        }
    }
    // For any DRBD version here: the tools of version 9 accept files for 9.
    furnish("node1", &for_9, "/for-9");
    lab.node("node1")
        .run_test("inner_drbdadm_9_accepts_the_fixed_drbd_conf")
        .unwrap();
    // First configured by us, then by drbdadm; then in the other order.
    on_both("inner_helper_process_creates_drbd_metadata_on_both_disks");
    on_both("inner_our_adjust_brings_resources_up_with_the_fencing_policy");
    on_both("inner_drbdadm_adjust_finds_nothing_to_do_after_our_adjust");
    on_both("inner_drbdadm_up_connects_the_resources");
    on_both("inner_our_adjust_finds_nothing_to_do_after_drbdadm_up");
    let ipv6 = ["node1", "node2"].map(|name| lab.node(name).load_module("ipv6", [""; 0]));
    match ipv6 {
        [Ok(_), Ok(_)] => on_both("inner_adjust_moves_connections_to_link_local_addresses"),
        other => testkit::skip(format!("link-local addresses need IPv6: {other:?}")),
    }
}

/// The steps from the current to the configured state, for all resources of
/// this node.
fn adjustment(drbd: &drbd_nl::Drbd) -> Vec<drbd_conf::Step> {
    let config = drbd_conf::Config::load("/etc/drbd.conf").unwrap();
    assert!(config.warnings().is_empty(), "{:#?}", config.warnings());
    let node = std::env::var("UML_LAB_NODE").unwrap();
    let state = drbd.snapshot(DEADLINE).unwrap();
    let views: Vec<_> = config
        .resources
        .iter()
        .map(|r| r.for_node(&node).unwrap())
        .collect();
    assert_eq!(views.len(), 2);
    let running: Vec<_> = views
        .iter()
        .map(|v| state.resource(&v.resource).map(drbd_conf::Running::from))
        .collect();
    let pairs = views.iter().zip(running.iter().map(Option::as_ref));
    drbd_conf::adjust_all(pairs, drbd.family().dialect).unwrap()
}

const DEADLINE: std::time::Duration = std::time::Duration::from_secs(60);

/// Waits until every resource is connected; returns the output of drbdsetup
/// about it.
fn await_connected(drbd: &drbd_nl::Drbd) {
    let start = std::time::Instant::now();
    loop {
        let state = drbd.snapshot(DEADLINE).unwrap();
        let all = state.resources.iter().flat_map(|r| &r.connections);
        if all.clone().count() == 2
            && all
                .clone()
                .all(|c| c.state == drbd_nl::ConnectionState::Connected)
        {
            return;
        }
        assert!(start.elapsed() < DEADLINE, "not connected: {state:#?}");
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
}

fn drbdadm(args: &[&str]) -> String {
    let out = Command::new("drbdadm").args(args).output().unwrap();
    let said = String::from_utf8_lossy(&out.stderr).into_owned();
    assert!(out.status.success(), "drbdadm {args:?}: {said}");
    String::from_utf8(out.stdout).unwrap()
}

#[test]
#[ignore = "runs inside a node"]
fn inner_drbdadm_9_accepts_the_fixed_drbd_conf() {
    let out = Command::new("drbdadm")
        .args(["-c", "/for-9/etc/drbd.conf", "dump", "all"])
        .env("DRBD_DRIVER_VERSION_OVERRIDE", "9.2.18")
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&out.stderr).into_owned();
    assert!(out.status.success(), "{said}");
}

#[test]
#[ignore = "runs inside a node"]
fn inner_helper_process_creates_drbd_metadata_on_both_disks() {
    use drbd_md::{CreateOptions, Target, create};
    let drbd = drbd_nl::Drbd::open().unwrap();
    for (name, disk) in [("/dev/sdb1", "/dev/ubda"), ("/dev/sdc1", "/dev/ubdb")] {
        std::os::unix::fs::symlink(disk, name).unwrap();
        let options = match drbd.family().dialect {
            drbd_nl::Dialect::V84 => CreateOptions::default(),
            _ => CreateOptions::v09(1),
        };
        create(&Target::internal(name), &options).unwrap();
    }
}

/// Carries out the steps of an adjustment, after which none are left.
fn adjust(drbd: &drbd_nl::Drbd, steps: &[drbd_conf::Step]) {
    for step in steps {
        match step {
            drbd_conf::Step::Drbd(operation) => {
                let outcome = drbd.run(operation, DEADLINE);
                let outcome = outcome.unwrap_or_else(|e| panic!("{step}: {e}"));
                assert_eq!(outcome, drbd_nl::Outcome::Done, "{step}");
            }
            drbd_conf::Step::ApplyActivityLog { disk, .. } => {
                drbd_md::apply_activity_log(&drbd_md::Target::internal(disk)).unwrap();
            }
            other => panic!("{other}"),
        }
    }
    await_connected(drbd);
    assert_eq!(adjustment(drbd), []);
}

#[test]
#[ignore = "runs inside a node"]
fn inner_our_adjust_brings_resources_up_with_the_fencing_policy() {
    let drbd = drbd_nl::Drbd::open().unwrap();
    let steps = adjustment(&drbd);
    assert!(steps.len() >= 8, "{steps:#?}");
    adjust(&drbd, &steps);
    // The policy is active, wherever this DRBD version has it: a Primary that
    // loses its peer suspends its writes.
    for r in drbd.snapshot(DEADLINE).unwrap().resources {
        let links = r.connections.iter().map(|c| c.options.as_ref()?.fencing);
        let disks = r.devices.iter().map(|d| d.options.as_ref()?.fencing);
        let policies: Vec<_> = links.chain(disks).flatten().collect();
        assert_eq!(
            policies,
            [drbd_nl::FencingPolicy::ResourceAndStonith],
            "{r:#?}"
        );
    }
}

/// Moves the connections to link-local addresses, whose interface the file
/// names.
#[test]
#[ignore = "runs inside a node"]
fn inner_adjust_moves_connections_to_link_local_addresses() {
    let drbd = drbd_nl::Drbd::open().unwrap();
    let node = std::env::var("UML_LAB_NODE").unwrap();
    let own = format!("fe80::{}/64", &node[4..]);
    let added = Command::new("ip")
        .args(["address", "add", &own, "dev", "vec0", "nodad"])
        .status();
    assert!(added.unwrap().success());
    let conf = fs::read_to_string("/etc/drbd.conf").unwrap();
    let mut moved = conf;
    for n in [1, 2] {
        let to = format!("address ipv6 [fe80::{n}%vec0]:");
        moved = moved.replace(&format!("address 10.0.254.{n}:"), &to);
    }
    fs::write("/etc/drbd.conf", moved).unwrap();
    let steps = adjustment(&drbd);
    assert!(steps.len() >= 4, "{steps:#?}");
    adjust(&drbd, &steps);
    let state = drbd.snapshot(DEADLINE).unwrap();
    let index = fs::read_to_string("/sys/class/net/vec0/ifindex").unwrap();
    for c in state.resources.iter().flat_map(|r| &r.connections) {
        let shown = c.paths[0].addresses.to_string();
        assert_eq!(
            shown.matches(&format!("%{}]", index.trim())).count(),
            2,
            "{shown}"
        );
    }
    // drbdadm-84 does not know the interface of the running connection, and
    // always reports a change.
    if drbd.family().dialect == drbd_nl::Dialect::V9 {
        assert_eq!(drbdadm(&["-d", "adjust", "all"]), "");
    }
    // drbdsetup interprets the name in the same way as we do.
    drbdadm(&["down", "all"]);
    drbdadm(&["up", "all"]);
    await_connected(&drbd);
    assert_eq!(adjustment(&drbd), []);
}

#[test]
#[ignore = "runs inside a node"]
fn inner_drbdadm_adjust_finds_nothing_to_do_after_our_adjust() {
    assert_eq!(drbdadm(&["-d", "adjust", "all"]), "");
    drbdadm(&["down", "all"]);
}

#[test]
#[ignore = "runs inside a node"]
fn inner_drbdadm_up_connects_the_resources() {
    drbdadm(&["up", "all"]);
    await_connected(&drbd_nl::Drbd::open().unwrap());
}

#[test]
#[ignore = "runs inside a node"]
fn inner_our_adjust_finds_nothing_to_do_after_drbdadm_up() {
    let drbd = drbd_nl::Drbd::open().unwrap();
    assert_eq!(adjustment(&drbd), []);
    assert_eq!(drbdadm(&["-d", "adjust", "all"]), "");
    // A change in the file is one step for both; we carry it out, and then both
    // report nothing again.
    let conf = fs::read_to_string("/etc/drbd.conf").unwrap();
    fs::write(
        "/etc/drbd.conf",
        conf.replacen("cram-hmac-alg", "ping-int 7; cram-hmac-alg", 1),
    )
    .unwrap();
    let (steps, theirs) = (adjustment(&drbd), drbdadm(&["-d", "adjust", "all"]));
    assert_eq!(
        (steps.len(), theirs.lines().count()),
        (1, 1),
        "{steps:#?}\n{theirs}"
    );
    let drbd_conf::Step::Drbd(operation) = &steps[0] else {
        panic!("{steps:#?}");
    };
    let outcome = drbd.run(operation, DEADLINE).unwrap();
    assert_eq!(outcome, drbd_nl::Outcome::Done);
    assert_eq!(adjustment(&drbd), []);
    assert_eq!(drbdadm(&["-d", "adjust", "all"]), "");
}

#[test]
fn unreadable_input_is_an_error() {
    let run = |args: &[&str]| {
        let out = Command::new(env!("CARGO_BIN_EXE_doctor"))
            .args(args)
            .output()
            .unwrap();
        (
            out.status.code(),
            String::from_utf8_lossy(&out.stderr).into_owned(),
        )
    };
    let (status, text) = run(&["--tree", "a=/nowhere/at/all"]);
    assert_eq!(status, Some(1), "{text}");
    assert!(text.contains("/nowhere/at/all"), "{text}");
    assert_eq!(run(&["--tree", "a"]).0, Some(2));
    // What runs on a node is not corrected from here.
    assert_eq!(run(&["--fix-into", "/nowhere"]).0, Some(2));
    let dir = tempfile::tempdir().unwrap();
    let commands: PathBuf = dir.path().join("commands");
    fs::write(&commands, "zeta: ls\n").unwrap();
    let tree = format!("a={}", dir.path().display());
    let (status, text) = run(&["--tree", &tree, "--commands", commands.to_str().unwrap()]);
    assert_eq!(status, Some(1));
    assert!(text.contains("commands:1:"), "{text}");
}

#[test]
fn fix_creates_private_directories_and_keeps_file_modes() {
    use std::os::unix::fs::PermissionsExt;
    let setup = Setup::clean().file("alpha/etc/modprobe.d/x.conf", "options x y=1\n");
    let (_, _, dir) = setup.run_with(|command, dir| {
        // The mode of a file is copied with it.
        let secret = dir.join("alpha/etc/modprobe.d/x.conf");
        fs::set_permissions(secret, fs::Permissions::from_mode(0o640)).unwrap();
        command.arg("--fix-into").arg(dir.join("fixed"));
        // Without a umask, a file that is created without a mode would be
        // readable by all users.
        let mut open = Command::new("sh");
        open.args(["-c", "umask 0; exec \"$0\" \"$@\""]);
        open.arg(command.get_program()).args(command.get_args());
        *command = open;
    });
    let mode = |path: &str| {
        let path = dir.path().join("fixed").join(path);
        fs::symlink_metadata(path).unwrap().permissions().mode() & 0o7777
    };
    for made in ["", "alpha", "alpha/etc", "alpha/etc/modprobe.d"] {
        assert_eq!(mode(made), 0o700, "{made}");
    }
    assert_eq!(mode("alpha/etc/modprobe.d/x.conf"), 0o640);
}

#[test]
fn control_characters_from_checked_files_are_escaped_in_the_output() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir_all(dir.path().join("etc")).unwrap();
    let fstab = "/dev/drbd0 /srv/\x1b]0;owned\x07 btrfs defaults 0 0\n";
    fs::write(dir.path().join("etc/fstab"), fstab).unwrap();
    let out = Command::new(env!("CARGO_BIN_EXE_doctor"))
        .arg("--tree")
        .arg(format!("a={}", dir.path().display()))
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&out.stdout);
    assert!(text.contains(r"/srv/\x1b]0;owned\x07"), "{text}");
    assert!(!text.contains('\x1b'), "{text:?}");
}

/// A container in the store of the correct set-up.
fn with_container(name: &str, text: &str) -> Setup {
    let path = format!("alpha/srv/data/containers/{name}/config");
    Setup::clean().file(&path, text)
}

/// Whether liblxc loads a configuration.
fn loaded(text: &[u8]) -> Result<(tempfile::TempDir, lxc_rs::Container), lxc_rs::Error> {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("c")).unwrap();
    fs::write(dir.path().join("c/config"), text).unwrap();
    let store = lxc_rs::LxcPath::new(dir.path()).unwrap();
    lxc_rs::Container::open(&store, "c").map(|container| (dir, container))
}

/// Corrects a container's file: the new text, and the remaining codes.
fn corrected(text: &str) -> (String, Vec<String>) {
    let (_, findings, _, dir) = with_container("c1", text).fix();
    let file = dir.path().join("fixed/alpha/srv/data/containers/c1/config");
    (fs::read_to_string(file).unwrap(), codes(&findings))
}

#[test]
fn liblxc_loads_legacy_container_configs_after_the_fix() {
    let rootfs = "lxc.rootfs.path = btrfs:/srv/data/containers/c1/rootfs\n";
    let two = "lxc.network.type = veth\nlxc.network.link = br7\nlxc.network.hwaddr = 00:16:3e:10:00:01\n\
        # outside\nlxc.network.type = macvlan\nlxc.network.macvlan.mode = bridge\nlxc.network.link = eth0\n\
        lxc.network.ipv4 = 10.9.0.7/24\nlxc.network.ipv4.gateway = 10.9.0.1\n";
    let numbered =
        "lxc.network.0.type = veth\nlxc.network.0.link = br7\nlxc.network.1.type = empty\n";
    let book = "lxc.devttydir = lxc\nlxc.pts = 1024\nlxc.tty = 4\nlxc.pivotdir = lxc_putold\n\
        lxc.arch = x86_64\nlxc.rootfs = \"/srv/data/containers/c1/rootfs\"\nlxc.rootfs.backend = btrfs\n\
        lxc.haltsignal = SIGRTMIN+4\nlxc.rebootsignal = SIGINT\nlxc.utsname = web\n\
        lxc.limit.nofile = 1024\nlxc.start.auto = 1\nlxc.aa_profile = unconfined\n";
    for (text, items) in [
        (
            format!("{rootfs}{two}"),
            &[
                ("lxc.net.0.type", "veth"),
                ("lxc.net.0.link", "br7"),
                ("lxc.net.0.hwaddr", "00:16:3e:10:00:01"),
                ("lxc.net.1.type", "macvlan"),
                ("lxc.net.1.link", "eth0"),
                ("lxc.net.1.ipv4.address", "10.9.0.7/24"),
            ][..],
        ),
        (
            format!("{rootfs}{numbered}"),
            &[("lxc.net.0.link", "br7"), ("lxc.net.1.type", "empty")],
        ),
        (
            book.to_owned(),
            &[
                ("lxc.tty.max", "4"),
                ("lxc.uts.name", "web"),
                ("lxc.signal.reboot", "2"),
                ("lxc.prlimit.nofile", "1024"),
                ("lxc.start.auto", "0"),
            ],
        ),
        // In a file with non-UTF-8 bytes, and with other line ends.
        (
            format!("{rootfs}lxc.utsname = caf\u{e9}\r\n# \u{e9}\r\n"),
            &[("lxc.uts.name", "caf\u{e9}")],
        ),
    ] {
        let (now, left) = corrected(&text);
        assert_eq!(left, [""; 0], "{now}");
        let (_dir, container) = loaded(now.as_bytes()).unwrap_or_else(|e| panic!("{e}:\n{now}"));
        for (key, value) in items {
            let item = container.config_item(key).unwrap().unwrap();
            assert_eq!(item.to_str(), Some(*value), "{key}\n{now}");
        }
        let root = container.rootfs().unwrap().unwrap().to_value();
        assert_eq!(root, "btrfs:/srv/data/containers/c1/rootfs");
        assert_eq!(now.lines().count(), text.lines().count());
    }
}

#[test]
fn ambiguous_lxc_lines_are_reported_and_not_fixed() {
    for (text, code) in [
        (
            "lxc.rootfs.path = /x\nlxc.network.link = br7\n",
            "bad-lxc-key",
        ),
        (
            "lxc.network.type = veth\nlxc.net.0.type = veth\nlxc.net.1.type = veth\n",
            "bad-lxc-key",
        ),
        (
            "lxc.network.type = veth\nlxc.network.1.type = empty\n",
            "bad-lxc-key",
        ),
        (
            "lxc.rootfs = /x\nlxc.rootfs.backend = aufs\n",
            "bad-lxc-key",
        ),
        ("lxc.utsname = a\nlxc.uts.name = b\n", "bad-lxc-key"),
        ("lxc.cap.dropp = sys_module\n", "bad-lxc-key"),
        ("lxc.tty.max = 4 # four\n", "bad-lxc-value"),
        ("lxc.start.auto = 0 # failover does it\n", "bad-lxc-value"),
        ("lxc.uts.name web\n", "bad-lxc-line"),
    ] {
        let (now, left) = corrected(text);
        assert_eq!(now, text);
        assert!(left.iter().any(|c| c == code), "{text}: {left:?}");
        assert!(loaded(text.as_bytes()).is_err(), "{text}");
    }
    // A second file with networks: `doctor` cannot know which file is read
    // first.
    let legacy = "lxc.network.type = veth\nlxc.network.link = br7\n";
    let (_, findings, fixed, dir) =
        with_container("c1", &format!("lxc.include = /etc/lxc/more.conf\n{legacy}"))
            .file("alpha/etc/lxc/more.conf", legacy)
            .file("beta/etc/lxc/more.conf", legacy)
            .fix();
    assert_eq!(fixed, [Value::Null; 0]);
    assert_eq!(codes(&findings), ["bad-lxc-key"]);
    let kept = fs::read_to_string(dir.path().join("fixed/alpha/etc/lxc/more.conf")).unwrap();
    assert_eq!(kept, legacy);
}

#[test]
fn lxc_line_is_reported_as_bad_exactly_if_liblxc_refuses_it() {
    for (line, found) in [
        ("lxc.net.0.ipv4 = 10.9.0.8/24", "bad-lxc-key"),
        ("lxc.net.type = veth", "bad-lxc-key"),
        ("lxc.net.0.tpye = veth", "bad-lxc-key"),
        ("lxc.net.0.phys = eth0", "bad-lxc-key"),
        ("lxc.tty = 4", "bad-lxc-key"),
        ("lxc.lxcpath = /srv/data/containers", "bad-lxc-key"),
        ("lxc.uts.name web", "bad-lxc-line"),
        ("lxc.start.auto = yes", "bad-lxc-value"),
        ("lxc.mount.auto = proc:mixed bogus", "bad-lxc-value"),
        ("lxc.idmap = u 0 100000", "bad-lxc-value"),
        ("lxc.hook = /bin/true", "bad-lxc-value"),
        ("lxc.net.2147483648.type = veth", "bad-lxc-key"),
        ("lxc.tty.max = -1", "bad-lxc-value"),
        ("lxc.include = /srv/data/none.conf", "lxc-include-missing"),
        ("lxc.net.0.hwaddr = 00:16:3e:xx:xx:xx", ""),
        ("lxc.include = /srv/data/none/", ""),
        ("lxc.cgroup2.memory.max = 1G", ""),
        (" \tlxc.uts.name=\"web\"\t", ""),
        ("uts.name = web", "lxc-line-ignored"),
    ] {
        let text = format!("lxc.rootfs.path = btrfs:/x\n{line}\n");
        let (_, findings, _) = with_container("c1", &text).run();
        let loads = loaded(text.as_bytes()).is_ok();
        let found: Vec<&str> = [found]
            .into_iter()
            .filter(|found| !found.is_empty())
            .collect();
        assert_eq!(codes(&findings), found, "{line}");
        assert_eq!(
            loads,
            ["", "lxc-line-ignored"].contains(&found.concat().as_str()),
            "{line}"
        );
    }
}

#[test]
fn files_included_by_an_lxc_config_are_checked_too() {
    let container = "lxc.uts.name = web\nlxc.include = /etc/lxc/site\nlxc.include = /usr/share/lxc/config/debian.common.conf\n\
        lxc.rootfs.path = btrfs:/srv/data/containers/web/rootfs\n";
    let with_container =
        |name: &str, text: &str| with_container(name, text).file("beta/etc/lxc/site/README", "");
    let setup = with_container("web", container)
        .file(
            "alpha/etc/lxc/site/auto.conf",
            "lxc.start.auto = 1\nlxc.tty = 4\n",
        )
        .file("alpha/etc/lxc/site/README", "lxc.tty = 4\n");
    let (_, findings, dir) = setup.run();
    placed(&findings, dir.path());
    assert_eq!(codes(&findings), ["autostart", "bad-lxc-key"]);
    let file = findings[0]["evidence"][0]["file"].as_str().unwrap();
    assert!(file.ends_with("etc/lxc/site/auto.conf"), "{file}");
    let (status, findings, fixed, dir) = setup.fix();
    assert_eq!(
        (status, codes(&findings).len(), fixed.len()),
        (0, 0, 2),
        "{fixed:#?}"
    );
    let file = dir.path().join("fixed/alpha/etc/lxc/site/auto.conf");
    assert_eq!(
        fs::read_to_string(file).unwrap(),
        "lxc.start.auto = 0\nlxc.tty.max = 4\n"
    );
    // The container's own line comes last, and counts.
    let setup = with_container("web", &format!("{container}lxc.start.auto = 0\n"))
        .file("alpha/etc/lxc/site/auto.conf", "lxc.start.auto = 1\n");
    assert_eq!(codes(&setup.run().1), [""; 0]);
    let looped = with_container("web", container).file(
        "alpha/etc/lxc/site/auto.conf",
        "lxc.include = /etc/lxc/site\n",
    );
    assert_eq!(codes(&looped.run().1), ["lxc-include-loop"]);
    // An empty path, and options without effect.
    let options = "lxc.rootfs.path = btrfs:/x\nlxc.rootfs.options = ro\n";
    assert_eq!(
        codes(&with_container("c1", options).run().1),
        ["rootfs-options-ignored"]
    );
    assert_eq!(
        codes(&with_container("c1", "lxc.rootfs.path = ''\n").run().1),
        ["no-rootfs"]
    );
}

#[test]
fn bridges_are_found_in_ifupdown_networkd_networkmanager_netplan_and_lxc_net_files() {
    let sourced = || {
        on_both_nodes(
            Setup::clean(),
            "etc/network/interfaces",
            "source /etc/network/interfaces.d/*\niface lo inet loopback\n",
        )
    };
    let stanza = "auto br7\niface br7 inet static\n\taddress 10.9.0.2/24\n\tbridge_ports eth0\n";
    for (setup, missing) in [
        (
            on_both_nodes(sourced(), "etc/network/interfaces.d/br7", stanza),
            false,
        ),
        (
            on_both_nodes(sourced(), "etc/network/interfaces.d/.br7", stanza),
            true,
        ),
        (
            on_both_nodes(
                on_both_nodes(
                    Setup::clean(),
                    "etc/network/interfaces",
                    "source-directory interfaces.d\n",
                ),
                "etc/network/interfaces.d/br7",
                stanza,
            ),
            false,
        ),
        (
            on_both_nodes(
                sourced(),
                "etc/systemd/network/br.netdev",
                "[NetDev]\nName=br7\nKind=bridge\n",
            ),
            false,
        ),
        (
            on_both_nodes(
                sourced(),
                "etc/systemd/network/br.netdev",
                "[NetDev]\nName=br7\nKind=vlan\n",
            ),
            true,
        ),
        (
            on_both_nodes(
                sourced(),
                "etc/NetworkManager/system-connections/br.nmconnection",
                "[connection]\nid=lan\ntype=bridge\ninterface-name=br7\n",
            ),
            false,
        ),
        (
            on_both_nodes(
                sourced(),
                "etc/netplan/01.yaml",
                "network:\n  version: 2\n  bridges:\n    br1: {}\n    br7:\n      interfaces: [eth0]\n",
            ),
            false,
        ),
        (
            on_both_nodes(
                sourced(),
                "etc/netplan/01.yaml",
                "network:\n  bridges:\n    br1:\n      br7: 1\n  vlans:\n    br7:\n      id: 7\n",
            ),
            true,
        ),
        (
            on_both_nodes(
                sourced(),
                "etc/default/lxc-net",
                "USE_LXC_BRIDGE=\"true\"\nLXC_BRIDGE=\"br7\"\n",
            ),
            false,
        ),
        (sourced(), true),
    ] {
        let (_, findings, _) = setup.run();
        let expected: &[&str] = if missing { &["missing-bridge"] } else { &[] };
        assert_eq!(codes(&findings), expected);
        // Files that are only checked are copied as well.
        if !missing {
            assert_eq!(codes(&setup.fix().1), [""; 0]);
        }
    }
}

/// Adds a file to both nodes.
fn on_both_nodes(setup: Setup, path: &str, text: &str) -> Setup {
    setup
        .file(&format!("alpha/{path}"), text)
        .file(&format!("beta/{path}"), text)
}

#[test]
fn missing_bridge_is_reported_only_for_veth_interfaces() {
    for (text, missing) in [
        (
            "lxc.net.0.type = macvlan\nlxc.net.0.macvlan.mode = bridge\nlxc.net.0.link = eth0\n",
            false,
        ),
        ("lxc.net.0.type = ipvlan\nlxc.net.0.link = eth0\n", false),
        ("lxc.net.0.type = phys\nlxc.net.0.link = enp3s0f1\n", false),
        (
            "lxc.net.0.type = vlan\nlxc.net.0.vlan.id = 5\nlxc.net.0.link = eth0\n",
            false,
        ),
        ("lxc.net.0.type = veth\nlxc.net.0.link = \"br7\"\n", false),
        ("lxc.net.0.type = 'veth'\nlxc.net.0.link = 'br8'\n", true),
        ("lxc.net.0.type = empty\nlxc.net.0.link =\n", false),
        (
            "lxc.net.0.type = veth\nlxc.net.0.link = br8\nlxc.net.0.link = br7\n",
            false,
        ),
        (
            "lxc.net.0.type = veth\nlxc.net.0.link = br8\nlxc.net =\n",
            false,
        ),
        ("lxc.net.7.type = veth\nlxc.net.7.link = br8\n", true),
    ] {
        let (_, findings, _) = on_both_nodes(Setup::clean(), "etc/lxc/default.conf", text).run();
        let expected: &[&str] = if missing { &["missing-bridge"] } else { &[] };
        assert_eq!(codes(&findings), expected, "{text}");
    }
}

#[test]
fn config_files_of_snapshots_and_git_are_not_taken_for_containers() {
    let container = |name: &str, rootfs: &str| {
        format!("lxc.uts.name = {name}\nlxc.rootfs.path = btrfs:{rootfs}/rootfs\n")
    };
    let mut setup = Setup::clean();
    for name in ["web", "db"] {
        let dir = format!("var/lib/lxc/{name}");
        setup = setup
            .file(
                &format!("alpha/{dir}/config"),
                &container(name, &format!("/{dir}")),
            )
            .file(
                &format!("alpha/{dir}/snaps/snap0/config"),
                &container(name, "/x"),
            )
            .file(
                &format!("alpha/srv/data/containerssnaps/{name}/snap0/config"),
                "lxc.tty = 4\n",
            )
            .file(
                &format!("alpha/srv/data/containers/{name}-2/config"),
                &container(name, "/y"),
            );
    }
    let git = "[core]\n\trepositoryformatversion = 0\n";
    setup = setup
        .file("alpha/srv/git/site.git/config", git)
        .file("alpha/var/lib/lxc/.git/config", git);
    let (_, findings, fixed, dir) = setup.fix();
    assert_eq!((codes(&findings), fixed), (Vec::new(), Vec::new()));
    assert!(!dir.path().join("fixed/alpha/srv/git").exists());
    // liblxc lists it, whatever it contains.
    let emptied = Setup::clean().file("alpha/var/lib/lxc/web/config", "");
    assert_eq!(codes(&emptied.run().1), ["no-lxc-key"]);
    // A container may have this name, too; and the system's lxcpath may be
    // another one.
    let odd = Setup::clean()
        .file("alpha/var/lib/lxc/snaps/config", "lxc.tty = 4\n")
        .file("alpha/etc/lxc/lxc.conf", "lxc.lxcpath = /data/c\n")
        .file("alpha/data/c/web/config", "lxc.tty = 4\n");
    assert_eq!(codes(&odd.run().1), ["bad-lxc-key"]);
}

#[test]
fn a_container_directory_may_be_a_link() {
    for (place, expected) in [
        ("srv/data/containers/web", &["bad-lxc-key"][..]),
        ("opt/c/web", &["bad-lxc-key"]),
        ("", &["lxc-link"]),
    ] {
        let mut setup = Setup::clean();
        if !place.is_empty() {
            setup = setup.file(&format!("alpha/{place}/config"), "lxc.utsname = web\n");
        }
        let target = Path::new("/").join(if place.is_empty() { "none" } else { place });
        let link = |dir: &Path| {
            fs::create_dir_all(dir.join("alpha/var/lib/lxc")).unwrap();
            std::os::unix::fs::symlink(&target, dir.join("alpha/var/lib/lxc/web")).unwrap();
        };
        let (_, report, _dir) = setup.run_with(|_, dir| link(dir));
        assert_eq!(
            codes(report["findings"].as_array().unwrap()),
            expected,
            "{place}"
        );
        let (_, report, _dir) = setup.run_with(|command, dir| {
            link(dir);
            command.arg("--fix-into").arg(dir.join("fixed"));
        });
        let left: &[&str] = if place.is_empty() { &["lxc-link"] } else { &[] };
        assert_eq!(
            codes(report["findings"].as_array().unwrap()),
            left,
            "{place}"
        );
    }
}

#[test]
fn containers_in_the_lxcpath_that_the_placement_names_are_checked() {
    let mut placed = Setup::clean().file("alpha/data/c/web/config", "lxc.tty = 4\n");
    assert_eq!(codes(&placed.run().1), [""; 0]);
    let placement = placed.placement.as_mut().unwrap();
    *placement = placement
        .replace("\"/srv/data", "\"/data")
        .replace("/data/containers", "/data/c");
    assert_eq!(codes(&placed.run().1), ["bad-lxc-key"]);
}

#[test]
fn the_library_returns_typed_findings_and_errors() {
    use tools::doctor::{Error, Options, check};
    let setup = Setup::clean().with("drbd.conf", "fence-peer /usr/sbin/drbd-helper;", "");
    let (_, _, dir) = setup.run();
    let mut options = Options::default();
    options.trees = vec![("alpha".into(), dir.path().join("alpha"))];
    let finding = &check(&options).unwrap().findings[0];
    assert_eq!(finding.code, "no-fence-handler");
    assert!(finding.remedy.contains("/drbd-helper fence-peer"));

    options.fix_into = Some(dir.path().into());
    assert!(matches!(check(&options), Err(Error::NotEmpty(_))));
    options.trees.extend_from_within(..);
    assert!(matches!(check(&options), Err(Error::DuplicateTree(node)) if node == "alpha"));
}

fn with_db(config: &str) -> Setup {
    with_container("db", config)
}

/// Each finding as `SEVERITY CODE NODE: MESSAGE`, one per line. Files that begin with `#!` are executable.
fn requirement_findings(setup: &Setup, prepare: impl FnOnce(&Path)) -> String {
    use std::os::unix::fs::PermissionsExt;
    let (_, report, _dir) = setup.run_with(|_, dir| {
        for (path, _) in setup
            .files
            .iter()
            .filter(|(_, text)| text.starts_with("#!"))
        {
            fs::set_permissions(dir.join(path), fs::Permissions::from_mode(0o755)).unwrap();
        }
        prepare(dir);
    });
    let line = |finding: &Value| {
        let [severity, code, node, message] = ["severity", "code", "node", "message"]
            .map(|key| finding[key].as_str().unwrap_or("all"));
        format!("{severity} {code} {node}: {message}\n")
    };
    report["findings"]
        .as_array()
        .unwrap()
        .iter()
        .map(line)
        .collect()
}

#[test]
fn hook_include_or_id_range_present_on_only_one_node_is_reported_for_the_other() {
    for (config, file, text) in [
        ("lxc.hook.pre-start = /etc/lxc/hook a", "etc/lxc/hook", "#!"),
        (
            "lxc.net.0.type = veth\nlxc.net.0.script.up = /etc/lxc/up",
            "etc/lxc/up",
            "#!",
        ),
        (
            "lxc.idmap = u 0 500000 65536",
            "etc/subuid",
            "root:500000:65536",
        ),
        (
            "lxc.include = /etc/lxc/site",
            "etc/lxc/site",
            "lxc.tty.max = 2",
        ),
        ("lxc.mount.entry = /etc/motd a none bind", "etc/motd", ""),
        ("lxc.mount.fstab = /srv/data/fstab", "etc/issue", ""),
    ] {
        let mut setup = with_db(config)
            .file("alpha/srv/data/fstab", "/etc/issue a none bind")
            .file(&format!("alpha/{file}"), text);
        let found = requirement_findings(&setup, |_| ());
        let first = found.lines().next().unwrap_or_default();
        assert!(
            first.starts_with("error requirement-missing beta: container db")
                && first.contains(file),
            "{config}: {found}"
        );
        assert!(!found.contains("alpha:"), "{config}: {found}");

        let placement = setup.placement.take();
        let found = requirement_findings(&setup, |_| ());
        assert!(
            found.contains("warning requirement-missing beta") && !found.starts_with("error"),
            "{config}: {found}"
        );

        setup.placement = placement;
        let found = requirement_findings(&setup.file(&format!("beta/{file}"), text), |_| ());
        assert!(!found.contains("requirement-missing"), "{config}: {found}");
    }
}

#[test]
fn requirements_that_file_trees_cannot_show_are_reported_as_not_checked() {
    let mut without_network = Setup::clean();
    without_network.files.remove("beta/etc/network/interfaces");
    let mut unconfigured = Setup::clean();
    unconfigured.placement = Some(format!(
        "{PLACEMENT}[[resource.container]]\nname = \"web\"\n"
    ));
    let hook = |path: &str| with_db(&format!("lxc.hook.pre-start = {path}"));
    for (setup, named) in [
        // This machine's own files prove nothing.
        (hook("/bin/sh"), "/bin/sh"),
        (hook("/opt/hook").file("alpha/opt/hook", "#!"), "/opt/hook"),
        (hook("/etc/fstab"), "the mode of"),
        (with_db("lxc.idmap = g 0 500000 9"), "/etc/subgid"),
        (with_db("lxc.idmap = g 0 500000 9"), "user namespaces"),
        (with_db("lxc.cgroup2.pids.max = 9"), "controller pids"),
        (with_db("lxc.apparmor.profile = db"), "profile db"),
        (
            with_db("lxc.net.0.type = macvlan\nlxc.net.0.link = eth5"),
            "eth5",
        ),
        (without_network, "bridges"),
        (unconfigured, "container web"),
    ] {
        let found = requirement_findings(&setup, |_| ());
        assert!(
            found.starts_with("warning not-checked")
                && found.contains(named)
                && found.lines().count() == 1,
            "{named}: {found}"
        );
    }
}

#[test]
fn symlinks_in_a_copied_node_tree_resolve_inside_that_tree_instead_of_on_the_host() {
    let setup = with_db("lxc.hook.pre-start = /etc/lxc/hook").file("alpha/srv/data/hook", "#!");
    let with_link_on_beta = |target: &str| {
        requirement_findings(&setup, |dir| {
            std::os::unix::fs::symlink("/srv/data/hook", dir.join("alpha/etc/lxc/hook")).unwrap();
            std::os::unix::fs::symlink(target, dir.join("beta/etc/lxc/hook")).unwrap();
        })
    };
    assert_eq!(with_link_on_beta("../../srv/data/hook"), "");
    for target in ["/bin/sh", "hook"] {
        let found = with_link_on_beta(target);
        assert!(
            found.starts_with("error requirement-missing beta"),
            "{target}: {found}"
        );
    }
}
