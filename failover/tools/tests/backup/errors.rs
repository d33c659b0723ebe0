//! Error kinds of the library, and messages of the program.

use std::fs;
use std::process::{Command, Stdio};

use ha_backup::ErrorKind::*;
use ha_backup::{PruneOptions, Repository, RestoreSource, Target, TestOptions};

use crate::fixture::*;

#[test]
fn library_errors_have_specific_kinds_and_empty_runs_fail() {
    let Some(lab) = boot_one_node("backup-errors") else {
        return;
    };
    reset(&lab);
    let one = &lab.node("node1");
    take(one);
    send_to(one, &[FILES, "--files"]);
    one.run_test("errors::inner_each_library_failure_has_its_error_kind")
        .unwrap();
    one.run_test("errors::inner_prune_and_send_without_snapshots_exit_with_1")
        .unwrap();
}

#[test]
#[ignore = "runs inside a node"]
fn inner_each_library_failure_has_its_error_kind() {
    let at = Repository::new;
    let (all, unknown) = (&at(SNAPSHOTS), &at(SNAPSHOTS).select(["none"]));
    let snapshot = |into: &Repository, lxcpath| {
        into.snapshot(lxcpath, &Default::default(), &mut ())
            .unwrap_err()
            .kind()
    };
    assert_eq!(snapshot(unknown, STORE), NoContainer);
    assert_eq!(snapshot(all, FILES), NoContainer);
    assert_eq!(snapshot(all, "/nope"), NoLxcPath);
    assert_eq!(snapshot(&at("/run/x"), STORE), NotBtrfs);

    let send = |from: &Repository, target| from.send(&target, &mut ()).unwrap_err().kind();
    assert_eq!(send(unknown, Target::files(FILES)), NoSnapshot);
    assert_eq!(send(&at(FILES), Target::files("/run/x")), InvalidInput);
    assert_eq!(send(all, Target::btrfs("/run/x/y")), NotBtrfs);
    for program in ["/no/such/program", "false", "echo"] {
        assert_eq!(send(all, Target::remote([program], "/x").unwrap()), Remote);
    }
    assert!(!fs::exists("/run/x").unwrap());

    let options = PruneOptions::default().keep_parent_for(Target::btrfs("/srv/typo"));
    let prune = |from: &Repository| {
        from.prune(&"min no".parse().unwrap(), &options)
            .unwrap_err()
            .kind()
    };
    assert_eq!(prune(all), NoTarget);
    assert_eq!(prune(unknown), NoSnapshot);
    assert_eq!(unknown.list().unwrap_err().kind(), NoSnapshot);
    assert_eq!(
        at("/srv/store/snapshots/app").list().unwrap_err().kind(),
        NotRepository
    );

    let restore = |container, lxcpath, name| {
        all.restore(RestoreSource::new(container, None), lxcpath, name, &mut ())
            .unwrap_err()
            .kind()
    };
    assert_eq!(restore("none", STORE, "x"), NoSnapshot);
    assert_eq!(restore("app", STORE, "app"), AlreadyExists);
    assert_eq!(restore("app", "/tmp", "copy"), NotBtrfs);

    let options = TestOptions::default().command("false").timeout(DEADLINE);
    let test = |from: &Repository| {
        from.test_restore(STORE, &options, &mut ())
            .unwrap_err()
            .kind()
    };
    assert_eq!(test(&at("/nope")), NoRepository);
    assert_eq!(test(all), TestFailed);
    assert_eq!(fs::read_dir(STORE).unwrap().count(), 1, "only app remains");
}

/// These commands thaw abandoned containers first, so they must not run on the host.
#[test]
#[ignore = "runs inside a node"]
fn inner_prune_and_send_without_snapshots_exit_with_1() {
    let empty = tempfile::tempdir().unwrap();
    for line in [
        "prune nope --policy 1d",
        "prune . --policy 1d",
        "send --from nope --to x",
        "send --from . --to x",
        "send web --from . --to x",
    ] {
        let status = Command::new(BACKUP)
            .args(line.split(' '))
            .current_dir(&empty)
            .status();
        assert_eq!(status.unwrap().code(), Some(1), "{line}");
    }
    assert_eq!(fs::read_dir(&empty).unwrap().count(), 0);
}

#[test]
fn error_messages_and_exit_statuses_match_the_golden_file() {
    let dir = tempfile::tempdir().unwrap();
    let empty = "em\x1b[31mpty";
    for name in [empty, "other/lib/x", "damaged/web"] {
        fs::create_dir_all(dir.path().join(name)).unwrap();
    }
    fs::write(
        dir.path().join("damaged/web/20261122T140032Z.stream"),
        "junk",
    )
    .unwrap();
    let mut transcript = String::new();
    for (line, status) in [
        ("list EMPTY", 0),
        ("--json list EMPTY", 0),
        ("--json list nope", 1),
        ("list EMPTY web", 1),
        ("list other", 1),
        ("list damaged", 1),
        ("status EMPTY", 1),
        ("status damaged --max-age 2d", 1),
        ("status damaged --metrics", 1),
        ("verify EMPTY", 1),
        ("verify nope", 1),
        ("verify damaged", 1),
        (
            "receive --into EMPTY --name 20261122T140032Z --config-bytes 0",
            1,
        ),
        (
            "receive --into EMPTY --name 20261122T140032Z --config-bytes 9",
            1,
        ),
        ("receive --into EMPTY --name today --config-bytes 0", 1),
        ("prune EMPTY --policy sometimes", 2),
    ] {
        let output = Command::new(BACKUP)
            .args(line.replace("EMPTY", empty).split(' '))
            .current_dir(&dir)
            .env_remove("JOURNAL_STREAM")
            .stdin(Stdio::null())
            .output()
            .unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(status), "{line}: {text}");
        assert!(!text.contains('\x1b'), "{line}: {text:?}");
        transcript += &format!("$ backup {line}\n{text}");
    }
    assert_eq!(fs::read_dir(dir.path().join(empty)).unwrap().count(), 0);
    testkit::golden::check("failover/tools/tests/backup/messages.txt", transcript);
}
