//! Hosts as people set them up: fstab options, symbolic links, and the usual kinds of networks.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use testkit::{BOTH, Cluster, PLACEMENT};
use uml_lab::Disk;

fn with_options(options: &str) -> String {
    PLACEMENT
        .replace(
            "version = 1",
            "version = 1\nlocal.state_dir = '/run/state/'",
        )
        .replace("\"/srv/store1\"", "'/srv//store1/'")
        .replace("\"/srv/store1/containers\"", "'/run/lxcpath/'")
        .replace(
            "owner =",
            &format!("volume = 1\nmount_options = [{options}]\nowner ="),
        )
}

fn switch(cluster: &Cluster, from: &str, to: &str) {
    let (source, target) = cluster.hand_over(from, to);
    source.ok("release");
    target.ok("handover").show("handover");
}

#[track_caller]
fn assert_mounted_with(cluster: &Cluster, node: &str, wanted: &str) {
    let options = cluster.shell(node, "findmnt -no OPTIONS /dev/drbd0");
    for option in wanted.split(',') {
        assert!(
            options.trim().split(',').any(|o| o == option),
            "{option}: {options}"
        );
    }
}

#[test]
fn store_mounts_with_fstab_style_options_and_symlinked_paths() {
    let options = "'defaults,noauto,nofail,_netdev,x-systemd.device-timeout=5', 'noatime', \
                   'nodiratime,nosuid,nodev,lazytime', 'compress=zstd:3, commit=7', 'subvol=@lxc'";
    let conf = testkit::fenced()
        .replace(" meta-disk internal;", "")
        .replace(
            "device /dev/drbd0; disk /dev/ubda;",
            "volume 1 { device /dev/drbd0; disk /dev/disk/by-id/data; meta-disk internal; }",
        );
    let disks = ["192M"; 2];
    let Some(cluster) = Cluster::builder("ordinary", &conf, &with_options(options))
        .disks(&disks.map(uml_lab::Disk::new))
        .boot()
    else {
        return;
    };
    // The mount point resolves differently on each node, and does not exist yet.
    for node in BOTH {
        let links = format!(
            "mkdir -p /dev/disk/by-id; ln -s ../../ubda /dev/disk/by-id/data
             ln -s {node}/store /srv/store1
             ln -s /srv/store1/containers /run/lxcpath
             ln -s /var/lib/ha-failover /run/state"
        );
        cluster.shell(node, &links);
    }
    cluster.serve();
    let effective =
        "noatime,nodiratime,nosuid,nodev,lazytime,compress=zstd:3,commit=7,subvol=/@lxc";
    assert_mounted_with(&cluster, "node1", effective);
    cluster.shell(
        "node1",
        "test -s /var/lib/ha-failover/r0/ledger.json
         failover init --print | grep 'mount_options.*noatime.*commit=7.*subvol=/@lxc'
         init=$(lxc-info -P /run/lxcpath -n app -pH)
         grep -x lxc-start /proc/$(sed -n 's/^PPid:\\t//p' /proc/$init/status)/comm",
    );

    // Copies get their own files, and a backup sees that the container runs.
    cluster.shell(
        "node1",
        "cd /run; : >lxcpath/app/fstab; echo 'lxc.mount.fstab = /run/lxcpath/app/fstab' >>lxcpath/app/config
         failover snapshot r0 app --name first; failover restore-snapshot r0 app first --into copy1
         backup snapshot app --lxcpath /run/lxcpath --into /srv/store1/snapshots | grep 'frozen for'
         backup restore app --from /srv/store1/snapshots --lxcpath /run/lxcpath --name copy2
         for c in copy1 copy2; do grep $c/fstab lxcpath/$c/config; test -e lxcpath/$c/fstab; done",
    );

    // Started by hand through yet another path, it is neither started twice nor left behind.
    cluster.shell(
        "node1",
        "lxc-stop -k -P /run/lxcpath -n app; lxc-start -P /srv/store1/containers -n app",
    );
    cluster.assert_serves("node1");
    let again = cluster.failover("node1", &["start", "r0"]).ok("start");
    assert!(
        !again.steps().contains(&"start-container".into()),
        "{again:#?}"
    );
    switch(&cluster, "node1", "node2");
    cluster.assert_serves("node2");
    assert_mounted_with(&cluster, "node2", effective);

    cluster.shell(
        "node2",
        "failover stop r0; dd if=/dev/ubda of=/dev/ubdb bs=1M iflag=direct oflag=direct conv=sparse
         mkdir /run/copy; mount -t btrfs /dev/ubdb /run/copy",
    );
    let blocked = format!("{:?}", cluster.failover("node2", &["start", "r0"]));
    for words in ["/dev/ubdb", "UUID", "/run/copy", "unmount"] {
        assert!(blocked.contains(words), "{blocked}");
    }
    cluster.shell("node2", "umount /run/copy");
    cluster
        .node("node2")
        .run_test("inner_option_check_rejects_exactly_the_options_that_mount_rejects")
        .unwrap();

    // With a wrong subvolume, neither the target nor a rollback could mount the store.
    cluster.failover("node2", &["start", "r0"]).ok("start");
    cluster.place(&with_options("'subvol=@typo'"));
    let status = cluster.status("node2").to_string();
    assert!(status.contains("subvolume /@lxc is mounted"), "{status}");

    // A typo, an option that fails only in the mount, and one that breaks containers do not prevent a failover.
    cluster.place(&with_options(&format!(
        "{options}, 'noatmie,norecovery,noexec'"
    )));
    cluster.node("node2").kill().unwrap();
    let taken = format!(
        "{:?}",
        cluster
            .failover("node1", &["takeover", "r0"])
            .ok("takeover")
    );
    for option in ["`noatmie`", "`norecovery`", "`noexec`"] {
        assert!(taken.contains(option), "{option}: {taken}");
    }
    cluster.assert_serves("node1");
    assert_mounted_with(&cluster, "node1", effective);
}

#[test]
#[ignore = "runs inside a node"]
fn inner_option_check_rejects_exactly_the_options_that_mount_rejects() {
    use node_ops::mounts::{MountOptions, mount_btrfs, unmount};
    let (device, target) = ("/dev/ubdb".as_ref(), "/run/copy".as_ref());
    for list in [
        "rw,strictatime,sync,dirsync,acl,autodefrag,barrier,compress,datacow,datasum,discard,flushoncommit,ssd,treelog",
        "relatime,async,nolazytime,noacl,noautodefrag,nobarrier,nodatacow,nodatasum,nodiscard,noflushoncommit,nossd",
        "compress-force=lzo,discard=async,space_cache=v2,max_inline=2k,thread_pool=2,metadata_ratio=4,fatal_errors=bug",
        "subvolid=256,user_subvol_rm_allowed,skip_balance,ssd_spread,notreelog,enospc_debug,compress=no,iversion",
        "subvolid=5,subvol=/,users",
        "inode_cache",
        "errors=remount-ro",
        "compress=gzip",
        "commit=soon",
        "commit",
        "discard=1",
        "noatime=1",
        "space_cache=v3",
        "thread_pool=0",
    ] {
        let options = MountOptions::new().fstab(list);
        let (rejected, mounted) = (options.rejected(), mount_btrfs(device, target, &options));
        assert_eq!(
            rejected.is_empty(),
            mounted.is_ok(),
            "{list}: {rejected:?}, {mounted:?}"
        );
        if let Ok(mounted) = mounted {
            assert!(options.selects(&mounted.mount), "{list}");
            assert!(
                !options.fstab("subvol=other").selects(&mounted.mount),
                "{list}"
            );
        }
        unmount(target).unwrap().done().unwrap();
    }
}

#[test]
fn symlinked_mount_point_is_resolved_without_changing_the_placement_digest() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().canonicalize().unwrap().join(name);
    let text = PLACEMENT.replace("/srv/store1", at("link").to_str().unwrap());
    let text = format!("local.state_dir = {:?}{text}", at("state"));
    let parse = || ha_failover::Placement::parse(&text, "test").map(|mut p| p.resources.remove(0));
    let plain = parse().unwrap();
    std::os::unix::fs::symlink("real", at("link")).unwrap();
    let linked = parse().unwrap();
    assert_eq!(linked.mount, at("real"));
    assert_eq!(linked.digest(), plain.digest());
    std::os::unix::fs::symlink("real/state", at("state")).unwrap();
    assert!(
        parse()
            .unwrap_err()
            .to_string()
            .contains("lies in the store")
    );
}

const CONFIG: &str = "/srv/store1/containers/app/config";
const INSIDE: &str = "lxc-attach -P /srv/store1/containers -n app -- /bin/busybox";
/// The placement lists only the first.
const ADDRESSES: [&str; 3] = ["10.1.0.20", "10.1.0.21", "fd00::20"];

/// Gives the client wrong neighbour entries. It sends nothing, so only an announcement corrects them.
fn mislead(cluster: &Cluster, link: &str, addresses: &[&str]) {
    for ip in addresses {
        let entry = format!("ip neigh replace {ip} dev {link} lladdr 02:00:00:00:00:99 nud stale");
        cluster.shell("node3", &entry);
    }
}

fn await_announced(cluster: &Cluster, link: &str, addresses: &[&str], mac: &str) {
    for ip in addresses {
        cluster.eventually(
            "node3",
            &format!("ip neigh show {ip} dev {link} | grep {mac}"),
        );
    }
}

/// The container's next start, by `action`, has a new MAC address, and the client on `link` learns it for all addresses.
fn assert_announces(
    cluster: &Cluster,
    active: &str,
    link: &str,
    serial: u8,
    action: impl FnOnce(),
) {
    let mac = format!("00:16:3e:00:01:{serial:02x}");
    cluster.shell(
        active,
        &format!("sed -i 's/hwaddr = .*/hwaddr = {mac}/' {CONFIG}"),
    );
    mislead(cluster, link, &ADDRESSES);
    action();
    await_announced(cluster, link, &ADDRESSES, &mac);
}

/// node3 is the switch and the client; node1 is on its port vec1, node2 on vec2.
#[test]
fn clients_reach_the_container_after_a_switchover_on_each_network_type() {
    let disks = [Disk::new("192M")];
    let nodes = [("node1", &disks[..]), ("node2", &disks), ("node3", &[])];
    let wires = [("one", "10.8.1"), ("two", "10.8.2")];
    let (conf, packages) = (testkit::conf_with(""), ["iproute2", "openvswitch-switch"]);
    let Some(cluster) = Cluster::builder("network", &conf, PLACEMENT)
        .nodes(&nodes)
        .packages(&packages)
        .wires(&wires)
        .boot()
    else {
        return;
    };
    let cluster = &cluster.excluding("node3");
    let ports = [
        ("node1", "vec1"),
        ("node2", "vec2"),
        ("node3", "vec1"),
        ("node3", "vec2"),
    ];
    for (node, port) in ports {
        let plug = format!(
            "ip addr flush {port}; ip link set {port} master br0
             ip link set br0 type bridge vlan_filtering 1; bridge vlan add dev {port} vid 30"
        );
        cluster.shell(node, &plug);
    }
    cluster.shell(
        "node3",
        "bridge vlan add dev br0 vid 30 self; ip link add link br0 name v30 up type vlan id 30
         ip addr add 10.1.0.3/24 dev v30",
    );

    // A container in a VLAN that brings its interface up itself, and sends nothing.
    cluster.shell(
        "node1",
        "sed -i 's/flags = up/veth.vlan.id = 30/' /run/app.config
         sed -i '1i echo 1 >/proc/sys/net/ipv6/conf/eth0/disable_ipv6; /bin/busybox ip link set eth0 up' /run/rootfs/rc",
    );
    cluster.serve();
    let mac = "00:16:3e:00:00:14";
    let learns = |node, port: &str| {
        cluster.eventually(
            node,
            &format!("bridge fdb show | grep '{mac} dev {port}.* vlan 30'"),
        );
    };
    learns("node2", "vec2");
    switch(cluster, "node1", "node2");
    learns("node2", "veth");
    learns("node3", "vec2");
    cluster.shell("node3", "busybox ping -c1 -W60 10.1.0.20");
    cluster.eventually(
        "node1",
        "! grep -sx lxc-announce /proc/[0-9]*/comm | grep .",
    );

    // An address that appears after the command has ended, as with DHCP, is announced more than once.
    let late = ["10.1.0.77"];
    cluster.shell(
        "node2",
        &format!("{INSIDE} ip addr add {}/24 dev eth0 label eth0:1", late[0]),
    );
    for _ in 0..2 {
        mislead(cluster, "v30", &late);
        await_announced(cluster, "v30", &late, mac);
    }
    let running = cluster.shell("node2", "grep -sx lxc-announce /proc/[0-9]*/comm | wc -l");
    assert_eq!(running, "1\n");

    let dual_stack = format!(
        "sed -i 1d /srv/store1/containers/app/rootfs/rc; sed -i 's/veth.vlan.id = 30/flags = up/' {CONFIG}
         printf 'lxc.net.0.ipv4.address = 10.1.0.21/24\\nlxc.net.0.ipv6.address = fd00::20/64\\n' >>{CONFIG}"
    );
    cluster.shell("node2", &dual_stack);
    cluster.shell("node3", "ip link del v30; ip addr add 10.1.0.3/24 dev br0");
    assert_announces(cluster, "node2", "br0", 1, || {
        cluster
            .failover("node2", &["restart", "r0", "app"])
            .ok("restart");
    });

    // A rollback, because no node takes over.
    cluster.place(&PLACEMENT.replace("take_back = \"20s\"", "take_back = \"1s\""));
    cluster.failover("node2", &["reload", "r0"]).ok("reload");
    assert_announces(cluster, "node2", "br0", 2, || {
        let run = cluster.failover("node2", &["release", "r0", "--alone"]);
        assert_eq!(run.status, Some(4), "{run:#?}");
    });
    cluster.place(PLACEMENT);
    cluster.failover("node2", &["reload", "r0"]).ok("reload");

    cluster.shell(
        "node1",
        "ip link del br0; modprobe openvswitch; mkdir -p /run/openvswitch
         ovsdb-tool create /run/ovs.db /usr/share/openvswitch/vswitch.ovsschema
         ovsdb-server /run/ovs.db --remote=punix:/run/openvswitch/db.sock --pidfile --detach
         ovs-vsctl --no-wait init; PATH=$PATH:/usr/lib/openvswitch-switch ovs-vswitchd --pidfile --detach
         ovs-vsctl add-br br0 -- add-port br0 vec1; ip link set br0 up",
    );
    assert_announces(cluster, "node2", "br0", 3, || {
        switch(cluster, "node2", "node1")
    });

    // A macvlan on a bond, which takes over the name in the placement. The lab's own interfaces cannot join a bond.
    cluster.shell(
        "node2",
        "ip link del br0; ip link add wire up type bridge; ip link set vec2 master wire
         ip link add port up master wire type veth peer name nic
         ip link add br0 type bond mode active-backup; ip link set nic master br0; ip link set br0 up",
    );
    cluster.shell(
        "node1",
        &format!("sed -i 's/type = veth/type = macvlan/' {CONFIG}"),
    );
    assert_announces(cluster, "node1", "br0", 4, || {
        switch(cluster, "node1", "node2")
    });
    cluster.shell("node3", "busybox ping -c1 -W60 10.1.0.21");
}
