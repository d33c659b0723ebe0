//! A node's files in a temporary directory, and generators of large ones.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;

pub(crate) const PLACEMENT: &str = "placement.toml";
pub(crate) const DRBD_CONF: &str = "tree/etc/drbd.conf";
pub(crate) const CONTAINER: &str = "tree/var/lib/lxc/a/config";
pub(crate) const JOURNAL: &str = "state/r0/journal.jsonl";

/// Hides the host's state, and ends a runaway by CPU time or memory, which do not depend on load.
const SANDBOX: &str = r#"mount -t tmpfs none /run && mount -t tmpfs none /var/lib || exit 125
ulimit -c 0; ulimit -t 60; ulimit -d 2000000
failover() { command failover --node node1 --placement "$PWD/placement.toml" "$@"; }
exec 2>&1
"#;

pub(crate) struct Site(tempfile::TempDir);

impl Site {
    pub(crate) fn new() -> Self {
        let site = Site(tempfile::tempdir().unwrap());
        site.write(PLACEMENT, site.placement(1));
        site.write(DRBD_CONF, resources(1));
        site
    }

    pub(crate) fn path(&self, file: &str) -> PathBuf {
        self.0.path().join(file)
    }

    pub(crate) fn write(&self, file: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.path(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        path
    }

    pub(crate) fn placement(&self, stores: usize) -> String {
        let (state, conf) = (self.path("state"), self.path(DRBD_CONF));
        let stores = repeated(stores, |n| {
            format!(
                "[[resource]]\nname = 'r{n}'\nmount = '/run/s{n}'\nlxcpath = '/run/s{n}/c'\n\
                 node = [{{name = 'node1', address = '127.0.0.1'}}, {{name = 'node2', address = '127.0.0.2'}}]\n"
            )
        });
        format!("version = 2\n[local]\nstate_dir = {state:?}\ndrbd_conf = {conf:?}\n{stores}")
    }

    /// Runs a script without network, and returns its exit status and output.
    pub(crate) fn run(&self, script: &str) -> (i32, String) {
        let programs = Path::new(env!("CARGO_BIN_EXE_failover")).parent().unwrap();
        let output = Command::new("unshare")
            .args([
                "--map-root-user",
                "--net",
                "--pid",
                "--kill-child",
                "--mount-proc",
            ])
            .args(["sh", "-c", &format!("{SANDBOX}{script}")])
            .env_clear()
            .env("PATH", format!("{}:/usr/bin:/bin", programs.display()))
            .current_dir(&self.0)
            .output()
            .unwrap();
        assert_eq!(
            String::from_utf8_lossy(&output.stderr),
            "",
            "the sandbox failed"
        );
        (
            output.status.code().unwrap(),
            String::from_utf8(output.stdout).unwrap(),
        )
    }

    /// Expects a documented failure, not a panic or a signal.
    #[track_caller]
    pub(crate) fn fails(&self, script: &str) -> String {
        let (status, output) = self.run(script);
        assert!(
            (1..=13).contains(&status),
            "{script}: {status}: {}",
            bounded_read::excerpt(&output)
        );
        output
    }
}

pub(crate) fn repeated(count: usize, item: impl Fn(usize) -> String) -> String {
    (0..count).map(item).collect()
}

/// Each starts after the next one.
pub(crate) fn containers(count: usize) -> String {
    let table = |n| format!("[[resource.container]]\nname = 'c{n}'\n");
    repeated(count - 1, |n| {
        format!("{}after = ['c{}']\n", table(n), n + 1)
    }) + &table(count - 1)
}

pub(crate) fn resources(count: usize) -> String {
    repeated(count, |n| {
        let port = 7000 + n;
        let hosts = [1, 2].map(|k| {
            format!("on node{k} {{ device /dev/drbd{n}; disk /run/d{n}x; address 127.0.0.{k}:{port}; meta-disk internal; }}\n")
        });
        format!("resource r{n} {{\n{}}}\n", hosts.concat())
    })
}

/// Failed operations, so that the search for an interrupted one has to pass them all.
pub(crate) fn operations(count: usize, reason: &str) -> String {
    let reason = json!(reason);
    repeated(count, |n| {
        let head = format!(r#""op":"o{n}","mono_ms":{n},"wall":"2026-01-01T00:00:00Z""#);
        let begin = r#""entry":"begin","pid":1,"plan":{"request":{"request":"start"}}"#;
        let end = r#""entry":"end","outcome":"failed""#;
        format!("{{{head},{begin},\"reason\":{reason}}}\n{{{head},{end}}}\n")
    })
}
