//! The recorder, which takes the place of each foreign tool in the nodes and notes its calls.

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;
use uml_lab::Lab;

use crate::play::Stage;
use crate::stage::Changes;
use crate::story::hosts;

/// The program that takes the place of every tool that must not be called.
const RECORDER: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/recorder"));
/// The recorder's directory, which survives the node.
pub(crate) const FOREIGN: &str = "/var/lib/foreign-tools";

/// The programs that the project replaces; in the nodes of the story, the recorder takes the place of each.
const REPLACED: [&str; 28] = [
    "usr/sbin/drbdadm",
    "usr/sbin/drbdsetup",
    "usr/sbin/drbdmeta",
    "usr/sbin/drbdmon",
    "usr/bin/btrfs",
    "usr/bin/btrfs-convert",
    "usr/bin/btrfstune",
    "usr/bin/lxc-attach",
    "usr/bin/lxc-autostart",
    "usr/bin/lxc-cgroup",
    "usr/bin/lxc-checkpoint",
    "usr/bin/lxc-config",
    "usr/bin/lxc-console",
    "usr/bin/lxc-copy",
    "usr/bin/lxc-create",
    "usr/bin/lxc-destroy",
    "usr/bin/lxc-device",
    "usr/bin/lxc-execute",
    "usr/bin/lxc-freeze",
    "usr/bin/lxc-info",
    "usr/bin/lxc-ls",
    "usr/bin/lxc-monitor",
    "usr/bin/lxc-snapshot",
    "usr/bin/lxc-start",
    "usr/bin/lxc-stop",
    "usr/bin/lxc-unfreeze",
    "usr/bin/lxc-update-config",
    "usr/bin/lxc-wait",
];

pub(crate) fn recorder_layer() -> Result<TempDir> {
    let layer = tempfile::tempdir().context("making a directory for the recorder")?;
    for program in REPLACED {
        let path = layer.path().join(program);
        let directory = path.parent().context("a program has a directory")?;
        std::fs::create_dir_all(directory).context("making the recorder's directories")?;
        std::fs::write(&path, RECORDER).context("writing the recorder")?;
        let executable = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        std::fs::set_permissions(&path, executable).context("making it executable")?;
    }
    Ok(layer)
}

/// If the recorder did not work, the verdict could never find a call.
pub(crate) fn prove_recorder(stage: &Stage, changes: Changes) -> Result<()> {
    for host in hosts(changes) {
        let node = stage.nodes.node(host);
        let output = node.run(["drbdsetup", "status"])?;
        let seen = recorded_calls(&stage.nodes.lab, host)?;
        ensure!(
            output.status.code() == Some(127) && seen == "drbdsetup status\n",
            "{host}: the recorder does not work: {:?}, {seen:?}",
            output.status
        );
        node.write_file(format!("{FOREIGN}/called"), b"", 0o644)?;
    }
    detail!("lab    * drbd*, lxc-* and btrfs are replaced by a recorder, which was tried");
    Ok(())
}

fn recorded_calls(lab: &Lab, host: &str) -> Result<String> {
    let bytes = lab.node(host).read_file(format!("{FOREIGN}/called"))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

pub(crate) fn foreign_calls(lab: &Lab, host: &str) -> Result<String> {
    let text = recorded_calls(lab, host)?;
    for line in text.lines() {
        crate::transcript::show(&format!("{host:<6} ! foreign tool called: {line}"));
    }
    Ok(text)
}
