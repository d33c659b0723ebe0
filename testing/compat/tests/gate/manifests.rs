//! What the records of snapshots and the manifests of backups have gained in 0.2.2, on the container `idle`.

use crate::cluster::{Cluster, LXCPATH};

/// The hook's argument is a binary file, and its path is another spelling of the container's directory.
const ADD: &str = r#"
printf '\377\376' >seed; chown 12:34 seed
echo "lxc.hook.clone = /bin/true /srv/store1/containers/../containers/idle/seed" >>config
: >rootfs/log; chattr +a rootfs/log
btrfs subvolume create rootfs/sealed
btrfs quota enable .; btrfs quota rescan -w .; btrfs qgroup create 1/1 .
btrfs qgroup assign --no-rescan "0/$(btrfs inspect-internal rootid rootfs/sealed)" 1/1 .
btrfs qgroup limit 30M rootfs; btrfs qgroup limit 20M rootfs/sealed
btrfs property set rootfs/sealed ro true"#;

const SHOW: &str = r#"
od -An -tx1 seed; stat -c %u:%g seed
realpath "$(sed -n 's|.*/bin/true ||p' config)"
lsattr -l rootfs/log | grep -o Append_Only
btrfs property get rootfs/sealed ro
for subvolume in rootfs rootfs/sealed; do btrfs qgroup show -prf --raw $subvolume | awk 'END { print $4, $5 }'; done"#;

pub(crate) fn add(cluster: &Cluster) {
    cluster.shell("node1", &format!("cd {LXCPATH}/idle{ADD}"));
}

/// Leaves the snapshot's record as the only source of what a rollback must bring back.
pub(crate) fn remove(cluster: &Cluster) {
    let script = format!("cd {LXCPATH}/idle; rm seed; btrfs subvolume delete rootfs/sealed");
    cluster.shell("node1", &script);
}

pub(crate) fn assert_kept(cluster: &Cluster, container: &str) {
    let dir = format!("{LXCPATH}/{container}");
    assert_eq!(
        cluster.shell("node1", &format!("cd {dir}{SHOW}")),
        format!(" ff fe\n12:34\n{dir}/seed\nAppend_Only\nro=true\n31457280 -\n20971520 1/1\n")
    );
}

/// Restores from stream files, which carry none of this themselves.
pub(crate) fn check_restore(cluster: &Cluster) {
    cluster.run_incomplete(
        "node1",
        &format!("backup restore idle --from /run/backups --lxcpath {LXCPATH} --name copy"),
    );
    assert_kept(cluster, "copy");
}
