//! Boot and shutdown beside the distribution's units, and the handlers of drbd.conf.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::path::Path;

use testkit::{Cluster, FAILOVER, PLACEMENT, SYSTEMD};

const NODES: [&str; 2] = ["node1", "node2"];
const LXCPATH: &str = "/srv/store1/containers";

/// A container's init. It logs a clean stop, after the delay in /delay.
const INIT: &str = r#"#!/bin/sh
trap 'busybox sleep $(busybox cat /delay); busybox rm /ready; busybox hostname >>/tmp/stops; exit' USR1
: >/ready
while :; do /bin/busybox sleep 1000 & wait; done
"#;

const PRELUDE: &str = r#"set -ex
export PATH=/usr/lib/ha-failover:/usr/sbin:/usr/bin:/sbin:/bin
within() { for _ in $(seq 240); do eval "$1" && return; sleep 0.25; done 2>/dev/null; eval "$1"; }
"#;

fn run(cluster: &Cluster, node: &str, shell: &[&str], script: &str) -> String {
    let node = cluster.node(node);
    node.write_file("/run/script", format!("{PRELUDE}{script}"), 0o600)
        .unwrap();
    let command = uml_lab::Command::new(shell[0]).args(&shell[1..]);
    let output = node.run(command.deadline(testkit::DEADLINE)).unwrap();
    let said = output.stdout_text();
    assert!(output.status.success(), "{said}{}", output.stderr_text());
    said
}

fn sh(cluster: &Cluster, node: &str, script: &str) -> String {
    run(cluster, node, &["/bin/sh", "/run/script"], script)
}

/// Runs a script among the processes of systemd.
fn inside(cluster: &Cluster, node: &str, script: &str) -> String {
    let shell = "sh /run/script || { journalctl -n 80 --no-pager; false; }";
    run(cluster, node, &["/run/inside", shell], script)
}

fn on_both(work: impl Fn(&str) + Sync) {
    std::thread::scope(|scope| {
        for node in NODES {
            let work = &work;
            scope.spawn(move || work(node));
        }
    });
}

/// Two nodes, with a container `web` that depends on `app`.
fn nodes(name: &str, conf: &str, packages: &[&str]) -> Option<Cluster> {
    let web = "[[resource.container]]\nname = \"web\"\nafter = [\"app\"]\nstop_deadline = \"60s\"\n\
               ready.exec = [\"/bin/busybox\", \"test\", \"-e\", \"/ready\"]\n";
    let placement = PLACEMENT.replace("boot = \"15s\"", "boot = \"2s\"") + web;
    let conf = conf.replace(
        testkit::DRBD_TIMERS,
        "connect-int 2; ping-int 2; timeout 19; ping-timeout 30; ko-count 0;",
    );
    Cluster::builder(name, &conf, &placement)
        .disks(&["160M".into()])
        .packages(packages)
        .boot()
}

/// Puts the programs and units where the package does.
fn install(cluster: &Cluster, node: &str) {
    let programs = Path::new(FAILOVER).parent().unwrap().display();
    let units = concat!(env!("CARGO_MANIFEST_DIR"), "/systemd");
    let script = format!(
        "mkdir -p /usr/lib/ha-failover /run/log-of-stops
         ln -sf {programs}/failover {programs}/drbd-helper {units}/unit-hook /usr/lib/ha-failover
         cp -r {units}/*.service* /lib/systemd/system"
    );
    sh(cluster, node, &script);
}

/// Initializes the store on node1 with the containers `app`, `web` and `extra`, and starts the first two.
fn serve(cluster: &Cluster, shell: fn(&Cluster, &str, &str) -> String) {
    on_both(|node| drop(shell(cluster, node, "failover prepare r0")));
    cluster.await_connected("node1", "r0");
    cluster
        .node("node1")
        .write_file("/run/rootfs/init", INIT, 0o755)
        .unwrap();
    let script = format!(
        "failover initialize r0
         for name in app web extra; do
             dir={LXCPATH}/$name; mkdir $dir; cp -a /run/rootfs $dir; echo 0 >$dir/rootfs/delay
             printf 'lxc.%s\\n' uts.name=$name rootfs.path=$dir/rootfs init.cmd=/init signal.halt=SIGUSR1 net.0.type=empty \
                 start.auto=1 'mount.entry=/run/log-of-stops tmp none bind' >$dir/config
         done
         grep lxc.net /run/app.config >>{LXCPATH}/app/config; sed -i /empty/d {LXCPATH}/app/config
         echo 0.5 >{LXCPATH}/web/rootfs/delay
         failover start r0"
    );
    shell(cluster, "node1", &script);
    cluster.on_all(&["wait-sync", "r0"]);
}

/// Asserts that the resource is down, and returns the containers that stopped cleanly, in order.
fn stopped(cluster: &Cluster, node: &str) -> String {
    let script =
        "test ! -e /sys/block/drbd0; cd /run/log-of-stops; touch stops; xargs <stops; rm stops";
    sh(cluster, node, script).trim().to_owned()
}

/// Boots systemd with the units of drbd-utils, LXC and lxcfs, and the given ones.
fn start_systemd(cluster: &Cluster, node: &str, units: &str) {
    install(cluster, node);
    // going-down.target is `poweroff` without its last part, which would unmount the lab's own file systems.
    let script = format!(
        "echo lxc.lxcpath={LXCPATH} >/etc/lxc/lxc.conf
         echo USE_LXC_BRIDGE=false >/etc/default/lxc-net
         cd /etc/systemd/system; rm -rf ./*.wants; mkdir lxcfs.service.d
         printf '[Unit]\\nConditionVirtualization=\\n' >lxcfs.service.d/nested.conf
         printf '[Unit]\\nDefaultDependencies=no\\nRequires=shutdown.target\\nAfter=shutdown.target\\n' >going-down.target
         {SYSTEMD}"
    );
    cluster.node(node).load_module("fuse", [""; 0]).unwrap();
    sh(cluster, node, &script);
    let script = format!(
        "grep -x /sbin/drbdadm /sys/module/drbd/parameters/usermode_helper
         systemctl enable ha-failover-boot
         unit-hook activate
         systemctl start lxc lxcfs {units} || true
         systemctl is-active lxc; systemctl is-active lxcfs; within 'systemctl is-active ha-failover-shutdown'"
    );
    inside(cluster, node, &script);
}

/// Shuts systemd down, and checks that lxcfs and lxc.service outlived the stores.
fn shut_down(cluster: &Cluster, node: &str) -> String {
    let script = "systemctl start going-down.target
        at() { systemctl show -P $1TimestampMonotonic $2; }
        ours=$(at InactiveEnter ha-failover-shutdown); test $ours -gt 0
        for unit in lxc lxcfs; do test $ours -le $(at ActiveExit $unit); done";
    // A running unit that refers to them keeps systemd from discarding their timestamps.
    let keep = "systemd-run -qr -p DefaultDependencies=no -p 'Before=lxc.service lxcfs.service ha-failover-shutdown.service' true";
    inside(cluster, node, &format!("{keep}\n{script}"));
    stopped(cluster, node)
}

#[test]
fn service_returns_after_both_nodes_reboot_with_debian_units_installed() {
    let packages = ["drbd-utils", "lxcfs"];
    let Some(cluster) = &nodes("reboot", &testkit::fenced(), &packages) else {
        return;
    };
    // The boot unit is enabled, but not started.
    on_both(|node| start_systemd(cluster, node, ""));
    serve(cluster, inside);
    let harmless = "before=$(lxc-info -pH app)
        systemctl start drbd; test $(systemctl is-active drbd) = inactive
        systemctl restart lxc ha-failover-shutdown
        test $(lxc-info -pH app) = $before";
    inside(cluster, "node1", harmless);
    // The watchdog may leave a crashed agent only a few seconds.
    let agent = "systemctl show failover-agent >/run/unit
        grep -x RestartUSec=100ms /run/unit; grep -x StartLimitIntervalUSec=0 /run/unit
        grep ^After= /run/unit | grep lxcfs.service | grep ha-failover-shutdown.service";
    inside(cluster, "node2", agent);

    assert_eq!(shut_down(cluster, "node2"), "");
    // This write would hang if the standby had vanished. The delay is longer than lxc.service waits.
    inside(
        cluster,
        "node1",
        &format!("echo 6 >{LXCPATH}/web/rootfs/delay; sync -f {LXCPATH}"),
    );
    // The restart of lxc.service has started `extra`, which has lxc.start.auto.
    assert_eq!(shut_down(cluster, "node1"), "extra web app");

    // The boot unit of node1 fails for lack of drbd.conf, and node2 arrives after its deadline.
    on_both(|node| {
        cluster.node(node).kill().unwrap();
        cluster.reboot(node);
    });
    sh(cluster, "node1", "mv /etc/drbd.conf /run");
    start_systemd(cluster, "node1", "ha-failover-boot");
    let late = "systemctl is-failed ha-failover-boot; mv /run/drbd.conf /etc
        within 'journalctl | grep -q ask-the-peer'";
    inside(cluster, "node1", late);
    start_systemd(cluster, "node2", "ha-failover-boot");
    let finished = format!(
        "within '! systemctl -q is-active ha-failover-boot-retry'; echo 0.5 >{LXCPATH}/web/rootfs/delay
         test \"$(lxc-ls --running | xargs)\" = 'app web'"
    );
    inside(cluster, "node1", &finished);
    cluster.on_all(&["wait-sync", "r0"]);
    on_both(|node| {
        let expected = if node == "node1" { "web app" } else { "" };
        assert_eq!(shut_down(cluster, node), expected);
    });
}

#[test]
fn site_drbd_handlers_and_modprobe_options_still_apply_with_our_helper_installed() {
    let handlers = r#"common { handlers {
        before-resync-target "echo before >>/run/handled; test ! -e /run/veto";
        after-resync-target "echo after >>/run/handled";
        pri-lost "env >/run/env; exit 3";
        local-io-error "echo once >>/run/handled; /usr/lib/ha-failover/drbd-helper local-io-error minor-0";
        fence-peer "echo fence >>/run/handled; exit 7";
    } }
    resource other {
        device /dev/drbd1; disk /dev/ubdb; meta-disk internal;
        on node1 { address 10.0.254.1:7789; } on node2 { address 10.0.254.2:7789; }
    }
    resource r0"#;
    let conf = testkit::fenced().replace("resource r0", handlers);
    let Some(cluster) = &nodes("handlers", &conf, &["drbd-utils"]) else {
        return;
    };
    on_both(|node| install(cluster, node));
    let options = "mkdir -p /etc/modprobe.d; echo options drbd minor_count=17 usermode_helper=/bin/true >/etc/modprobe.d/site.conf";
    sh(cluster, "node2", options);
    serve(cluster, sh);
    let script = r#"grep -x 17 /sys/module/drbd/parameters/minor_count
        handled() { test "$(xargs </run/handled)" = "$1" && : >/run/handled; }
        exits() { wanted=$1; shift; status=0; "$@" || status=$?; test $status = $wanted; }
        within 'handled "before after"'
        for object in minor-0 r0; do
            exits 3 drbdadm pri-lost $object; grep ^DRBD_ /run/env | grep -v DONT_WARN >/run/wanted; rm /run/env
            exits 3 drbd-helper pri-lost $object; exits 1 grep -vxFf /run/env /run/wanted
        done
        drbd-helper local-io-error minor-0; handled once
        drbdadm local-io-error minor-0; handled once
        exits 1 drbd-helper fence-peer r0; handled fence
        exits 7 drbd-helper fence-peer other; handled fence
        : >/run/veto; drbdadm invalidate r0
        within 'drbdadm cstate r0 | grep StandAlone'; handled before
        printf '[resource.automatic]\nengine = "etcd"\nendpoints = ["http://10.0.254.1:2379"]\nsingle_witness = true\n' \
            >>/etc/ha-failover/placement.toml
        exits 1 drbd-helper fence-peer r0; handled ''"#;
    sh(cluster, "node2", script);
}
