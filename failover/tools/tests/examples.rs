//! Runs the programs of `examples/` on real nodes, as described at their beginning. It is here so that the examples
//! are built without testkit.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::path::Path;

use testkit::{Cluster, DEADLINE, FAILOVER, PLACEMENT};
use uml_lab::Command;

/// Runs an example, which must succeed; returns its output.
fn run(cluster: &Cluster, node: &str, program: &str, arguments: &[&str]) -> String {
    let command = Command::new(cluster.program(program))
        .args(arguments)
        .deadline(DEADLINE);
    let output = cluster.node(node).run(command).unwrap();
    let text = output.stdout_text();
    assert!(
        output.status.success(),
        "{program}: {text}{}",
        output.stderr_text()
    );
    text
}

#[test]
fn example_programs_give_the_expected_output_on_a_cluster() {
    let helper = Path::new(FAILOVER).with_file_name("drbd-helper");
    let local = format!("[local]\nusermode_helper = {:?}\n[[resource]]", helper);
    let placement = PLACEMENT.replacen("[[resource]]", &local, 1);
    let Some(cluster) = Cluster::boot_with("examples", &testkit::fenced(), &placement) else {
        return;
    };
    let is_built = cluster.program("adjust").exists();
    assert!(is_built, "run `cargo build -p examples` first");
    cluster.serve();

    let text = run(&cluster, "node1", "cluster_status", &[]);
    for line in [
        "r0: Primary, in sync",
        "  node2: Secondary",
        "  mounted at /srv/store1",
        "  app: RUNNING",
        "  epoch 1, owned by node1",
    ] {
        assert!(text.lines().any(|l| l == line), "no {line:?} in {text}");
    }

    let peers = || run(&cluster, "node1", "peers", &["node1"]);
    assert_eq!(peers(), "r0: node2 is connected\n");

    let text = run(&cluster, "node1", "who_holds", &["/srv/store1"]);
    assert!(text.contains("process "), "{text}");
    assert_eq!(
        run(&cluster, "node2", "who_holds", &["/dev/shm"]).trim(),
        "nobody"
    );

    // The running state equals the file; then it differs; then it is adjusted.
    let adjust = |rest: &[&str]| {
        let arguments = [&["r0", "node1"], rest].concat();
        run(&cluster, "node1", "adjust", &arguments)
    };
    assert_eq!(adjust(&[]), "");
    let more = testkit::fenced().replace("net {", "net { max-buffers 4000;");
    cluster
        .node("node1")
        .write_file("/etc/drbd.conf", more, 0o600)
        .unwrap();
    assert!(adjust(&[]).contains("max-buffers"));
    assert!(adjust(&["--run"]).contains("max-buffers"));
    assert_eq!(adjust(&[]), "");

    // A planned move by two separate programs.
    let take = Command::new(cluster.program("hand_over")).args(["take", "r0"]);
    let take = cluster.node("node2").spawn(take).unwrap();
    // The giving side waits for the taking side, so they can start in any
    // order.
    run(&cluster, "node1", "hand_over", &["give", "r0"]);
    let taken = take.wait(DEADLINE).unwrap();
    assert!(
        taken.status.success(),
        "{}{}",
        taken.stdout_text(),
        taken.stderr_text()
    );
    cluster.assert_serves("node2");

    // With a power switch that is not in the placement. A connected peer is
    // refused.
    let arguments = ["r0", "/run/lab/power"];
    let command = Command::new(cluster.program("take_over"))
        .args(arguments)
        .deadline(DEADLINE);
    let refused = cluster.node("node1").run(command).unwrap();
    assert!(!refused.status.success(), "{}", refused.stdout_text());
    assert!(
        refused.stderr_text().contains("peer-connected"),
        "{}",
        refused.stderr_text()
    );
    cluster.node("node2").kill().unwrap();
    let text = run(&cluster, "node1", "take_over", &arguments);
    testkit::assert_names(&text, &["0. ", "node2", "the outlets of /run/lab/power"]);
    assert!(text.contains("node1:    0. node2 "), "{text}");
    cluster.assert_serves("node1");

    assert_eq!(peers(), "r0: node2 is not connected\n");
    cluster.reboot("node2");
    for says in ["was in use", "can be attached"] {
        let text = run(&cluster, "node2", "after_a_crash", &["/dev/ubda"]);
        assert!(text.contains(says), "{text}");
    }

    let node = cluster.node("node1");
    let lxcpath = "/srv/store1/containers";
    node.run_ok(["/usr/bin/lxc-stop", "-P", lxcpath, "-n", "app", "-k"])
        .unwrap();
    let text = run(
        &cluster,
        "node1",
        "snapshot_before_start",
        &[lxcpath, "app"],
    );
    let label = text.lines().next().unwrap();
    let label = label.strip_prefix("kept as ").unwrap();
    let list = node
        .run_ok(["/usr/bin/btrfs", "subvolume", "list", "-r", "/srv/store1"])
        .unwrap()
        .stdout_text();
    let kept = format!("containers/app/before/{label}");
    assert!(list.contains(&kept), "{list}");
    assert!(text.contains("app: RUNNING"), "{text}");
}
