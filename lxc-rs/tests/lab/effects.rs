//! A change of a container has the effect that was asked for, and no other.

use std::fs;

use lxc_rs::{CloneOptions, Container, CreateSpec, ErrorKind, LxcPath, Mount};
use nix::mount::{MsFlags, mount};

use crate::common::*;

fn started(store: &LxcPath, spec: CreateSpec<'static>) -> Container {
    let container = done(Container::create(store, spec, LONG));
    start(&container);
    container
}

fn succeeds(container: &Container, script: &str) -> bool {
    sh(
        container,
        &format!("if ({script}) >/tmp/said 2>&1; then echo yes; fi"),
    ) == "yes"
}

#[test]
#[ignore = "runs inside a node"]
fn inner_a_bind_mount_has_its_flags_and_keeps_what_it_covers() {
    let store = store("flags");
    let none = None::<&str>;
    let propagate = |flag| mount(none, "/", none, MsFlags::MS_REC | flag, none).unwrap();
    propagate(MsFlags::MS_SHARED);
    let (shared, data) = (store.as_path().join("shared"), store.as_path().join("data"));
    for dir in [&shared, &data] {
        fs::create_dir(dir).unwrap();
    }
    fs::copy("/bin/busybox", data.join("true")).unwrap();
    fs::write(data.join("file"), "host").unwrap();
    let shares = format!("shmounts:{}", shared.display());
    let m1 = started(&store, spec(&name("m1")).config("lxc.mount.auto", shares));

    done(m1.mount(&Mount::bind(&data, "/mnt/plain"), LONG));
    assert!(succeeds(&m1, "/mnt/plain/true && : >/mnt/plain/new"));
    let restricted = Mount::bind(&data, "/mnt/data").flags(libc::MS_RDONLY | libc::MS_NOEXEC);
    done(m1.mount(&restricted, LONG));
    assert_eq!(sh(&m1, "cat /mnt/data/file"), "host");
    assert!(!succeeds(&m1, "echo container >/mnt/data/file"));
    assert!(!succeeds(&m1, "/mnt/data/true"));
    fs::write(data.join("file"), "still writable on the host").unwrap();

    sh(&m1, "echo own >/etc/covered");
    done(m1.mount(
        &Mount::bind(data.join("file"), "/etc/covered").flags(libc::MS_RDONLY),
        LONG,
    ));
    assert_eq!(sh(&m1, "cat /etc/covered"), "still writable on the host");
    assert!(!succeeds(&m1, "echo container >/etc/covered"));
    done(m1.unmount("/etc/covered", 0, LONG));
    assert_eq!(sh(&m1, "cat /etc/covered"), "own");

    sh(&m1, "busybox ln -s /nowhere /etc/dangling");
    let onto_link = Mount::bind(data.join("file"), "/etc/dangling");
    m1.mount(&onto_link, LONG).unwrap_err();
    assert_eq!(sh(&m1, "busybox readlink /etc/dangling"), "/nowhere");

    let (below, recursive) = (
        data.join("be low"),
        Mount::bind(&data, "/mnt/all").flags(libc::MS_REC),
    );
    fs::create_dir(&below).unwrap();
    mount(Some("none"), &below, Some("tmpfs"), MsFlags::empty(), none).unwrap();
    assert_eq!(
        m1.mount(&recursive, LONG).unwrap_err().kind(),
        ErrorKind::Unsupported
    );
    nix::mount::umount(&below).unwrap();
    done(m1.mount(&recursive, LONG));
    stop(&m1);
    propagate(MsFlags::MS_PRIVATE);
}

#[test]
#[ignore = "runs inside a node"]
fn inner_a_device_rule_leaves_the_other_devices_usable() {
    let store = store("rules");
    for (called, adds) in [("m1", true), ("m2", false)] {
        let container = started(&store, spec(&name(called)).config("lxc.autodev", "1"));
        match adds {
            true => done(container.add_device("/dev/full", LONG)),
            false => done(container.remove_device("/dev/full", LONG)),
        }
        assert!(succeeds(&container, ": </dev/null && : </dev/zero"));
        let opens = "busybox mknod /dev/again c 1 7 && : </dev/again";
        assert_eq!(succeeds(&container, opens), adds);
        stop(&container);
    }
}

#[test]
#[ignore = "runs inside a node"]
fn inner_a_new_container_is_confined_unless_asked_otherwise() {
    let store = store("confined");
    let filter = |container: &Container| {
        let status = fs::read_to_string(format!(
            "/proc/{}/status",
            container.init_pid().unwrap().unwrap()
        ));
        stop(container);
        status.unwrap().contains("Seccomp:\t2")
    };
    let new = |called| CreateSpec::new(name(called)).populate_send(minimal);
    assert!(filter(&started(&store, new("m1"))));
    assert!(!filter(&started(&store, new("m2").unconfined())));
}

#[test]
#[ignore = "runs inside a node"]
fn inner_a_copy_by_liblxc_keeps_acls_and_writes_nothing_through_a_link() {
    let store = store("looped");
    oracle("modprobe", &["loop"]);
    // liblxc insists on a snapshot of a subvolume, which the driver loop cannot make.
    let plain = CloneOptions::new().backing("dir", None);
    let original = done(create(&store, "m0").clone_to(name("m1"), &plain, LONG));
    let (root, outside) = (
        original.dir().join("rootfs"),
        store.as_path().join("marker"),
    );
    fs::write(&outside, "host").unwrap();
    std::os::unix::fs::symlink(&outside, root.join("etc/hostname")).unwrap();
    fs::write(root.join("data"), "kept").unwrap();
    xattr::set(root.join("data"), "system.posix_acl_access", ACL).unwrap();

    let options = CloneOptions::new().backing("loop", None).size(32 << 20);
    let copy = done(original.clone_to(name("m2"), &options, LONG));
    assert_eq!(fs::read_to_string(&outside).unwrap(), "host");
    start(&copy);
    assert_eq!(sh(&copy, "cat /etc/hostname"), "m2");
    let data = format!("/proc/{}/root/data", copy.init_pid().unwrap().unwrap());
    let acl = xattr::get(data, "system.posix_acl_access").unwrap();
    assert_eq!(acl.as_deref(), Some(ACL));
    stop(&copy);
    done(copy.destroy(LONG));
}
