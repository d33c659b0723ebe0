#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::machine::{Machine, Mounted, Running};
use super::*;

const CONF: &str = "
resource r0 {
    net { shared-secret x; cram-hmac-alg sha1; }
    device /dev/drbd0; disk /dev/sdb1; meta-disk internal;
    on node2 { address 10.0.254.2:7788; }
    on node1 { address 10.0.254.1:7788; }
}";

/// A machine called node1 with this drbd.conf, on which nothing runs.
fn machine(conf: &str) -> Machine {
    Machine {
        node: "node1".into(),
        conf: Config::parse(conf, "drbd.conf").unwrap(),
        mounts: Vec::new(),
        fstab: String::new(),
        running: BTreeMap::new(),
        reached: ["node2".to_owned()].into(),
        lxcpath: "/none".into(),
    }
}

fn mounted(minor: u32, point: &Path) -> Mounted {
    Mounted {
        minor,
        point: point.to_owned(),
        fs_type: "btrfs".into(),
        subvolume: "/".into(),
        options: Vec::new(),
        dropped_options: Vec::new(),
    }
}

fn primary() -> Running {
    Running {
        primary: true,
        ..Running::default()
    }
}

fn placed(draft: &Draft) -> crate::Resource {
    let placement = Placement::parse(&draft.text(), "draft").unwrap();
    placement.resources.into_iter().next().unwrap()
}

#[test]
fn draft_placement_lists_the_store_and_containers_of_a_running_node() {
    let store = tempfile::tempdir().unwrap();
    let put = |path: &str, text: &str| {
        let path = store.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    };
    let net = "lxc.net.0.type = veth\nlxc.net.0.link = br0\nlxc.net.0.hwaddr = 00:16:3e:00:00:14\n";
    put(
        "lxc/web/config",
        &format!("lxc.uts.name = web\n{net}lxc.net.0.ipv4.address = 10.1.0.20/24\n"),
    );
    put("lxc/db/config", "lxc.uts.name = db\n");
    put("copies/old/web/config", "lxc.uts.name = web\n");
    put("git/repo/config", "[core]\n\tbare = false\n");
    put("lxc/web/rootfs/etc/x/config", "lxc.uts.name = inside\n");

    let mut machine = machine(CONF);
    machine.running.insert("r0".into(), primary());
    let mut mount = mounted(0, store.path());
    mount.options.push("compress=zstd:3".into());
    machine.mounts = vec![mounted(7, Path::new("/other")), mount];
    let draft = draft_of(&machine, &[]).unwrap();
    let r0 = placed(&draft);
    assert_eq!(
        (&r0.mount, &r0.lxcpath),
        (&store.path().to_owned(), &store.path().join("lxc"))
    );
    assert_eq!(r0.data_nodes(), ["node1", "node2"], "it serves");
    assert_eq!(r0.nodes["node2"].address.to_string(), "10.0.254.2");
    assert_eq!(r0.nodes["node1"].ssh.as_deref(), Some("node1"));
    assert_eq!(r0.mount_options, ["compress=zstd:3"]);
    let names: Vec<_> = r0.containers.iter().map(|c| c.name.as_str()).collect();
    assert_eq!(names, ["db", "web"]);
    let [address] = &r0.containers[1].addresses[..] else {
        unreachable!("{draft:#?}")
    };
    let told = (
        address.ip.to_string(),
        address.mac.to_string(),
        address.bridge.as_str(),
    );
    assert_eq!(
        told,
        ("10.1.0.20".into(), "00:16:3e:00:00:14".into(), "br0")
    );
    let asked = draft.to_fill_in.join("\n");
    assert!(asked.contains("[resource.fence]"), "{asked}");
    assert!(
        draft.assumed.iter().any(|a| a.contains("copies/old")),
        "{:?}",
        draft.assumed
    );
}

#[test]
fn the_start_order_is_that_of_lxc_autostart() {
    let store = tempfile::tempdir().unwrap();
    for (name, settings) in [
        ("a-cache", "lxc.start.order = 20\nlxc.start.delay = 3"),
        ("b-web", "lxc.start.order = 20"),
        ("db", "lxc.start.order = -4\nlxc.start.delay = 10"),
        ("dns", "lxc.start.order = 99\nlxc.group = onboot"),
    ] {
        fs::create_dir(store.path().join(name)).unwrap();
        fs::write(store.path().join(name).join("config"), settings).unwrap();
    }
    let mut machine = machine(CONF);
    machine.mounts = vec![mounted(0, store.path())];
    let r0 = placed(&draft_of(&machine, &[]).unwrap());
    let order = r0.containers.iter().map(|it| {
        let waits_for = r0.starts_after(it).unwrap();
        (waits_for.join(" "), it.start_delay.as_secs())
    });
    let expected = [
        ("dns", 0),
        ("dns db", 10),
        ("dns db a-cache", 3),
        ("dns db a-cache b-web", 0),
    ];
    assert_eq!(
        Vec::from_iter(order),
        expected.map(|(names, delay)| (names.to_owned(), delay))
    );
}

#[test]
fn draft_for_an_idle_node_comes_from_drbd_conf_and_fstab() {
    let mut machine = machine(CONF);
    machine.reached.clear();
    let draft = draft_of(&machine, &[]).unwrap();
    let r0 = placed(&draft);
    assert_eq!(r0.mount, Path::new("/srv/r0"));
    assert_eq!(r0.data_nodes(), ["node2", "node1"], "as drbd.conf has them");
    assert!(r0.nodes.values().all(|n| n.ssh.is_none()));
    let asked = draft.to_fill_in.join("\n");
    assert!(
        asked.contains("peer-key") && asked.contains("[[resource.container]]"),
        "{asked}"
    );

    machine.fstab = "# /dev/drbd0 /no\n/dev/drbd/by-res/r0/0 /srv/web btrfs noauto 0 0\n".into();
    machine.reached.insert("10.0.254.2".into());
    let r0 = placed(&draft_of(&machine, &[]).unwrap());
    assert_eq!(r0.mount, Path::new("/srv/web"));
    assert_eq!(r0.nodes["node1"].ssh.as_deref(), Some("10.0.254.1"));
}

#[test]
fn draft_omits_with_a_reason_a_resource_that_this_node_cannot_inspect() {
    let two = format!(
        "{CONF}{}",
        CONF.replace("r0", "r1")
            .replace("drbd0", "drbd1")
            .replace("sdb", "sdc")
            .replace("7788", "7789")
    );
    let mut machine = machine(&two);
    let there = Running {
        serves: Some("node2".into()),
        ..Running::default()
    };
    machine.running.insert("r1".into(), there.clone());
    let draft = draft_of(&machine, &[]).unwrap();
    assert_eq!(placed(&draft).name, "r0");
    assert!(
        draft.left_out[0].contains("`failover init --print r1` on node2"),
        "{:?}",
        draft.left_out
    );

    let why = |machine: &Machine, only: &[&str]| {
        let only: Vec<_> = only.iter().map(|o| (*o).to_owned()).collect();
        draft_of(machine, &only).unwrap_err().to_string()
    };
    assert!(why(&machine, &["r1"]).contains("node2 is Primary"));
    assert!(why(&machine, &["r7"]).contains("r7"));
    let store = tempfile::tempdir().unwrap();
    fs::create_dir_all(store.path().join("web")).unwrap();
    fs::write(store.path().join("web/config"), "lxc.uts.name = web\n").unwrap();
    machine.mounts = vec![mounted(0, store.path())];
    assert_eq!(
        placed(&draft_of(&machine, &["r0".into()]).unwrap()).lxcpath,
        store.path()
    );
    machine.mounts[0].fs_type = "ext4".into();
    assert!(why(&machine, &["r0"]).contains("is ext4"));
    machine.node = "elsewhere".into();
    assert!(why(&machine, &[]).contains("no node \"elsewhere\""));
}

#[test]
fn writing_a_draft_refuses_to_overwrite_an_existing_placement() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("new/placement.toml");
    let draft = draft_of(&machine(CONF), &[]).unwrap();
    draft.write(&path).unwrap();
    assert_eq!(fs::read_to_string(&path).unwrap(), draft.text());
    assert_eq!(
        fs::metadata(dir.path().join("new"))
            .unwrap()
            .permissions()
            .mode()
            & 0o777,
        0o755
    );
    fs::write(&path, "mine").unwrap();
    let error = draft.write(&path).unwrap_err();
    assert!(error.to_string().contains("not overwritten"), "{error}");
    assert_eq!(fs::read_to_string(&path).unwrap(), "mine");
}
