//! `failover` on two real nodes: the story, crashes, refusals.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use testkit::Cluster;

/// First initialization, handover, loss of the owner, takeover, return, handover back.
// Fault 1
// Fault 19
#[test]
fn the_story() {
    // With DRBD's default timers, unlike most tests.
    let conf = testkit::fenced().replace(testkit::DRBD_TIMERS, "");
    let Some(cluster) = Cluster::boot_with("failover-story", &conf, testkit::PLACEMENT) else {
        return;
    };
    cluster.serve();
    cluster.assert_serves("node1");
    assert_eq!(cluster.epochs("node1"), "node1 1\n");

    // Planned handover.
    let (source, target) = cluster.hand_over("node1", "node2");
    let source = source.ok("release").show("release");
    let target = target.ok("handover").show("handover");
    assert_eq!(target.end()["epoch"], 2, "{target:#?}");
    assert!(source.end()["gap_ms"].as_u64().is_some());
    cluster.assert_serves("node2");
    assert_eq!(cluster.epochs("node2"), "node1 1\nnode2 2\n");
    // Run again, both nodes find nothing to do.
    assert!(
        cluster
            .failover("node1", &["release", "r0"])
            .ok("again")
            .steps()
            .is_empty()
    );
    assert!(
        cluster
            .failover("node2", &["handover", "r0"])
            .ok("again")
            .steps()
            .is_empty()
    );
    // The owner cannot be started twice.
    let refused = cluster.failover("node1", &["start", "r0"]);
    refused.assert_refused(&["peer-primary"]);
    // A living peer cannot be taken over.
    let refused = cluster.failover("node1", &["takeover", "r0"]);
    assert_eq!(refused.status, Some(3), "{refused:#?}");
    assert!(
        refused.codes().contains(&"peer-connected".to_owned()),
        "{refused:#?}"
    );

    // Loss of the owner, and takeover with evidence from the fence agent.
    cluster.node("node2").kill().unwrap();
    let taken = cluster
        .failover("node1", &["takeover", "r0"])
        .ok("takeover")
        .show("takeover");
    assert_eq!(taken.end()["epoch"], 3, "{taken:#?}");
    let evidence = taken
        .events
        .iter()
        .find(|e| e["event"] == "evidence")
        .unwrap();
    assert_eq!(evidence["node"], "node2");
    testkit::assert_names(&evidence["text"], &["/run/lab/power"]);
    cluster.assert_serves("node1");
    assert!(cluster.epochs("node1").ends_with("node1 3\n"));

    // The dead node returns while the link is down: DRBD alone would let it serve old data.
    cluster.lab.wire("repl").cut_all();
    cluster.reboot("node2");
    let up = cluster.failover("node2", &["up", "r0"]).ok("up");
    assert!(
        up.steps().contains(&"apply-activity-log".to_owned()),
        "{up:#?}"
    );
    // With a fencing policy DRBD only knows that its data is consistent; without one, it would call the data UpToDate.
    assert_eq!(
        cluster.status("node2")["facts"]["drbd"]["volumes"]["0"]["disk"],
        "Consistent"
    );
    for (command, code) in [
        (&["start", "r0"][..], "ask-the-peer"),
        (&["handover", "r0"], "not-connected"),
        (&["plan", "takeover", "r0"], "data-may-be-stale"),
    ] {
        let refused = cluster.failover("node2", command);
        assert_eq!(refused.status, Some(3), "{command:?}: {refused:#?}");
        assert!(
            refused.codes().contains(&code.to_owned()),
            "{command:?}: {refused:#?}"
        );
    }

    // The link returns: it resyncs, and still does not serve.
    cluster.lab.wire("repl").heal_all();
    cluster
        .failover("node2", &["wait-sync", "r0", "--deadline", "120s"])
        .ok("resync");
    let refused = cluster.failover("node2", &["start", "r0"]);
    refused.assert_refused(&["peer-primary"]);
    cluster.assert_serves("node1");

    // And back.
    let (source, target) = cluster.hand_over("node1", "node2");
    source.ok("release back");
    let target = target.ok("handover back");
    assert_eq!(target.end()["epoch"], 4);
    cluster.assert_serves("node2");
    assert_eq!(
        cluster.epochs("node2"),
        "node1 1\nnode2 2\nnode1 3\nnode2 4\n"
    );
}

/// With a fencing policy in drbd.conf the kernel asks `drbd-helper`, which answers "off" only with evidence.
#[test]
fn fencing_policy() {
    let conf = testkit::fenced();
    let Some(cluster) = Cluster::boot_with("failover-fencing", &conf, testkit::PLACEMENT) else {
        return;
    };
    cluster.serve();
    // The module calls another program: reported before anything is configured with it.
    let parameter = "/sys/module/drbd/parameters/usermode_helper";
    let node = cluster.node("node2");
    let ours = node.read_file(parameter).unwrap();
    node.write_file(
        "/run/set-helper",
        format!("printf %s /bin/true > {parameter}"),
        0o755,
    )
    .unwrap();
    node.run_ok(["/bin/busybox", "sh", "/run/set-helper"])
        .unwrap();
    let refused = cluster.failover("node2", &["up", "r0"]);
    refused.assert_refused(&["module-helper-differs"]);
    let back = format!(
        "printf %s {} > {parameter}",
        String::from_utf8(ours).unwrap().trim()
    );
    node.write_file("/run/set-helper", back, 0o755).unwrap();
    node.run_ok(["/bin/busybox", "sh", "/run/set-helper"])
        .unwrap();

    cluster.node("node1").kill().unwrap();
    cluster
        .failover("node2", &["takeover", "r0"])
        .ok("takeover")
        .show("takeover, fencing");
    cluster.assert_serves("node2");
    let log = node
        .run_ok(["/bin/busybox", "dmesg"])
        .unwrap()
        .stdout_text();
    assert!(log.contains("fence-peer helper returned 7"), "{log}");
    assert!(
        node.read_file("/run/ha-failover/fenced/r0").is_err(),
        "the word is taken back"
    );
    assert_eq!(cluster.fence_peer("node2"), Some(1));
}

/// The purpose of the dangerous options, and their risk: a false statement creates two owners.
// Fault 33
#[test]
fn dangerous_options() {
    let Some(cluster) = Cluster::boot("failover-danger") else {
        return;
    };
    cluster.serve();
    a_false_attestation_causes_a_split_brain(&cluster);
    resolve_the_split_brain(&cluster);
    restore_the_discarded_changes(&cluster);
}

fn a_false_attestation_causes_a_split_brain(cluster: &Cluster) {
    cluster.await_end_of_resync();
    cluster.lab.wire("repl").cut_all();
    // An empty text is not a statement.
    let usage = cluster.failover("node2", &["takeover", "r0", "--attest", "yes"]);
    assert_eq!(usage.status, Some(2), "{usage:#?}");
    cluster.await_disconnected("node2");
    let taken = cluster.failover(
        "node2",
        &[
            "takeover",
            "r0",
            "--attest",
            "the test: node1 is off (it is not)",
            "--declare-data-current",
            "the test: what it writes now may go",
        ],
    );
    let taken = taken.ok("takeover on a wrong word");
    let plan = taken.events.iter().find(|e| e["event"] == "plan").unwrap();
    assert!(
        plan["plan"]["findings"]
            .to_string()
            .contains("attested-only"),
        "{plan}"
    );
    // The statement is recorded.
    let journal = cluster
        .node("node2")
        .read_file("/var/lib/ha-failover/r0/journal.jsonl")
        .unwrap();
    assert!(
        String::from_utf8(journal)
            .unwrap()
            .contains("the test: node1 is off")
    );
    let begun = std::time::Instant::now();
    while cluster.serving() != ["node1", "node2"] {
        assert!(
            begun.elapsed() < testkit::DEADLINE,
            "two owners, as the option says"
        );
        std::thread::sleep(std::time::Duration::from_millis(200));
    }
    // Both write: for DRBD 9 two Primaries without writes are no split brain.
    for node in ["node1", "node2"] {
        let write = "echo $$ > /srv/store1/written; sync";
        let node = cluster.node(node);
        node.run_ok(["/bin/busybox", "sh", "-c", write]).unwrap();
    }
    // The link returns: DRBD stops trying to connect and informs its handler, and the message explains it.
    cluster.lab.wire("repl").heal_all();
    for node in cluster.await_split_brain() {
        let refused = cluster.failover(node, &["plan", "release", "r0"]);
        assert_eq!(refused.status, Some(3));
        assert!(
            refused.codes().contains(&"split-brain".to_owned()),
            "{refused:#?}"
        );
        let status = cluster.status(node);
        assert_eq!(status["verdict"], "split-brain", "{status:#}");
        assert_eq!(status["exit"], 12, "{status:#}");
    }
}

/// node2's changes are discarded, and saved in a readable form.
fn resolve_the_split_brain(cluster: &Cluster) {
    let accept = [
        "--victim",
        "node2",
        "--accept",
        "the test: node2 was not asked",
    ];
    let resolve = [&["resolve-split-brain", "r0"], &accept[..]].concat();
    let refused = cluster.failover("node2", &resolve);
    assert_eq!(refused.codes(), ["nothing-kept"], "{refused:#?}");
    let mut survivor = cluster.spawn("node1", &resolve);
    survivor.until("await-victim");
    // The other node has not started yet, and connects to the survivor unchanged: DRBD detects the split brain again.
    for node in ["node1", "node2"] {
        let forget = "rm -f /run/ha-failover/split-brain/*";
        let command = ["/bin/busybox", "sh", "-c", forget];
        cluster.node(node).run_ok(command).unwrap();
    }
    let up = ["up", "r0", "--die-at", "before:settle"];
    let killed = cluster.failover("node2", &up);
    assert_eq!(killed.status, None, "{killed:#?}");
    cluster.await_split_brain();
    // A subvolume nested in the container's, and a snapshot of the container.
    let rootfs = "/srv/store1/containers/app/rootfs";
    let node2 = cluster.node("node2");
    let nested = format!("{rootfs}/nested");
    node2
        .run_ok(["/bin/btrfs", "subvolume", "create", &nested])
        .unwrap();
    node2
        .write_file(format!("{nested}/deep"), "deep", 0o600)
        .unwrap();
    let snapshot = ["snapshot", "r0", "app", "--name", "split"];
    cluster.failover("node2", &snapshot).ok("snapshot");
    // Saved files are not written through links that another user has created.
    let plant = "mkdir -p /run/kept/r0; echo precious >/run/victim
        for at in container-app.btrfs .container-app.btrfs.new kept.json.new; do ln -s /run/victim /run/kept/r0/$at; done";
    let shell = |script: &str| {
        let command = ["/bin/busybox", "sh", "-ec", script];
        let output = cluster.node("node2").run_ok(command).unwrap();
        output.stdout_text().to_string()
    };
    shell(plant);
    shell(
        "mkdir -p /run/used/r0 /run/read-only; echo {} >/run/used/r0/kept.json; /bin/busybox mount -t tmpfs -o ro none /run/read-only",
    );
    for unusable in ["/run/used", "/run/victim", "/run/read-only/kept"] {
        let refused = cluster.failover("node2", &[&resolve[..], &["--keep", unusable]].concat());
        assert_eq!(refused.codes(), ["nothing-kept"], "{refused:#?}");
        assert!(refused.steps().is_empty(), "{refused:#?}");
    }
    let keep = [&resolve[..], &["--keep", "/run/kept"]].concat();
    cluster
        .failover("node2", &keep)
        .ok("resolve, victim")
        .show("victim");
    survivor.wait().ok("resolve, survivor");
    cluster.failover("node2", &["wait-sync", "r0"]).ok("resync");
    cluster.assert_serves("node1");
    assert_eq!(
        cluster.epochs("node1"),
        "node1 1\n",
        "nothing of node2 is left in the store"
    );
    // Run again, no action is needed.
    let again = cluster.failover("node2", &keep).ok("again");
    assert!(again.steps().is_empty(), "{again:#?}");
    let modes =
        "cd /run/kept/r0; rm kept.json.new; /bin/busybox stat -c '%a %F %n' *; cat /run/victim";
    assert_eq!(
        shell(modes),
        "600 regular file container-app.btrfs\n600 regular file kept.json\n600 regular file subvolume-.ha-failover+snapshots+app+split+nested.btrfs\n\
         600 regular file subvolume-.ha-failover+snapshots+app+split.btrfs\n\
         600 regular file subvolume-containers+app+rootfs+nested.btrfs\n600 regular file top.btrfs\nprecious\n"
    );
}

/// Everything can be restored with `btrfs receive`, in the order of the list.
fn restore_the_discarded_changes(cluster: &Cluster) {
    let node2 = cluster.node("node2");
    let node1 = cluster.node("node1");
    let record = node2.read_file("/run/kept/r0/kept.json").unwrap();
    let record: serde_json::Value = serde_json::from_slice(&record).unwrap();
    for kept in record["streams"].as_array().unwrap() {
        let name = kept["name"].as_str().unwrap();
        let stream = node2.read_file(format!("/run/kept/r0/{name}.btrfs"));
        node1
            .write_file("/run/stream", stream.unwrap(), 0o600)
            .unwrap();
        let receive = ["/bin/btrfs", "receive", "-f", "/run/stream", "/srv/store1"];
        node1.run_ok(receive).unwrap();
    }
    let kept = |path: &str| {
        let bytes = node1.read_file(format!("/srv/store1/{path}")).unwrap();
        String::from_utf8(bytes).unwrap()
    };
    assert_eq!(kept("container-app/epochs"), "node1 1\nnode2 2\n");
    assert_eq!(kept("subvolume-containers+app+rootfs+nested/deep"), "deep");
    let of_snapshot = "subvolume-.ha-failover+snapshots+app+split";
    assert_eq!(kept(&format!("{of_snapshot}/epochs")), "node1 1\nnode2 2\n");
    let streams = record["streams"].as_array().unwrap();
    let of = streams.iter().find(|s| s["name"] == of_snapshot).unwrap();
    assert_eq!(of["base"], "container-app");
}
