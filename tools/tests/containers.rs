//! Container commands, hooks and the support bundle on real nodes.
#![allow(clippy::unwrap_used, reason = "tests")]

use testkit::{
    BOTH, Cluster, FAILOVER, HOSTS, PLACEMENT, PLACEMENT_FILE, Run, SSH, assert_names, scenario,
    scenarios,
};
use uml_lab::{Disk, Ssh};

const LXCPATH: &str = "/srv/store1/containers";
const HOOK_PATH: &str = "/usr/local/sbin/failover-ip";
/// Logs each call, then behaves as `/run/hook.conf` says.
const HOOK: &str = "#!/bin/sh\necho $1 $2 $FAILOVER_RESOURCE >>/run/hook.log\n. /run/hook.conf\n";
const DRBD_SECRET: &str = "Drbd-5ecret";

/// The test placement with the hooks of the documented example.
fn placement() -> String {
    let example = include_str!("../../ha-failover/examples/placement.toml").lines();
    let hooks = example
        .skip_while(|line| *line != "# [resource.hooks]")
        .map_while(|line| line.strip_prefix("# "));
    PLACEMENT.replace(
        "[resource.fence]",
        &format!("{}\n[resource.fence]", Vec::from_iter(hooks).join("\n")),
    )
}

fn boot(name: &str, etcd: bool) -> Option<Cluster> {
    let conf = testkit::fenced().replace("\"lab\"", &format!("\"{DRBD_SECRET}\""));
    let automatic = "[resource.automatic]\nengine = 'etcd'\nendpoints = ['http://10.0.254.3:2379']\n\
                     single_witness = true\nprobe_every = '1s'\nwatchdog = 'off'\n[resource.fence]";
    let placement = if etcd {
        placement().replace("[resource.fence]", automatic)
    } else {
        placement()
    };
    let builder = Cluster::builder(name, &conf, &placement)
        .disks(&[Disk::new("160M")])
        .packages(&SSH);
    let cluster = if etcd { builder.witness() } else { builder }.boot()?;
    let ssh = Ssh::new(&cluster.node("node1"), &HOSTS).unwrap();
    for node in BOTH {
        ssh.serve(&cluster.node(node), str::to_owned).unwrap();
        cluster.put(node, HOOK_PATH, HOOK);
        cluster.put(node, "/run/hook.conf", "");
        cluster.put(
            node,
            "/run/extra",
            "lxc.signal.halt = SIGUSR1\nlxc.net.0.mtu = 1400\nlxc.prlimit.nofile = 900\n",
        );
        cluster.shell(
            node,
            &format!(
                "ln -s {FAILOVER} /usr/sbin/failover; tar -C /run/rootfs -czf /run/image.tgz ."
            ),
        );
    }
    cluster.serve();
    Some(cluster)
}

#[track_caller]
fn run(cluster: &Cluster, node: &str, command: &str, status: i32) -> Run {
    let command = command.split(' ').map(|word| {
        if word == "WHY" {
            "the test: not needed"
        } else {
            word
        }
    });
    let run = cluster.failover(node, &Vec::from_iter(command));
    assert_eq!(run.status, Some(status), "{run:#?}");
    run
}

/// Runs a command that kills itself at a step.
#[track_caller]
fn kill_at(cluster: &Cluster, point: &str, command: &str) {
    cluster.shell(
        "node1",
        &format!("failover --die-at {point} {command} && exit 1 || test $? -ge 5"),
    );
}

/// The running containers, according to LXC's own tool.
fn running(cluster: &Cluster, node: &str) -> String {
    cluster
        .shell(node, &format!("echo $(lxc-ls -P {LXCPATH} --running)"))
        .trim()
        .to_owned()
}

fn hook_calls(cluster: &Cluster) -> [String; 2] {
    BOTH.map(|node| cluster.sh(node, "cat /run/hook.log; : >/run/hook.log"))
}

#[test]
fn manual_mode_scenarios() {
    scenario::run(
        || boot("containers", false),
        |cluster| assert_eq!(running(cluster, "node1"), "app"),
        scenarios![
            bad_input_changes_nothing,
            an_archive_from_creation_to_removal,
            an_unprivileged_template,
            a_rollback_keeps_the_replaced_state,
            hooks_that_fail,
            a_bundle_has_no_secrets
        ],
    );
}

fn bad_input_changes_nothing(cluster: &Cluster) {
    let state = || cluster.shell("node1", &format!("ls -A {LXCPATH}; cat {PLACEMENT_FILE}"));
    let before = state();
    cluster.put("node1", "/run/typo", "lxc.memroy = 1\n");
    let mut codes = run(cluster, "node1", "create-container r0 db --template nope --bridge br9 --mac 00:16:3e:00:00:14 --config /run/typo", 3).codes();
    codes.sort();
    codes.dedup();
    assert_eq!(
        codes,
        [
            "bridge-missing",
            "container-address",
            "container-config",
            "requirement-missing"
        ]
    );
    run(
        cluster,
        "node1",
        "create-container r0 app --archive /run/image.tgz",
        3,
    )
    .assert_refused(&["container-exists"]);
    run(
        cluster,
        "node1",
        "create-container r0 ../db --archive /run/image.tgz",
        2,
    );
    cluster.shell("node1", "head -c 99999 /run/image.tgz >/run/cut.tgz");
    run(
        cluster,
        "node1",
        "create-container r0 db --archive /run/cut.tgz",
        1,
    );
    run(cluster, "node1", "remove-container r0 app", 3).assert_refused(&["consent-missing"]);
    run(cluster, "node1", "rollback r0 app nope", 3).assert_refused(&["snapshot-missing"]);
    assert_eq!(state(), before);
}

fn an_archive_from_creation_to_removal(cluster: &Cluster) {
    let placements = || BOTH.map(|node| cluster.sh(node, &format!("cat {PLACEMENT_FILE}")));
    let before = placements();
    let create = "create-container r0 db --archive /run/image.tgz --address 10.1.0.21/24 --config /run/extra";
    kill_at(cluster, "after:install-config", create);
    let resumed = run(cluster, "node2", create, 0);
    assert!(!resumed.steps().contains(&"build-container".into()));
    let interface = || {
        cluster.shell(
            "node2",
            "echo 'busybox ifconfig eth0' | failover shell db -- sh | grep -e HWaddr -e 'inet a'",
        )
    };
    let first = interface();
    assert_names(&first, &["10.1.0.21", "HWaddr 02:"]);

    run(cluster, "node2", "stop-container r0 app", 0);
    run(cluster, "node1", "restart r0 app", 3).assert_refused(&["container-state"]);
    // An open shell does not block the switchover.
    let shell = cluster.spawn(
        "node1",
        &[
            "shell",
            "db",
            "--",
            "sh",
            "-c",
            ": >/entered; busybox sleep 999",
        ],
    );
    cluster.eventually("node1", &format!("test -e {LXCPATH}/db/rootfs/entered"));
    hook_calls(cluster);
    run(cluster, "node1", "switch r0", 0);
    shell.wait();
    assert_eq!(hook_calls(cluster), ["del node1 r0\n", "add node2 r0\n"]);
    assert_eq!(running(cluster, "node2"), "db");
    assert_eq!(interface(), first);
    run(cluster, "node2", "status --here", 0);
    // Opening /dev/tty needs a controlling terminal.
    let session = cluster.shell(
        "node2",
        r#"mkfifo /run/keys; exec 3<>/run/keys
        echo 'echo on $(busybox hostname) $(busybox stty size) >/dev/tty; exit 7' >&3
        script -qefc 'stty rows 31 cols 99; failover shell db' /dev/null <&3 || echo status $?"#,
    );
    assert_names(session, &["on db 31 99", "status 7"]);

    run(cluster, "node2", "snapshot r0 db", 0);
    kill_at(
        cluster,
        "before:delete-container",
        "remove-container r0 db --erase 'the test: not needed'",
    );
    run(cluster, "node1", "remove-container r0 db --erase WHY", 0);
    assert_eq!(
        cluster.shell("node2", "btrfs subvolume list /srv/store1 | cut -d' ' -f9"),
        "containers/app/rootfs\n"
    );
    assert_eq!(placements(), before);
    run(cluster, "node1", "switch r0", 0);
    run(cluster, "node1", "start-container r0 app", 0);
}

fn an_unprivileged_template(cluster: &Cluster) {
    let create = "create-container r0 box --unprivileged --config /run/extra --template local -- --fstree /run/image.txz --metadata /run/meta.txz";
    let delegate = "echo root:2000000:65536 | tee /etc/subuid >/etc/subgid";
    cluster.shell(
        "node1",
        "cd /run; gzip -dc image.tgz | xz -0 >image.txz
        echo 'lxc.include = LXC_TEMPLATE_CONFIG/common.conf' >config; tar -cJf meta.txz config",
    );
    cluster.shell("node1", delegate);
    run(cluster, "node1", create, 3).assert_refused(&["requirement-missing"]);
    cluster.shell("node2", delegate);
    run(cluster, "node1", create, 0);
    let owners = cluster.shell(
        "node1",
        &format!(
            "failover shell box -- busybox touch /new; cd {LXCPATH}/box/rootfs; stat -c %u new rc"
        ),
    );
    assert_eq!(owners, "2000000\n2000000\n");
    run(cluster, "node1", "remove-container r0 box --keep-data", 0);
    cluster.shell("node1", &format!("test -e {LXCPATH}/box/rootfs/new"));
}

fn a_rollback_keeps_the_replaced_state(cluster: &Cluster) {
    let write = |word: &str| {
        cluster.shell(
            "node1",
            &format!("cd {LXCPATH}/app; echo {word} >rootfs/nested/word; echo '# {word}' >>config"),
        )
    };
    let read = || {
        cluster.shell(
            "node1",
            &format!(
                "failover shell app -- busybox cat /nested/word; tail -n1 {LXCPATH}/app/config"
            ),
        )
    };
    cluster.shell(
        "node1",
        &format!("btrfs subvolume create {LXCPATH}/app/rootfs/nested"),
    );
    write("old");
    run(cluster, "node1", "snapshot r0 app --name old", 0);
    write("new");
    kill_at(
        cluster,
        "in:roll-back:exchanged",
        "rollback r0 app old --keep-as new",
    );
    run(cluster, "node1", "rollback r0 app old --keep-as new", 0);
    assert_eq!(read(), "old\n# old\n");
    run(cluster, "node1", "rollback r0 app new", 0);
    assert_eq!(read(), "new\n# new\n");
    cluster.shell("node1", &format!("test ! -e {LXCPATH}/app/.rollback"));
}

fn hooks_that_fail(cluster: &Cluster) {
    cluster.shell("node2", &format!("chmod -x {HOOK_PATH}"));
    run(cluster, "node1", "switch r0", 3).assert_refused(&["requirement-missing"; 2]);
    cluster.shell(
        "node2",
        &format!("chmod +x {HOOK_PATH}; echo '[ $1 = del ]' >/run/hook.conf"),
    );
    hook_calls(cluster);
    run(cluster, "node1", "switch r0", 4);
    assert_eq!(
        hook_calls(cluster),
        [
            "del node1 r0\nadd node1 r0\n".to_owned(),
            "add node2 r0\n".repeat(3) + "del node2 r0\n"
        ]
    );

    // A hook that hangs prevents neither a stop nor a start.
    cluster.place(&placement().replace("deadline = \"30s\"", "deadline = \"1s\""));
    cluster.put("node1", "/run/hook.conf", "sleep 999");
    assert_eq!(
        run(cluster, "node1", "stop r0", 0).step("deactivate-hook")["outcome"],
        "failed"
    );
    run(cluster, "node1", "start r0", 6);
    assert_names(
        &cluster.status("node1")["degraded"],
        &[HOOK_PATH, "failover reload r0"],
    );
    cluster.place(&placement());
    BOTH.iter()
        .for_each(|node| cluster.put(node, "/run/hook.conf", ""));
    run(cluster, "node1", "reload r0", 0);
    run(cluster, "node1", "status --here", 0);
}

fn a_bundle_has_no_secrets(cluster: &Cluster) {
    cluster.place(
        &placement()
            .replace("\"add\",", "\"add\", \"--token\", \"Hook-5ecret\",")
            .replace("\"off\",", "\"off\", \"-pFence-5ecret\","),
    );
    cluster.shell(
        "node2",
        &format!("echo leaked {DRBD_SECRET} Hook-5ecret Fence-5ecret >/dev/kmsg"),
    );
    cluster.shell(
        "node1",
        &format!("echo lxc.environment = A=Env-5ecret >>{LXCPATH}/app/config"),
    );
    run(
        cluster,
        "node1",
        "support-bundle --output /run/bundle.tgz",
        0,
    );
    run(
        cluster,
        "node1",
        "support-bundle --output /run/bundle.tgz",
        2,
    );
    let leaks = cluster.shell("node1", &format!(
        "cd /run; test $(stat -c %a bundle.tgz) = 600; tar -xf bundle.tgz; cd support-bundle
         grep -q leaked node2/kernel.log; grep -q shared-secret node2/etc/drbd.conf; grep -q peer-serves node2/status.json
         grep -q lxc.environment node1{LXCPATH}/app/config; grep -q start-container node1/resources/r0/journal.json
         grep -r -e 5ecret -e 'PRIVATE KEY' . || true"
    ));
    assert_eq!(leaks, "");

    cluster.place("not a placement");
    cluster.shell("node2", "mv /usr/sbin/failover /run/link");
    run(
        cluster,
        "node1",
        "support-bundle --output /run/partial.tgz",
        1,
    );
    assert_names(
        cluster.shell("node1", "tar -tf /run/partial.tgz"),
        &["node1/resources/r0/journal.json", "node2/unreachable.txt"],
    );
    cluster.shell("node2", "mv /run/link /usr/sbin/failover");
    cluster.place(&placement());
}

#[test]
#[ignore = "takes minutes"]
fn deep_containers_under_the_agent() {
    let Some(cluster) = &boot("containers-etcd", true) else {
        return;
    };
    cluster.start_etcd(&["node3"]);
    BOTH.iter().for_each(|node| cluster.start_agent(node));
    cluster.await_protected("node1");
    run(
        cluster,
        "node2",
        "create-container r0 db --archive /run/image.tgz --config /run/extra",
        0,
    );
    run(cluster, "node1", "stop-container r0 app", 0);
    run(cluster, "node1", "snapshot r0 db --name first", 0);
    run(cluster, "node1", "rollback r0 db first", 0);
    // The agent restarts the new container, so it has probed the stopped one too.
    cluster.shell("node1", &format!("lxc-stop -k -P {LXCPATH} -n db"));
    cluster.eventually("node1", "failover shell db -- busybox true");
    assert_eq!(running(cluster, "node1"), "db");

    cluster.await_protected("node1");
    cluster.node("node1").kill().unwrap();
    cluster.await_active("node2");
    assert_eq!(running(cluster, "node2"), "db");
    assert_names(cluster.sh("node2", "cat /run/hook.log"), &["add node2 r0"]);
    run(cluster, "node2", "start-container r0 app", 0);
    assert_eq!(running(cluster, "node2"), "app db");
}
