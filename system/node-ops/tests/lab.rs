#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]
//! In test nodes: real mounts, links and modules.
//!
//! The tests marked "runs inside a node" are run there by the others.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, UdpSocket};
use std::os::unix::fs::{FileExt, OpenOptionsExt, symlink};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use node_ops::holders::{self, By, Holder, ProcessHolder, Relation};
use node_ops::links::{self, MacAddress};
use node_ops::mounts::{
    self, Fsid, MountOptions, Overwrite, find_btrfs, mkfs_btrfs, mount_btrfs, unmount,
};
use node_ops::{ErrorKind, Outcome, arp, host, modules, netns, process};
use uml_lab::{Lab, Node};

const DEVICE: &str = "/dev/ubda";
const SECOND: &str = "/dev/ubdb";
const DEADLINE: Duration = Duration::from_secs(60);

fn run_all(node: Node, tests: &[&str]) {
    // Long, because other test nodes may keep the machine busy.
    let run = |test: &&str| {
        node.run_test_with(test, |command| command.deadline(Duration::from_secs(300)))
            .err()
    };
    let failed: Vec<_> = tests.iter().filter_map(run).collect();
    for error in &failed {
        eprintln!("{error}");
    }
    assert!(
        failed.is_empty(),
        "{} of {} tests failed",
        failed.len(),
        tests.len()
    );
}

// Fault 41: stale or second mount, bind mount in another namespace, open file, working directory, mapping, loop device,
//   swap | each kept open on purpose | the holder by pid and what it holds, before anything stops
#[test]
fn mount_and_holder_tests_pass_on_a_node() {
    let Some(lab) = Lab::builder()
        .name("node-ops-mounts")
        .packages(["btrfs-progs", "busybox-static", "dmsetup"])
        .node("node1", |n| n.disk("256M").disk("256M"))
        .start_for_test()
    else {
        return;
    };
    let tests = [
        "mkfs_creates_btrfs_and_overwrites_existing_data_only_with_explicit_consent",
        "mount_is_idempotent_and_applies_subvolume_and_read_only_options",
        "mount_refuses_bad_sources_and_targets_and_mounts_nothing",
        "a_second_device_with_the_uuid_of_a_mounted_one_is_refused",
        "a_busy_unmount_names_the_processes_that_use_the_mount",
        "mounts_on_top_and_in_other_namespaces_are_reported_as_holders",
        "a_busy_unmount_names_the_loop_device_or_swap_file",
        "an_open_descriptor_or_loop_device_is_a_holder_of_the_device",
        "a_device_mapper_target_and_its_mounts_are_holders_of_the_disk",
        "processes_in_a_cgroup_and_its_children_are_listed",
    ];
    run_all(lab.node("node1"), &tests);
}

#[test]
fn on_a_node_a_drbd_device_mounts_only_as_primary() {
    let Some(lab) = Lab::builder()
        .name("node-ops-drbd")
        .packages(["drbd-utils", "btrfs-progs"])
        .node("node1", |n| n.disk("256M"))
        .wire("repl", |w| w.port("node1", "10.0.254.1/30"))
        .start_for_test()
    else {
        return;
    };
    run_all(
        lab.node("node1"),
        &["a_drbd_device_mounts_only_as_primary_and_its_backing_disk_is_refused"],
    );
}

#[test]
fn module_tests_pass_and_an_unfed_watchdog_resets_the_node() {
    let Some(lab) = Lab::builder()
        .name("node-ops-modules")
        .node("node1", |n| n)
        .start_for_test()
    else {
        return;
    };
    run_all(
        lab.node("node1"),
        &[
            "the_drbd_module_loads_once_with_its_parameters",
            "loading_an_unknown_module_fails_and_names_the_index",
            "a_module_loads_with_its_dependencies_without_modules_dep",
            "a_watchdog_opens_exclusively_and_does_not_fire_once_disarmed",
        ],
    );
    // The program that fed it is gone.
    let node = lab.node("node1");
    node.run_test("arms_the_watchdog_and_exits_without_disarming_it")
        .unwrap();
    until("the node is reset", || !node.is_running());
}

#[test]
fn a_client_reaches_a_bridged_container_and_follows_gratuitous_arp() {
    let Some(lab) = Lab::builder()
        .name("node-ops-links")
        .node("node1", |n| n)
        .node("client", |n| n)
        .wire("service", |w| {
            w.port("node1", "").port("client", "10.1.0.3/24")
        })
        .start_for_test()
    else {
        return;
    };
    let (node, client) = (lab.node("node1"), lab.node("client"));
    node.run_test("bridges_veths_and_addresses_are_created_idempotently")
        .unwrap();
    let script = "echo $$ > /run/container.pid; exec sleep 100000";
    let _container = node
        .spawn(["unshare", "--net", "sh", "-c", script])
        .unwrap();
    node.run_test("a_veth_connects_another_network_namespace_to_the_bridge")
        .unwrap();
    client
        .run_test("the_client_resolves_the_containers_mac_by_arp")
        .unwrap();
    node.run_test("gratuitous_arp_is_sent_from_a_bridge_unless_it_is_down")
        .unwrap();
    client
        .run_test("the_client_learns_the_mac_announced_from_the_bridge")
        .unwrap();
    node.run_test("gratuitous_arp_is_sent_from_the_containers_namespace")
        .unwrap();
    client
        .run_test("the_client_learns_the_mac_announced_from_the_container")
        .unwrap();
}

// ---- helpers inside a node --------------------------------------------------

fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success(),
        "{command:?}: {}: {errors}",
        output.status
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + DEADLINE;
    while !condition() {
        assert!(Instant::now() < deadline, "waited too long: {what}");
        thread::sleep(Duration::from_millis(20));
    }
}

/// A process that prints a line when it is ready; killed when this is dropped.
struct Background(Child);

impl Background {
    fn shell(script: &str) -> Self {
        Self::start(Command::new("bash").args(["-c", script]))
    }

    fn start(command: &mut Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut byte = [0];
        child
            .stdout
            .as_mut()
            .unwrap()
            .read_exact(&mut byte)
            .unwrap();
        Self(child)
    }

    fn pid(&self) -> u32 {
        self.0.id()
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A fresh Btrfs on the first disk, mounted at /srv/NAME.
struct Store(PathBuf);

impl Store {
    fn new(name: &str) -> Self {
        wipe(DEVICE);
        mkfs_btrfs(Path::new(DEVICE), "", Overwrite::Nothing, DEADLINE).unwrap();
        let path = directory(name);
        mount_btrfs(Path::new(DEVICE), &path, &MountOptions::new()).unwrap();
        Self(path)
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        // After a failed test it may be busy.
        let _ = umount2(&self.0, MntFlags::MNT_DETACH);
    }
}

fn directory(name: &str) -> PathBuf {
    let path = Path::new("/srv").join(name);
    fs::create_dir_all(&path).unwrap();
    path
}

/// Removes the signatures of file systems.
fn wipe(device: &str) {
    let file = fs::OpenOptions::new().write(true).open(device).unwrap();
    file.write_all_at(&vec![0; 1 << 20], 0).unwrap();
    // The second superblock.
    file.write_all_at(&vec![0; 4096], 64 << 20).unwrap();
    file.sync_all().unwrap();
}

// ---- mounts -----------------------------------------------------------------

#[test]
#[ignore = "runs inside a node"]
fn mkfs_creates_btrfs_and_overwrites_existing_data_only_with_explicit_consent() {
    let (device, second) = (Path::new(DEVICE), Path::new(SECOND));
    assert_eq!(find_btrfs(device).unwrap(), None);
    let made = mkfs_btrfs(device, "store one", Overwrite::Nothing, DEADLINE).unwrap();
    assert_eq!(
        (made.label.to_str(), made.total_bytes),
        (Some("store one"), 256 << 20)
    );
    assert_eq!(find_btrfs(device).unwrap(), Some(made.clone()));

    let error = mkfs_btrfs(device, "", Overwrite::Nothing, DEADLINE).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::HasData, "{error}");
    assert!(
        error.to_string().contains(&made.fsid.to_string()),
        "{error}"
    );
    let other = Overwrite::Btrfs(Fsid::from_bytes([1; 16]));
    let error = mkfs_btrfs(device, "", other, DEADLINE).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::HasData, "{error}");
    let error = mkfs_btrfs(second, "", other, DEADLINE).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::WrongFileSystem, "{error}");
    assert_eq!(
        find_btrfs(device).unwrap(),
        Some(made.clone()),
        "nothing was changed"
    );
    let again = mkfs_btrfs(device, "", Overwrite::Btrfs(made.fsid), DEADLINE).unwrap();
    assert_ne!(again.fsid, made.fsid);
    assert_eq!(again.label, "");

    // Another file system, which only mkfs.btrfs recognises.
    run(Command::new("mkfs.ext4").args(["-q", SECOND]));
    let error = mkfs_btrfs(second, "", Overwrite::Nothing, DEADLINE).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::HasData, "{error}");
    assert!(error.to_string().contains("ext4"), "{error}");
    assert!(!error.may_have_taken_effect());
    wipe(SECOND);
    let killed = mkfs_btrfs(second, "", Overwrite::Nothing, Duration::ZERO).unwrap_err();
    assert!(killed.may_have_taken_effect(), "{killed}");
    wipe(SECOND);

    let error = mkfs_btrfs(device, "x".repeat(256), Overwrite::Nothing, DEADLINE).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidArgument, "{error}");
    let error = mkfs_btrfs(Path::new("/etc/passwd"), "", Overwrite::Nothing, DEADLINE).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotBlockDevice, "{error}");
}

#[test]
#[ignore = "runs inside a node"]
fn mount_is_idempotent_and_applies_subvolume_and_read_only_options() {
    wipe(DEVICE);
    let device = Path::new(DEVICE);
    let made = mkfs_btrfs(device, "", Overwrite::Nothing, DEADLINE).unwrap();
    let target = directory("a target");
    let options = MountOptions::new();
    let mounted = mount_btrfs(device, &target, &options).unwrap();
    assert_eq!((mounted.outcome, mounted.fsid), (Outcome::Done, made.fsid));
    assert_eq!(
        (mounted.mount.root.as_path(), mounted.mount.fs_type.to_str()),
        (Path::new("/"), Some("btrfs"))
    );
    assert_eq!(
        (mounted.mount.source.to_str(), &mounted.mount.mount_point),
        (Some(DEVICE), &target)
    );
    assert!(!mounted.mount.is_read_only());
    fs::write(target.join("file"), "content").unwrap();
    run(Command::new("btrfs")
        .args(["subvolume", "create"])
        .arg(target.join("sub")));

    // A repetition is not an error, and does not mount it twice.
    let again = mount_btrfs(device, &target, &options).unwrap();
    assert_eq!(again.outcome, Outcome::AlreadyThere);
    assert_eq!(again.mount.id, mounted.mount.id);
    for other in [
        options.clone().read_only(),
        options.clone().subvolume("sub"),
    ] {
        let error = mount_btrfs(device, &target, &other).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::AlreadyMounted, "{error}");
        assert!(
            error
                .to_string()
                .contains("/ of btrfs /dev/ubda is mounted there"),
            "{error}"
        );
    }

    // A subvolume of it elsewhere, by a path with a link, read-only.
    symlink("/srv", "/run/link").unwrap();
    directory("sub");
    let link = Path::new("/run/link/sub");
    let read_only = options.clone().subvolume("/sub/").read_only().no_atime();
    let sub = mount_btrfs(device, link, &read_only);
    // The superblock is already writable, and Btrfs allows both.
    let sub = sub.unwrap();
    assert_eq!(sub.mount.mount_point, Path::new("/srv/sub"));
    assert_eq!(sub.mount.root, Path::new("/sub"));
    assert!(sub.mount.is_read_only() && !sub.mount.is_superblock_read_only());
    assert_eq!(
        mount_btrfs(device, link, &read_only).unwrap().outcome,
        Outcome::AlreadyThere
    );
    let rows = mounts::table().unwrap();
    let ours: Vec<_> = rows
        .iter()
        .filter(|row| row.superblock == mounted.mount.superblock)
        .collect();
    assert_eq!(ours.len(), 2);

    assert_eq!(unmount(link).unwrap(), Outcome::Done);
    assert_eq!(unmount(link).unwrap(), Outcome::AlreadyThere);
    assert_eq!(unmount(&target).unwrap(), Outcome::Done);
    assert!(!target.join("file").exists());
    assert_eq!(
        unmount(Path::new("/srv/none")).unwrap_err().kind(),
        ErrorKind::NotFound
    );

    // Options reach Btrfs, and the default subvolume does not matter.
    mount_btrfs(
        device,
        &target,
        &options.clone().option("commit", Some("7")),
    )
    .unwrap();
    let row = mounts::table()
        .unwrap()
        .into_iter()
        .find(|row| row.mount_point == target)
        .unwrap();
    assert!(
        row.super_options.to_str().unwrap().contains("commit=7"),
        "{row:?}"
    );
    let list = run(Command::new("btrfs")
        .args(["subvolume", "list"])
        .arg(&target));
    let id = list.split_whitespace().nth(1).unwrap();
    run(Command::new("btrfs")
        .args(["subvolume", "set-default", id])
        .arg(&target));
    unmount(&target).unwrap().done().unwrap();
    mount_btrfs(device, &target, &options).unwrap();
    assert!(
        target.join("file").exists(),
        "the top level, not the default"
    );
    unmount(&target).unwrap().done().unwrap();
    let read_only = mount_btrfs(device, &target, &options.read_only()).unwrap();
    assert!(read_only.mount.is_superblock_read_only());
    unmount(&target).unwrap().done().unwrap();
}

#[test]
#[ignore = "runs inside a node"]
fn mount_refuses_bad_sources_and_targets_and_mounts_nothing() {
    wipe(DEVICE);
    wipe(SECOND);
    let (device, second) = (Path::new(DEVICE), Path::new(SECOND));
    mkfs_btrfs(device, "store1", Overwrite::Nothing, DEADLINE).unwrap();
    let target = directory("refused");
    let options = MountOptions::new();
    let before = mounts::table().unwrap();
    let refused = |device: &Path, target: &Path, options: &MountOptions, kind, words: &str| {
        let error = mount_btrfs(device, target, options).unwrap_err();
        assert_eq!(error.kind(), kind, "{error}");
        assert!(
            error.to_string().contains(words),
            "{words:?} is not in: {error}"
        );
    };
    use ErrorKind as K;
    refused(
        Path::new("LABEL=store1"),
        &target,
        &options,
        K::NotBlockDevice,
        "backing disk",
    );
    refused(
        Path::new("/dev/none"),
        &target,
        &options,
        K::NotFound,
        "/dev/none",
    );
    refused(
        Path::new("/dev/null"),
        &target,
        &options,
        K::NotBlockDevice,
        "/dev/null",
    );
    fs::create_dir_all("/run/by-uuid").unwrap();
    symlink(DEVICE, "/run/by-uuid/x").unwrap();
    refused(
        Path::new("/run/by-uuid/x"),
        &target,
        &options,
        K::NotBlockDevice,
        "UUID",
    );
    refused(
        second,
        &target,
        &options,
        K::WrongFileSystem,
        "there is no Btrfs on the device",
    );
    refused(
        device,
        Path::new("/srv/none"),
        &options,
        K::NotFound,
        "target directory does not exist",
    );
    fs::write("/run/file", "").unwrap();
    refused(
        device,
        Path::new("/run/file"),
        &options,
        K::NotDirectory,
        "/run/file",
    );
    refused(
        device,
        Path::new("/etc"),
        &options,
        K::NotEmpty,
        "not empty",
    );
    refused(
        device,
        Path::new("/proc"),
        &options,
        K::AlreadyMounted,
        "of proc",
    );
    refused(
        device,
        &target,
        &options.clone().subvolume("no/such"),
        K::NotFound,
        "no subvolume no/such",
    );
    refused(
        device,
        &target,
        &options.clone().subvolume("../x"),
        K::InvalidArgument,
        "..",
    );
    let wrong = options.clone().option("no_such_option", Some("1"));
    refused(device, &target, &wrong, K::Other, "os error 22");
    refused(
        device,
        &target,
        &options.clone().option("a\0b", None),
        K::InvalidArgument,
        "NUL",
    );
    assert_eq!(mounts::table().unwrap(), before, "nothing was mounted");

    fs::write(target.join("entry"), "").unwrap();
    refused(device, &target, &options, K::NotEmpty, "not empty");
    mount_btrfs(device, &target, &options.over_content()).unwrap();
    unmount(&target).unwrap().done().unwrap();
    assert!(target.join("entry").exists());
}

/// The situation with DRBD and internal metadata: the disk below has the same UUID as the device above.
#[test]
#[ignore = "runs inside a node"]
fn a_second_device_with_the_uuid_of_a_mounted_one_is_refused() {
    wipe(DEVICE);
    let (device, second) = (Path::new(DEVICE), Path::new(SECOND));
    let made = mkfs_btrfs(device, "", Overwrite::Nothing, DEADLINE).unwrap();
    run(Command::new("dd").args([
        "if=/dev/ubda",
        "of=/dev/ubdb",
        "bs=1M",
        "conv=fsync",
        "status=none",
    ]));
    assert_eq!(find_btrfs(second).unwrap().unwrap().fsid, made.fsid);
    let (one, two) = (directory("one"), directory("two"));
    let options = MountOptions::new();
    mount_btrfs(device, &one, &options).unwrap();
    let error = mount_btrfs(second, &two, &options).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::AlreadyMounted, "{error}");
    assert!(error.to_string().contains("same UUID"), "{error}");
    assert!(
        !mounts::table()
            .unwrap()
            .iter()
            .any(|row| row.mount_point == two),
        "{error}"
    );
    unmount(&one).unwrap().done().unwrap();
    // Now it is the only one, and the requested device is mounted.
    let mounted = mount_btrfs(second, &two, &options).unwrap();
    assert_eq!(mounted.mount.source.to_str(), Some(SECOND));
    unmount(&two).unwrap().done().unwrap();
    wipe(SECOND);
}

const DRBD_CONF: &str = "\
resource r0 {
    device /dev/drbd0; disk /dev/ubda; meta-disk internal;
    on node1 { address 10.0.254.1:7788; }
    on node2 { address 10.0.254.2:7788; }
}
";

#[test]
#[ignore = "runs inside a node"]
fn a_drbd_device_mounts_only_as_primary_and_its_backing_disk_is_refused() {
    modules::load("drbd", &[("usermode_helper", "/bin/true")])
        .unwrap()
        .done()
        .unwrap();
    fs::write("/etc/drbd.conf", DRBD_CONF).unwrap();
    let drbdadm = |arguments: &[&str]| run(Command::new("drbdadm").args(arguments));
    drbdadm(&["create-md", "--force", "r0"]);
    drbdadm(&["up", "r0"]);
    let (device, disk, target) = (
        Path::new("/dev/drbd0"),
        Path::new(DEVICE),
        directory("store1"),
    );
    let options = MountOptions::new();
    for error in [
        mount_btrfs(device, &target, &options).unwrap_err(),
        mkfs_btrfs(device, "", Overwrite::Nothing, DEADLINE).unwrap_err(),
    ] {
        assert_eq!(error.kind(), ErrorKind::NotReady, "{error}");
        assert!(
            error.to_string().contains("opens only as Primary"),
            "{error}"
        );
    }
    drbdadm(&["primary", "--force", "r0"]);
    let made = mkfs_btrfs(device, "store1", Overwrite::Nothing, DEADLINE).unwrap();
    let mounted = mount_btrfs(device, &target, &options).unwrap();
    assert_eq!(
        (mounted.fsid, mounted.mount.source.to_str()),
        (made.fsid, Some("/dev/drbd0"))
    );
    assert_eq!(
        mount_btrfs(device, &target, &options).unwrap().outcome,
        Outcome::AlreadyThere
    );

    // The disk below has the same file system, and DRBD prevents its mounting while it is up.
    assert_eq!(find_btrfs(disk).unwrap().unwrap().fsid, made.fsid);
    let error = mount_btrfs(disk, &directory("behind"), &options).unwrap_err();
    assert!(
        matches!(error.kind(), ErrorKind::AlreadyMounted | ErrorKind::Busy),
        "{error}"
    );
    // And the mounted device is not the disk, although it looks the same.
    let error = mount_btrfs(disk, &target, &options).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::AlreadyMounted, "{error}");

    let user = Background::shell("cd /srv/store1; echo; exec sleep 100000");
    let found = holders::of_device(device).unwrap();
    assert_eq!(
        mount_holders(&found),
        [(Relation::SameFilesystem, target.as_path(), true)]
    );
    process_holder(&found, user.pid());
    drop(user);
    until("it is idle", || unmount(&target).is_ok());
    assert_eq!(holders::of_device(device).unwrap(), []);
    drbdadm(&["secondary", "r0"]);
    drbdadm(&["down", "r0"]);
}

// ---- holders ----------------------------------------------------------------

fn process_holder(holders: &[Holder], pid: u32) -> &ProcessHolder {
    let found = holders.iter().find_map(|holder| match holder {
        Holder::Process(process) if process.pid == pid => Some(process),
        _ => None,
    });
    found.unwrap_or_else(|| panic!("process {pid} is not among {holders:?}"))
}

#[test]
#[ignore = "runs inside a node"]
fn a_busy_unmount_names_the_processes_that_use_the_mount() {
    let store = Store::new("processes");
    let path = &store.0;
    run(Command::new("btrfs")
        .args(["subvolume", "create"])
        .arg(path.join("sub")));
    fs::copy("/bin/busybox", path.join("busybox")).unwrap();
    let libc = fs::read_to_string("/proc/self/maps").unwrap();
    let libc = libc.lines().find_map(|line| {
        line.contains("/libc.so")
            .then(|| line.split_whitespace().last().unwrap())
    });
    fs::copy(libc.unwrap(), path.join("library.so")).unwrap();
    assert_eq!(holders::of_mount(path).unwrap(), []);

    let check = |process: Background, by: &[By], file: &Path| {
        let error = unmount(path).unwrap_err();
        assert_eq!(
            (error.kind(), error.raw_os_error()),
            (ErrorKind::Busy, Some(libc::EBUSY))
        );
        let [Holder::Process(holder)] = error.holders() else {
            panic!("{error}")
        };
        assert_eq!(holder.pid, process.pid());
        let uses: Vec<_> = holder.uses.iter().map(|item| item.by).collect();
        assert_eq!(uses, by, "{error}");
        assert!(
            holder.uses.iter().all(|item| item.through_this_mount),
            "{error}"
        );
        assert_eq!(holder.uses[0].path, file);
        let text = error.to_string();
        assert!(
            text.contains(&format!("held by process {} (", holder.pid)),
            "{text}"
        );
        assert!(
            mounts::table()
                .unwrap()
                .iter()
                .any(|row| row.mount_point == *path),
            "it stays"
        );
        drop(process);
        until("the process lets go", || {
            holders::of_mount(path).unwrap().is_empty()
        });
    };
    let wait = "echo; exec sleep 100000";
    // In a subvolume, which has a device number of its own.
    let sub = path.join("sub");
    check(
        Background::shell(&format!("cd {}; {wait}", sub.display())),
        &[By::WorkingDirectory],
        &sub,
    );
    let log = sub.join("log");
    check(
        Background::shell(&format!("exec 7>{}; {wait}", log.display())),
        &[By::Descriptor(7)],
        &log,
    );
    // These wait for their standard input, which is kept open.
    let script = ["sh", "-c", "echo; read _"];
    let program = path.join("busybox");
    let mut command = Command::new(&program);
    check(
        Background::start(command.args(script).stdin(Stdio::piped())),
        &[By::Executable],
        &program,
    );
    let mut command = Command::new("chroot");
    command
        .arg(path)
        .arg("/busybox")
        .args(script)
        .stdin(Stdio::piped());
    check(
        Background::start(&mut command),
        &[By::WorkingDirectory, By::RootDirectory, By::Executable],
        path,
    );
    let library = path.join("library.so");
    let mut command = Command::new("bash");
    command
        .args(["-c", "echo; read _"])
        .env("LD_PRELOAD", &library)
        .stdin(Stdio::piped());
    check(Background::start(&mut command), &[By::Mapping], &library);

    // A container's monitor is named as such.
    let title = "[lxc monitor] /srv/processes/lxc web1";
    let monitor = Background::shell(&format!(
        "cd {}; echo; exec -a '{title}' sleep 100000",
        path.display()
    ));
    until("the title is set", || {
        fs::read(format!("/proc/{}/cmdline", monitor.pid()))
            .unwrap()
            .starts_with(b"[lxc")
    });
    let error = unmount(path).unwrap_err();
    let found = process_holder(error.holders(), monitor.pid())
        .lxc_monitor
        .clone()
        .unwrap();
    assert_eq!(
        (found.lxcpath.as_path(), found.container.to_str()),
        (Path::new("/srv/processes/lxc"), Some("web1"))
    );
    assert!(
        error
            .to_string()
            .contains("monitor of LXC container web1 in /srv/processes/lxc"),
        "{error}"
    );
    drop(monitor);

    // The caller itself.
    let own = File::create(path.join("own")).unwrap();
    let error = unmount(path).unwrap_err();
    let uses = &process_holder(error.holders(), std::process::id()).uses;
    assert_eq!(uses[0].path, path.join("own"));
    drop(own);
    until("nobody is left", || {
        holders::of_mount(path).unwrap().is_empty()
    });
    assert_eq!(unmount(path).unwrap(), Outcome::Done);
}

fn mount_holders(holders: &[Holder]) -> Vec<(Relation, &Path, bool)> {
    holders
        .iter()
        .filter_map(|holder| match holder {
            Holder::Mount(m) => Some((m.relation, m.mount.mount_point.as_path(), m.own_namespace)),
            _ => None,
        })
        .collect()
}

#[test]
#[ignore = "runs inside a node"]
fn mounts_on_top_and_in_other_namespaces_are_reported_as_holders() {
    let store = Store::new("mounts");
    let path = &store.0;
    run(Command::new("btrfs")
        .args(["subvolume", "create"])
        .arg(path.join("sub")));
    fs::create_dir(path.join("dir")).unwrap();

    // Something mounted on it.
    let none = None::<&str>;
    mount(
        Some("tmpfs"),
        &path.join("dir"),
        Some("tmpfs"),
        MsFlags::empty(),
        none,
    )
    .unwrap();
    let error = unmount(path).unwrap_err();
    assert_eq!(
        mount_holders(error.holders()),
        [(Relation::OnTop, path.join("dir").as_path(), true)]
    );
    unmount(&path.join("dir")).unwrap().done().unwrap();

    // An overlay with a layer in it.
    for dir in ["lower", "upper", "work"] {
        fs::create_dir(path.join("dir").join(dir)).unwrap();
    }
    let merged = directory("merged");
    let p = path.display();
    let layers = format!("lowerdir={p}/dir/lower,upperdir={p}/dir/upper,workdir={p}/dir/work");
    mount(
        Some("overlay"),
        &merged,
        Some("overlay"),
        MsFlags::empty(),
        Some(layers.as_str()),
    )
    .unwrap();
    let found = holders::of_mount(path).unwrap();
    assert_eq!(
        mount_holders(&found),
        [(Relation::OverlayLayer, merged.as_path(), true)]
    );
    unmount(&merged).unwrap().done().unwrap();

    // Another of its subvolumes: this mount can be unmounted, the device stays in use.
    let second = directory("second");
    let options = MountOptions::new().subvolume("sub");
    mount_btrfs(Path::new(DEVICE), &second, &options).unwrap();
    let user = Background::shell(&format!("cd {}; echo; exec sleep 100000", second.display()));
    let found = holders::of_mount(path).unwrap();
    assert_eq!(
        mount_holders(&found),
        [(Relation::SameFilesystem, second.as_path(), true)]
    );
    let holder = process_holder(&found, user.pid());
    assert!(!holder.uses[0].through_this_mount);
    assert!(
        found.iter().all(|holder| !holder.blocks_unmount()),
        "{found:?}"
    );
    unmount(path).unwrap().done().unwrap();
    let found = holders::of_device(Path::new(DEVICE)).unwrap();
    assert_eq!(
        mount_holders(&found),
        [(Relation::SameFilesystem, second.as_path(), true)]
    );
    process_holder(&found, user.pid());
    mount_btrfs(Path::new(DEVICE), path, &MountOptions::new()).unwrap();
    drop(user);
    until("it is idle", || unmount(&second).is_ok());

    // Copies in other namespaces, as systemd's services have them. They are named if, and only if, the kernel leaves them.
    let parent = path.parent().unwrap().display();
    let own_peers = format!("mount --rbind {parent} {parent} && mount --make-shared {parent}");
    unmount(path).unwrap().done().unwrap();
    run(Command::new("sh").args(["-c", &own_peers]));
    let covered = format!("mount -t tmpfs none {p}/dir &&");
    for (propagation, first, stays) in [
        ("slave", "", false),
        ("shared", "", false),
        ("slave", "mount --make-rshared / &&", false),
        ("slave", covered.as_str(), true),
        ("private", "", true),
    ] {
        mount_btrfs(Path::new(DEVICE), path, &MountOptions::new()).unwrap();
        let script = format!("{first} echo && exec sleep 100000");
        let mut unshare = Command::new("unshare");
        unshare.args(["--mount", "--propagation", propagation, "sh", "-c", &script]);
        let other = Background::start(&mut unshare);
        let named = holders::of_mount(path).unwrap();
        unmount(path).unwrap().done().unwrap();
        let left = holders::of_device(Path::new(DEVICE)).unwrap();
        assert_eq!(
            [!named.is_empty(), !left.is_empty()],
            [stays; 2],
            "{propagation} {first}: {named:?} {left:?}"
        );
        drop(other);
        until("the namespace is gone", || {
            holders::of_device(Path::new(DEVICE)).unwrap().is_empty()
        });
    }
    run(Command::new("umount").args(["-R", &parent.to_string()]));
    mount_btrfs(Path::new(DEVICE), path, &MountOptions::new()).unwrap();

    // A bind mount in another mount namespace, with a process in it.
    let script = format!(
        "mount --make-rprivate / && mkdir -p /srv/bound && mount --bind {p}/sub /srv/bound && \
         umount {p} && cd /srv/bound && echo && exec sleep 100000"
    );
    let other = Background::start(Command::new("unshare").args(["--mount", "bash", "-c", &script]));
    let found = holders::of_mount(path).unwrap();
    assert_eq!(
        mount_holders(&found),
        [(Relation::SameFilesystem, Path::new("/srv/bound"), false)]
    );
    let line = found[0].to_string();
    let expected = format!(
        "mount of /sub at /srv/bound in the mount namespace of process {}",
        other.pid()
    );
    assert_eq!(line, expected);
    process_holder(&found, other.pid());
    // It does not prevent unmounting this mount; afterwards it is listed as a user of the device.
    unmount(path).unwrap().done().unwrap();
    let found = holders::of_device(Path::new(DEVICE)).unwrap();
    assert_eq!(mount_holders(&found).len(), 1, "{found:?}");
    drop(other);
    until("the namespace is gone", || {
        holders::of_device(Path::new(DEVICE)).unwrap().is_empty()
    });
    mount_btrfs(Path::new(DEVICE), path, &MountOptions::new()).unwrap();
    assert_eq!(holders::of_mount(path).unwrap(), []);
}

#[test]
#[ignore = "runs inside a node"]
fn a_busy_unmount_names_the_loop_device_or_swap_file() {
    let store = Store::new("devices");
    let path = &store.0;
    modules::load("loop", &[]).unwrap().done().unwrap();
    let image = path.join("image");
    File::create(&image).unwrap().set_len(1 << 20).unwrap();
    let device = run(Command::new("losetup")
        .args(["--find", "--show"])
        .arg(&image));
    let device = Path::new(device.trim_end());
    let error = unmount(path).unwrap_err();
    let [
        Holder::Loop {
            device: found,
            backing_file,
            ..
        },
    ] = error.holders()
    else {
        panic!("{error}")
    };
    assert_eq!((found.as_path(), backing_file), (device, &image));
    run(Command::new("losetup").arg("--detach").arg(device));
    until("the loop device lets go", || {
        holders::of_mount(path).unwrap().is_empty()
    });

    let swap = path.join("swap file");
    run(Command::new("btrfs")
        .args(["filesystem", "mkswapfile", "--size", "8m"])
        .arg(&swap));
    run(Command::new("swapon").arg(&swap));
    let error = unmount(path).unwrap_err();
    let [Holder::Swap { path: found, .. }] = error.holders() else {
        panic!("{error}")
    };
    assert_eq!(*found, swap);
    run(Command::new("swapoff").arg(&swap));
    assert_eq!(unmount(path).unwrap(), Outcome::Done);
}

#[test]
#[ignore = "runs inside a node"]
fn a_device_mapper_target_and_its_mounts_are_holders_of_the_disk() {
    let disk = Path::new(SECOND);
    assert_eq!(holders::of_disk(disk).unwrap(), []);
    modules::load("dm-mod", &[]).unwrap().done().unwrap();
    let dmsetup = |words: &[&str]| {
        let mut command = Command::new("/sbin/dmsetup");
        run(command.args(["--noudevsync", "--noudevrules"]).args(words));
    };
    dmsetup(&["create", "hold", "--table", "0 300000 linear /dev/ubdb 0"]);
    let names = |found: &[Holder]| found.iter().map(Holder::to_string).collect::<Vec<_>>();
    let top = "block device dm-0 on top (device mapper \"hold\")";
    assert_eq!(names(&holders::of_disk(disk).unwrap()), [top]);
    // The device cannot be claimed, which is why its user is reported.
    let claim = fs::OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_EXCL)
        .open(disk);
    assert_eq!(claim.unwrap_err().raw_os_error(), Some(libc::EBUSY));
    // Mounts above it are found too.
    let target = Path::new("/mnt/held");
    fs::create_dir_all(target).unwrap();
    mkfs_btrfs(Path::new("/dev/dm-0"), "", Overwrite::Nothing, DEADLINE).unwrap();
    mount_btrfs(Path::new("/dev/dm-0"), target, &MountOptions::new()).unwrap();
    let found = names(&holders::of_disk(disk).unwrap());
    assert_eq!(found[0], top);
    assert_eq!(found[1], "/dev/dm-0 in use by mount of / at /mnt/held");
    assert_eq!(unmount(target).unwrap(), Outcome::Done);
    dmsetup(&["remove", "hold"]);
    assert_eq!(holders::of_disk(disk).unwrap(), []);
}

#[test]
#[ignore = "runs inside a node"]
fn an_open_descriptor_or_loop_device_is_a_holder_of_the_device() {
    let device = Path::new(SECOND);
    assert_eq!(holders::of_device(device).unwrap(), []);
    let reader = Background::shell("exec 5</dev/ubdb; echo; exec sleep 100000");
    let found = holders::of_device(device).unwrap();
    let holder = process_holder(&found, reader.pid());
    assert_eq!(
        (holder.uses[0].by, holder.uses[0].path.as_path()),
        (By::Device(5), device)
    );
    assert_eq!(
        found[0].to_string(),
        format!("process {} (sleep): open device 5 /dev/ubdb", reader.pid())
    );
    drop(reader);
    // A loop device directly on it.
    modules::load("loop", &[]).unwrap().done().unwrap();
    let on_top = run(Command::new("losetup").args(["--find", "--show", SECOND]));
    let found = holders::of_device(device).unwrap();
    assert!(
        matches!(&found[..], [Holder::Loop { backing_file, .. }] if backing_file == device),
        "{found:?}"
    );
    run(Command::new("losetup").args(["--detach", on_top.trim_end()]));
    let error = holders::of_device(Path::new("/dev/none")).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound);
}

#[test]
#[ignore = "runs inside a node"]
fn processes_in_a_cgroup_and_its_children_are_listed() {
    let group = Path::new("/sys/fs/cgroup/test-group");
    fs::create_dir_all(group.join("inner")).unwrap();
    assert_eq!(process::processes_in_cgroup(group).unwrap(), []);
    let processes: Vec<_> = ["", "inner"]
        .iter()
        .map(|sub| {
            let process = Background::shell("echo; exec sleep 100000");
            let procs = group.join(sub).join("cgroup.procs");
            fs::write(procs, process.pid().to_string()).unwrap();
            process
        })
        .collect();
    let mut pids: Vec<_> = processes.iter().map(Background::pid).collect();
    pids.sort_unstable();
    assert_eq!(process::processes_in_cgroup(group).unwrap(), pids);
    let held = process::Process::open(pids[0]).unwrap();
    drop(processes);
    assert!(held.wait(DEADLINE).unwrap());
    until("the group is empty", || {
        process::processes_in_cgroup(group).unwrap().is_empty()
    });
    fs::remove_dir(group.join("inner")).unwrap();
    fs::remove_dir(group).unwrap();
    assert_eq!(process::processes_in_cgroup(group).unwrap(), []);
    assert_eq!(host::hostname().unwrap(), "node1");
}

// ---- modules ------------------------------------------------------------------

#[test]
#[ignore = "runs inside a node"]
fn the_drbd_module_loads_once_with_its_parameters() {
    assert!(!modules::is_loaded("drbd").unwrap());
    let error = modules::parameter("drbd", "usermode_helper").unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound);
    assert!(
        error.to_string().contains("the module is not loaded"),
        "{error}"
    );

    let error = modules::load("drbd", &[("minor_count", "no number")]).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidArgument, "{error}");
    assert!(!modules::is_loaded("drbd").unwrap());
    let version = modules::version("drbd").unwrap();
    assert!(version.is_some(), "by its file");

    let parameters = [("usermode_helper", "/bin/true"), ("minor_count", "4")];
    // As in the boot of many stores. None returns before the module can be used.
    let load = || {
        let outcome = modules::load("drbd", &parameters).unwrap();
        let state = std::fs::read_to_string("/sys/module/drbd/initstate").unwrap();
        assert_eq!(state, "live\n");
        outcome
    };
    let loaded = std::thread::scope(|scope| {
        let all: Vec<_> = (0..100).map(|_| scope.spawn(load)).collect();
        let outcomes = all.into_iter().map(|one| one.join().unwrap());
        outcomes.filter(|outcome| *outcome == Outcome::Done).count()
    });
    assert_eq!(loaded, 1);
    assert!(modules::is_loaded("drbd").unwrap());
    assert_eq!(modules::version("drbd").unwrap(), version, "by the kernel");
    assert!(modules::is_loaded("lru_cache").unwrap() && modules::is_loaded("lru-cache").unwrap());
    assert_eq!(
        modules::parameter("drbd", "usermode_helper").unwrap(),
        "/bin/true"
    );
    assert_eq!(modules::parameter("drbd", "minor_count").unwrap(), "4");
    assert!(
        run(&mut Command::new("lsmod"))
            .lines()
            .any(|line| line.starts_with("drbd "))
    );
    // Parameters are not applied to a loaded module.
    let other = [("usermode_helper", "/bin/false")];
    assert_eq!(
        modules::load("drbd", &other).unwrap(),
        Outcome::AlreadyThere
    );
    assert_eq!(
        modules::parameter("drbd", "usermode_helper").unwrap(),
        "/bin/true"
    );
    modules::set_parameter("drbd", "usermode_helper", "/bin/false").unwrap();
    assert_eq!(
        modules::parameter("drbd", "usermode_helper").unwrap(),
        "/bin/false"
    );
    let error = modules::set_parameter("drbd", "no_such", "1").unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound, "{error}");

    // Soft dependencies of a module are loaded with it. The test node's kernel may not be Debian's, and may lack these
    // modules.
    for (module, soft) in [("xts", "ecb"), ("act_mpls", "mpls_gso")] {
        match modules::load(module, &[]) {
            Ok(_) => assert!(modules::is_loaded(soft).unwrap(), "{soft}"),
            Err(error) => assert_eq!(error.kind(), ErrorKind::ModuleNotFound, "{error}"),
        }
    }

    // Part of the kernel image.
    assert!(modules::is_loaded("btrfs").unwrap());
    assert_eq!(modules::load("btrfs", &[]).unwrap(), Outcome::AlreadyThere);
}

#[test]
#[ignore = "runs inside a node"]
fn loading_an_unknown_module_fails_and_names_the_index() {
    let error = modules::load("no_such-module", &[]).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ModuleNotFound);
    let release = host::kernel_release().unwrap();
    let text = error.to_string();
    assert_eq!(
        text,
        format!(
            "load module no_such_module: kernel {release} has no module of this name: it is not \
             in /lib/modules/{release}/modules.dep"
        )
    );
    let error = modules::load("../drbd", &[]).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidArgument);

    // As the user nobody.
    let exe = std::env::current_exe().unwrap();
    let arguments = [
        "--exact",
        "loading_a_module_as_an_unprivileged_user_is_refused",
        "--include-ignored",
        "--nocapture",
    ];
    let output = Command::new(exe)
        .args(arguments)
        .uid(65534)
        .gid(65534)
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

#[test]
#[ignore = "runs inside a node, as nobody"]
fn loading_a_module_as_an_unprivileged_user_is_refused() {
    let error = modules::load("nlmon", &[]).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Permission, "{error}");
    assert!(error.to_string().contains("nlmon"), "{error}");
}

#[test]
#[ignore = "runs inside a node"]
fn a_module_loads_with_its_dependencies_without_modules_dep() {
    let release = host::kernel_release().unwrap();
    let real = Path::new("/lib/modules").join(&release);
    let copy = Path::new("/run/modules")
        .join(&release)
        .join("kernel/some/where");
    fs::create_dir_all(&copy).unwrap();
    let index = fs::read_to_string(real.join("modules.dep")).unwrap();
    let line = index
        .lines()
        .find(|line| line.contains("/bridge.ko:"))
        .unwrap();
    for file in line.split([':', ' ']).filter(|file| !file.is_empty()) {
        let file = Path::new(file);
        fs::copy(real.join(file), copy.join(file.file_name().unwrap())).unwrap();
    }
    let none = None::<&str>;
    mount(
        Some("/run/modules"),
        "/lib/modules",
        none,
        MsFlags::MS_BIND,
        none,
    )
    .unwrap();
    assert!(!modules::is_loaded("bridge").unwrap());
    assert_eq!(modules::load("bridge", &[]).unwrap(), Outcome::Done);
    assert!(modules::is_loaded("llc").unwrap());
    let error = modules::load("veth", &[]).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ModuleNotFound);
    assert!(
        error
            .to_string()
            .ends_with(&format!("it is not in /lib/modules/{release}")),
        "{error}"
    );
    umount2("/lib/modules", MntFlags::empty()).unwrap();
}

// ---- links and ARP --------------------------------------------------------------

const CONTAINER: Ipv4Addr = Ipv4Addr::new(10, 1, 0, 20);
const CONTAINER_MAC: MacAddress = MacAddress::new([0x00, 0x16, 0x3e, 0, 0, 0x14]);
const OTHER_MAC: MacAddress = MacAddress::new([0x00, 0x16, 0x3e, 0, 0, 0x99]);

#[test]
#[ignore = "runs inside a node"]
fn bridges_veths_and_addresses_are_created_idempotently() {
    modules::load("bridge", &[]).unwrap().done().unwrap();
    modules::load("veth", &[]).unwrap().done().unwrap();
    let done = Outcome::Done;
    let there = Outcome::AlreadyThere;
    for expected in [done, there] {
        assert_eq!(links::create_bridge("br1").unwrap(), expected);
        assert_eq!(links::create_veth("va", "vb", None).unwrap(), expected);
        assert_eq!(links::add_port("br1", "va").unwrap(), expected);
        assert_eq!(
            links::add_address("br1", "10.9.0.1/24".parse().unwrap()).unwrap(),
            expected
        );
        assert_eq!(
            links::add_address("br1", "fd00::1/64".parse().unwrap()).unwrap(),
            expected
        );
        assert_eq!(links::set_mac("vb", OTHER_MAC).unwrap(), expected);
        for name in ["va", "vb", "br1"] {
            assert_eq!(links::set_up(name).unwrap(), expected);
        }
    }
    let bridge = links::link("br1").unwrap();
    let (va, vb) = (links::link("va").unwrap(), links::link("vb").unwrap());
    assert_eq!(
        (bridge.kind.as_deref(), bridge.master),
        (Some("bridge"), None)
    );
    assert_eq!(
        (va.kind.as_deref(), va.master),
        (Some("veth"), Some(bridge.index))
    );
    assert_eq!((va.peer, vb.peer), (Some(vb.index), Some(va.index)));
    assert_eq!((vb.mac, vb.mtu, vb.up), (Some(OTHER_MAC), Some(1500), true));
    let addresses: Vec<_> = bridge.addresses.iter().map(ToString::to_string).collect();
    assert!(addresses.contains(&"10.9.0.1/24".into()) && addresses.contains(&"fd00::1/64".into()));
    // The kernel's state, read in another way.
    assert!(Path::new("/sys/class/net/br1/brif/va").exists());
    assert_eq!(
        fs::read_to_string("/sys/class/net/vb/address")
            .unwrap()
            .trim(),
        OTHER_MAC.to_string()
    );

    let error = links::create_bridge("va").unwrap_err();
    assert_eq!(error.kind(), ErrorKind::AlreadyExists);
    assert!(error.to_string().contains("veth link"), "{error}");
    let error = links::create_veth("va", "vc", None).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::AlreadyExists, "{error}");
    links::create_bridge("br2").unwrap().done().unwrap();
    let error = links::add_port("br2", "va").unwrap_err();
    assert_eq!(error.kind(), ErrorKind::AlreadyExists, "{error}");
    for error in [
        links::add_port("br1", "none").unwrap_err(),
        links::add_port("none", "va").unwrap_err(),
        links::set_up("none").unwrap_err(),
        links::create_veth("x", "y", Some(u32::MAX)).unwrap_err(),
    ] {
        assert_eq!(error.kind(), ErrorKind::NotFound, "{error}");
    }

    let address = "10.9.0.1/24".parse().unwrap();
    for expected in [done, there] {
        assert_eq!(links::delete_address("br1", address).unwrap(), expected);
        assert_eq!(links::remove_port("va").unwrap(), expected);
        assert_eq!(links::set_down("va").unwrap(), expected);
    }
    for expected in [done, there] {
        for name in ["va", "br1", "br2"] {
            assert_eq!(links::delete_link(name).unwrap(), expected);
        }
    }
    let names: Vec<_> = links::list()
        .unwrap()
        .into_iter()
        .map(|link| link.name)
        .collect();
    assert!(
        ["va", "vb", "br1", "br2"]
            .iter()
            .all(|gone| !names.contains(&(*gone).into()))
    );
    let error = links::delete_link("lo").unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
}

fn container() -> u32 {
    until("the container's namespace is there", || {
        fs::read_to_string("/run/container.pid").is_ok_and(|pid| pid.ends_with('\n'))
    });
    fs::read_to_string("/run/container.pid")
        .unwrap()
        .trim()
        .parse()
        .unwrap()
}

#[test]
#[ignore = "runs inside a node"]
fn a_veth_connects_another_network_namespace_to_the_bridge() {
    let pid = container();
    links::create_bridge("br0").unwrap().done().unwrap();
    links::add_port("br0", "vec0").unwrap().done().unwrap();
    links::create_veth("veth0", "eth0", Some(pid))
        .unwrap()
        .done()
        .unwrap();
    links::add_port("br0", "veth0").unwrap().done().unwrap();
    for name in ["vec0", "veth0", "br0"] {
        links::set_up(name).unwrap().done().unwrap();
    }
    netns::in_network_namespace_of(pid, || {
        links::set_mac("eth0", CONTAINER_MAC)
            .unwrap()
            .done()
            .unwrap();
        links::add_address("eth0", "10.1.0.20/24".parse().unwrap())
            .unwrap()
            .done()
            .unwrap();
        links::set_up("eth0").unwrap().done().unwrap();
        assert!(links::link("br0").is_err(), "not in this namespace");
    })
    .unwrap();
    assert!(
        links::link("eth0").is_err(),
        "this thread has stayed where it was"
    );
    let error = netns::in_network_namespace_of(u32::MAX, || ()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound);
}

/// The MAC of the container in the neighbour table.
fn neighbour() -> Option<String> {
    let table = fs::read_to_string("/proc/net/arp").unwrap();
    let row = table.lines().find(|line| line.starts_with("10.1.0.20 "))?;
    row.split_whitespace().nth(3).map(str::to_owned)
}

#[test]
#[ignore = "runs inside a node"]
fn the_client_resolves_the_containers_mac_by_arp() {
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    until("the container's MAC is known", || {
        // Refused by the container, or not answered yet.
        let _ = socket.send_to(b"x", (CONTAINER, 9));
        neighbour() == Some(CONTAINER_MAC.to_string())
    });
}

#[test]
#[ignore = "runs inside a node"]
fn gratuitous_arp_is_sent_from_a_bridge_unless_it_is_down() {
    arp::announce("br0", CONTAINER, OTHER_MAC, 3).unwrap();
    links::create_bridge("br9").unwrap().done().unwrap();
    let error = arp::announce("br9", CONTAINER, OTHER_MAC, 1).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotReady, "{error}");
    links::delete_link("br9").unwrap().done().unwrap();
    std::io::stdout().flush().unwrap();
}

#[test]
#[ignore = "runs inside a node"]
fn the_client_learns_the_mac_announced_from_the_bridge() {
    until("the announcement is heard", || {
        neighbour() == Some(OTHER_MAC.to_string())
    });
}

#[test]
#[ignore = "runs inside a node"]
fn gratuitous_arp_is_sent_from_the_containers_namespace() {
    let announce = || arp::announce("eth0", CONTAINER, CONTAINER_MAC, 3);
    netns::in_network_namespace_of(container(), announce)
        .unwrap()
        .unwrap();
}

#[test]
#[ignore = "runs inside a node"]
fn the_client_learns_the_mac_announced_from_the_container() {
    until("the announcement is heard", || {
        neighbour() == Some(CONTAINER_MAC.to_string())
    });
}

// ---- watchdog --------------------------------------------------------------

/// Loads the one that counts in software. The kernel's own is another device.
fn softdog() -> PathBuf {
    // Else it would go on after `disarm`, as this kernel is configured.
    modules::load("softdog", &[("nowayout", "0")])
        .unwrap()
        .done()
        .unwrap();
    let mut all = fs::read_dir("/sys/class/watchdog").unwrap().flatten();
    let soft = |dir: &fs::DirEntry| {
        let identity = fs::read_to_string(dir.path().join("identity"));
        identity.map_or(true, |identity| identity.contains("Software"))
    };
    let found = all.find(soft).unwrap();
    Path::new("/dev").join(found.file_name())
}

#[test]
#[ignore = "runs inside a node"]
fn a_watchdog_opens_exclusively_and_does_not_fire_once_disarmed() {
    use node_ops::watchdog::{self, Watchdog};
    let device = softdog();
    assert!(watchdog::holders().is_empty());
    let mut ours = Watchdog::open(&device).unwrap();
    assert_eq!(ours.identity(), "Software Watchdog");
    assert_ne!(ours.can_be_disarmed(), Some(false));
    let timeout = ours.set_timeout(Duration::from_millis(7900)).unwrap();
    assert_eq!(timeout, Duration::from_secs(7));
    // More than it can: the timeout in force stays.
    let timeout = ours.set_timeout(Duration::from_secs(1 << 20)).unwrap();
    assert_eq!(timeout, Duration::from_secs(7));
    ours.feed().unwrap();
    let error = Watchdog::open(&device).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Busy, "{error}");
    let Holder::Process(process) = &error.holders()[0] else {
        panic!("{error}")
    };
    assert_eq!(process.pid, std::process::id());
    ours.disarm().unwrap();
    Watchdog::open(&device).unwrap().disarm().unwrap();
    // Nobody feeds it now, and it does not fire.
    thread::sleep(Duration::from_secs(9));
}

#[test]
#[ignore = "runs inside a node"]
fn arms_the_watchdog_and_exits_without_disarming_it() {
    let mut dog = node_ops::watchdog::Watchdog::open(&softdog()).unwrap();
    dog.set_timeout(Duration::from_secs(5)).unwrap();
}
