//! Runs that are terminated or killed.

use std::time::Duration;

use serde_json::json;
use testkit::{scenario, scenarios};
use uml_lab::Lab;

use crate::fixture::*;

// Fault 50: `kill -9` of `backup` while containers are frozen, in a restore, in a restore test | killed at that moment |
//   a second process thaws them; if that was killed too, the next run does. An incomplete container is never mistaken for
//   a complete one; the next run stops and deletes it, and reports that
#[test]
fn killed_backup_runs_are_cleaned_up_and_containers_are_thawed() {
    scenario::run(
        || boot_one_node("backup-killed"),
        reset,
        scenarios![
            snapshot_is_signalled,
            stale_freeze_record,
            frozen_by_another_program,
            restore_is_killed,
            restore_test_is_killed
        ],
    );
}

fn snapshot_is_signalled(lab: &Lab) {
    let one = &lab.node("node1");
    start_app(one);
    for (test, state) in [
        (
            "inner_sigterm_during_a_freeze_thaws_the_container_before_exit",
            "RUNNING",
        ),
        (
            "inner_container_is_thawed_after_sigkill_of_backup_alone",
            "RUNNING",
        ),
        (
            "inner_sigkill_of_backup_and_its_thaw_process_leaves_the_container_frozen",
            "FROZEN",
        ),
    ] {
        one.run_test(&format!("interrupted::{test}")).unwrap();
        assert_eq!(app_state(one), state, "{test}");
    }
    one.run_test("interrupted::inner_next_snapshot_thaws_a_container_left_frozen")
        .unwrap();
    assert_eq!(app_state(one), "RUNNING");
}

/// The record names a container that was never frozen, and two that no longer exist.
fn stale_freeze_record(lab: &Lab) {
    let one = &lab.node("node1");
    start_app(one);
    sh(
        one,
        r#"mkdir -p /run/ha-failover; echo '[{"lxcpath":"/srv/store/containers","container":"app"},{"lxcpath":"/srv/store/containers","container":"gone"},{"lxcpath":"/srv/gone","container":"x"}]' >/run/ha-failover/backup-frozen"#,
    );
    let snapshot = format!("{BACKUP} snapshot --lxcpath {STORE} --into {SNAPSHOTS}");
    assert_eq!(sh(one, &format!("{snapshot} 2>&1 >/dev/null")), "");
    let report = take(one);
    assert_eq!(report["containers"], json!(["app"]));
    assert_eq!(report["frozen"], 1);
    assert_eq!(app_state(one), "RUNNING");
}

fn frozen_by_another_program(lab: &Lab) {
    let one = &lab.node("node1");
    start_app(one);
    sh(one, &format!("lxc-freeze -P {STORE} -n app"));
    assert_eq!(take(one)["frozen"], 0);
    assert_eq!(app_state(one), "FROZEN");
    sh(one, &format!("lxc-unfreeze -P {STORE} -n app"));
}

fn restore_is_killed(lab: &Lab) {
    let one = &lab.node("node1");
    take_two(one);
    send_to(one, &[FILES, "--files"]);
    // An interrupted restore is not a container, and the next run deletes it.
    one.run_test("interrupted::inner_killed_restore_leaves_a_staging_directory_and_no_container")
        .unwrap();
    let args = restore_args("/srv/files", "half");
    backup(one, &args);
    let there = || sh(one, &format!("ls -A {STORE}"));
    assert_eq!(there(), "app\nhalf\n");
    assert_eq!(
        sh(one, &format!("cd {STORE}/half; stat -c %a . config rootfs")),
        // The usual mode of liblxc, for root only, and the original one.
        "770\n600\n755\n"
    );
}

fn restore_test_is_killed(lab: &Lab) {
    let one = &lab.node("node1");
    take(one);
    send_to(one, &[FILES, "--files"]);
    // A killed restore test leaves a running container; the next run deletes it.
    let run = "/bin/busybox touch /started; /bin/busybox sleep 1000";
    let test = [
        "restore-test",
        "app",
        "--from",
        "/srv/files",
        "--lxcpath",
        STORE,
        "--run",
        run,
    ];
    let child = one.spawn([&[BACKUP][..], &test].concat()).unwrap();
    let started = format!("ls {STORE}/.backup-unfinished.*/*/rootfs/started 2>/dev/null | wc -l");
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
    assert_eq!(sh(one, &format!("lxc-ls -P {STORE} -1")), "app\n");

    take(one);
    assert_eq!(monitor(), "gone\n");
    assert_eq!(sh(one, &format!("ls -A {STORE}")), "app\n");
}

#[test]
#[ignore = "runs inside a node"]
fn inner_next_snapshot_thaws_a_container_left_frozen() {
    use ha_backup::{Event, Quiescence, Repository};
    let mut events = Vec::new();
    let mut observer = |event: &Event| events.push(event.clone());
    let report = Repository::new(SNAPSHOTS).snapshot(STORE, &Default::default(), &mut observer);
    assert_eq!(report.unwrap().containers[0].quiescence, Quiescence::Frozen);
    assert!(
        matches!(&events[..], [Event::Thawed { container, .. }] if container == "app"),
        "{events:?}"
    );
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
fn inner_sigterm_during_a_freeze_thaws_the_container_before_exit() {
    let ended = signal_while_frozen(nix::sys::signal::SIGTERM, false);
    // The signal ended it, after it had thawed the container.
    assert_eq!(ended, (Some(15), lxc_rs::State::Running));
}

/// Inside a node.
#[test]
#[ignore = "runs inside a node"]
fn inner_sigkill_of_backup_and_its_thaw_process_leaves_the_container_frozen() {
    // Together with the process that would thaw instead.
    let ended = signal_while_frozen(nix::sys::signal::SIGKILL, true);
    assert_eq!(ended, (Some(9), lxc_rs::State::Frozen));
}

/// Inside a node: without any further command the container runs again.
#[test]
#[ignore = "runs inside a node"]
fn inner_container_is_thawed_after_sigkill_of_backup_alone() {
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
fn inner_killed_restore_leaves_a_staging_directory_and_no_container() {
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
