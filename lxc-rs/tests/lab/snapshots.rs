//! Snapshots, clones, names.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use lxc_rs::{
    AttachCommand, CloneOptions, Container, ErrorKind, LxcPath, RestoreOptions, SnapshotOptions,
    State, layout,
};

use crate::common::*;

const MAC: &str = "00:16:3e:11:22:33";

fn with_address(store: &LxcPath, called: &str) -> Container {
    let spec = spec(&name(called))
        .config("lxc.net.1.type", "veth")
        .config("lxc.net.1.hwaddr", MAC)
        .config("lxc.net.1.veth.pair", "vethfixed")
        .config("lxc.uts.name", "keeps-its-name");
    Container::create(store, spec, LONG)
        .unwrap()
        .done()
        .unwrap()
}

fn subvolume(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|meta| meta.ino() == 256)
}

fn uuid(path: &Path) -> String {
    let shown = oracle("btrfs", &["subvolume", "show", path.to_str().unwrap()]);
    let mut lines = shown.lines().map(str::trim);
    lines
        .find(|line| line.starts_with("UUID:"))
        .unwrap()
        .to_owned()
}

fn make_subvolume(path: &Path) {
    oracle("btrfs", &["subvolume", "create", path.to_str().unwrap()]);
}

#[test]
#[ignore = "runs inside a node"]
fn inner_a_stopped_container_is_snapshotted_and_listed_as_by_lxc_snapshot() {
    let store = store("snapshot");
    let path = store.as_path().to_str().unwrap();
    let m1 = with_address(&store, "m1");
    assert_eq!(m1.snapshots().unwrap(), []);
    let plain = SnapshotOptions::new();

    // liblxc reports no error here.
    m1.start(&lxc_rs::StartOptions::new(), LONG)
        .unwrap()
        .done()
        .unwrap();
    let error = m1.snapshot(&plain, LONG).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::AlreadyRunning, "{error}");
    stop(&m1);

    let comment = b"before the upgrade\nsecond line".to_vec();
    let snap0 = m1.snapshot(&SnapshotOptions::new().comment(comment.clone()), LONG);
    let snap0 = snap0.unwrap().done().unwrap();
    assert_eq!((snap0.name.as_str(), snap0.number()), ("snap0", Some(0)));
    assert_eq!(snap0.comment.as_deref(), Some(&comment[..]));
    assert!(snap0.is_subvolume() && subvolume(&snap0.dir.join("rootfs")));
    assert_eq!(snap0.nested_subvolumes, 0);
    let rootfs = m1.dir().join("rootfs");
    make_subvolume(&rootfs.join("root/inside"));
    let snap1 = m1.snapshot(&plain, LONG).unwrap().done().unwrap();
    assert_eq!(snap1.nested_subvolumes, 1);
    assert!(subvolume(&snap1.dir.join("rootfs/root/inside")));

    let found = m1.snapshots().unwrap();
    assert_eq!(found, layout::snapshots(&m1.dir()).unwrap());
    let names: Vec<_> = found
        .iter()
        .map(|snapshot| snapshot.name.as_str())
        .collect();
    assert_eq!(names, ["snap0", "snap1"]);
    // The same list from lxc-snapshot: name, path, time.
    let listed = oracle("lxc-snapshot", &["-P", path, "-n", "m1", "-L"]);
    let mut listed: Vec<_> = listed.lines().collect();
    listed.sort_unstable();
    let ours: Vec<_> = found
        .iter()
        .map(|snapshot| {
            let place = snapshot.dir.parent().unwrap().display();
            format!(
                "{} ({place}) {}",
                snapshot.name,
                snapshot.taken.as_deref().unwrap()
            )
        })
        .collect();
    assert_eq!(listed, ours);
    let shown = oracle("lxc-snapshot", &["-P", path, "-n", "m1", "-L", "-C"]);
    assert!(shown.contains("before the upgrade\nsecond line"), "{shown}");

    // Numbers are reused, and a missing snapshot is an error.
    m1.destroy_snapshot("snap0", LONG).unwrap().done().unwrap();
    assert!(!snap0.dir.exists());
    let error = m1.destroy_snapshot("snap0", LONG).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::SnapshotMissing, "{error}");
    assert_eq!(
        m1.snapshot(&plain, LONG).unwrap().done().unwrap().name,
        "snap0"
    );

    // A container with snapshots is only deleted together with them.
    let again = Container::open(&store, "m1").unwrap();
    let error = again.destroy(LONG).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::HasSnapshots, "{error}");
    let dir = m1.dir();
    m1.destroy_with_snapshots(LONG).unwrap().done().unwrap();
    assert!(!dir.exists());
    // liblxc refuses that if there never was one.
    let m2 = create(&store, "m2");
    let dir = m2.dir();
    m2.destroy_with_snapshots(LONG).unwrap().done().unwrap();
    assert!(!dir.exists());

    // A subvolume without its driver: the snapshot would be a copy.
    let m3 = create(&store, "m3");
    let text = fs::read_to_string(m3.config_file()).unwrap();
    fs::write(m3.config_file(), text.replace("btrfs:", "")).unwrap();
    let m3 = Container::open(&store, "m3").unwrap();
    let allowed = SnapshotOptions::new().allow_copy();
    for options in [&plain, &allowed] {
        let error = m3.snapshot(options, LONG).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::WrongDriver, "{error}");
    }
    assert!(!m3.dir().join("snaps").exists());
}

#[test]
#[ignore = "runs inside a node"]
fn inner_restore_brings_back_the_snapshots_files_and_configuration() {
    let store = store("restore");
    let m1 = with_address(&store, "m1");
    let rootfs = m1.dir().join("rootfs");
    let file = rootfs.join("etc/version");
    fs::write(&file, "old").unwrap();
    let snapshot = m1
        .snapshot(&SnapshotOptions::new(), LONG)
        .unwrap()
        .done()
        .unwrap();
    let config = fs::read_to_string(m1.config_file()).unwrap();
    fs::write(&file, "new").unwrap();
    fs::write(rootfs.join("etc/added"), "x").unwrap();
    let mut changed = Container::open(&store, "m1").unwrap();
    changed
        .set_config_item("lxc.environment", "LATER=1")
        .unwrap();
    changed.save_config().unwrap();
    let plain = RestoreOptions::new();

    let error = m1.restore_snapshot("snap7", &plain, LONG).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::SnapshotMissing, "{error}");
    start(&changed);
    let error = m1.restore_snapshot("snap0", &plain, LONG).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::AlreadyRunning, "{error}");
    assert_eq!(fs::read_to_string(&file).unwrap(), "new");
    stop(&changed);
    // Data that no snapshot contains is not lost by accident.
    make_subvolume(&rootfs.join("root/inside"));
    fs::write(rootfs.join("root/inside/data"), "precious").unwrap();
    let error = m1.restore_snapshot("snap0", &plain, LONG).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NestedSubvolumes, "{error}");
    assert!(rootfs.join("root/inside/data").exists());

    // Left by an interrupted restore.
    make_subvolume(&m1.dir().join(".rootfs.restore"));
    let lose = RestoreOptions::new().lose_nested_subvolumes();
    m1.restore_snapshot("snap0", &lose, LONG)
        .unwrap()
        .done()
        .unwrap();
    assert!(subvolume(&rootfs) && !m1.dir().join(".rootfs.restore").exists());
    assert_eq!(fs::read_to_string(&file).unwrap(), "old");
    assert!(!rootfs.join("etc/added").exists());
    assert_ne!(uuid(&rootfs), uuid(&snapshot.dir.join("rootfs")));
    // Address, host name and everything else are as they were.
    let now = Container::open(&store, "m1").unwrap();
    assert_eq!(now.config_item("lxc.net.1.hwaddr").unwrap().unwrap(), MAC);
    assert_eq!(
        now.config_item("lxc.uts.name").unwrap().unwrap(),
        "keeps-its-name"
    );
    assert_eq!(now.config_item("lxc.environment").unwrap(), None);
    let items = |text: &str| {
        let mut lines: Vec<_> = text
            .lines()
            .filter(|line| line.contains('='))
            .map(str::to_owned)
            .collect();
        lines.sort();
        lines
    };
    assert_eq!(
        items(&fs::read_to_string(now.config_file()).unwrap()),
        items(&config)
    );
    let entries: Vec<_> = fs::read_dir(now.dir())
        .unwrap()
        .map(|entry| entry.unwrap().file_name())
        .collect();
    assert_eq!(entries.len(), 3, "{entries:?}");
    start(&now);
    assert_eq!(sh(&now, "hostname"), "keeps-its-name");
    stop(&now);
    // The snapshot still exists, and a second restore gives the same.
    now.restore_snapshot("snap0", &plain, LONG)
        .unwrap()
        .done()
        .unwrap();
    assert_eq!(fs::read_to_string(&file).unwrap(), "old");

    // As a new container, with a name and an address of its own.
    let options = CloneOptions::new();
    let m2 = now
        .restore_snapshot_as("snap0", name("m2"), &options, LONG)
        .unwrap()
        .done()
        .unwrap();
    assert!(subvolume(&m2.dir().join("rootfs")));
    assert_eq!(m2.config_item("lxc.uts.name").unwrap().unwrap(), "m2");
    assert_ne!(m2.config_item("lxc.net.1.hwaddr").unwrap().unwrap(), MAC);
    assert_eq!(
        fs::read_to_string(m2.dir().join("rootfs/etc/version")).unwrap(),
        "old"
    );
    start(&m2);
    stop(&m2);
    let error = now
        .restore_snapshot_as("snap0", name("m2"), &options, LONG)
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::AlreadyDefined, "{error}");
}

#[test]
#[ignore = "runs inside a node"]
fn inner_a_clone_is_a_subvolume_with_its_own_host_name_and_mac() {
    let store = store("clone");
    let m1 = with_address(&store, "m1");
    let plain = CloneOptions::new();
    let m2 = m1
        .clone_to(name("m2"), &plain, LONG)
        .unwrap()
        .done()
        .unwrap();
    assert!(subvolume(&m2.dir().join("rootfs")));
    assert_eq!(
        m2.rootfs().unwrap().unwrap().driver.as_deref(),
        Some("btrfs")
    );
    assert_eq!(m2.config_item("lxc.uts.name").unwrap().unwrap(), "m2");
    assert_ne!(m2.config_item("lxc.net.1.hwaddr").unwrap().unwrap(), MAC);
    // The original is as it was.
    assert_eq!(m1.rootfs().unwrap().unwrap().path, m1.dir().join("rootfs"));

    let same = CloneOptions::new()
        .keep_host_name()
        .keep_hardware_addresses();
    let m3 = m1
        .clone_to(name("m3"), &same, LONG)
        .unwrap()
        .done()
        .unwrap();
    assert_eq!(
        m3.config_item("lxc.uts.name").unwrap().unwrap(),
        "keeps-its-name"
    );
    assert_eq!(m3.config_item("lxc.net.1.hwaddr").unwrap().unwrap(), MAC);
    let pair = |of: &Container| of.config_item("lxc.net.1.veth.pair").unwrap();
    assert_eq!((pair(&m2), pair(&m3)), (None, Some("vethfixed".into())));

    // On another path of the same file system liblxc would copy.
    let other = store.as_path().with_file_name("clone-other");
    let _ = fs::remove_dir_all(&other);
    fs::create_dir(&other).unwrap();
    let other = LxcPath::new(other).unwrap();
    let m4 = m1.clone_to(name("m1"), &CloneOptions::new().lxcpath(&other), LONG);
    let m4 = m4.unwrap().done().unwrap();
    assert_eq!(m4.dir(), other.as_path().join("m1"));
    assert!(subvolume(&m4.dir().join("rootfs")));
    let shown = oracle(
        "btrfs",
        &[
            "subvolume",
            "show",
            m4.dir().join("rootfs").to_str().unwrap(),
        ],
    );
    let parent = uuid(&m1.dir().join("rootfs"))
        .replace("UUID:", "")
        .trim()
        .to_owned();
    assert!(shown.contains(&parent), "{shown}");

    start(&m1);
    let error = m1.clone_to(name("m5"), &plain, LONG).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::AlreadyRunning, "{error}");
    assert!(!store.as_path().join("m5").exists());
    let m5 = m1.clone_to(name("m5"), &CloneOptions::new().allow_running(), LONG);
    let m5 = m5.unwrap().done().unwrap();
    assert_eq!(
        (m1.state().unwrap(), m5.state().unwrap()),
        (State::Running, State::Stopped)
    );
    start(&m5);
    stop(&m5);
    stop(&m1);
    let error = m1.clone_to(name("m2"), &plain, LONG).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::AlreadyDefined, "{error}");

    // Refused if the path is no longer that of a subvolume.
    let text = fs::read_to_string(m3.config_file()).unwrap();
    fs::write(m3.config_file(), text.replace("btrfs:", "")).unwrap();
    let m3 = Container::open(&store, "m3").unwrap();
    let error = m3.clone_to(name("m6"), &plain, LONG).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::WrongDriver, "{error}");
    fs::write(m3.config_file(), text).unwrap();

    // The hook of the original is called, and can refuse.
    let hook = store.as_path().join("hook");
    fs::write(
        &hook,
        format!(
            "#!/bin/sh\necho \"$LXC_SRC_NAME $@\" >{}.said\ntest \"$LXC_NAME\" != no\n",
            hook.display()
        ),
    )
    .unwrap();
    fs::set_permissions(&hook, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let mut m3 = Container::open(&store, "m3").unwrap();
    m3.set_config_item("lxc.hook.clone", &hook).unwrap();
    m3.save_config().unwrap();
    let told = CloneOptions::new().hook_argument("extra");
    m3.clone_to(name("m7"), &told, LONG)
        .unwrap()
        .done()
        .unwrap();
    let said = fs::read_to_string(hook.with_extension("said")).unwrap();
    assert!(said.starts_with("m3 ") && said.contains("extra"), "{said}");
    let error = m3.clone_to(name("no"), &told, LONG).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Refused, "{error}");
    assert_eq!(
        error.to_string().contains("is left behind"),
        store.as_path().join("no").exists(),
        "{error}"
    );
    // liblxc cannot copy a hook that is named twice, or has arguments.
    let script = m1.dir().join("hook.sh");
    fs::write(&script, "#!/bin/sh\n").unwrap();
    let twice = format!(
        "lxc.hook.mount = {0}\nlxc.hook.pre-start = {0}\n",
        script.display()
    );
    let given = format!("lxc.hook.mount = {} argument\n", script.display());
    let text = fs::read_to_string(m1.config_file()).unwrap();
    fs::write(m1.config_file(), format!("{text}{twice}{given}")).unwrap();
    let m1 = Container::open(&store, "m1").unwrap();
    let m8 = m1
        .clone_to(name("m8"), &plain, LONG)
        .unwrap()
        .done()
        .unwrap();
    let own = m8.dir().join("hook.sh").display().to_string();
    assert!(Path::new(&own).is_file());
    assert_eq!(
        m8.config_list("lxc.hook.mount").unwrap(),
        [&*own, &format!("{own} argument")]
    );
    fs::write(m1.config_file(), text).unwrap();
}

#[test]
#[ignore = "runs inside a node"]
fn inner_rename_keeps_the_subvolume_and_moves_the_snapshots() {
    let store = store("rename");
    let m1 = create(&store, "m1");
    m1.snapshot(&SnapshotOptions::new(), LONG)
        .unwrap()
        .done()
        .unwrap();
    let before = uuid(&m1.dir().join("rootfs"));
    create(&store, "taken");
    start(&m1);
    let again = Container::open(&store, "m1").unwrap();
    let error = again.rename(name("web"), LONG).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::AlreadyRunning, "{error}");
    stop(&m1);
    let again = Container::open(&store, "m1").unwrap();
    let error = again.rename(name("taken"), LONG).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::AlreadyDefined, "{error}");

    let web = m1.rename(name("web"), LONG).unwrap().done().unwrap();
    assert_eq!(web.name().as_str(), "web");
    assert!(!store.as_path().join("m1").exists());
    // Exactly the same subvolume, and the snapshot was moved with it.
    assert_eq!(uuid(&web.dir().join("rootfs")), before);
    assert_eq!(web.config_item("lxc.uts.name").unwrap().unwrap(), "web");
    let snapshot = web.snapshots().unwrap().remove(0);
    assert!(snapshot.is_subvolume(), "{snapshot:?}");
    start(&web);
    let output = web
        .attach_run(&AttachCommand::new("hostname"), LONG)
        .unwrap()
        .done()
        .unwrap();
    assert_eq!(output.stdout, b"web\n");
    stop(&web);
    web.restore_snapshot("snap0", &RestoreOptions::new(), LONG)
        .unwrap()
        .done()
        .unwrap();
    let web = Container::open(&store, "web").unwrap();
    assert_eq!(web.config_item("lxc.uts.name").unwrap().unwrap(), "web");
    start(&web);
    stop(&web);
    web.destroy_with_snapshots(LONG).unwrap().done().unwrap();
}

/// A container of driver `dir`, with files that are difficult to copy.
fn of_driver_dir(store: &LxcPath, called: &str) -> Container {
    let dir = store.as_path().join(called);
    let rootfs = dir.join("rootfs");
    fs::create_dir_all(&rootfs).unwrap();
    minimal(&rootfs).unwrap();
    fs::write(rootfs.join("root/file"), "first").unwrap();
    fs::hard_link(rootfs.join("root/file"), rootfs.join("root/link")).unwrap();
    fs::set_permissions(rootfs.join("root/file"), fs::Permissions::from_mode(0o4755)).unwrap();
    let file = rootfs.join("root/file").display().to_string();
    oracle("setfattr", &["-n", "trusted.x", "-v", "y", &file]);
    let text = format!(
        "lxc.uts.name = {called}\nlxc.rootfs.path = dir:{}\nlxc.mount.auto = proc:mixed sys:ro\n\
        lxc.signal.halt = SIGUSR1\nlxc.net.0.type = empty\n",
        rootfs.display()
    );
    fs::write(dir.join("config"), text).unwrap();
    Container::open(store, called).unwrap()
}

#[test]
#[ignore = "runs inside a node"]
fn inner_restore_with_the_dir_driver_needs_allow_copy() {
    let store = store("drivers");
    let d1 = of_driver_dir(&store, "d1");
    let file = d1.dir().join("rootfs/root/file");
    let copies = SnapshotOptions::new().allow_copy();
    done(d1.snapshot(&copies, LONG));
    fs::write(&file, "second").unwrap();
    fs::remove_file(file.with_file_name("link")).unwrap();
    fs::write(d1.dir().join("rootfs/root/more"), "").unwrap();

    // In place, with driver dir: only with an explicit option.
    let error = d1
        .restore_snapshot("snap0", &RestoreOptions::new(), LONG)
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::WrongDriver, "{error}");
    assert_eq!(fs::read_to_string(&file).unwrap(), "second");
    let copied = RestoreOptions::new().allow_copy();
    start(&d1);
    let error = d1.restore_snapshot("snap0", &copied, LONG).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::AlreadyRunning, "{error}");
    stop(&d1);
    // Left by an interrupted restore.
    fs::create_dir(d1.dir().join(".rootfs.restore")).unwrap();
    fs::write(d1.dir().join(".rootfs.restore/half"), "").unwrap();
    done(d1.restore_snapshot("snap0", &copied, LONG));
    assert_eq!(fs::read_to_string(&file).unwrap(), "first");
    let meta = fs::metadata(&file).unwrap();
    assert_eq!((meta.nlink(), meta.mode() & 0o7777), (2, 0o4755));
    let shown = oracle("getfattr", &["-n", "trusted.x", file.to_str().unwrap()]);
    assert!(shown.contains("trusted.x=\"y\""), "{shown}");
    assert!(!d1.dir().join("rootfs/root/more").exists());
    assert!(!d1.dir().join("rootfs/half").exists());
    assert!(!d1.dir().join(".rootfs.restore").exists());
    let d1 = Container::open(&store, "d1").unwrap();
    assert_eq!(d1.rootfs().unwrap().unwrap().path, d1.dir().join("rootfs"));
    start(&d1);
    assert_eq!(sh(&d1, "cat /root/file"), "first");
    stop(&d1);

    // A clone as a snapshot by another driver.
    let over = CloneOptions::new().snapshot_by("overlay");
    let o1 = done(d1.clone_to(name("o1"), &over, LONG));
    let rootfs = o1.rootfs().unwrap().unwrap();
    assert_eq!(rootfs.driver.as_deref(), Some("overlay"));
    let run = |script: &str| {
        start(&o1);
        let said = sh(&o1, script);
        stop(&o1);
        said
    };
    assert_eq!(
        run("cat /root/file; echo changed > /root/file; busybox rm /root/link"),
        "first"
    );
    assert_eq!(
        fs::read_to_string(&file).unwrap(),
        "first",
        "the original is as it was"
    );
    done(d1.destroy_all_snapshots(LONG));
    let error = d1.destroy(LONG).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::HasSnapshots, "{error}");
    assert!(error.to_string().contains("snapshots of it: o1"), "{error}");
    done(o1.snapshot(&copies, LONG));
    assert_eq!(
        run("echo later > /root/file; echo new > /root/link; cat /root/file"),
        "later"
    );
    done(o1.restore_snapshot("snap0", &copied, LONG));
    assert_eq!(
        run("cat /root/file; test -e /root/link || echo none"),
        "changed\nnone"
    );
    assert_eq!(o1.rootfs().unwrap().unwrap(), rootfs);

    // A root file system that an included file names follows a new name.
    let b0 = create(&store, "b0");
    let text = fs::read_to_string(b0.config_file()).unwrap();
    fs::write(b0.dir().join("own.conf"), &text).unwrap();
    let own = b0.dir().join("own.conf");
    fs::write(
        b0.config_file(),
        format!("lxc.include = {}\n", own.display()),
    )
    .unwrap();
    let b0 = Container::open(&store, "b0").unwrap();
    let b2 = done(b0.rename(name("b2"), LONG));
    assert_eq!(b2.rootfs().unwrap().unwrap().path, b2.dir().join("rootfs"));
    start(&b2);
    stop(&b2);
    done(b2.destroy(LONG));

    // Every snapshot, and the container stays; none are fine.
    done(o1.snapshot(&copies, LONG));
    assert_eq!(o1.snapshots().unwrap().len(), 2);
    done(o1.destroy_all_snapshots(LONG));
    done(o1.destroy_all_snapshots(LONG));
    assert_eq!(o1.snapshots().unwrap(), []);
    assert_eq!(run("cat /root/file"), "changed");

    // With different drivers nothing is restored in place.
    let b1 = create(&store, "b1");
    done(b1.snapshot(&SnapshotOptions::new(), LONG));
    let config = b1.dir().join("snaps/snap0/config");
    let text = fs::read_to_string(&config)
        .unwrap()
        .replace("btrfs:", "dir:");
    fs::write(config, text).unwrap();
    let error = b1.restore_snapshot("snap0", &copied, LONG).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::WrongDriver, "{error}");
    done(b1.destroy_with_snapshots(LONG));
    done(o1.destroy(LONG));
    done(
        Container::open(&store, "d1")
            .unwrap()
            .destroy_with_snapshots(LONG),
    );
}

#[test]
#[ignore = "runs inside a node"]
fn inner_rootfs_options_are_refused_another_config_file_loads_and_lxc_init_runs_a_command() {
    let store = store("others");
    let mut m1 = create(&store, "m1");
    // Options without an effect are refused.
    let error = m1.set_config_item("lxc.rootfs.options", "ro").unwrap_err();
    assert_eq!(error.kind(), ErrorKind::WrongDriver, "{error}");
    let options = lxc_rs::StartOptions::new().config("lxc.rootfs.options", "ro");
    let error = m1.start(&options, LONG).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::WrongDriver, "{error}");
    m1.set_config_item("lxc.rootfs.options", "").unwrap();
    let with_options = spec(&name("m2")).config("lxc.rootfs.options", "ro");
    let error = Container::create(&store, with_options, LONG).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::WrongDriver, "{error}");
    assert!(!store.as_path().join("m2").exists());
    // The warning is right: the root file system is writable.
    let text = fs::read_to_string(m1.config_file()).unwrap();
    fs::write(m1.config_file(), format!("{text}lxc.rootfs.options = ro\n")).unwrap();
    let ignored = Container::open(&store, "m1").unwrap();
    assert!(ignored.rootfs().unwrap().unwrap().ignores_options());
    let options = lxc_rs::StartOptions::new();
    let error = ignored.start(&options, LONG).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::WrongDriver, "{error}");
    done(ignored.start(&options.ignored_rootfs_options(), LONG));
    assert_eq!(
        sh(&ignored, "echo x > /root/written; cat /root/written"),
        "x"
    );
    stop(&ignored);
    fs::write(m1.config_file(), &text).unwrap();

    // From another file, for this handle; and to another one.
    let more = store.as_path().join("more.conf");
    fs::write(&more, "lxc.environment = FROM=file\nlxc.uts.name = other\n").unwrap();
    m1.load_config(&more).unwrap();
    assert_eq!(m1.config_item("lxc.uts.name").unwrap().unwrap(), "other");
    assert_eq!(fs::read_to_string(m1.config_file()).unwrap(), text);
    start(&m1);
    assert_eq!(
        sh(
            &m1,
            "hostname; busybox tr '\\0' '\\n' < /proc/1/environ | busybox grep FROM"
        ),
        "other\nFROM=file"
    );
    stop(&m1);
    let copy = store.as_path().join("copy.conf");
    m1.save_config_to(&copy).unwrap();
    let saved = lxc_rs::ConfigFile::read(&copy).unwrap();
    assert_eq!(saved.get("lxc.uts.name").unwrap(), "other");
    assert_eq!(saved.check(&store), []);
    fs::write(&more, "lxc.tty = 4\n").unwrap();
    let error = m1.load_config(&more).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConfigRejected, "{error}");
    assert!(error.to_string().contains("lxc.tty"), "{error}");
    let error = m1.load_config(store.as_path().join("none")).unwrap_err();
    assert_eq!(error.raw_os_error(), Some(nix::libc::ENOENT));

    // With liblxc's init: the command is not process 1, and the container ends
    // with it.
    let m1 = Container::open(&store, "m1").unwrap();
    let command = ["/bin/sh", "-c", "echo $$ > /root/pid; exit 7"];
    let options = lxc_rs::StartOptions::new()
        .command(command)
        .under_lxc_init();
    let status = m1
        .start_foreground(&options, LONG)
        .unwrap()
        .wait(LONG)
        .unwrap()
        .unwrap();
    assert_eq!(status.code(), Some(7));
    assert!(m1.wait_gone(LONG).unwrap());
    let pid = fs::read_to_string(m1.dir().join("rootfs/root/pid")).unwrap();
    assert_ne!(pid.trim(), "1");
    let waits = lxc_rs::StartOptions::new()
        .config("lxc.execute.cmd", "/bin/sleep 1000")
        .under_lxc_init();
    done(m1.start(&waits, LONG));
    assert_eq!(m1.state().unwrap(), State::Running);
    stop(&m1);
    done(m1.destroy(LONG));
}
