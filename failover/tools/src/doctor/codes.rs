//! The codes that only `doctor` reports.

/// Each code with its meaning. The others are those of [`ha_failover::Code`].
#[rustfmt::skip]
pub const CODES: &[(&str, &str)] = &[
    ("ambiguous-inheritance", "an option is set in a volume and in its resource, which DRBD 9 refuses"),
    ("ambiguous-option", "an option has two values in one section"),
    ("autostart", "LXC would start a container before its store is promoted"),
    ("bad-lxc-key", "liblxc does not know a key, and does not load the container"),
    ("bad-lxc-line", "a line of a container's configuration has no `=`"),
    ("bad-lxc-value", "liblxc rejects a value, and does not load the container"),
    ("become-primary-on", "DRBD's start script would promote the resource by itself"),
    ("boot-promotion", "a node that boots alone would promote old data"),
    ("config-copied", "a container's configuration is in two places"),
    ("deprecated-option", "an option of drbd.conf has a newer name"),
    ("device-differs", "a volume has different minors on the nodes"),
    ("disk-used-twice", "two volumes of a node have the same disk"),
    ("drbd-conf-differs", "drbd.conf differs between the nodes"),
    ("drbd-emulates-84", "the module is DRBD 9 behind the interface of 8.4"),
    ("drbd-known-defect", "the DRBD module is of a release with known defects"),
    ("duplicate-host", "two host names are equal for DRBD 9"),
    ("duplicate-option", "an option of drbd.conf is repeated"),
    ("foreign-fence-handler", "drbd.conf has its own fence-peer handler, which does not decide"),
    ("handlers-off", "drbd.conf has handlers, but the module's usermode_helper disables them"),
    ("host-options", "drbdadm never uses the `options` section of a host"),
    ("implicit-lxcpath", "an lxc command without -P uses the node's default lxcpath"),
    ("lxc-cgroup-v1", "a key for cgroup v1, with which liblxc 7 does not start the container"),
    ("lxc-include-loop", "a configuration file includes itself"),
    ("lxc-include-missing", "an included file does not exist"),
    ("lxc-line-ignored", "liblxc ignores a line of a container's configuration"),
    ("lxc-link", "a container's directory is a link to a place that was not checked"),
    ("meta-disk-used-twice", "two volumes of a node have their metadata in the same place"),
    ("missing-bridge", "a container needs a bridge that the node's network configuration does not define"),
    ("missing-device", "a command names a DRBD device that the node does not have"),
    ("no-drbd-conf", "a node has no drbd.conf"),
    ("no-fence-handler", "drbd.conf has a fencing policy but no fence-peer handler"),
    ("no-fencing", "both nodes can be promoted after the link breaks"),
    ("no-liblxc", "liblxc is not installed here, so keys are checked against a table"),
    ("no-lxc-key", "a container's configuration has no valid line"),
    ("no-node-id", "a host has no node id, which DRBD 9 needs"),
    ("no-peer-authentication", "any host that reaches the replication port can act as the peer"),
    ("no-placement", "there is no placement file, so only this node is checked"),
    ("no-rootfs", "a container has no root file system, and would run on the node's own"),
    ("node-id-used-twice", "two hosts have the same node id"),
    ("not-checked", "the trees cannot show whether each node has what a container needs"),
    ("not-mounted", "nothing mounts the file system of a container"),
    ("not-promoted", "a device is mounted on a node where its resource is not Primary"),
    ("path-collision", "two connections of a node have the same addresses and port"),
    ("placement-unusable", "the placement file cannot be used"),
    ("proxy", "a connection uses DRBD Proxy, which is not configured when a resource comes up"),
    ("resync-after-cycle", "volumes wait for each other's resync"),
    ("resync-after-unknown", "resync-after names a volume that drbd.conf does not have"),
    ("rootfs-options-ignored", "lxc.rootfs.options has no effect with btrfs:"),
    ("split-brain-automatic", "an after-sb policy discards writes automatically"),
    ("startup-owner", "become-primary-on names another node than the intended owner"),
    ("syncer", "drbd.conf has the syncer section from before DRBD 8.4"),
    ("two-primaries", "allow-two-primaries is on"),
    ("unknown-node", "a resource of drbd.conf has no section for this host name"),
    ("unsafe-disk", "flushes or the activity log are off"),
    ("weak-protocol", "with protocol A or B an acknowledged write can be lost"),
    ("wfc-order", "the waiting times at boot are in the wrong order"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_code_in_the_manual_is_defined_exactly_once() {
        let own = ha_failover::Code::ALL.iter().map(|code| code.as_str());
        let known = Vec::from_iter(own.chain(CODES.iter().map(|(code, _)| *code)));
        for page in [
            include_str!("../../../../docs/reference/doctor.md"),
            include_str!("../../../../system/drbd-conf/README.md"),
        ] {
            let rows = page
                .lines()
                .skip_while(|line| *line != "## Codes")
                .skip(4)
                .take_while(|line| line.starts_with('|'));
            let codes = Vec::from_iter(
                rows.flat_map(|row| row.split('|').nth(1))
                    .flat_map(|cell| cell.split('`').skip(1).step_by(2)),
            );
            assert!(codes.len() > 20);
            for code in codes {
                assert_eq!(
                    known.iter().filter(|known| **known == code).count(),
                    1,
                    "{code}"
                );
            }
        }
    }
}
