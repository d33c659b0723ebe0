//! Containers that were started through another path to their lxcpath.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use lxc_rs::{
    CloneOptions, Container, ErrorKind, LxcPath, RestoreOptions, SnapshotOptions, StartOptions,
    State, active, all, list, states,
};
use nix::fcntl::{Flock, FlockArg};
use nix::mount::umount;

use crate::common::*;

#[test]
#[ignore = "runs inside a node"]
fn inner_a_container_reached_by_symlink_or_bind_mount_starts_only_once() {
    let store = store("spellings");
    let real = store.as_path().to_str().unwrap();
    let spec = spec(&name("m1")).config("lxc.signal.reboot", "SIGTERM");
    let m1 = Container::create(&store, spec, LONG)
        .unwrap()
        .done()
        .unwrap();
    let snapshot = m1.snapshot(&SnapshotOptions::new(), LONG);
    snapshot.unwrap().done().unwrap();
    let others = tempfile::tempdir_in(mounted()).unwrap();
    let other = |name: &str| format!("{}/{name}", others.path().display());
    let (link, long, bound) = (other("link"), other(&"x".repeat(100)), other("bound"));
    symlink(real, &link).unwrap();
    symlink(real, &long).unwrap();
    bind_mount(store.as_path(), Path::new(&bound));
    // Another lxcpath, in which only this container is a link; and one with a namesake.
    let (sharing, unrelated) = (other("sharing"), other("unrelated"));
    fs::create_dir(&sharing).unwrap();
    symlink(m1.dir(), format!("{sharing}/m1")).unwrap();
    fs::create_dir_all(format!("{unrelated}/m1")).unwrap();
    let configure_namesake = |root: &Path| {
        let config = format!("lxc.rootfs.path = dir:{}\n", root.display());
        fs::write(other("unrelated/m1/config"), config).unwrap();
    };
    // Not even a common root file system makes them one container.
    configure_namesake(&m1.dir().join("rootfs"));
    let unrelated = LxcPath::new(unrelated).unwrap();

    let through_link = Container::open(&LxcPath::spelled(&link).unwrap(), "m1").unwrap();
    let doubled = format!("/{real}//");
    let cases = [
        (link.as_str(), &m1),
        (real, &through_link),
        (&doubled, &m1),
        (&bound, &m1),
        (&long, &m1),
        (&sharing, &m1),
        (".", &m1),
    ];
    for (spelling, handle) in cases {
        println!("started with {spelling}");
        std::thread::scope(|scope| {
            // The wait begins before the start.
            let waiting = scope.spawn(|| handle.wait(State::Running, LONG).unwrap());
            let mut start = Command::new("lxc-start");
            start.args(["-n", "m1", "-P", spelling]);
            start.current_dir(&link).env("PWD", &link);
            assert!(start.status().unwrap().success());
            assert!(waiting.join().unwrap());
        });
        is_seen_running(handle);
        assert_eq!(active(&unrelated).unwrap(), []);
        let namesake = Container::open(&unrelated, "m1").unwrap();
        assert_eq!(namesake.state().unwrap(), State::Stopped);
        if spelling == link {
            every_verb_sees_it_running(handle);
            handle.shutdown(LONG).unwrap().done().unwrap();
        } else {
            stop(handle);
        }
        assert_eq!(lxc_rs::monitors().unwrap(), []);
    }

    // The path of the start no longer leads to the container, or to a namesake.
    configure_namesake(others.path());
    let repoint = || {
        fs::remove_file(&link).unwrap();
        symlink(unrelated.as_path(), &link).unwrap();
    };
    let unmount = || umount(bound.as_str()).unwrap();
    for (spelling, remove) in [(&link, &repoint as &dyn Fn()), (&bound, &unmount)] {
        let mut start = Command::new("lxc-start");
        assert!(
            start
                .args(["-n", "m1", "-P", spelling])
                .status()
                .unwrap()
                .success()
        );
        remove();
        is_seen_running(&m1);
        assert_eq!(active(&unrelated).unwrap(), []);
        stop(&m1);
    }
    fs::remove_file(&link).unwrap();
    symlink(real, &link).unwrap();
    let script = format!("mount --bind {real} {bound} && lxc-start -n m1 -P {bound}");
    let mut elsewhere = Command::new("unshare");
    assert!(
        elsewhere
            .args(["-m", "sh", "-c", &script])
            .status()
            .unwrap()
            .success()
    );
    is_seen_running(&m1);
    stop(&m1);

    // A lock of another program on its directory prevents no start.
    let _locked = Flock::lock(fs::File::open(m1.dir()).unwrap(), FlockArg::LockExclusive).unwrap();
    // Of two simultaneous starts, one wins.
    let started = std::thread::scope(|scope| {
        let start = |handle: &Container| handle.start(&StartOptions::new(), LONG).err();
        let starts = [&m1, &through_link].map(|handle| scope.spawn(move || start(handle)));
        starts.map(|thread| thread.join().unwrap())
    });
    let errors: Vec<_> = started.iter().flatten().map(|e| e.kind()).collect();
    assert_eq!(errors, [ErrorKind::AlreadyRunning]);
    stop(&m1);
}

fn is_seen_running(m1: &Container) {
    let store = m1.lxcpath();
    assert_eq!(m1.state().unwrap(), State::Running);
    assert!(m1.init_pid().unwrap().is_some());
    assert_eq!(active(store).unwrap(), [name("m1")]);
    assert_eq!(lxc_rs::monitored(store.as_path()).unwrap(), [name("m1")]);
    assert!(all(store).unwrap()[0].active);
    assert!(matches!(
        states(store).unwrap()[..],
        [(_, Ok(State::Running))]
    ));
    let listed = list(store).unwrap().remove(0).container.unwrap();
    assert!(listed.is_up().unwrap());
    let error = m1.start(&StartOptions::new(), LONG).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::AlreadyRunning, "{error}");
}

fn every_verb_sees_it_running(m1: &Container) {
    let again = || Container::open(m1.lxcpath(), "m1").unwrap();
    let refusals = [
        m1.start_foreground(&StartOptions::new(), LONG).err(),
        m1.restore_checkpoint("/tmp", LONG).err(),
        m1.snapshot(&SnapshotOptions::new(), LONG).err(),
        m1.restore_snapshot("snap0", &RestoreOptions::new(), LONG)
            .err(),
        m1.clone_to(name("m2"), &CloneOptions::new(), LONG).err(),
        again().rename(name("m2"), LONG).err(),
        again().destroy(LONG).err(),
        again().destroy_with_snapshots(LONG).err(),
    ];
    for error in refusals.map(Option::unwrap) {
        assert_eq!(error.kind(), ErrorKind::AlreadyRunning, "{error}");
        assert!(!error.may_have_taken_effect(), "{error}");
    }
    assert!(!m1.wait_gone(Duration::ZERO).unwrap());
    assert!(m1.init_pidfd().unwrap().is_some());
    assert_eq!(
        m1.running_config_item("lxc.uts.name").unwrap().unwrap(),
        "m1"
    );
    assert!(m1.stats().unwrap().cpu.is_some());
    assert_eq!(sh(m1, "hostname"), "m1");
    m1.freeze(LONG).unwrap().done().unwrap();
    assert_eq!(
        m1.state_within(LONG).unwrap().done().unwrap(),
        State::Frozen
    );
    m1.unfreeze(LONG).unwrap().done().unwrap();
    m1.reboot(LONG).unwrap().done().unwrap();
}
