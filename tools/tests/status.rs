//! `failover status`: the verdict, the text and the exit status on each node.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::path::Path;

use testkit::{Cluster, DEADLINE, DRBD_CONF, FAILOVER, PLACEMENT};
use uml_lab::Command;

/// The exit status and the text that an operator sees.
fn seen(cluster: &Cluster, node: &str, arguments: &[&str]) -> (Option<i32>, String) {
    let command = Command::new(FAILOVER).args(arguments).deadline(DEADLINE);
    let output = cluster.node(node).run(command).unwrap();
    let text = output.stdout_text() + &output.stderr_text();
    eprintln!("{node} {arguments:?}: {:?}\n{text}", output.status.code());
    (output.status.code(), text)
}

/// The verdicts for programs and for people agree, and the first line names these objects.
/// The wording is in `ha-failover/golden/status`.
#[track_caller]
fn assert_verdict(cluster: &Cluster, node: &str, word: &str, exit: i32, first_line: &[&str]) {
    let run = cluster.failover(node, &["status"]);
    assert_eq!(run.status, Some(exit), "{node}: {run:#?}");
    let whole = run.events[0].clone();
    let resource = run.resource_status("status");
    for of in [&whole, &resource] {
        assert_eq!(of["verdict"], word, "{node}: {of:#}");
        assert_eq!(of["exit"], exit, "{node}: {of:#}");
    }
    let (status, text) = seen(cluster, node, &["status"]);
    assert_eq!(status, Some(exit), "{node}: {text}");
    let first = text.lines().next().unwrap();
    for part in first_line {
        assert!(first.contains(part), "{node}: {part}: {text}");
    }
}

#[test]
fn the_verdict_comes_first() {
    let Some(cluster) = Cluster::boot("status") else {
        return;
    };
    // Before the first initialization.
    assert_verdict(
        &cluster,
        "node1",
        "not-set-up",
        13,
        &["node1", "`failover prepare r0`"],
    );
    let node = cluster.node("node1");
    node.write_file("/run/empty.toml", "version = 1\n", 0o644)
        .unwrap();
    let empty = ["--placement", "/run/empty.toml", "status"];
    let (status, text) = seen(&cluster, "node1", &empty);
    assert_eq!(status, Some(1), "{text}");
    assert!(text.contains("[[resource]]"), "{text}");
    cluster.serve();
    assert_verdict(&cluster, "node1", "serving", 0, &["r0", "node1"]);
    assert_verdict(&cluster, "node2", "peer-serves", 0, &["r0", "node1"]);

    // An impossible host, placement or user.
    let (status, text) = seen(&cluster, "node1", &["--node", "db7", "status"]);
    assert_eq!(status, Some(1), "{text}");
    assert!(
        text.contains("`db7`") && text.contains("node1, node2"),
        "{text}"
    );
    // The last used placement replaces only the file that it came from, and the output says so.
    assert_eq!(seen(&cluster, "node1", &empty).0, Some(1));
    let file = "/etc/ha-failover/placement.toml";
    node.write_file(file, "version = 1\n", 0o644).unwrap();
    let (status, text) = seen(&cluster, "node1", &["status"]);
    assert_eq!(cluster.status("node1")["verdict"], "serving");
    node.write_file(file, testkit::PLACEMENT, 0o644).unwrap();
    assert_eq!(status, Some(10), "{text}");
    assert!(text.contains("[[resource]]"), "{text}");

    // A container that has ended without being stopped.
    node.run_ok([
        "/usr/bin/lxc-stop",
        "-k",
        "-P",
        "/srv/store1/containers",
        "app",
    ])
    .unwrap();
    assert_verdict(
        &cluster,
        "node1",
        "nobody-serves",
        11,
        &["app", "STOPPED", "`failover start r0`"],
    );
    cluster.failover("node1", &["start", "r0"]).ok("start");

    // The releasing process is killed after it has released.
    let killed = cluster.failover(
        "node1",
        &["release", "r0", "--alone", "--die-at", "after:demote"],
    );
    assert_eq!(killed.status, None, "{killed:#?}");
    assert!(cluster.serving().is_empty());
    assert_verdict(
        &cluster,
        "node1",
        "nobody-serves",
        11,
        &["demote", "`failover release r0`", "node1"],
    );
    assert_verdict(
        &cluster,
        "node2",
        "nobody-serves",
        11,
        &["Secondary", "`failover start r0`", "node1"],
    );
    // The command that the other node suggests restores the service.
    cluster.failover("node1", &["start", "r0"]).ok("start");
    cluster.assert_serves("node1");
    assert_verdict(&cluster, "node1", "serving", 0, &["r0", "node1"]);

    // One node is off: the other one continues to serve, or cannot tell.
    cluster.node("node2").kill().unwrap();
    cluster.await_disconnected("node1");
    assert_verdict(&cluster, "node1", "serving", 10, &["DEGRADED"]);
    let (_, text) = seen(&cluster, "node1", &["status"]);
    let status = cluster.status("node1");
    let reason = status["degraded"][0].as_str().unwrap();
    testkit::assert_names(reason, &["node2", "node1"]);
    testkit::assert_names(text, &[reason]);
    cluster.node("node1").kill().unwrap();
    cluster.reboot("node2");
    assert_verdict(
        &cluster,
        "node2",
        "down",
        13,
        &["node2", "`failover up r0`"],
    );
    cluster.failover("node2", &["up", "r0"]).ok("up");
    assert_verdict(
        &cluster,
        "node2",
        "cannot-tell",
        13,
        &["node1", "node2", "epoch"],
    );
}

/// Two nodes that other programs have managed so far, and a program that was
/// called by hand.
#[test]
fn what_is_not_managed_is_said_to_be_so() {
    let Some(cluster) = Cluster::boot_with("status-adopt", DRBD_CONF, PLACEMENT) else {
        return;
    };
    cluster.serve();
    cluster.on_all(&["hand-back", "r0"]);
    for node in ["node1", "node2"] {
        assert_verdict(
            &cluster,
            node,
            "left-to-others",
            0,
            &["`failover adopt r0`"],
        );
        // Like a node that never had this tool.
        let forget = ["/bin/busybox", "rm", "-r", "/var/lib/ha-failover/r0"];
        cluster.node(node).run_ok(forget).unwrap();
        assert_verdict(
            &cluster,
            node,
            "not-managed",
            10,
            &["`failover adopt r0`", "node1", "node2"],
        );
    }
    cluster.failover("node1", &["adopt", "r0"]).ok("adopt");
    cluster.failover("node2", &["adopt", "r0"]).ok("adopt");
    assert_verdict(&cluster, "node1", "serving", 0, &["r0", "node1"]);
    assert_verdict(&cluster, "node2", "peer-serves", 0, &["r0", "node1"]);

    let helper = Path::new(FAILOVER).with_file_name("drbd-helper");
    let ask = |arguments: &[&str]| {
        let output = std::process::Command::new(&helper)
            .args(arguments)
            .output()
            .unwrap();
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_owned()).unwrap();
        (
            output.status.code(),
            text(&output.stdout),
            text(&output.stderr),
        )
    };
    let (status, stdout, _) = ask(&["--help"]);
    assert_eq!(status, Some(0));
    assert!(stdout.contains("handlers.toml"), "{stdout}");
    let (status, stdout, stderr) = ask(&[]);
    assert_eq!((status, stdout.as_str()), (Some(2), ""));
    assert!(stderr.contains("drbd-helper EVENT OBJECT"), "{stderr}");
}
