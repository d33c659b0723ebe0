//! Send, verify, prune and restore with each kind of target.

use serde_json::{Value, json};
use testkit::{scenario, scenarios};
use uml_lab::{Lab, Node, Ssh};

use crate::fixture::*;

#[test]
fn backups_work_with_btrfs_file_and_remote_targets_and_stay_private() {
    let boot = || {
        Lab::builder()
            .name("backup")
            .packages([
                "btrfs-progs",
                "busybox-static",
                "lxc",
                "openssh-client",
                "openssh-server",
            ])
            .node("node1", |n| n.disk("256M").disk("256M"))
            .node("node2", |n| n.disk("256M").disk("256M"))
            .wire("net", |w| {
                w.port("node1", "10.0.7.1/24").port("node2", "10.0.7.2/24")
            })
            .start_for_test()
    };

    scenario::run(
        boot,
        reset,
        scenarios![btrfs_target, file_target, remote_target, private_files],
    );
}

/// Sends a full and an incremental backup to `target`, and tests the restore on `holder`.
fn round_trip(one: &Node, holder: &Node, target: &[&str]) -> [String; 2] {
    let (names, dir) = (take_two(one), target[0]);
    let sent = send_to(one, target);
    assert_eq!(sent.as_array().unwrap().len(), 2, "{sent}");
    assert_eq!(sent[0]["parent"], Value::Null);
    assert_eq!(text(&sent[1]["parent"]), names[0]);
    assert!(sent[1]["bytes"].as_u64().unwrap() < sent[0]["bytes"].as_u64().unwrap() / 10);
    assert_eq!(send_to(one, target), json!([]));
    assert_eq!(names_of(&backup(holder, &["list", dir]), "app"), names);

    let prune = [
        "prune",
        SNAPSHOTS,
        "--policy",
        "min no",
        "--dry-run",
        "--to",
    ];
    let report = backup(one, &[&prune, target].concat());
    assert_eq!(decision(&report[0]), (false, json!(["not-asked-for"])));
    assert_eq!(
        decision(&report[1]),
        (true, json!([{"pinned": "last-common"}]))
    );

    let test = ["restore-test", "app", "--from", dir, "--lxcpath", STORE];
    let options = ["--deadline", "200s", "--run", "test $(cat /data) = two"];
    assert_eq!(
        backup(holder, &[&test[..], &options].concat())["snapshot"],
        names[1]
    );
    let status = &backup(holder, &["status", dir, "--max-age", "2d"])["copies"][0];
    assert_eq!(status["newest"], names[1]);
    assert_eq!(status["tested"], names[1]);
    names
}

fn decision(row: &Value) -> (bool, Value) {
    (row["keep"].as_bool().unwrap(), row["reasons"].clone())
}

fn btrfs_target(lab: &Lab) {
    let one = &lab.node("node1");
    let names = round_trip(one, one, &[TARGET]);
    backup(one, &["prune", SNAPSHOTS, "--policy", "min latest"]);
    assert_eq!(
        names_of(&backup(one, &["list", SNAPSHOTS]), "app"),
        names[1..]
    );
}

fn file_target(lab: &Lab) {
    let one = &lab.node("node1");
    let names = round_trip(one, one, &[FILES, "--files"]);
    let report = backup(one, &["prune", FILES, "--policy", "min latest"]);
    assert_eq!(
        decision(&report[0]),
        (true, json!(["needed-by-a-kept-one"]))
    );

    // Files are verified; a damaged one is found.
    assert_eq!(
        backup(one, &["verify", "/srv/files"])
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
    let (status, output) = run(one, &["verify", "/srv/rotten.stream"]);
    assert_eq!(
        (status, &output[0]["ok"]),
        (Some(1), &false.into()),
        "{output}"
    );
}

fn remote_target(lab: &Lab) {
    let one = &lab.node("node1");
    let two = &lab.node("node2");
    let ssh = Ssh::new(one, &[("node1", "10.0.7.1"), ("node2", "10.0.7.2")]).unwrap();
    for node in [one, two] {
        ssh.serve(node, str::to_owned).unwrap();
    }
    // Login scripts print on both streams, and may not end their last line.
    let login = r#"echo 'Welcome {}!'; echo Notice >&2; printf '\033[0m'; eval "$SSH_ORIGINAL_COMMAND"; s=$?; echo Bye; exit $s"#;
    two.write_file("/run/login", login, 0o644).unwrap();
    sh(
        two,
        r#"sed -i 's,^,command="sh /run/login" ,' /run/ssh/users"#,
    );
    let via = format!("ssh node2 {BACKUP}");
    let names = round_trip(one, two, &[OTHER, "--via", &via]);
    assert_eq!(sh(two, &format!("ls -A {STORE}")), "");
    let data = format!("{OTHER}/app/{}/data", names[0]);
    assert_eq!(two.read_file(data).unwrap(), b"one");

    backup(
        two,
        &[
            &restore_args(OTHER, "again")[..],
            &["--snapshot", &names[0]],
        ]
        .concat(),
    );
    assert_eq!(
        two.read_file("/srv/store/containers/again/rootfs/data")
            .unwrap(),
        b"one"
    );
    two.run_ok(["lxc-start", "-P", STORE, "-n", "again"])
        .unwrap();
    two.run_ok(["lxc-stop", "-k", "-P", STORE, "-n", "again"])
        .unwrap();

    let target = [OTHER, "--via", &via, "--target-policy", "min no"];
    for (option, left) in [(&["--dry-run"][..], &names[..]), (&[][..], &names[1..])] {
        let report = backup(
            one,
            &[
                &["prune", SNAPSHOTS, "--policy", "min all", "--to"],
                &target[..],
                option,
            ]
            .concat(),
        );
        assert!(
            report[2]["keep"] == false && text(&report[2]["target"]).contains(OTHER),
            "{report}"
        );
        assert_eq!(names_of(&backup(two, &["list", OTHER]), "app"), left);
    }

    // The backup host can send a backup on, as it does for a rebuild.
    backup(
        two,
        &[
            "send",
            "--from",
            OTHER,
            "--to",
            TARGET,
            "--via",
            BACKUP,
            "--target-policy",
            "min latest",
        ],
    );
    backup(two, &restore_args(TARGET, "app"));
    assert_eq!(sh(two, &format!("cat {STORE}/app/rootfs/data")), "two");

    // Errors carry the receiver's message, or name the unreachable host.
    let failure = |to: &str| {
        let (status, output) = run(
            one,
            &["send", "--from", SNAPSHOTS, "--to", to, "--via", &via],
        );
        assert_eq!(status, Some(1), "{output}");
        text(&output["error"])
    };
    let error = failure(FILES);
    assert!(
        error.contains("backup: ") && error.contains(FILES),
        "{error}"
    );
    sh(two, "kill $(/bin/busybox pidof sshd)");
    let error = failure(OTHER);
    assert!(error.contains("node2"), "{error}");
}

/// Files with other people's data are private, whatever the umask, and are not written through links that another user
/// created.
fn private_files(lab: &Lab) {
    let one = &lab.node("node1");
    let names = take_two(one);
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
}

/// The directory on the other machine; it must be quoted for a shell.
const OTHER: &str = "/srv/store/it's a backup";
