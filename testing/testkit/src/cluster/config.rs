//! The default configuration of a test cluster.

/// The two nodes that have the data.
pub const BOTH: [&str; 2] = ["node1", "node2"];
/// Their addresses on the replication network.
pub const HOSTS: [(&str, &str); 2] = [("node1", "10.0.254.1"), ("node2", "10.0.254.2")];
/// The packages that ssh between nodes needs.
pub const SSH: [&str; 2] = ["openssh-client", "openssh-server"];
/// Where a node has its placement.
pub const PLACEMENT_FILE: &str = "/etc/ha-failover/placement.toml";

/// Resource `r0` with the container `app`, fenced through the lab's power switch.
pub const PLACEMENT: &str = r#"
version = 1
[[resource]]
name = "r0"
mount = "/srv/store1"
lxcpath = "/srv/store1/containers"
owner = "node1"
nodes.node1.address = "10.0.254.1"
nodes.node2.address = "10.0.254.2"
[resource.fence]
method = "command"
status = ["/run/lab/power", "status", "{node}"]
off = ["/run/lab/power", "off", "{node}"]
[resource.deadlines]
connect = "5s"
handover = "60s"
take_back = "20s"
demote = "5s"
boot = "15s"
[[resource.container]]
name = "app"
stop_deadline = "10s"
ready.exec = ["/bin/busybox", "test", "-e", "/ready"]
address = [{ ip = "10.1.0.20", mac = "00:16:3e:00:00:14", bridge = "br0" }]
"#;

/// Resource `r0` with the quorum of DRBD 9, and node3 as its tiebreaker.
pub const QUORUM_CONF: &str = r#"
resource r0 {
    options { auto-promote no; quorum majority; on-no-quorum io-error; on-no-data-accessible io-error; }
    net { protocol C; cram-hmac-alg sha1; shared-secret "lab"; ping-int 2; ping-timeout 30; connect-int 3; }
    disk { c-plan-ahead 0; c-min-rate 0; resync-rate 200M; }
    device /dev/drbd0; meta-disk internal;
    on node1 { node-id 0; disk /dev/ubda; address 10.0.254.1:7788; }
    on node2 { node-id 1; disk /dev/ubda; address 10.0.254.2:7788; }
    on node3 { node-id 2; disk none; address 10.0.254.3:7788; }
    connection-mesh { hosts node1 node2 node3; }
}
"#;

/// The beginning of a placement for [`QUORUM_CONF`].
pub const THREE_NODES: &str = r#"
version = 2
[[resource]]
name = "r0"
mount = "/srv/store1"
lxcpath = "/srv/store1/containers"
node = [
    { name = "node1", address = "10.0.254.1", ssh = "node1" },
    { name = "node2", address = "10.0.254.2", ssh = "node2" },
    { name = "node3", address = "10.0.254.3", ssh = "node3", kind = "diskless" },
]
"#;

/// The timers of [`DRBD_CONF`]. DRBD notices a lost peer within 7 s instead of 20 s, yet tolerates a slower answer.
pub const DRBD_TIMERS: &str = "ping-int 2; ping-timeout 30; connect-int 3;";

/// Resource `r0` on the first disk, with unthrottled resync and without a fencing policy.
pub const DRBD_CONF: &str = r#"
global { usage-count no; }
resource r0 {
    protocol C;
    net { cram-hmac-alg sha1; shared-secret "lab"; ping-int 2; ping-timeout 30; connect-int 3; }
    disk { c-plan-ahead 0; c-min-rate 0; resync-rate 200M; }
    on node1 { device /dev/drbd0; disk /dev/ubda; address 10.0.254.1:7788; meta-disk internal; }
    on node2 { device /dev/drbd0; disk /dev/ubda; address 10.0.254.2:7788; meta-disk internal; }
}
"#;

/// The container runs Busybox as init, and records the node and epoch of each start.
pub(super) const INITTAB: &str = "\
::sysinit:/bin/busybox sh /rc
::respawn:/bin/busybox sleep 1000
::shutdown:/bin/busybox rm /ready
";
pub(super) const RC: &str = "/bin/busybox echo $FAILOVER_NODE $FAILOVER_EPOCH >> /epochs; /bin/busybox touch /ready; /bin/busybox sync\n";
pub(super) const CONFIG: &str = "\
# a static busybox
lxc.uts.name = app
lxc.mount.auto = proc:mixed sys:ro
lxc.signal.halt = SIGUSR1
lxc.net.0.type = veth
lxc.net.0.link = br0
lxc.net.0.flags = up
lxc.net.0.hwaddr = 00:16:3e:00:00:14
lxc.net.0.ipv4.address = 10.1.0.20/24
";

/// A script that starts systemd in a PID namespace of the node. `/run/inside SCRIPT` then runs a script there.
pub const SYSTEMD: &str = r#"set -e
cat >/run/inside <<'END'
#!/bin/sh
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
exec nsenter --target="$(cat /run/init.pid)" --pid --mount sh -c "${1:-$SSH_ORIGINAL_COMMAND}"
END
chmod 755 /run/inside
echo 'APT::Get::Assume-Yes "true"; DPkg::Options:: "--force-confold";' >/etc/apt/apt.conf.d/yes
cat /proc/sys/kernel/hostname >/etc/hostname
# On the host it may forbid packages to start anything.
rm -f /usr/sbin/policy-rc.d
# They are for hardware and for the first boot of a machine.
for unit in firstboot fsck-root hwdb-update journal-catalog-update journal-flush machine-id-commit random-seed \
    remount-fs sysctl sysusers tmpfiles-setup tmpfiles-setup-dev udev-trigger udevd update-done; do
    ln -sf /dev/null "/etc/systemd/system/systemd-$unit.service"
done
mount --make-rshared /
setsid unshare --pid --fork --mount --propagation=unchanged --mount-proc env -i container=lab PATH="$PATH" \
    /lib/systemd/systemd --system --unit=basic.target --log-target=kmsg >/run/systemd.log 2>&1 </dev/null &
until pgrep -xf '/lib/systemd/systemd --system.*' >/run/init.pid; do sleep 0.1; done
until /run/inside 'systemctl is-system-running' 2>&1 | grep -qE 'running|degraded'; do sleep 0.5; done
"#;

/// [`DRBD_CONF`] with a policy that suspends I/O on a disconnected Primary until its peer is fenced.
pub fn fenced() -> String {
    conf_with("fencing resource-and-stonith;")
}

/// [`DRBD_CONF`] with more `disk` options.
pub fn conf_with(more: &str) -> String {
    DRBD_CONF.replace("200M;", &format!("200M; {more}"))
}
