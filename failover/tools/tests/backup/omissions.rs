//! A backup is complete, or reports what it omits.

use serde_json::{Value, json};
use testkit::{scenario, scenarios};
use uml_lab::{Lab, Node};

use crate::fixture::*;

// Fault 51: subvolumes nested in a root file system, hooks and fstab beside it, networks and data by include, in
//   snapshots, all targets and restores | created like that | everything is restored and starts without the original, or
//   the missing parts are reported (status 6); a test restore or a copy under another name does not use the original's
//   network or data
// Fault 52: a snapshot that was made writable, changed and made read-only again, on the target or here | changed without
//   a new UUID | it is detected by its generations, reported, and not used as a base; later snapshots are sent
// Fault 53: one container, snapshot or stream file that cannot be read, or belongs to an interrupted run | created like
//   that | it is reported; the others are saved, sent, pruned and restored
#[test]
fn backup_restores_unusual_containers_completely_or_reports_what_it_omitted() {
    scenario::run(
        || boot_one_node("backup-omissions"),
        reset,
        scenarios![
            restore_test_is_isolated,
            restore_without_the_original,
            nested_subvolumes,
            restore_under_another_name,
            identity_with_an_own_include,
            idmap_in_an_include,
            one_bad_container,
            modified_snapshots,
            leftovers_of_interrupted_runs,
            one_bad_file,
            broken_chain
        ],
    );
}

/// Each gets its own transaction. Subvolumes of one transaction and clock tick look related, and may be sent as differences.
fn add_nested_subvolumes(one: &Node) {
    sh(
        one,
        &format!(
            "cd {STORE}/app/rootfs; mkdir -p var/lib
             for at in var/lib/db var/lib/db/inner var/lib/fixed; do btrfs -q subvolume create $at; sync; done
             echo payload >var/lib/db/data; echo deep >var/lib/db/inner/data; echo x >var/lib/fixed/data
             btrfs property set var/lib/fixed ro true"
        ),
    );
}

/// Subvolumes in the root file system are included: to all targets, and back.
fn nested_subvolumes(lab: &Lab) {
    let one = &lab.node("node1");

    add_nested_subvolumes(one);
    let first = take(one);
    assert_eq!(
        (&first["nested"], &first["not_in_it"]),
        (&3.into(), &json!({}))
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
        let args = restore_args(from, name);
        let report = backup(one, &args);
        assert_eq!(report["not_in_it"], json!([]), "{report}");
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
    let args = restore_args(TARGET, "x");
    let (status, output) = run(one, &[&args[..], &["--snapshot", &second]].concat());
    assert_eq!(status, Some(1));
    assert!(text(&output["error"]).contains("var/lib/fixed"), "{output}");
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
}

/// Adds hooks, includes, a network and mounts to `app`, and returns what its snapshot omits.
fn snapshot_with_host_files(one: &Node) -> Value {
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
    let args = ["snapshot", "app", "--lxcpath", STORE, "--into", SNAPSHOTS];
    let (status, report) = run(one, &args);
    // Done, but incomplete.
    assert_eq!(status, Some(6), "{report}");
    let lacks = json!({"app": [
        "/srv/precious (mounted at srv)",
        format!("{STORE}/app/rootfs/disk (mounted there by the host)"),
    ]});
    assert_eq!(report["not_in_it"], lacks, "{report}");
    sh(one, &format!("umount {STORE}/app/rootfs/disk"));

    lacks
}

fn restore_test_is_isolated(lab: &Lab) {
    let one = &lab.node("node1");
    let lacks = snapshot_with_host_files(one);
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
        report["notes"].to_string().contains("/srv/precious"),
        "{report}"
    );
    assert_eq!(report["not_in_it"], lacks["app"], "{report}");
    // Its hooks, which write to the host, did not run.
    sh(one, &format!("test ! -e {STORE}/ran"));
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
}

fn restore_without_the_original(lab: &Lab) {
    let one = &lab.node("node1");
    snapshot_with_host_files(one);
    send_to(one, &[TARGET]);
    // Restored after the original and its files were deleted: it has its own, and starts.
    sh(
        one,
        &format!(
            "mv {STORE}/app /srv/store/away; mv /srv/site /srv/gone; rm -rf /usr/local/site {STORE}/ran"
        ),
    );
    let args = restore_args(TARGET, "app");
    let (status, report) = run(one, &args);
    assert_eq!(status, Some(6), "{report}");
    assert!(
        report["notes"].to_string().contains("/srv/site/site.conf"),
        "{report}"
    );
    let home = format!("{STORE}/app");
    assert_eq!(
        sh(one, &format!("cd {home}; ls; stat -c %a pre-start.sh")),
        "config\ndata\nelsewhere\nfstab\ngiven.sh\npre-start.sh\nrootfs\nup.sh\n755\n"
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
}

/// Under another name the copy does not use the original's network addresses.
fn restore_under_another_name(lab: &Lab) {
    let one = &lab.node("node1");
    snapshot_with_host_files(one);
    let args = restore_args(SNAPSHOTS, "app-old");
    let (status, report) = run(one, &args);
    assert_eq!(status, Some(6), "{report}");
    let notes = report["notes"].to_string();
    assert_eq!(report["notes"].as_array().unwrap().len(), 6, "{notes}");
    for words in [
        "site.conf refers to the original",
        "10.9.1.10/24",
        "lxc.start.auto",
        "/srv/precious",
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
}

/// Under its own name a container stays the same one, under another it does not, and in a test it writes to no socket
/// directory of the host.
fn identity_with_an_own_include(lab: &Lab) {
    let one = &lab.node("node1");
    sh(
        one,
        &format!(
            "cd {STORE}/app; mkdir -p /run/dbsock /srv/second/lxc; echo www.example.org >rootfs/etc/hostname
             printf '%s\\n' 'lxc.uts.name = www.example.org' 'lxc.start.auto = 1' 'lxc.net.0.type = veth' \\
                 'lxc.net.0.hwaddr = 00:16:3e:00:00:14' 'lxc.mount.entry = /run/dbsock tmp none bind' >own.conf
             echo 'lxc.include = {STORE}/app/own.conf' >>config"
        ),
    );
    let incomplete = |arguments: &[&str]| {
        let (status, report) = run(one, arguments);
        assert_eq!(status, Some(6), "{report}");
        assert!(
            report["not_in_it"].to_string().contains("/run/dbsock"),
            "{report}"
        );
        assert!(
            !report["notes"].to_string().contains("liblxc rejects"),
            "{report}"
        );
    };
    incomplete(&["snapshot", "app", "--lxcpath", STORE, "--into", SNAPSHOTS]);
    let identity = |name: &str| {
        incomplete(&[
            "restore",
            "app",
            "--from",
            SNAPSHOTS,
            "--lxcpath",
            "/srv/second/lxc",
            "--name",
            name,
        ]);
        let keys = "-c lxc.uts.name -c lxc.start.auto -c lxc.net.0.hwaddr";
        let script = format!(
            "cd /srv/second/lxc; cat {name}/rootfs/etc/hostname; lxc-info -P $PWD -n {name} {keys}"
        );
        let said = sh(one, &script);
        Vec::from_iter(
            said.lines()
                .map(|line| line.rsplit(' ').next().unwrap().to_owned()),
        )
    };
    assert_eq!(
        identity("app"),
        [
            "www.example.org",
            "www.example.org",
            "1",
            "00:16:3e:00:00:14"
        ]
    );
    let copy = identity("copy");
    assert_eq!(copy[..3], ["copy", "copy", "0"]);
    assert_ne!(copy[3], "00:16:3e:00:00:14");
    incomplete(&[
        "restore-test",
        "app",
        "--from",
        SNAPSHOTS,
        "--lxcpath",
        STORE,
        "--run",
        "echo copy >/tmp/server",
    ]);
    assert_eq!(sh(one, "ls /run/dbsock"), "");
}

/// The root user of an unprivileged container can access its files, wherever its ids are mapped.
fn idmap_in_an_include(lab: &Lab) {
    let one = &lab.node("node1");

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
    assert_eq!(
        sh(one, &format!("stat -c %a:%u {STORE}/app-mapped")),
        "770:100000\n"
    );
}

/// An unreadable container does not prevent backups of the others, and is reported; so is a container that cannot be
/// saved in this way.
fn one_bad_container(lab: &Lab) {
    let one = &lab.node("node1");

    sh(
        one,
        &format!(
            "cd {STORE}; mkdir -p bad plain/rootfs; echo 'lxc.utsname = bad' >bad/config
             echo 'lxc.rootfs.path = dir:{STORE}/plain/rootfs' >plain/config
             mkdir -p folder/config; odd=$(printf 'no-text-\\357'); cp -r bad \"$odd\""
        ),
    );
    let all = ["snapshot", "--lxcpath", STORE, "--into", SNAPSHOTS];
    let (status, report) = run(one, &all);
    assert_eq!(status, Some(1), "{report}");
    assert_eq!(report["containers"], json!(["app"]), "{report}");
    assert_eq!(report["left_out"], json!(["plain"]), "{report}");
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
    let (status, report) = run(one, &all);
    assert_eq!(status, Some(1), "{report}");
    assert_eq!(report["containers"], json!(["app"]), "{report}");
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
}

/// A difference is only based on a snapshot that is the same on both sides.
fn modified_snapshots(lab: &Lab) {
    let one = &lab.node("node1");
    add_nested_subvolumes(one);
    take_two(one);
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
    one.run_test_with(
        "omissions::inner_helper_process_modifies_a_read_only_subvolume_and_keeps_its_uuids",
        |command| command.env("CHANGED", format!("{TARGET}/app/{changed}")),
    )
    .unwrap();
    take(one);
    let (status, report) = send();
    assert_eq!(status, Some(1), "{report}");
    let error = text(&report["error"]);
    assert!(
        error.contains(&format!("app/{changed}: not sent: the backup")),
        "{error}"
    );
    assert!(error.contains(TARGET), "{error}");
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
    one.run_test_with(
        "omissions::inner_helper_process_modifies_a_read_only_subvolume_and_keeps_its_uuids",
        |command| command.env("CHANGED", format!("{SNAPSHOTS}/app/{later}")),
    )
    .unwrap();
    take(one);
    let (status, report) = send();
    assert_eq!(status, Some(1), "{report}");
    assert!(
        text(&report["error"]).contains(&format!("app/{later}: not sent: the snapshot")),
        "{report}"
    );
    let last = newest(SNAPSHOTS);
    assert_ne!(text(&report["done"][3]["parent"]), later, "{report}");
    same(&last);
}

/// A stream file without its base cannot be a base.
fn broken_chain(lab: &Lab) {
    let one = &lab.node("node1");
    add_nested_subvolumes(one);
    take_two(one);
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
    let second = format!("app/{}:", all[1]);
    assert!(
        error.contains(&second) && error.contains("is based on"),
        "{error}"
    );
    // Later ones are not based on it, and can be restored.
    let newest = names_of(&run(one, &["list", files]).1, "app")
        .pop()
        .unwrap();
    let args = restore_args(files, "chained");
    let report = backup(one, &args);
    assert_eq!(text(&report["snapshot"]), newest);
}

/// Inside a node: a subvolume is made writable, changed, and made read-only again.
#[test]
#[ignore = "runs inside a node"]
fn inner_helper_process_modifies_a_read_only_subvolume_and_keeps_its_uuids() {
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
fn leftovers_of_interrupted_runs(lab: &Lab) {
    let one = &lab.node("node1");
    take(one);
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
        assert!(error.contains("app/20200102T000000Z:"), "{error}");
        assert!(error.contains("20200102T000000Z.config"), "{error}");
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
}

/// One damaged file in a target is reported, and delays nothing else.
fn one_bad_file(lab: &Lab) {
    let one = &lab.node("node1");
    add_nested_subvolumes(one);
    take(one);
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
    let args = restore_args(files, "again");
    backup(one, &args);

    let (status, report) = run(one, &["prune", files, "--policy", "min latest"]);
    assert_eq!(status, Some(1), "{report}");
    assert!(
        text(&report["error"]).contains("20200101T000000Z:"),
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
