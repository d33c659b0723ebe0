//! A cluster is created, changed and repaired under a writing client, until no original disk or node is left.

use testkit::{BOTH, Cluster, PLACEMENT_FILE, assert_names};
use uml_lab::{Disk, DiskFault};

use crate::machines::{self, SystemDisk, failover, ok, read, resumed};

const RESOURCE_FILE: &str = "/etc/drbd.d/r0.res";

/// A node of a busy lab can miss the usual ping timeout.
const CREATE: &str = "create r0 node1=10.0.254.1 node2=10.0.254.2 --mount /srv/store1 --timing fast \
    --fence-command /run/lab/power --drbd-option net.ping-timeout=40 --drbd-option net.connect-int=3";

const AUTOMATIC: &str = "
[resource.automatic]
engine = 'etcd'
endpoints = ['http://10.0.254.3:2379']
single_witness = true
watchdog = 'off'
lease = '20s'
";

const CONTAINER: &str = "
[[resource.container]]
name = 'app' # the shop's
ready.exec = ['/bin/busybox', 'test', '-e', '/ready']
";

/// The cluster with etcd also has external metadata.
struct Life {
    cluster: Cluster,
    etcd: bool,
}

impl Life {
    /// ubda to ubdc hold data, and ubdd and ubde metadata.
    fn boot(name: &str, etcd: bool) -> Option<Self> {
        let mut disks = vec![Disk::new("160M").faults()];
        disks.extend(["164M", "160M", "16M", "16M"].map(Disk::new));
        machines::boot(name, &disks, etcd).map(|cluster| Life { cluster, etcd })
    }

    fn append(&self, text: &str) {
        self.cluster
            .sh("node1", &format!("cat >>{PLACEMENT_FILE} <<'END'{text}END"));
    }

    fn files(&self, node: &str) -> [String; 2] {
        [PLACEMENT_FILE, RESOURCE_FILE].map(|path| read(&self.cluster, node, path))
    }

    fn start_agent(&self, node: &str) {
        if self.etcd {
            self.cluster.start_agent(node);
        }
    }

    #[track_caller]
    fn await_healthy(&self, active: &str) {
        if self.etcd {
            self.cluster.await_protected(active);
        }
        self.cluster.eventually(active, "failover status");
        assert_eq!(self.cluster.serving(), [active]);
        assert_eq!(self.files("node1"), self.files("node2"));
    }

    fn create(&self) {
        let c = &self.cluster;
        let meta = if self.etcd {
            "--meta-disk /dev/ubdd"
        } else {
            ""
        };
        let create = format!("{CREATE} --disk /dev/ubda {meta}");
        c.sh("node2", "mkswap /dev/ubda");
        let refused = failover(
            c,
            "node1",
            &format!("{create} --disk node1=/dev/ubde").replace("254.2", "254.9"),
        );
        refused.assert_refused(&["disk-too-small", "consent-missing", "address-not-here"]);
        assert_names(&refused.events[0], &["swap"]);
        c.sh("node2", "test ! -e /etc/ha-failover");

        let create = format!("{create} --erase root:~obsolete");
        resumed(
            c,
            "node1",
            &create,
            &["after:install-config", "after:prepare"],
        );
        c.put("node1", "/run/rootfs/rc", &testkit::epoch_writer());
        self.append(CONTAINER);
        ok(
            c,
            "node1",
            "create-container r0 app --rootfs /run/rootfs --config /run/app.config",
        );
        ok(c, "node1", "apply");
        ok(c, "node1", "start r0");
        let again = ok(c, "node2", &format!("plan {create}"));
        assert_eq!(again.events[0]["destroys"], serde_json::json!([]));

        let with_peer_key = failover(
            c,
            "node1",
            "apply --ssh-option IdentityFile=/etc/ha-failover/ssh/id_ed25519",
        );
        assert_eq!(with_peer_key.status, Some(2), "{with_peer_key:#?}");
        if self.etcd {
            c.start_etcd(&["node3"]);
            self.append(AUTOMATIC);
            ok(c, "node1", "apply");
            BOTH.iter().for_each(|node| self.start_agent(node));
        }
        self.await_healthy("node1");
    }

    fn reconfigure(&self) {
        let c = &self.cluster;
        let before = self.files("node1");
        // Only the kernel knows its algorithms.
        c.sh(
            "node1",
            &format!("sed -i 's/verify-alg sha256/verify-alg unheard/' {RESOURCE_FILE}"),
        );
        failover(c, "node2", "apply").assert_refused(&["placement-differs"]);
        let rejected = failover(c, "node1", "apply");
        assert_eq!(rejected.status, Some(4), "{rejected:#?}");
        assert!(BOTH.iter().all(|node| self.files(node) == before));
        c.sh(
            "node1",
            "grep unheard /var/lib/ha-failover/.config/r0.res.rejected",
        );

        // The status is degraded while a kernel has another value than its file.
        c.sh(
            "node1",
            &format!("sed -i 's/ping-timeout 40;/ping-timeout 45; # slow switch/' {RESOURCE_FILE}"),
        );
        let applied = resumed(c, "node1", "apply", &["after:reload"]);
        assert_names(
            &applied.events[0]["differences"],
            &["ping-timeout 40", "ping-timeout 45"],
        );
        self.await_healthy("node1");
    }

    /// Runs the daily commands from the standby. None of them may disturb the writer.
    fn operate(&self) {
        let c = &self.cluster;
        let (starts, files) = (c.epochs("node1"), self.files("node1"));
        c.put("node2", "/run/halt", "lxc.signal.halt = SIGUSR1\n");
        c.shell("node1", "tar -C /run/rootfs --exclude=rc -cf /run/db.tar .");
        ok(
            c,
            "node2",
            "create-container r0 db --archive /run/db.tar --config /run/halt",
        );
        ok(c, "node1", "snapshot r0 db --name first");
        for command in [
            "shell db -- busybox touch /mistake",
            "rollback r0 db first",
            "shell db -- busybox test ! -e /mistake",
            "stop-container r0 db",
            "verify r0",
            "scrub r0",
            "support-bundle --output /run/bundle.tar.gz",
            "remove-container r0 db --erase root:~obsolete",
        ] {
            ok(c, "node2", command);
        }
        self.await_healthy("node1");
        assert_eq!((c.epochs("node1"), self.files("node1")), (starts, files));
    }

    fn replace_failed_disk(&self) {
        let c = &self.cluster;
        let starts = c.epochs("node1");
        c.node("node2").disk(0).inject(DiskFault::Fail).unwrap();
        c.eventually("node2", "test -z \"$(ls /sys/block/drbd0/slaves)\"");
        for (arguments, code) in [
            ("node1 --disk /dev/ubdb", "serving"),
            ("node2", "disk-unusable"),
            ("node2 --disk /dev/ubde", "disk-too-small"),
        ] {
            failover(c, "node1", &format!("replace-disk r0 {arguments}")).assert_refused(&[code]);
        }
        resumed(
            c,
            "node1",
            "replace-disk r0 node2 --disk /dev/ubdb",
            &["after:install-config", "after:prepare"],
        );
        c.sh("node2", "test -e /sys/block/drbd0/slaves/ubdb1");
        self.await_healthy("node1");
        assert_eq!(c.epochs("node1"), starts);
    }

    fn lose_active_node(&self, lost: &str, survivor: &str) -> SystemDisk {
        let c = &self.cluster;
        let written = c.acknowledged(lost);
        let disk = machines::power_off(c, lost);
        if self.etcd {
            c.await_active(survivor);
        } else {
            ok(c, survivor, "takeover r0");
        }
        c.assert_kept(survivor, written);
        disk
    }

    /// Returns the old machine.
    fn replace_active_node(&self, lost: &str, survivor: &str, kills: &[&str]) -> SystemDisk {
        let c = &self.cluster;
        let old = self.lose_active_node(lost, survivor);
        let starts = c.epochs(survivor);
        machines::reinstall(c, lost);
        let meta = if self.etcd {
            "--meta-disk r0=/dev/ubde"
        } else {
            ""
        };
        let replace = format!("replace-node {lost} --disk r0=/dev/ubdc {meta}");
        failover(c, survivor, &replace).assert_refused(&["node-not-reached"]);
        machines::admit_administrator(c);
        c.put(survivor, "/etc/ha-failover/backup/r0.conf", lost);
        resumed(c, survivor, &replace, kills);
        assert_eq!(read(c, lost, "/etc/ha-failover/backup/r0.conf"), lost);
        self.start_agent(lost);
        self.await_healthy(survivor);
        assert_eq!(c.epochs(survivor), starts);
        old
    }

    fn switch(&self, from: &str, to: &str) {
        let written = self.cluster.acknowledged(from);
        ok(&self.cluster, from, "switch r0");
        self.cluster.assert_kept(to, written);
        self.await_healthy(to);
    }

    /// The replaced node2, which was last active, boots while its successor is off and misses a change.
    fn old_machine_returns(&self, old: &SystemDisk) {
        let c = &self.cluster;
        let new = self.lose_active_node("node2", "node1");
        c.sh(
            "node1",
            &format!("sed -i 's/ping-timeout 45/ping-timeout 42/' {RESOURCE_FILE}"),
        );
        ok(c, "node1", "apply");

        machines::power_on(c, "node2", old);
        failover(c, "node2", "up r0");
        assert_eq!(failover(c, "node2", "start r0").status, Some(3));
        c.eventually(
            "node1",
            "/bin/busybox dmesg | grep -i 'authentication of peer failed'",
        );
        c.sh("node2", "ssh -o BatchMode=yes -i /etc/ha-failover/ssh/id_ed25519 node1 2>&1 </dev/null | grep 'Permission denied'");
        if self.etcd {
            c.start_agent("node2");
            c.eventually(
                "node2",
                "failover-agent status | cat - /run/agent.log | grep 'another machine'",
            );
        }
        assert_eq!(c.serving(), ["node1"]);
        c.assert_kept("node1", c.acknowledged("node1"));
        c.node("node2").kill().unwrap();

        machines::power_on(c, "node2", &new);
        let up = c.spawn("node2", &["up", "r0"]);
        c.eventually("node1", "failover up r0");
        up.wait().ok("up");
        self.start_agent("node2");
        assert_names(&failover(c, "node1", "status").events[0], &["node-behind"]);
        ok(c, "node2", "apply");
        self.await_healthy("node1");
        assert_names(
            self.files("node2").concat(),
            &["ping-timeout 42; # slow switch", "# the shop's"],
        );
    }

    fn live(&self) {
        self.create();
        let first = self.cluster.acknowledged("node1");
        self.reconfigure();
        self.operate();
        self.replace_failed_disk();
        self.replace_active_node("node1", "node2", &["after:install-config", "after:prepare"]);
        let old = self.replace_active_node("node2", "node1", &[]);
        self.switch("node1", "node2");
        self.old_machine_returns(&old);
        self.cluster.assert_kept("node1", first);
        for node in BOTH {
            self.cluster.sh(
                node,
                "ls /sys/block/drbd0/slaves/ubdc* && ! ls /sys/block/drbd0/slaves/ubd[abd]*",
            );
        }
    }
}

#[test]
fn cluster_keeps_its_data_through_create_apply_and_disk_and_node_replacement() {
    if let Some(life) = Life::boot("create", false) {
        life.create();
        life.reconfigure();
        life.replace_failed_disk();
        life.replace_active_node("node1", "node2", &[]);
    }
}

#[test]
#[ignore = "deep"]
fn deep_manual_cluster_keeps_its_data_through_its_whole_life_cycle() {
    Life::boot("life-manual", false).inspect(Life::live);
}

#[test]
#[ignore = "deep"]
fn deep_etcd_cluster_keeps_its_data_through_its_whole_life_cycle() {
    Life::boot("life-etcd", true).inspect(Life::live);
}
