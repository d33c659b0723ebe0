//! Locates the programs, the source and the frozen files of a version.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

/// The programs of one version, and the source they were built from.
pub(crate) struct Build {
    pub(crate) bin: PathBuf,
    pub(crate) source: PathBuf,
}

impl Build {
    pub(crate) fn current() -> Self {
        let bin = PathBuf::from(testkit::PROGRAM_DIR);
        assert!(
            bin.join("failover").exists() && bin.join("failover-statusd").exists(),
            "the programs are missing: run `cargo build --workspace --all-features`"
        );
        Build {
            bin,
            source: testkit::workspace_root().to_owned(),
        }
    }

    /// Builds a release from the git history, unless it is cached.
    pub(crate) fn release(version: &str) -> Self {
        let mut command = Command::new(frozen("build-release"));
        let output = command
            .arg(version)
            .stderr(Stdio::inherit())
            .output()
            .unwrap();
        assert!(output.status.success(), "cannot build release {version}");
        let dir = PathBuf::from(String::from_utf8(output.stdout).unwrap().trim_end());
        Build {
            bin: dir.join("bin"),
            source: dir.join("source"),
        }
    }

    /// Runs a command on the host. It must be one that only prints built-in text.
    pub(crate) fn run(&self, command: &str) -> Output {
        let mut words = command.split(' ');
        let program = self.bin.join(words.next().unwrap());
        Command::new(program)
            .args(words)
            .env("COLUMNS", "100")
            .output()
            .unwrap()
    }

    pub(crate) fn stdout(&self, command: &str) -> String {
        let output = self.run(command);
        assert!(output.status.success(), "{command}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Reads a source file, from the first of `dirs` that has it.
    pub(crate) fn source_file(&self, dirs: &[&str], name: &str) -> String {
        let mut paths = dirs.iter().map(|dir| self.source.join(dir).join(name));
        let path = paths.find(|path| path.exists());
        read(path.unwrap_or_else(|| panic!("no {name} in {dirs:?}")))
    }
}

/// A path below `testing/compat`.
pub(crate) fn frozen(path: impl AsRef<Path>) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// The released versions, oldest first.
pub(crate) fn releases() -> impl Iterator<Item = &'static str> {
    let lines = include_str!("../../releases.txt").lines();
    lines.map(|line| line.split_once(' ').unwrap().0)
}

/// The only release whose programs, interfaces and protocols are frozen.
pub(crate) fn last_release() -> &'static str {
    releases().last().unwrap()
}

/// The release `first` and all later ones.
pub(crate) fn releases_since(first: &'static str) -> impl Iterator<Item = &'static str> {
    releases().skip_while(move |release| *release != first)
}

/// Whether `version` is `first` or a later release.
pub(crate) fn is_since(version: &str, first: &'static str) -> bool {
    releases_since(first).any(|release| release == version)
}

pub(crate) fn read(path: impl AsRef<Path>) -> String {
    let path = path.as_ref();
    std::fs::read_to_string(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

pub(crate) fn read_json(path: impl AsRef<Path>) -> serde_json::Value {
    serde_json::from_str(&read(path)).unwrap()
}

/// Runs a script on the host, with `paths` as its arguments.
pub(crate) fn host_sh(script: &str, paths: &[&Path]) {
    let status = Command::new("bash")
        .args(["-euo", "pipefail", "-c", script, "bash"])
        .args(paths)
        .status();
    assert!(status.unwrap().success(), "{script}: {paths:?}");
}

#[track_caller]
pub(crate) fn assert_no_breaks(version: &str, breaks: &[String]) {
    assert!(
        breaks.is_empty(),
        "incompatible with release {version}:\n{}",
        breaks.join("\n")
    );
}
