//! Runs the example `provisioner` on two lab nodes with blank disks. The usual tools show what it has done.

#[allow(dead_code, reason = "the other examples use the rest")]
#[path = "mod.rs"]
mod nodes;

const IMAGE: &str = "mkdir /run/image; cd /run/image; mkdir sbin etc dev proc sys
cp /bin/busybox sbin/init; touch etc/inittab";

/// The node, and the arguments of the example or a command for its shell. The example is cancelled again and again.
const STEPS: [(&str, &str); 10] = [
    ("node2", "provisioner replicate /dev/ubda"),
    (
        "node1",
        "provisioner serve /dev/ubda 1 10 30 100 300 1000 1000 1000 100 100 100",
    ),
    ("node1", "provisioner serve /dev/ubda"),
    ("node1", "drbdsetup status"),
    ("node1", "lxc-info -P /srv/volume1 -sn web"),
    (
        "node1",
        "btrfs qgroup show --sync -rf /srv/volume1/web/rootfs",
    ),
    ("node1", "provisioner remove /dev/ubda 1 10 30 100 100 100"),
    ("node2", "provisioner remove /dev/ubda"),
    ("node1", "provisioner remove /dev/ubda"),
    ("node1", "blkid -p /dev/ubda || echo blank"),
];

pub(crate) fn provision() -> crate::Result<()> {
    let lab = nodes::boot_blank()?;
    nodes::shell(&lab, "node1", IMAGE)?;
    for (node, line) in STEPS {
        println!("\n{node}# {line}");
        let output = match line.strip_prefix("provisioner ") {
            Some(arguments) => lab
                .node(node)
                .run_ok(nodes::this_program()?.args(arguments.split(' ')))?,
            None => nodes::shell(&lab, node, line)?,
        };
        print!("{}", output.stdout_text());
    }
    Ok(())
}
