//! Runs the script in a local shell.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};

use btrfs_ops::stream::{Command as Item, Version, Writer};
use btrfs_ops::{Generation, Uuid};
use tempfile::TempDir;

use super::*;
use crate::ErrorKind;

const OLD: &str = "20200101T000000Z";
const NEW: &str = "20200102T000000Z";
/// What the script cannot do without.
const BASIC: [&str; 7] = ["sh", "cat", "dd", "ls", "mkdir", "mv", "rm"];

/// A host whose PATH has only some tools, and which counts its logins.
struct Host {
    root: TempDir,
    dir: PathBuf,
    files: FileHost,
}

impl Host {
    fn with_tools(more: &[&str]) -> Self {
        let root = tempfile::tempdir().unwrap();
        let at = root.path();
        fs::create_dir(at.join("bin")).unwrap();
        for tool in BASIC.iter().chain(more) {
            symlink(Path::new("/bin").join(tool), at.join("bin").join(tool)).unwrap();
        }
        let login = "cd \"${0%/*}\"; echo >>logins; printf Welcome; PATH=$PWD/bin exec \"$@\"";
        fs::write(at.join("login"), login).unwrap();
        let remote = Remote::new(vec!["sh".into(), format!("{}/login", at.display())]);
        let dir = at.join("it's $(a) \"b\" *\n\\c ");
        let files = FileHost::new(remote.unwrap(), &dir);
        Self { root, dir, files }
    }

    fn replace_tool(&self, name: &str, script: &str) {
        let path = self.root.path().join("bin").join(name);
        let _ = fs::remove_file(&path);
        // Written by another process: a descriptor that a parallel test inherits would make the file busy.
        let mut write = Command::new("sh");
        write.args([
            "-c",
            "printf '#!/bin/sh\\n%s\\n' \"$1\" >\"$0\"; chmod +x \"$0\"",
        ]);
        assert!(write.arg(path).arg(script).status().unwrap().success());
    }

    fn logins(&self) -> usize {
        fs::read(self.root.path().join("logins")).unwrap().len()
    }

    fn names(&self, container: &str) -> Vec<String> {
        let all = fs::read_dir(self.dir.join(container)).unwrap();
        let names = all.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<_> = names.collect();
        names.sort();
        names
    }
}

fn stream(id: u128) -> Vec<u8> {
    let mut writer = Writer::new(Vec::new(), Version::V1).unwrap();
    let start = Item::Subvol {
        path: Path::new("x"),
        uuid: Uuid::from_bytes(id.to_le_bytes()),
        ctransid: Generation(1),
    };
    writer.put(&start).unwrap();
    writer.finish().unwrap()
}

#[test]
fn upload_is_intact_with_odd_names_and_with_minimal_tools_on_the_host() {
    let large: Vec<u8> = (0..=250).cycle().take(CHUNK + 70_001).collect();
    for tools in [&[][..], &["cksum", "head", "sync"]] {
        let host = Host::with_tools(tools);
        let (files, container) = (&host.files, " -rf 'a' $b * ");
        assert_eq!(files.containers().unwrap(), None);
        for (name, config) in [(OLD, &large[..]), (NEW, b"")] {
            let path = format!("{container}/{name}");
            files.put(&format!("{path}{CONFIG}"), config).unwrap();
            let path = format!("{path}{STREAM}");
            files.put_stream(&path, &stream(1)[..]).unwrap();
        }
        let path = format!("{container}/{OLD}{CONFIG}");
        assert!(fs::read(host.dir.join(&path)).unwrap() == large);
        let read = files.with(|session| session.get(&path, CONFIG_LIMIT));
        assert!(read.unwrap().unwrap() == large);
        let mode = |path: PathBuf| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(host.dir.join(&path)), 0o600);
        assert_eq!(mode(host.dir.clone()), 0o700);

        assert_eq!(files.containers().unwrap().unwrap(), [container]);
        let entries = files.entries(container).unwrap();
        let local = crate::catalogue::entries(&host.dir.join(container)).unwrap();
        assert_eq!(format!("{entries:?}"), format!("{local:?}"));
        assert!(entries.iter().all(|entry| entry.defect().is_none()));
        files.remove_entry(container, &entries[0]).unwrap();
        assert_eq!(host.names(container).len(), 2);
        assert_eq!(host.logins(), 1);
    }
}

#[test]
fn thousands_of_files_are_listed_in_one_login() {
    let host = Host::with_tools(&["head"]);
    let home = host.dir.join("web");
    fs::create_dir_all(&home).unwrap();
    for part in 1..=2000 {
        fs::write(home.join(format!("{OLD}.{part}.stream")), stream(part)).unwrap();
    }
    fs::write(home.join(format!("{OLD}.7.stream")), "junk").unwrap();
    fs::write(home.join(format!("{OLD}.stream")), stream(9999)).unwrap();
    fs::write(home.join(format!("copy of {NEW}.stream")), "").unwrap();
    let entries = host.files.entries("web").unwrap();
    let local = crate::catalogue::entries(&home).unwrap();
    assert!(format!("{entries:?}") == format!("{local:?}"));
    assert_eq!((entries[0].parts.len(), entries[0].damage.len()), (2000, 2));
    assert_eq!(host.logins(), 1);
}

#[test]
fn listing_downloads_only_the_periods_that_have_changed() {
    let host = Host::with_tools(&["cksum", "head"]);
    let (home, printed) = (host.dir.join("web"), host.root.path().join("printed"));
    let login = format!("\"$@\" | /bin/tee -a {}", printed.display());
    fs::write(host.root.path().join("login"), login).unwrap();
    fs::create_dir_all(&home).unwrap();
    let file = |month, day| home.join(format!("2020{month:02}{day:02}T000000Z.stream"));
    for (month, day) in (1..=12).flat_map(|month| (1..=28).map(move |day| (month, day))) {
        fs::write(file(month, day), stream(month * 100 + day)).unwrap();
    }
    let download = || {
        fs::write(&printed, "").unwrap();
        let entries = host.files.entries("web").unwrap();
        let local = crate::catalogue::entries(&home).unwrap();
        assert!(format!("{entries:?}") == format!("{local:?}"));
        // The reply to a later request shows that `tee` has written the earlier ones.
        host.files.containers().unwrap();
        fs::metadata(&printed).unwrap().len()
    };
    assert!(download() > 20_000);
    fs::remove_file(file(1, 5)).unwrap();
    fs::write(file(6, 15), "junk").unwrap();
    fs::write(file(12, 30), stream(1)).unwrap();
    assert!(download() < 4000);
    (20..=28).for_each(|day| fs::remove_file(file(3, day)).unwrap());
    assert!(download() < 2000);
}

#[test]
fn corrupted_or_truncated_upload_fails_and_leaves_no_file_under_its_name() {
    let (path, whole) = (format!("web/{OLD}{STREAM}"), stream(1));
    let flips = "/bin/dd \"$@\" | /bin/tr x y";
    for (tools, dd, sent, kind) in [
        (&["cksum"][..], Some(flips), &whole[..], ErrorKind::Damaged),
        (&[], Some(flips), &whole, ErrorKind::Damaged),
        (&[], Some("exit 1"), &whole, ErrorKind::Remote),
        (&[], None, &whole[..whole.len() - 1], ErrorKind::Btrfs),
    ] {
        let host = Host::with_tools(tools);
        dd.iter().for_each(|dd| host.replace_tool("dd", dd));
        let error = host.files.put_stream(&path, sent).unwrap_err();
        assert_eq!(error.kind(), kind, "{error:#}");
        assert!(!host.dir.join(&path).exists());
    }
}

#[test]
fn upload_over_an_existing_stream_or_through_a_symlink_is_refused() {
    let host = Host::with_tools(&[]);
    let path = format!("web/{OLD}{STREAM}");
    host.files.put_stream(&path, &stream(1)[..]).unwrap();
    host.files.put_stream(&path, &stream(2)[..]).unwrap_err();
    assert_eq!(fs::read(host.dir.join(&path)).unwrap(), stream(1));
    symlink("web", host.dir.join("db")).unwrap();
    host.files.put("db/x", b"").unwrap_err();
    assert_eq!(host.names("web").len(), 1);
}

#[test]
fn remove_orphans_deletes_only_leftovers_older_than_the_newest_snapshot() {
    let host = Host::with_tools(&[]);
    let home = host.dir.join("web");
    fs::create_dir_all(home.join("20190101T000000Z")).unwrap();
    let orphans = [
        format!(".{OLD}.stream.0f.new"),
        format!("{OLD}.1.stream"),
        format!("{OLD}.config"),
    ];
    let kept = [
        "20190101T000000Z.config",
        "20200102T000000Z.config",
        "20200102T000000Z.stream",
        "20200103T000000Z.1.stream",
        "29990101T000000Z.config",
        "29990101T000000Z.stream",
    ];
    for name in orphans.iter().map(String::as_str).chain(kept) {
        fs::write(home.join(name), stream(1)).unwrap();
    }
    assert_eq!(host.files.remove_orphans("web").unwrap(), orphans);
    assert_eq!(host.names("web").len(), kept.len() + 1);
}

#[test]
fn host_that_does_not_answer_fails_as_stalled() {
    let mut host = Host::with_tools(&[]);
    host.replace_tool("sh", "exec /bin/sleep 1000");
    host.files.remote.stall_deadline = Duration::from_millis(100);
    let error = host.files.containers().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Stalled);
}

#[test]
fn the_forced_command_serves_only_backups_in_its_directories() {
    let root = tempfile::tempdir().unwrap();
    let (gate, allowed) = (root.path().join("gate"), root.path().join("backups"));
    fs::write(&gate, FORCED_COMMAND).unwrap();
    fs::write(
        root.path().join("gate.dirs"),
        format!("{}\n", allowed.display()),
    )
    .unwrap();
    fs::write(root.path().join("marker"), "").unwrap();
    let host = |dir: &Path| {
        let remote = Remote::new(vec!["sh".into(), gate.display().to_string()]);
        FileHost::new(remote.unwrap(), dir)
    };
    let (own, config) = (host(&allowed.join("r0")), format!("web/{OLD}.config"));
    own.probe().unwrap();
    own.put(&config, b"text").unwrap();
    assert_eq!(own.containers().unwrap().unwrap(), ["web"]);

    for dir in [
        "",
        "backups",
        "backups/..",
        "backups/.ssh",
        "backups/r0/web",
        "backups-2/r0",
    ] {
        let error = host(&root.path().join(dir)).containers().unwrap_err();
        assert!(
            format!("{error:#}").contains("only for backups"),
            "{dir}: {error:#}"
        );
    }
    for path in [
        "../../x.config",
        "web/script",
        ".ssh/x.config",
        "web/deep/x.config",
    ] {
        assert!(own.put(path, b"").is_err(), "{path}");
    }
    assert!(
        own.with(|session| session.get("../../marker", CONFIG_LIMIT))
            .is_err()
    );
    assert!(own.remove("web", &["../../../marker".into()]).is_err());
    fs::write(allowed.join("r0/web/photo"), "").unwrap();
    assert!(
        own.with(|session| session.get("web/photo", CONFIG_LIMIT))
            .is_err()
    );
    assert!(own.remove("web", &["photo".into()]).is_err());
    assert!(own.remove(".", &["-r".into(), "web".into()]).is_err());
    assert!(root.path().join("marker").exists() && allowed.join("r0").join(config).exists());
}
