//! Commands with all their processes, the calls that make it so, and dropped futures.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::time::Duration;

use btrfs_ops::Subvolume;
use lxc_rs::{
    AsyncContainer, AttachCommand, Container, CreateSpec, ErrorKind, Outcome, SnapshotOptions,
    StartOptions, State,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::common::*;

/// It leaves a daemon, which is in another session and has init as its parent.
const FAMILY: &str = "(/bin/busybox setsid /bin/busybox sleep 4711 &); echo begun; /bin/busybox sleep 4712; echo ended";

#[test]
fn commands_and_async_calls_pass_on_a_node() {
    let tests = [
        "asynchronous::inner_a_deadline_ends_all_processes_of_a_command_and_keeps_its_output",
        "asynchronous::inner_a_child_is_awaited_and_killed_from_different_tasks",
        "asynchronous::inner_ensure_calls_can_be_dropped_and_repeated_at_once",
        "asynchronous::inner_changes_of_one_container_run_one_after_the_other",
        "asynchronous::inner_calls_that_wait_for_their_turn_use_no_descriptors",
    ];
    in_node(&tests, &[]);
}

fn sleepers() -> usize {
    processes()
        .filter(|(_, line)| line.starts_with("/bin/busybox sleep 471"))
        .count()
}

#[test]
#[ignore = "runs inside a node"]
fn inner_a_deadline_ends_all_processes_of_a_command_and_keeps_its_output() {
    let m1 = create(&store("family"), "m1");
    start(&m1);
    let Outcome::Unknown(late) = m1
        .attach_run(&AttachCommand::shell(FAMILY), Duration::from_secs(5))
        .unwrap()
    else {
        panic!("it has ended");
    };
    assert_eq!((&late.stdout[..], sleepers()), (&b"begun\n"[..], 0));

    // A daemon outlives a command that ends in time, and leaves its cgroup.
    sh(
        &m1,
        "/bin/busybox setsid /bin/busybox sleep 4713 >/dev/null 2>&1 &",
    );
    eventually("the daemon runs", || sleepers() == 1);
    let left = oracle("find", &["/sys/fs/cgroup", "-name", "lxc-rs.*"]);
    assert_eq!((left.trim(), m1.stats().unwrap().oom_kills), ("", Some(0)));
    assert!(m1.stats().unwrap().processes >= Some(2));

    let lost = AttachCommand::shell("echo >marker").current_dir("/no/such");
    for error in [
        m1.attach_run(&lost, LONG).unwrap_err(),
        m1.attach_piped(&lost, LONG).unwrap_err(),
    ] {
        assert!(
            error.to_string().contains("working directory /no/such"),
            "{error}"
        );
        assert_eq!(error.raw_os_error(), Some(libc::ENOENT));
    }
    assert!(!m1.dir().join("rootfs/marker").exists());
    stop(&m1);
}

#[tokio::test]
#[ignore = "runs inside a node"]
async fn inner_a_child_is_awaited_and_killed_from_different_tasks() {
    let store = store("child");
    start(&create(&store, "m1"));
    let m1 = AsyncContainer::new(&store, name("m1"));
    let command = AttachCommand::shell(format!("read line; echo $line; {FAMILY}"));
    let (child, mut pipes) = m1.attach_piped(&command, LONG).await.unwrap();
    let waiting = child.clone();
    let waiting = tokio::spawn(async move { waiting.wait_async().await });
    pipes.stdin.write_all(b"input\n").await.unwrap();
    eventually("both run", || sleepers() == 2);
    child.kill().unwrap();
    assert_eq!(waiting.await.unwrap().unwrap().signal(), Some(9));
    let mut output = String::new();
    pipes.stdout.read_to_string(&mut output).await.unwrap();
    assert_eq!((&*output, sleepers()), ("input\nbegun\n", 0));
    assert_eq!(
        child.wait(Duration::ZERO).unwrap().unwrap().signal(),
        Some(9)
    );

    // A kill reaches the processes that outlive the first, and only a kill ends them.
    for is_killed in [true, false] {
        let command = AttachCommand::shell("/bin/busybox sleep 4714 &");
        let (child, _pipes) = m1.attach_piped(&command, LONG).await.unwrap();
        assert!(child.wait_async().await.unwrap().success());
        eventually("the orphan runs", || sleepers() == 1);
        if is_killed {
            child.kill().unwrap();
        }
        drop(child);
        eventually("only a kill ends it", || {
            sleepers() == usize::from(!is_killed)
        });
        assert_eq!(
            oracle("find", &["/sys/fs/cgroup", "-name", "lxc-rs.*"]).trim(),
            ""
        );
    }
    // A container that a change returns is not tied to that future.
    let returned = m1.change(LONG, |container, _| Ok(container)).await.unwrap();
    sh(
        &returned,
        "/bin/busybox grep -l '471[4]' /proc/[0-9]*/cmdline | while IFS=/ read _ _ pid _; do kill $pid; done",
    );
    eventually("the orphan ends", || sleepers() == 0);

    let running = m1.clone();
    let running = tokio::spawn(async move {
        running
            .attach_run(&AttachCommand::shell(FAMILY), Duration::MAX)
            .await
    });
    tokio::task::yield_now().await;
    eventually("both run", || sleepers() == 2);
    running.abort();
    assert!(running.await.unwrap_err().is_cancelled());
    eventually("the dropped command ends", || sleepers() == 0);

    // A wait that was dropped keeps no worker, or this runtime would not end.
    drop(
        timeout(
            Duration::from_millis(500),
            m1.wait(State::Frozen, Duration::MAX),
        )
        .await,
    );
    assert!(m1.ensure_destroyed(LONG).await.unwrap());
}

/// Drops a call after longer and longer times until it ends by itself. One more must change nothing.
async fn persist(call: impl AsyncFn() -> lxc_rs::Result<bool>) {
    let mut time = Duration::ZERO;
    while timeout(time, call()).await.map(Result::unwrap).is_err() {
        time = time * 2 + Duration::from_millis(5);
    }
    assert!(!call().await.unwrap());
}

#[tokio::test]
#[ignore = "runs inside a node"]
async fn inner_ensure_calls_can_be_dropped_and_repeated_at_once() {
    let store = store("ensure");
    let image = create(&store, "image").dir().join("rootfs");
    Subvolume::create_path(image.join("data")).unwrap();
    fs::write(image.join("data/table"), "rows").unwrap();
    let (web, options) = (
        AsyncContainer::new(&store, name("web")),
        StartOptions::new(),
    );
    let from = |source: &Path| {
        CreateSpec::new(name("web"))
            .config("lxc.signal.halt", "SIGUSR1")
            .config("lxc.net.0.type", "empty")
            .subvolume(source)
    };
    let error = AsyncContainer::ensure_created(&store, from(&image.join("bin")), LONG)
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput, "{error}");

    persist(async || AsyncContainer::ensure_created(&store, from(&image), LONG).await).await;
    let info = |path: &Path| Subvolume::open(path).unwrap().info().unwrap();
    assert_eq!(
        info(&web.dir().join("rootfs")).parent_uuid,
        info(&image).uuid
    );
    persist(async || web.ensure_running(&options, LONG).await).await;

    let golden = SnapshotOptions::new().name("golden");
    assert_eq!(
        web.snapshot(&golden, LONG).await.unwrap_err().kind(),
        ErrorKind::AlreadyRunning
    );
    let golden = golden.allow_running();
    persist(async || web.ensure_snapshot(&golden, LONG).await).await;
    assert_eq!(
        fs::read(web.dir().join("snaps/golden/rootfs/data/table")).unwrap(),
        b"rows"
    );
    assert_eq!(web.state(LONG).await.unwrap(), State::Running);

    done(web.freeze(LONG).await);
    assert!(web.ensure_running(&options, LONG).await.unwrap());
    done(web.freeze(LONG).await);
    persist(async || web.ensure_stopped(LONG).await).await;
    fs::write(web.dir().join("rootfs/data/table"), "damaged").unwrap();
    done(
        web.restore_snapshot("golden", &lxc_rs::RestoreOptions::new(), LONG)
            .await,
    );
    assert_eq!(
        fs::read(web.dir().join("rootfs/data/table")).unwrap(),
        b"rows"
    );

    assert!(web.ensure_running(&options, LONG).await.unwrap());
    persist(async || web.ensure_destroyed(LONG).await).await;
    assert!(!web.dir().exists());
    assert!(Container::ensure_destroyed(&store, &name("image"), LONG).unwrap());
}

#[tokio::test]
#[ignore = "runs inside a node"]
async fn inner_calls_that_wait_for_their_turn_use_no_descriptors() {
    let store = store("crowd");
    start(&create(&store, "m1"));
    let m1 = AsyncContainer::new(&store, name("m1"));
    let mut calls = tokio::task::JoinSet::new();
    for index in 0..700 {
        let m1 = m1.clone();
        calls.spawn(async move {
            if index < 100 {
                let ran = m1.attach_run(&AttachCommand::shell("true"), LONG).await;
                ran.unwrap().done().unwrap();
            } else {
                assert_eq!(m1.state(LONG).await.unwrap(), State::Running);
            }
        });
    }
    calls.join_all().await;
    m1.stop(LONG).await.unwrap().done().unwrap();
}

#[tokio::test]
#[ignore = "runs inside a node"]
async fn inner_changes_of_one_container_run_one_after_the_other() {
    let store = store("order");
    let image = create(&store, "image").dir().join("rootfs");
    let spec = || {
        CreateSpec::new(name("web"))
            .config("lxc.net.0.type", "empty")
            .subvolume(&image)
    };
    let both = AsyncContainer::ensure_created(&store, spec().tree(&image), LONG).await;
    assert_eq!(both.unwrap_err().kind(), ErrorKind::InvalidInput);
    let create = || AsyncContainer::ensure_created(&store, spec(), LONG);
    let created = tokio::try_join!(create(), create(), create()).unwrap();
    assert_eq!(created, (true, false, false));

    let [web, copy] = ["web", "copy"].map(|it| AsyncContainer::new(&store, name(it)));
    let options = lxc_rs::CloneOptions::new();
    for milliseconds in [1, 5, 20] {
        let clone = web.clone_to(name("copy"), &options, LONG);
        drop(timeout(Duration::from_millis(milliseconds), clone).await);
        copy.ensure_destroyed(LONG).await.unwrap();
        web.change(LONG, |_, _| Ok(())).await.unwrap();
        assert!(!copy.dir().exists());
    }

    // The init takes seconds to halt. The start waits for that, and a kill need not.
    let options = StartOptions::new();
    web.ensure_running(&options, LONG).await.unwrap();
    drop(timeout(Duration::from_millis(500), web.ensure_stopped(LONG)).await);
    assert!(web.ensure_running(&options, LONG).await.unwrap());
    let (release, released) = std::sync::mpsc::channel::<()>();
    let hung = web.change(LONG, move |_, _| Ok(released.recv()));
    let stop = async { (web.stop(LONG).await, drop(release)).0 };
    assert!(tokio::try_join!(hung, stop).unwrap().1.is_done());
    assert!(web.ensure_running(&options, LONG).await.unwrap());
    drop(timeout(Duration::from_millis(100), web.ensure_stopped(LONG)).await);
    assert!(web.ensure_destroyed(LONG).await.unwrap());
}
