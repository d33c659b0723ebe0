#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]
//! `backup` on two nodes: snapshots of a running container are sent to a directory, to files and to the other node,
//! pruned, and restored there; and a restore test.

#[path = "common/schema.rs"]
mod schema;

use std::time::Duration;

use serde_json::Value;
use uml_lab::{Command, Lab, Node};

const BACKUP: &str = env!("CARGO_BIN_EXE_backup");
const DEADLINE: Duration = Duration::from_secs(240);

const CONFIG: &str = "\
lxc.rootfs.path = btrfs:/srv/store/containers/app/rootfs
lxc.uts.name = app
lxc.mount.auto = proc:mixed sys:ro
lxc.signal.halt = SIGUSR1
lxc.net.0.type = empty
";
const INITTAB: &str = "::respawn:/bin/busybox sleep 1000\n";

// Fault 50: `kill -9` of `backup` while containers are frozen, in a restore, in a restore test | killed at that moment |
//   a second process thaws them; if that was killed too, the next run does. An incomplete container is never mistaken for
//   a complete one; the next run stops and deletes it, and reports that
#[test]
fn on_two_nodes() {
    let lab = Lab::builder()
        .name("backup")
        .packages([
            "btrfs-progs",
            "busybox-static",
            "lxc",
            "openssh-client",
            "openssh-server",
        ])
        .node("node1", |n| n.disk("256M").disk("256M"))
        .node("node2", |n| n.disk("256M"))
        .wire("net", |w| {
            w.port("node1", "10.0.7.1/24").port("node2", "10.0.7.2/24")
        })
        .start_for_test();
    let Some(lab) = lab else { return };
    let (one, two) = (lab.node("node1"), lab.node("node2"));
    one.run_test("mount_node").unwrap();
    two.run_test("mount_node").unwrap();
    let containers = "/srv/store/containers";
    for (path, text) in [
        ("app/config", CONFIG),
        ("app/rootfs/etc/inittab", INITTAB),
        ("app/rootfs/data", "one"),
    ] {
        one.write_file(format!("{containers}/{path}"), text, 0o644)
            .unwrap();
    }
    one.run_ok(["lxc-start", "-P", containers, "-n", "app"])
        .unwrap();

    // The container is frozen for the snapshot, and then continues.
    let snapshot = || {
        let args = [
            "snapshot",
            "--lxcpath",
            containers,
            "--into",
            "/srv/store/snapshots",
        ];
        backup(&one, &args)
    };
    let first = snapshot();
    assert_eq!(
        (&first["frozen"], &first["containers"][0]),
        (&1.into(), &"app".into()),
        "{first}"
    );
    let state = one
        .run_ok(["lxc-info", "-P", containers, "-n", "app", "-sH"])
        .unwrap();
    assert_eq!(state.stdout_text().trim(), "RUNNING");
    // A name for each second.
    std::thread::sleep(Duration::from_millis(1100));
    one.write_file(format!("{containers}/app/rootfs/data"), "two", 0o644)
        .unwrap();
    let second = snapshot();
    let names = [text(&first["snapshot"]), text(&second["snapshot"])];

    private_files(&one, &names);

    // To three kinds of targets: first everything, then the difference, then nothing.
    let server = serve_ssh(&one, &two);
    let via = format!("ssh -F /run/ssh/config node2 {BACKUP}");
    let from = "/srv/store/snapshots";
    let targets: [&[&str]; 3] = [
        &["--to", "/srv/second/backup"],
        &["--to", "/srv/files", "--files"],
        &["--to", OTHER, "--via", &via],
    ];
    for target in targets {
        let send = |what: &str| {
            let args = [&["send", "--from", from][..], target].concat();
            let sent = backup(&one, &args);
            eprintln!("{what}: {sent}");
            sent
        };
        let sent = send("first");
        assert_eq!(sent.as_array().unwrap().len(), 2, "{sent}");
        assert_eq!(sent[0]["parent"], Value::Null);
        assert_eq!(text(&sent[1]["parent"]), names[0]);
        assert!(sent[1]["bytes"].as_u64().unwrap() < sent[0]["bytes"].as_u64().unwrap() / 10);
        assert_eq!(send("again"), Value::Array(Vec::new()));
    }
    for (node, dir) in [
        (&one, "/srv/second/backup"),
        (&one, "/srv/files"),
        (&two, OTHER),
    ] {
        let listed = backup(node, &["list", dir]);
        let found: Vec<_> = listed["app"]
            .as_array()
            .unwrap()
            .iter()
            .map(|e| text(&e["name"]))
            .collect();
        assert_eq!(found, names, "{dir}");
    }
    let data = format!("{OTHER}/app/{}/data", names[0]);
    assert_eq!(two.read_file(data).unwrap(), b"one");
    // Pruned according to what the other machine has.
    let prune = ["prune", from, "--policy", "min no", "--dry-run"];
    let remote = ["--to", OTHER, "--via", &via];
    let report = backup(&one, &[&prune[..], &remote].concat());
    assert_eq!(report[1]["reasons"][0]["pinned"], "last-common", "{report}");
    // The other machine is down, and the error says so.
    server.kill(15).unwrap();
    let send = ["send", "--from", from];
    let (status, output) = run(&one, &[&send[..], &remote].concat());
    assert_eq!(status, Some(1), "{output}");
    assert!(text(&output["error"]).contains("node2"), "{output}");

    // Files are verified; a damaged one is found.
    assert_eq!(
        backup(&one, &["verify", "/srv/files"])
            .as_array()
            .unwrap()
            .len(),
        2
    );
    let stream = format!("/srv/files/app/{}.stream", names[1]);
    let mut bytes = one.read_file(&stream).unwrap();
    let at = bytes.len() / 2;
    bytes[at] ^= 1;
    one.write_file("/srv/rotten.stream", bytes, 0o644).unwrap();
    let (status, output) = run(&one, &["verify", "/srv/rotten.stream"]);
    assert_eq!(
        (status, &output[0]["ok"]),
        (Some(1), &false.into()),
        "{output}"
    );

    // Restores: from a Btrfs, on the other node, and from files, which takes the whole chain.
    let restore_test = |node: &Node, from: &str, command: &str| {
        let lxcpath = "/srv/store/containers";
        let args = [
            "restore-test",
            "app",
            "--from",
            from,
            "--lxcpath",
            lxcpath,
            "--run",
            command,
            "--deadline",
            "200s",
        ];
        run(node, &args)
    };
    let right = r#"test "$(cat /data)" = two"#;
    for (node, from) in [
        (&two, OTHER),
        (&one, "/srv/files"),
        (&one, "/srv/second/backup"),
    ] {
        let (status, output) = restore_test(node, from, right);
        assert_eq!(status, Some(0), "{from}: {output}");
        eprintln!("{from}: {output}");
    }
    let (status, output) = restore_test(&two, OTHER, "false");
    assert_eq!(status, Some(1));
    assert!(
        text(&output["error"]).contains("in the restored container"),
        "{output}"
    );
    let left = two
        .run_ok(["/bin/busybox", "ls", "/srv/store/containers"])
        .unwrap();
    assert_eq!(left.stdout_text().trim(), "", "thrown away");
    let args = [
        "restore",
        "app",
        "--from",
        OTHER,
        "--snapshot",
        &names[0],
        "--lxcpath",
        containers,
        "--name",
        "again",
    ];
    backup(&two, &args);
    assert_eq!(
        two.read_file("/srv/store/containers/again/rootfs/data")
            .unwrap(),
        b"one"
    );
    two.run_ok(["lxc-start", "-P", containers, "-n", "again"])
        .unwrap();
    two.run_ok(["lxc-stop", "-k", "-P", containers, "-n", "again"])
        .unwrap();

    // Pruning: the newest one stays, and with an empty policy also the last common one; a stream file stays as long as
    // another one is based on it.
    let reasons = |report: &Value| -> Vec<(bool, String)> {
        let rows = report.as_array().unwrap().iter();
        rows.map(|row| (row["keep"].as_bool().unwrap(), row["reasons"].to_string()))
            .collect()
    };
    let report = backup(
        &one,
        &[
            "prune",
            from,
            "--policy",
            "min no",
            "--dry-run",
            "--to",
            "/srv/second/backup",
        ],
    );
    assert_eq!(
        reasons(&report),
        [
            (false, r#"["not-asked-for"]"#.to_owned()),
            (true, r#"[{"pinned":"last-common"}]"#.to_owned()),
        ]
    );
    let report = backup(&one, &["prune", "/srv/files", "--policy", "min latest"]);
    assert_eq!(
        reasons(&report)[0],
        (true, r#"["needed-by-a-kept-one"]"#.to_owned())
    );
    backup(&one, &["prune", from, "--policy", "min latest"]);
    let listed = backup(&one, &["list", from]);
    assert_eq!(listed["app"].as_array().unwrap().len(), 1, "{listed}");

    // Problems are reported.
    for (args, words) in [
        (
            &[
                "restore",
                "none",
                "--from",
                from,
                "--lxcpath",
                containers,
                "--name",
                "x",
            ][..],
            "no snapshots of none in /srv/store/snapshots; it has directories of: app",
        ),
        (
            &[
                "restore",
                "app",
                "--from",
                from,
                "--lxcpath",
                containers,
                "--name",
                "app",
            ],
            "File exists",
        ),
        (
            &["snapshot", "none", "--lxcpath", containers, "--into", from],
            "has no container of this name; those there: app",
        ),
        (
            &["snapshot", "--lxcpath", "/nope", "--into", from],
            "/nope: no such directory",
        ),
        (
            &["snapshot", "--lxcpath", "/srv/files", "--into", from],
            "nothing to take a snapshot of",
        ),
        (
            &[
                "send",
                "none",
                "--from",
                from,
                "--to",
                "/srv/files",
                "--files",
            ],
            "no snapshots of none in",
        ),
        (
            &[
                "send",
                "--from",
                "/srv/files",
                "--to",
                "/srv/third",
                "--files",
            ],
            "only stream files",
        ),
        (
            &[
                "send",
                "--from",
                from,
                "--to",
                "/x",
                "--via",
                "/no/such/program",
            ],
            "--via /no/such/program: it cannot be run",
        ),
        (
            &["send", "--from", from, "--to", "/x", "--via", "false"],
            "--via false list: exit status: 1: it gave no reason",
        ),
        (
            &["send", "--from", from, "--to", "/x", "--via", "echo"],
            "its output is not that of `backup`",
        ),
        (
            &["prune", from, "--policy", "min no", "--to", "/srv/typo"],
            "/srv/typo: no such target",
        ),
        (
            &["prune", from, "none", "--policy", "min no"],
            "no snapshots of none in",
        ),
        (&["list", from, "none"], "no snapshots of none in"),
        (
            &["list", "/srv/store/snapshots/app"],
            "name its parent directory",
        ),
        (
            &[
                "restore-test",
                "app",
                "--from",
                "/nope",
                "--lxcpath",
                containers,
            ],
            "/nope: no such directory",
        ),
        (
            &[
                "snapshot",
                "app",
                "--lxcpath",
                containers,
                "--into",
                "/tmp/x",
            ],
            "/tmp/x: not on a Btrfs file system; --into",
        ),
        (
            &["send", "--from", from, "--to", "/tmp/x/y"],
            "/tmp/x/y: not on a Btrfs file system; name a directory on Btrfs, or write stream files there with --files",
        ),
        (
            &[
                "restore",
                "app",
                "--from",
                from,
                "--lxcpath",
                "/tmp",
                "--name",
                "copy",
            ],
            "/tmp: not on a Btrfs file system; a container is restored as a subvolume",
        ),
        (&["verify", "/none"], "/none"),
    ] {
        let (status, output) = run(&one, args);
        assert_eq!(status, Some(1), "{args:?}: {output}");
        assert!(text(&output["error"]).contains(words), "{args:?}: {output}");
    }
    // Nothing was created there.
    one.run_ok(["/bin/busybox", "test", "!", "-e", "/tmp/x"])
        .unwrap();
    let (status, _) = run(&one, &["prune", from, "--policy", "sometimes"]);
    assert_eq!(status, Some(2));
    killed_runs(&one);
    one.run_ok(["lxc-stop", "-k", "-P", containers, "-n", "app"])
        .unwrap();
}

/// Files with other people's data are private, whatever the umask, and are not written through links that another user
/// created.
fn private_files(one: &Node, names: &[String; 2]) {
    let snapshots = "/srv/store/snapshots";
    assert_eq!(
        sh(
            one,
            &format!("stat -c %a {snapshots} {snapshots}/app {snapshots}/app/*.config")
        ),
        "700\n700\n600\n600\n"
    );
    let name = &names[1];
    sh(
        one,
        &format!(
            "echo precious >/srv/victim; mkdir -p /srv/planted/app; cd /srv/planted/app
             for at in {name}.config .{name}.config.new .{name}.stream.new; do ln -s /srv/victim $at; done
             umask 0
             for to in planted private; do {BACKUP} send --from {snapshots} --files --to /srv/$to; done"
        ),
    );
    let modes = "cd /srv/private; stat -c %a . app app/*; cd /srv/planted/app; stat -c %a *";
    assert_eq!(
        sh(one, modes),
        // The directory, the container's directory, and for each of two snapshots its configuration and stream.
        "700\n700\n600\n600\n600\n600\n600\n600\n600\n600\n"
    );
    assert_eq!(
        sh(one, "cat /srv/victim; find /srv/planted -type l"),
        "precious\n"
    );
    // A directory that is a link to another place is refused.
    sh(
        one,
        "mkdir -p /srv/elsewhere /srv/linked; ln -s /srv/elsewhere /srv/linked/app",
    );
    let args = [
        "send",
        "--from",
        snapshots,
        "--files",
        "--to",
        "/srv/linked",
    ];
    let (status, output) = run(one, &args);
    assert_eq!(status, Some(1), "{output}");
    assert!(text(&output["error"]).contains("symbolic link"), "{output}");
    assert_eq!(sh(one, "ls -A /srv/elsewhere"), "");
    // For people: sentences.
    let said = sh(
        one,
        &format!(
            "{BACKUP} list /srv/private; {BACKUP} send --from {snapshots} --files --to /srv/private"
        ),
    );
    assert!(
        said.starts_with(&format!("app: {} stream file, complete, ", names[0])),
        "{said}"
    );
    assert!(
        said.ends_with("app: nothing to send, /srv/private has 2 snapshots already\n"),
        "{said}"
    );
}

/// A killed run leaves nothing frozen for long, and nothing that looks like a container.
fn killed_runs(one: &Node) {
    let containers = "/srv/store/containers";
    let state = || {
        let asked = one.run_ok(["lxc-info", "-P", containers, "-n", "app", "-sH"]);
        asked.unwrap().stdout_text().trim().to_owned()
    };
    let snapshot = || {
        let script = format!(
            "{BACKUP} snapshot app --lxcpath {containers} --into /srv/store/snapshots 2>&1"
        );
        sh(one, &script)
    };
    // A run that is asked to stop thaws first.
    one.run_test("stopped_while_frozen").unwrap();
    assert_eq!(state(), "RUNNING");
    // A run that was killed before it froze anything, and whose other container no longer exists.
    sh(
        one,
        r#"echo '[{"lxcpath":"/srv/store/containers","container":"app"},{"lxcpath":"/srv/store/containers","container":"gone"},{"lxcpath":"/srv/gone","container":"x"}]' >/run/ha-failover/backup-frozen"#,
    );
    std::thread::sleep(Duration::from_millis(1100));
    let said = snapshot();
    assert!(!said.contains("left frozen"), "{said}");
    std::thread::sleep(Duration::from_millis(1100));
    one.run_test("killed_and_thawed").unwrap();
    assert_eq!(state(), "RUNNING");
    one.run_test("killed_while_frozen").unwrap();
    assert_eq!(state(), "FROZEN");
    let said = snapshot();
    assert!(
        said.contains("was left frozen by a `backup snapshot` that was killed; it runs again"),
        "{said}"
    );
    assert!(said.contains(", frozen for "), "{said}");
    assert_eq!(state(), "RUNNING");

    // A container that another program has frozen is not thawed.
    one.run_ok(["lxc-freeze", "-P", containers, "-n", "app"])
        .unwrap();
    std::thread::sleep(Duration::from_millis(1100));
    let said = snapshot();
    assert!(said.contains(", frozen before, and still frozen"), "{said}");
    assert_eq!(state(), "FROZEN");
    one.run_ok(["lxc-unfreeze", "-P", containers, "-n", "app"])
        .unwrap();

    // An interrupted restore is not a container, and the next run deletes it.
    one.run_test("killed_while_restoring").unwrap();
    let args = [
        "restore",
        "app",
        "--from",
        "/srv/files",
        "--lxcpath",
        containers,
        "--name",
        "half",
    ];
    backup(one, &args);
    let there = || sh(one, &format!("ls -A {containers}"));
    assert_eq!(there(), "app\nhalf\n");
    assert_eq!(
        sh(
            one,
            &format!("cd {containers}/half; stat -c %a . config rootfs")
        ),
        // The usual mode of liblxc, for root only, and the original one.
        "770\n600\n755\n"
    );

    // A killed restore test leaves a running container; the next run deletes it.
    let run = "/bin/busybox touch /started; /bin/busybox sleep 1000";
    let test = [
        "restore-test",
        "app",
        "--from",
        "/srv/files",
        "--lxcpath",
        containers,
        "--run",
        run,
    ];
    let child = one.spawn([&[BACKUP][..], &test].concat()).unwrap();
    let started =
        format!("ls {containers}/.backup-unfinished.*/*/rootfs/started 2>/dev/null | wc -l");
    assert!((0..600).any(|_| {
        std::thread::sleep(Duration::from_millis(100));
        sh(one, &started) == "1\n"
    }));
    child.kill(9).unwrap();
    // Its monitor listens on a socket.
    let monitor = || {
        sh(
            one,
            "if grep -q restore-test /proc/net/unix; then echo runs; else echo gone; fi",
        )
    };
    assert_eq!(monitor(), "runs\n");
    assert_eq!(
        sh(one, &format!("lxc-ls -P {containers} -1")),
        "app\nhalf\n"
    );
    std::thread::sleep(Duration::from_millis(1100));
    snapshot();
    assert_eq!(
        (monitor(), there()),
        ("gone\n".to_owned(), "app\nhalf\n".to_owned())
    );
}

const STORE: &str = "/srv/store/containers";
const SNAPSHOTS: &str = "/srv/store/snapshots";
const TARGET: &str = "/srv/second/backup";

fn names_of(listed: &Value, container: &str) -> Vec<String> {
    let entries = listed[container].as_array().into_iter().flatten();
    entries.map(|entry| text(&entry["name"])).collect()
}

/// Waits a second, so that the next snapshot has another name.
fn next_second() {
    std::thread::sleep(Duration::from_millis(1100));
}

/// A backup is complete, or names what is missing.
// Fault 51: subvolumes nested in a root file system, hooks and fstab beside it, networks and data by include, in
//   snapshots, all targets and restores | created like that | everything is restored and starts without the original, or
//   the missing parts are reported (status 6); a test restore or a copy under another name does not use the original's
//   network or data
// Fault 52: a snapshot that was made writable, changed and made read-only again, on the target or here | changed without
//   a new UUID | it is detected by its generations, reported, and not used as a base; later snapshots are sent
// Fault 53: one container, snapshot or stream file that cannot be read, or belongs to an interrupted run | created like
//   that | it is reported; the others are saved, sent, pruned and restored
#[test]
fn whole_or_said() {
    let lab = Lab::builder()
        .name("backup-whole")
        .packages(["btrfs-progs", "busybox-static", "lxc"])
        .node("node1", |n| n.disk("512M").disk("512M"))
        .start_for_test();
    let Some(lab) = lab else { return };
    let one = lab.node("node1");
    one.run_test("mount_node").unwrap();
    for (path, text) in [
        ("app/config", CONFIG),
        ("app/rootfs/etc/inittab", INITTAB),
        ("app/rootfs/data", "one"),
    ] {
        one.write_file(format!("{STORE}/{path}"), text, 0o644)
            .unwrap();
    }
    nested_subvolumes(&one);
    files_beside(&one);
    beside_the_original(&one);
    mapped_by_an_include(&one);
    one_bad_container(&one);
    changed_copies(&one);
    what_was_cut_off(&one);
    one_bad_file(&one);
    broken_chain(&one);
}

fn take(node: &Node) -> Value {
    next_second();
    backup(
        node,
        &["snapshot", "app", "--lxcpath", STORE, "--into", SNAPSHOTS],
    )
}

/// Subvolumes in the root file system are included: to all targets, and back.
fn nested_subvolumes(one: &Node) {
    sh(
        one,
        &format!(
            "cd {STORE}/app/rootfs; mkdir -p var/lib
             for at in var/lib/db var/lib/db/inner var/lib/fixed; do btrfs -q subvolume create $at; done
             echo payload >var/lib/db/data; echo deep >var/lib/db/inner/data; echo x >var/lib/fixed/data
             btrfs property set var/lib/fixed ro true"
        ),
    );
    let first = take(one);
    assert_eq!(
        (&first["nested"], &first["not_in_it"]),
        (&3.into(), &serde_json::json!({}))
    );
    let first = text(&first["snapshot"]);
    sh(
        one,
        &format!("echo more >>{STORE}/app/rootfs/var/lib/db/data"),
    );
    let second = text(&take(one)["snapshot"]);
    let expected = "payload\nmore\ndeep\nx\n";
    let looked = |home: &str| {
        sh(
            one,
            &format!(
                "cd {home}/rootfs/var/lib; cat db/data db/inner/data fixed/data
                 touch db/new db/inner/new; touch fixed/new 2>/dev/null && echo fixed is writable
                 btrfs subvolume show fixed | grep -q readonly
                 ls -d {home}/received.* 2>/dev/null || true"
            ),
        )
    };
    for (target, files) in [(TARGET, None), ("/srv/files", Some("--files"))] {
        let args = ["send", "--from", SNAPSHOTS, "--to", target];
        let sent = backup(one, &[&args[..], files.as_slice()].concat());
        let rows: Vec<_> = sent
            .as_array()
            .unwrap()
            .iter()
            .map(|row| text(&row["parent"]))
            .collect();
        // The parts before the root file system, and each as a difference to its own predecessor.
        let parent = |part: &str| format!("{first}{part}");
        assert_eq!(rows[..4], ["", "", "", ""], "{sent}");
        assert_eq!(rows[4..], [".1", ".2", ".3", ""].map(parent), "{sent}");
        let again = backup(one, &[&args[..], files.as_slice()].concat());
        assert_eq!(again, Value::Array(Vec::new()));
        assert_eq!(
            names_of(&backup(one, &["list", target]), "app"),
            [first.clone(), second.clone()]
        );
    }
    for (from, name) in [
        (SNAPSHOTS, "here"),
        (TARGET, "received"),
        ("/srv/files", "streamed"),
    ] {
        let args = [
            "restore",
            "app",
            "--from",
            from,
            "--lxcpath",
            STORE,
            "--name",
            name,
        ];
        let report = backup(one, &args);
        assert_eq!(report["not_in_it"], serde_json::json!([]), "{report}");
        assert_eq!(looked(&format!("{STORE}/{name}")), expected, "{from}");
    }
    // If a part is missing, the snapshot is incomplete, and cannot be restored.
    sh(
        one,
        &format!("btrfs -q subvolume delete {TARGET}/app/{second}.2"),
    );
    let (status, listed) = run(one, &["list", TARGET]);
    assert_eq!(status, Some(1), "{listed}");
    assert!(
        text(&listed["app"][1]["damage"][0]).contains("var/lib/fixed"),
        "{listed}"
    );
    let args = [
        "restore",
        "app",
        "--from",
        TARGET,
        "--lxcpath",
        STORE,
        "--name",
        "x",
    ];
    let (status, output) = run(one, &[&args[..], &["--snapshot", &second]].concat());
    assert_eq!(status, Some(1));
    assert!(
        text(&output["error"]).contains("cannot be restored"),
        "{output}"
    );
    // It is sent again.
    let sent = backup(one, &["send", "--from", SNAPSHOTS, "--to", TARGET]);
    assert_eq!(text(&sent[0]["snapshot"]), format!("{second}.2"), "{sent}");
    // A snapshot is deleted with its parts.
    let policy = ["--policy", "min latest"];
    backup(one, &[&["prune", TARGET][..], &policy].concat());
    assert_eq!(
        sh(one, &format!("ls {TARGET}/app")),
        format!("{second}\n{second}.1\n{second}.2\n{second}.3\n{second}.config\n")
    );
    // A stream file stays if a kept part is based on it.
    backup(one, &[&["prune", "/srv/files"][..], &policy].concat());
    assert_eq!(
        names_of(&backup(one, &["list", "/srv/files"]), "app").len(),
        2
    );
    for name in ["here", "received", "streamed"] {
        backup_destroy(one, name);
    }
}

/// Deletes a container with its contents.
fn backup_destroy(one: &Node, name: &str) {
    sh(
        one,
        &format!(
            "cd {STORE}/{name}; for at in var/lib/fixed var/lib/db/inner var/lib/db .; do
             btrfs property set rootfs/$at ro false 2>/dev/null || true
             btrfs -q subvolume delete rootfs/$at 2>/dev/null || true; done; rm -rf {STORE}/{name}"
        ),
    );
}

/// Files that the configuration names, in the container's directory and in other places; mounted data is reported as
/// missing.
fn files_beside(one: &Node) {
    sh(
        one,
        &format!(
            r#"cd {STORE}/app; mkdir -p /srv/site/conf.d /srv/precious data
               echo 'tmpfs tmp tmpfs size=1M 0 0' >fstab; echo '/srv/precious srv none bind,create=dir 0 0' >>fstab
               printf '#!/bin/sh\necho ran >>{STORE}/ran\n' >pre-start.sh; mkdir -p /usr/local/site
               printf '#!/bin/sh\nexit 0\n' | tee up.sh given.sh >/usr/local/site/own.sh; chmod 755 *.sh /usr/local/site/own.sh
               echo 'lxc.environment = A=1' >/srv/site/conf.d/more.conf; echo nonsense >/srv/site/conf.d/other
               cat >/srv/site/site.conf <<'C'
lxc.include = /srv/site/conf.d
lxc.net.1.type = veth
lxc.net.1.name = eth1
lxc.net.1.flags = up
lxc.net.1.veth.pair = vethapp
lxc.net.1.script.up = {STORE}/app/up.sh
lxc.net.1.hwaddr = 00:16:3e:10:00:09
lxc.net.1.ipv4.address = 10.9.1.10/24
lxc.start.auto = 1
lxc.rootfs.path = btrfs:{STORE}/app/rootfs
C
               cat >>config <<'C'
lxc.mount.fstab = {STORE}/app/fstab
lxc.hook.pre-start = {STORE}/app/pre-start.sh
lxc.hook.post-stop = {STORE}/app/pre-start.sh
lxc.hook.pre-start = /bin/sh {STORE}/app/given.sh to-the-shell
lxc.hook.pre-start = /usr/local/site/own.sh
lxc.mount.entry = {STORE}/app/data mnt none bind,create=dir 0 0
lxc.include = /srv/site/site.conf
C
               mkdir rootfs/disk; mount --bind /srv/second rootfs/disk
               "#
        ),
    );
    next_second();
    let args = ["snapshot", "app", "--lxcpath", STORE, "--into", SNAPSHOTS];
    let (status, report) = run(one, &args);
    // Done, but incomplete.
    assert_eq!(status, Some(6), "{report}");
    let lacks = serde_json::json!({"app": [
        format!("{STORE}/app/data (mounted at mnt)"),
        "/srv/precious (mounted at srv)",
        format!("{STORE}/app/rootfs/disk (mounted there by the host)"),
    ]});
    assert_eq!(report["not_in_it"], lacks, "{report}");
    sh(one, &format!("umount {STORE}/app/rootfs/disk"));
    backup(one, &["send", "--from", SNAPSHOTS, "--to", TARGET]);
    // Tested with nothing of the original: no network, whatever its number and where it was defined, and no data of
    // this host; missing files keep their names.
    let test = "test -e /sys/class/net/lo && test ! -e /sys/class/net/eth1 && test ! -e /srv/kept";
    sh(one, "touch /srv/precious/kept");
    let args = [
        "restore-test",
        "app",
        "--from",
        TARGET,
        "--lxcpath",
        STORE,
        "--deadline",
        "200s",
    ];
    let (status, report) = run(one, &[&args[..], &["--run", test]].concat());
    assert_eq!(status, Some(6), "{report}");
    assert!(
        report["notes"]
            .to_string()
            .contains("not mounted during the test"),
        "{report}"
    );
    assert_eq!(report["not_in_it"], lacks["app"], "{report}");
    // It is not in the network of the host or of another container either.
    let config = sh(one, &format!("ls {TARGET}/app/*.config | tail -n 1"));
    let (config, host) = (config.trim(), sh(one, "readlink /proc/1/ns/net"));
    sh(
        one,
        &format!("echo 'lxc.namespace.share.net = 1' >>{config}"),
    );
    let test = format!(
        "test $(busybox readlink /proc/1/ns/net) != '{}'",
        host.trim()
    );
    let (status, report) = run(one, &[&args[..], &["--run", &test]].concat());
    assert_eq!(status, Some(6), "{report}");
    sh(one, &format!("sed -i /share.net/d {config}"));

    // Restored after the original and its files were deleted: it has its own, and starts.
    sh(
        one,
        &format!(
            "mv {STORE}/app /srv/store/away; mv /srv/site /srv/gone; rm -rf /usr/local/site {STORE}/ran"
        ),
    );
    let args = [
        "restore",
        "app",
        "--from",
        TARGET,
        "--lxcpath",
        STORE,
        "--name",
        "app",
    ];
    let (status, report) = run(one, &args);
    assert_eq!(status, Some(6), "{report}");
    assert!(
        report["notes"]
            .to_string()
            .contains("/srv/site/site.conf is not on this machine"),
        "{report}"
    );
    let home = format!("{STORE}/app");
    assert_eq!(
        sh(
            one,
            &format!("cd {home}; ls; stat -c %a pre-start.sh; mkdir data")
        ),
        "config\nelsewhere\nfstab\ngiven.sh\npre-start.sh\nrootfs\nup.sh\n755\n"
    );
    one.run_ok(["lxc-start", "-P", STORE, "-n", "app"]).unwrap();
    let same = sh(
        one,
        &format!(
            "lxc-info -P {STORE} -n app -c lxc.net.1.hwaddr -c lxc.environment; cat {STORE}/ran"
        ),
    );
    assert!(
        ["00:16:3e:10:00:09", "A=1", "ran"]
            .iter()
            .all(|words| same.contains(words)),
        "{same}"
    );
    one.run_ok(["lxc-stop", "-k", "-P", STORE, "-n", "app"])
        .unwrap();
    backup_destroy(one, "app");
    sh(
        one,
        &format!("mv /srv/store/away {STORE}/app; mv /srv/gone /srv/site"),
    );
}

/// Under another name the copy does not use the original's network addresses.
fn beside_the_original(one: &Node) {
    let args = [
        "restore",
        "app",
        "--from",
        SNAPSHOTS,
        "--lxcpath",
        STORE,
        "--name",
        "app-old",
    ];
    let (status, report) = run(one, &args);
    assert_eq!(status, Some(6), "{report}");
    let notes = report["notes"].to_string();
    for words in [
        "its own hardware addresses",
        "IP addresses of app: 10.9.1.10/24",
        "does not start at boot",
        "it has the same mounts as app: /srv/precious;",
    ] {
        assert!(notes.contains(words), "{notes}");
    }
    // As liblxc reads it, with included files.
    let value = |key: &str| {
        let script = format!("lxc-info -P {STORE} -n app-old -c {key}");
        sh(one, &script)
            .trim()
            .rsplit_once("= ")
            .map_or(String::new(), |(_, value)| value.to_owned())
    };
    assert_eq!(value("lxc.rootfs.path"), format!("{STORE}/app-old/rootfs"));
    assert_eq!(value("lxc.uts.name"), "app-old");
    assert_eq!(value("lxc.mount.fstab"), format!("{STORE}/app-old/fstab"));
    assert_eq!(value("lxc.start.auto"), "0");
    let hardware = value("lxc.net.1.hwaddr");
    assert!(
        hardware.starts_with("00:16:3e:") && hardware != "00:16:3e:10:00:09",
        "{hardware}"
    );
    let pair = value("lxc.net.1.veth.pair");
    assert!(pair.starts_with("veth") && pair != "vethapp", "{pair}");
    backup_destroy(one, "app-old");
    // The rest of the tests is about other containers.
    one.write_file(format!("{STORE}/app/config"), CONFIG, 0o644)
        .unwrap();
}

/// The root user of an unprivileged container can access its files, wherever its ids are mapped.
fn mapped_by_an_include(one: &Node) {
    sh(
        one,
        &format!(
            "cd {STORE}/app; echo 'lxc.include = /srv/map.conf' >>config; chown 100000 rootfs
             for who in u g; do echo \"lxc.idmap = $who 0 100000 65536\"; done >/srv/map.conf"
        ),
    );
    take(one);
    let args = ["restore", "app", "--from", SNAPSHOTS, "--lxcpath", STORE];
    backup(one, &[&args[..], &["--name", "app-mapped"]].concat());
    assert_eq!(sh(one, &format!("stat -c %a {STORE}/app-mapped")), "711\n");
    backup_destroy(one, "app-mapped");
    sh(one, &format!("chown 0 {STORE}/app/rootfs"));
    one.write_file(format!("{STORE}/app/config"), CONFIG, 0o644)
        .unwrap();
}

/// An unreadable container does not prevent backups of the others, and is reported; so is a container that cannot be
/// saved in this way.
fn one_bad_container(one: &Node) {
    sh(
        one,
        &format!(
            "cd {STORE}; mkdir -p bad plain/rootfs; echo 'lxc.utsname = bad' >bad/config
             echo 'lxc.rootfs.path = dir:{STORE}/plain/rootfs' >plain/config
             mkdir -p folder/config; odd=$(printf 'no-text-\\357'); cp -r bad \"$odd\""
        ),
    );
    next_second();
    let all = ["snapshot", "--lxcpath", STORE, "--into", SNAPSHOTS];
    let (status, report) = run(one, &all);
    assert_eq!(status, Some(1), "{report}");
    assert_eq!(report["containers"], serde_json::json!(["app"]), "{report}");
    assert_eq!(report["left_out"], serde_json::json!(["plain"]), "{report}");
    let failed = report["failed"].to_string();
    for words in ["bad: ", "lxc.utsname", "folder: ", "no-text-"] {
        assert!(failed.contains(words), "{words}: {failed}");
    }
    // If the kernel refuses a snapshot of one container, the group as a whole fails, and the others are saved
    // separately.
    sh(
        one,
        &format!(
            "cd {STORE}; rm -r bad folder no-text-*; mkdir swap; btrfs -q subvolume create swap/rootfs
             echo 'lxc.rootfs.path = btrfs:{STORE}/swap/rootfs' >swap/config
             btrfs filesystem mkswapfile --size 8m swap/rootfs/file >/dev/null
             busybox swapon swap/rootfs/file"
        ),
    );
    next_second();
    let (status, report) = run(one, &all);
    assert_eq!(status, Some(1), "{report}");
    assert_eq!(report["containers"], serde_json::json!(["app"]), "{report}");
    assert!(text(&report["failed"][0]).contains("swap file"), "{report}");
    assert_eq!(sh(one, &format!("ls -A {SNAPSHOTS}/swap")), "");
    sh(
        one,
        &format!(
            "cd {STORE}; busybox swapoff swap/rootfs/file; btrfs -q subvolume delete swap/rootfs; rm -r swap"
        ),
    );
    // The container that can never be saved makes the result incomplete. If names are in use, as after a run in the
    // same second, this waits for free ones.
    sh(
        one,
        &format!(
            "cd {SNAPSHOTS}/app; now=$(date +%s)
             for at in 0 1 2 3 4; do mkdir -p $(date -u -d @$((now + at)) +%Y%m%dT%H%M%SZ); done"
        ),
    );
    let (status, report) = run(one, &all);
    assert_eq!(status, Some(6), "{report}");
    sh(
        one,
        &format!("rm -r {STORE}/plain; rmdir {SNAPSHOTS}/app/*Z 2>/dev/null || true"),
    );
}

/// A difference is only based on a snapshot that is the same on both sides.
fn changed_copies(one: &Node) {
    let send = || run(one, &["send", "--from", SNAPSHOTS, "--to", TARGET]);
    let newest = |dir: &str| names_of(&run(one, &["list", dir]).1, "app").pop().unwrap();
    // Except for the empty directories in the places of nested subvolumes.
    let same = |name: &str| {
        sh(
            one,
            &format!("diff -r -x db -x fixed {SNAPSHOTS}/app/{name} {TARGET}/app/{name}"),
        );
    };
    assert_eq!(send().0, Some(0));
    // On the target, with old tools or plain ioctls: the received UUID stays.
    let changed = newest(TARGET);
    one.run_test_with("change_under_its_uuid", |command| {
        command.env("CHANGED", format!("{TARGET}/app/{changed}"))
    })
    .unwrap();
    take(one);
    let (status, report) = send();
    assert_eq!(status, Some(1), "{report}");
    let error = text(&report["error"]);
    assert!(
        error.contains(&format!(
            "app/{changed}: the target's was made writable and changed"
        )),
        "{error}"
    );
    assert!(error.contains("Delete the one in"), "{error}");
    // Later ones exist, and are correct.
    let later = newest(SNAPSHOTS);
    let row = report["done"].as_array().unwrap().last().unwrap().clone();
    assert_eq!(text(&row["snapshot"]), later, "{report}");
    assert_ne!(text(&row["parent"]), changed, "{report}");
    same(&later);
    // What to do next.
    sh(
        one,
        &format!("btrfs -q subvolume delete {TARGET}/app/{changed}"),
    );
    assert_eq!(send().0, Some(0));
    same(&changed);
    // The same here, after it was sent.
    one.run_test_with("change_under_its_uuid", |command| {
        command.env("CHANGED", format!("{SNAPSHOTS}/app/{later}"))
    })
    .unwrap();
    take(one);
    let (status, report) = send();
    assert_eq!(status, Some(1), "{report}");
    assert!(
        text(&report["error"]).contains("the snapshot here was made writable and changed"),
        "{report}"
    );
    let last = newest(SNAPSHOTS);
    assert_ne!(text(&report["done"][3]["parent"]), later, "{report}");
    same(&last);
    sh(
        one,
        &format!("btrfs -q subvolume delete {SNAPSHOTS}/app/{later}"),
    );
}

/// A stream file without its base cannot be a base.
fn broken_chain(one: &Node) {
    let files = "/srv/files3";
    let send = || {
        run(
            one,
            &["send", "--from", SNAPSHOTS, "--to", files, "--files"],
        )
    };
    assert_eq!(send().0, Some(0));
    let all = names_of(&backup(one, &["list", files]), "app");
    let first = &all[0];
    // The snapshot still exists here: it is sent again, and the others can be restored again.
    sh(one, &format!("rm {files}/app/{first}.stream"));
    let (status, report) = send();
    assert_eq!(status, Some(0), "{report}");
    assert_eq!(text(&report[0]["snapshot"]), *first, "{report}");
    // It was deleted here, too.
    sh(
        one,
        &format!(
            "rm {files}/app/{first}.stream; cd {SNAPSHOTS}/app; rm {first}.config; btrfs -q subvolume delete {first}"
        ),
    );
    take(one);
    let (status, report) = send();
    assert_eq!(status, Some(1), "{report}");
    let error = text(&report["error"]);
    let second = format!("app/{}: the target's cannot be restored: ", all[1]);
    assert!(
        error.contains(&second) && error.contains("is based on"),
        "{error}"
    );
    // Later ones are not based on it, and can be restored.
    let newest = names_of(&run(one, &["list", files]).1, "app")
        .pop()
        .unwrap();
    let args = [
        "restore",
        "app",
        "--from",
        files,
        "--lxcpath",
        STORE,
        "--name",
        "chained",
    ];
    let report = backup(one, &args);
    assert_eq!(text(&report["snapshot"]), newest);
    backup_destroy(one, "chained");
}

/// Inside a node: a subvolume is made writable, changed, and made read-only again.
#[test]
#[ignore = "runs inside a node"]
fn change_under_its_uuid() {
    let Ok(path) = std::env::var("CHANGED") else {
        return;
    };
    let subvolume = btrfs_ops::Subvolume::open(&path).unwrap();
    let before = subvolume.info().unwrap();
    subvolume
        .make_writable(btrfs_ops::ReceivedUuid::Clear)
        .unwrap();
    if let Some(uuid) = before.received_uuid {
        subvolume
            .set_received(uuid, before.stransid.unwrap())
            .unwrap();
        btrfs_ops::sync(&subvolume).unwrap();
    }
    std::fs::write(format!("{path}/etc/intruder"), "x").unwrap();
    btrfs_ops::sync(&subvolume).unwrap();
    subvolume.make_read_only().unwrap();
    let after = subvolume.info().unwrap();
    assert_eq!(
        (after.uuid, after.received_uuid),
        (before.uuid, before.received_uuid)
    );
}

/// The rest of an interrupted run does not stop the next run, which deletes it.
fn what_was_cut_off(one: &Node) {
    // Parts and a configuration without their snapshot; a snapshot without its configuration.
    let dir = format!("{SNAPSHOTS}/app");
    sh(
        one,
        &format!(
            "cd {dir}; btrfs -q subvolume snapshot -r {STORE}/app/rootfs 20200101T000000Z.1
             btrfs -q subvolume snapshot -r {STORE}/app/rootfs 20200102T000000Z; touch 20200103T000000Z.config
             touch .20200104T000000Z.config.new .20200104T000000Z.2.stream.new
             btrfs -q subvolume create .receiving-0b8ed5d4-41a5-4ad3-8d0e-3f3f0a2f6f11"
        ),
    );
    take(one);
    let there = sh(one, &format!("ls -A {dir} | grep -E '^2020|^[.]' || true"));
    assert_eq!(there, "20200102T000000Z\n");
    let newest = names_of(&run(one, &["list", SNAPSHOTS]).1, "app")
        .pop()
        .unwrap();
    for _ in 0..2 {
        let (status, report) = run(one, &["send", "--from", SNAPSHOTS, "--to", TARGET]);
        assert_eq!(status, Some(1), "{report}");
        let error = text(&report["error"]);
        assert!(error.contains("app/20200102T000000Z: not sent"), "{error}");
        assert!(
            error.contains("the configuration that belongs to the snapshot is missing"),
            "{error}"
        );
    }
    assert_eq!(
        names_of(&backup(one, &["list", TARGET]), "app")
            .pop()
            .unwrap(),
        newest
    );
    sh(
        one,
        &format!("btrfs -q subvolume delete {dir}/20200102T000000Z"),
    );
    // On a target `prune` deletes it, but not what is newer than all complete snapshots.
    sh(
        one,
        &format!(
            "cd {TARGET}/app; for at in 20200101T000000Z.1 29990101T000000Z.1; do
             btrfs -q subvolume snapshot -r {newest} $at; done
             touch .20200101T000000Z.stream.new"
        ),
    );
    backup(one, &["prune", TARGET, "--policy", "min all"]);
    assert_eq!(
        sh(
            one,
            &format!("ls -A {TARGET}/app | grep -E '^(2020|2999|[.])'")
        ),
        "29990101T000000Z.1\n"
    );
    sh(
        one,
        &format!("btrfs -q subvolume delete {TARGET}/app/29990101T000000Z.1"),
    );
}

/// One damaged file in a target is reported, and delays nothing else.
fn one_bad_file(one: &Node) {
    let files = "/srv/files2";
    let send = ["send", "--from", SNAPSHOTS, "--to", files, "--files"];
    backup(one, &send);
    sh(one, &format!(": >{files}/app/20200101T000000Z.stream"));
    let (status, listed) = run(one, &["list", files]);
    assert_eq!(status, Some(1), "{listed}");
    assert!(
        text(&listed["app"][0]["bad"]["error"]).contains("20200101T000000Z.stream"),
        "{listed}"
    );
    take(one);
    assert_eq!(backup(one, &send).as_array().unwrap().len(), 4);
    let via = BACKUP;
    let args = [
        "restore",
        "app",
        "--from",
        files,
        "--lxcpath",
        STORE,
        "--name",
        "again",
    ];
    backup(one, &args);
    backup_destroy(one, "again");
    let (status, report) = run(one, &["prune", files, "--policy", "min latest"]);
    assert_eq!(status, Some(1), "{report}");
    assert!(
        text(&report["error"]).contains("20200101T000000Z: incomplete"),
        "{report}"
    );
    let (status, verified) = run(one, &["verify", files]);
    assert_eq!(status, Some(1), "{verified}");
    let whole = verified
        .as_array()
        .unwrap()
        .iter()
        .filter(|row| row["ok"] == true);
    assert_eq!(
        whole.count() + 1,
        verified.as_array().unwrap().len(),
        "{verified}"
    );
    // The newest one is a difference, so everything that it is based on stays; they were still checked.
    assert!(!report["done"].as_array().unwrap().is_empty(), "{report}");
    // A target that is reached through a command has damaged ones, too.
    let to = ["--to", files, "--via", via];
    let (status, report) = run(
        one,
        &[&["prune", SNAPSHOTS, "--policy", "min all"][..], &to].concat(),
    );
    assert_eq!(status, Some(0), "{report}");
    assert!(report.to_string().contains("last-common"), "{report}");
}

fn sh(node: &Node, script: &str) -> String {
    let command = Command::new("sh").args(["-ec", script]).deadline(DEADLINE);
    let output = node.run(command).unwrap();
    let errors = output.stderr_text();
    assert!(output.status.success(), "{script}: {errors}");
    output.stdout_text().to_string()
}

/// Without a node: doing nothing is not a success.
#[test]
fn nothing_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let empty = dir.path().join("em\x1b[31mpty");
    std::fs::create_dir(&empty).unwrap();
    let empty = empty.to_str().unwrap();
    let run = |args: &[&str]| {
        let mut child = std::process::Command::new(BACKUP);
        let output = child
            .args(args)
            .stdin(std::process::Stdio::null())
            .output()
            .unwrap();
        let both = [&output.stdout[..], &output.stderr].concat();
        (
            output.status.code(),
            String::from_utf8_lossy(&both).into_owned(),
        )
    };
    let shown = empty.replace('\x1b', r"\x1b");
    for (args, words) in [
        (
            &["list", "/nope"][..],
            "/nope: no such directory".to_owned(),
        ),
        (
            &["prune", "/nope", "--policy", "min no"],
            "/nope: no such directory".to_owned(),
        ),
        (
            &["prune", empty, "--policy", "min no"],
            format!("no snapshots in {shown}"),
        ),
        (
            &["send", "--from", "/nope", "--to", "/x"],
            "/nope: no such directory".to_owned(),
        ),
        (
            &["send", "--from", empty, "--to", "/x"],
            format!("no snapshots in {shown}"),
        ),
        (
            &["send", "web", "--from", empty, "--to", "/x"],
            format!("no snapshots of web in {shown}"),
        ),
        (
            &["list", empty, "web"],
            format!("no snapshots of web in {shown}"),
        ),
        (
            &["list", "/usr"],
            "/usr: no snapshots; its directory ".to_owned(),
        ),
        (&["status", empty], format!("no snapshots in {shown}")),
        (&["verify", empty], format!("no stream files below {shown}")),
        (&["verify", "/nope"], "/nope".to_owned()),
        (
            &[
                "receive",
                "--into",
                empty,
                "--name",
                "20261122T140032Z",
                "--config-bytes",
                "0",
            ],
            "the input is empty".to_owned(),
        ),
        (
            &[
                "receive",
                "--into",
                empty,
                "--name",
                "20261122T140032Z",
                "--config-bytes",
                "9",
            ],
            "received 0 of 9 bytes".to_owned(),
        ),
    ] {
        let (status, text) = run(args);
        assert_eq!(status, Some(1), "{args:?}: {text}");
        assert!(text.contains(&words), "{args:?}: {text}");
        assert!(!text.contains('\x1b'), "{args:?}: {text:?}");
    }
    // An empty directory has no snapshots, which is a valid answer.
    assert_eq!(
        run(&["list", empty]),
        (Some(0), format!("no snapshots in {shown}\n"))
    );
    assert_eq!(
        run(&["--json", "list", empty]),
        (Some(0), "{}\n".to_owned())
    );
    assert_eq!(std::fs::read_dir(empty).unwrap().count(), 0);
}

/// The directory on the other machine; it must be quoted for a shell.
const OTHER: &str = "/srv/store/it's a backup";

/// An sshd on one node that accepts the other node's key.
fn serve_ssh(client: &Node, server: &Node) -> uml_lab::Child {
    let key = |node: &Node, path: &str| {
        let keygen = ["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", path];
        node.run_ok(["mkdir", "-p", "/run/ssh"]).unwrap();
        node.run_ok(keygen).unwrap();
        node.read_file(format!("{path}.pub")).unwrap()
    };
    let user = key(client, "/run/ssh/user");
    let host = key(server, "/run/ssh/host");
    server.write_file("/run/ssh/users", user, 0o600).unwrap();
    server
        .write_file("/run/ssh/sshd_config", SSHD, 0o600)
        .unwrap();
    // sshd drops its capabilities for this user.
    let account =
        "id sshd || echo sshd:x:105:65534::/run/sshd:/bin/false >>/etc/passwd; mkdir -p /run/sshd";
    server.run_ok(["sh", "-c", account]).unwrap();
    let known = [b"node2 ", &host[..]].concat();
    client.write_file("/run/ssh/known", known, 0o644).unwrap();
    client.write_file("/run/ssh/config", SSH, 0o644).unwrap();
    let sshd = server
        .spawn(["/usr/sbin/sshd", "-D", "-e", "-f", "/run/ssh/sshd_config"])
        .unwrap();
    // Until it accepts connections.
    let tried = ["ssh", "-F", "/run/ssh/config", "node2", "true"];
    let listens = (0..100).any(|_| {
        std::thread::sleep(Duration::from_millis(100));
        client.run(tried).unwrap().status.success()
    });
    assert!(listens, "{:?}", sshd.try_status());
    sshd
}

const SSHD: &str = "\
HostKey /run/ssh/host
AuthorizedKeysFile /run/ssh/users
PermitRootLogin prohibit-password
PasswordAuthentication no
UsePAM no
StrictModes no
PidFile none
";
const SSH: &str = "\
Host node2
  HostName 10.0.7.2
  HostKeyAlias node2
  User root
  IdentityFile /run/ssh/user
  UserKnownHostsFile /run/ssh/known
  BatchMode yes
  ConnectTimeout 20
";

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn run(node: &Node, arguments: &[&str]) -> (Option<i32>, Value) {
    let command = Command::new(BACKUP)
        .arg("--json")
        .args(arguments)
        .deadline(DEADLINE);
    let output = node.run(command).unwrap();
    let errors = output.stderr_text();
    if !errors.is_empty() {
        eprintln!("{arguments:?}: {errors}");
    }
    let value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    if value != Value::Null {
        let schema = include_str!("../schema/backup.json");
        schema::assert_fit(schema, std::slice::from_ref(&value));
    }
    (output.status.code(), value)
}

fn backup(node: &Node, arguments: &[&str]) -> Value {
    let (status, value) = run(node, arguments);
    assert_eq!(status, Some(0), "{arguments:?}: {value}");
    value
}

/// Inside a node: file systems, and the tree of a container.
#[test]
#[ignore = "runs inside a node"]
fn mount_node() {
    use std::fs;
    let node = std::env::var("UML_LAB_NODE").unwrap();
    for (device, at) in [("/dev/ubda", "/srv/store"), ("/dev/ubdb", "/srv/second")] {
        if !std::path::Path::new(device).exists() {
            continue;
        }
        let mkfs = std::process::Command::new("mkfs.btrfs")
            .args(["-q", device])
            .status()
            .unwrap();
        assert!(mkfs.success());
        fs::create_dir_all(at).unwrap();
        let mount = std::process::Command::new("mount")
            .args(["-t", "btrfs", device, at])
            .status();
        assert!(mount.unwrap().success());
    }
    fs::create_dir_all("/srv/store/containers").unwrap();
    fs::create_dir_all("/srv/files").unwrap();
    if node == "node1" {
        let root = std::path::Path::new("/srv/store/containers/app/rootfs");
        fs::create_dir(root.parent().unwrap()).unwrap();
        btrfs_ops::Subvolume::create_path(root).unwrap();
        for dir in ["bin", "sbin", "dev", "proc", "sys", "tmp", "etc"] {
            fs::create_dir(root.join(dir)).unwrap();
        }
        fs::copy("/bin/busybox", root.join("bin/busybox")).unwrap();
        std::os::unix::fs::symlink("../bin/busybox", root.join("sbin/init")).unwrap();
        for name in ["sh", "cat", "test", "true", "false"] {
            std::os::unix::fs::symlink("busybox", root.join("bin").join(name)).unwrap();
        }
    }
}

/// Sends `backup snapshot` a signal while it has the container frozen. Returns how it ended, and the container's state
/// afterwards.
fn signal_while_frozen(
    signal: nix::sys::signal::Signal,
    watcher: bool,
) -> (Option<i32>, lxc_rs::State) {
    use std::os::unix::process::ExitStatusExt;
    let containers = "/srv/store/containers";
    let path = lxc_rs::LxcPath::new(containers).unwrap();
    let container = lxc_rs::Container::open(&path, "app").unwrap();
    for _ in 0..50 {
        let mut child = std::process::Command::new(BACKUP)
            .args(["snapshot", "--lxcpath", containers])
            .args(["--into", "/srv/store/snapshots"])
            .spawn()
            .unwrap();
        let pid = nix::unistd::Pid::from_raw(child.id().cast_signed());
        let status = loop {
            if let Some(status) = child.try_wait().unwrap() {
                break status;
            }
            if container.state().unwrap() == lxc_rs::State::Frozen {
                // First find the process that would thaw instead.
                let children = format!("/proc/{pid}/task/{pid}/children");
                let children = std::fs::read_to_string(children).unwrap_or_default();
                for child in children.split_whitespace().filter(|_| watcher) {
                    let child = nix::unistd::Pid::from_raw(child.parse().unwrap());
                    let _ = nix::sys::signal::kill(child, signal);
                }
                nix::sys::signal::kill(pid, signal).unwrap();
                break child.wait().unwrap();
            }
        };
        if status.signal().is_some() {
            return (status.signal(), container.state().unwrap());
        }
        // It was too fast. Each second gives another name.
        std::thread::sleep(Duration::from_millis(1100));
    }
    panic!("never caught while frozen");
}

/// Inside a node.
#[test]
#[ignore = "runs inside a node"]
fn stopped_while_frozen() {
    let ended = signal_while_frozen(nix::sys::signal::SIGTERM, false);
    // The signal ended it, after it had thawed the container.
    assert_eq!(ended, (Some(15), lxc_rs::State::Running));
}

/// Inside a node.
#[test]
#[ignore = "runs inside a node"]
fn killed_while_frozen() {
    // Together with the process that would thaw instead.
    let ended = signal_while_frozen(nix::sys::signal::SIGKILL, true);
    assert_eq!(ended, (Some(9), lxc_rs::State::Frozen));
}

/// Inside a node: without any further command the container runs again.
#[test]
#[ignore = "runs inside a node"]
fn killed_and_thawed() {
    let (signal, _) = signal_while_frozen(nix::sys::signal::SIGKILL, false);
    assert_eq!(signal, Some(9));
    let path = lxc_rs::LxcPath::new("/srv/store/containers").unwrap();
    let container = lxc_rs::Container::open(&path, "app").unwrap();
    assert!(container.wait(lxc_rs::State::Running, DEADLINE).unwrap());
    // And its note is empty: a later run has nothing to thaw.
    let note = || std::fs::read("/run/ha-failover/backup-frozen").unwrap();
    assert!((0..600).any(|_| {
        std::thread::sleep(Duration::from_millis(100));
        note().is_empty()
    }));
}

/// Inside a node: `backup restore` is killed as soon as it has created something.
#[test]
#[ignore = "runs inside a node"]
fn killed_while_restoring() {
    let containers = std::path::Path::new("/srv/store/containers");
    let made = containers.join(".backup-unfinished.half/half");
    let mut child = std::process::Command::new(BACKUP)
        .args(["restore", "app", "--from", "/srv/files", "--lxcpath"])
        .arg(containers)
        .args(["--name", "half"])
        .spawn()
        .unwrap();
    while !made.exists() {
        assert!(child.try_wait().unwrap().is_none());
    }
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(made.exists(), "it is left, for the next run to find");
    assert!(!containers.join("half").exists());
    let path = lxc_rs::LxcPath::new(containers).unwrap();
    let names = lxc_rs::names(&path).unwrap();
    assert!(names.iter().all(|name| name.as_str() == "app"), "{names:?}");
}
