//! An unprivileged systemd container with nested subvolumes, from its import to its removal.

use anyhow::Result;

use super::Scenario;

const LXCPATH: &str = "/srv/store1/containers";
const SOURCE: &str = "/srv/store1/source";

impl Scenario<'_> {
    pub(super) fn container_life(&mut self) -> Result<()> {
        let (op, node) = (&self.operator, self.active);
        op.both("echo root:1000000:65536 | tee -a /etc/subuid >>/etc/subgid")?;
        op.both("apt install -y ha-failover-backup")?;
        // The database's system without the database, which shares its data with the original.
        op.run(
            node,
            &format!(
                "set -e; btrfs subvolume create {SOURCE}; cd {SOURCE}
cp -a --reflink=auto {LXCPATH}/db/rootfs/. .
rm -r var/lib/mysql etc/systemd/system/multi-user.target.wants/mariadb.service
btrfs subvolume create srv/data; echo first >srv/data/value; chown 33 srv/data/value
touch srv/data/table; chattr +C srv/data/table; echo row >srv/data/table
btrfs subvolume snapshot -r srv/data srv/data/layer"
            ),
        )?;
        op.run(
            node,
            &format!("failover create-container r0 web --rootfs {SOURCE} --no-network"),
        )?;
        self.is_whole("web", "first")?;

        op.run(node, "failover snapshot r0 web --name first")?;
        op.run(
            node,
            "failover shell web -- sh -c 'echo second >/srv/data/value'",
        )?;
        op.run(node, "failover rollback r0 web first --keep-as second")?;
        self.is_whole("web", "first")?;
        op.run(node, "failover rollback r0 web second")?;
        self.is_whole("web", "second")?;

        op.run(
            node,
            "cd /etc/ha-failover/backup && sed 's,/srv/r0,/srv/store1,; s/^CONTAINERS=/&web # not db/' example.conf >r0.conf",
        )?;
        for job in ["snapshot", "send", "prune", "restore-test"] {
            let unit = format!("ha-failover-backup-{job}@r0");
            op.run(
                node,
                &format!("systemctl start {unit}; s=$?; journalctl -o cat -u {unit}; exit $s"),
            )?;
        }
        op.run(
            node,
            "test $(failover status r0 | grep -c 'backup job .* last success') = 4",
        )?;
        op.run(node, "btrfs subvolume sync /srv/store1")?;
        op.run(
            node,
            &format!("backup restore web --from /var/backups/r0 --lxcpath {LXCPATH} --name copy"),
        )?;
        op.run(node, &format!("lxc-start -P {LXCPATH} copy"))?;
        self.is_whole("copy", "second")?;
        op.run(node, &format!("lxc-stop -P {LXCPATH} copy"))?;
        op.run(
            node,
            &format!("test $(cat {LXCPATH}/*/rootfs/etc/machine-id | sort -u | wc -l) = 3"),
        )?;

        for name in ["web", "copy"] {
            op.run(
                node,
                &format!("failover remove-container r0 {name} --erase 'the test: done'"),
            )?;
        }
        op.run(node, &format!("test \"$(ls -A {LXCPATH})\" = db"))?;
        self.await_health()
    }

    /// The container boots, and sees its subvolumes as they were made.
    fn is_whole(&self, name: &str, value: &str) -> Result<()> {
        let inside = format!("lxc-attach -P {LXCPATH} {name} --");
        let (op, node) = (&self.operator, self.active);
        op.poll(
            node,
            &format!("{inside} systemctl is-active multi-user.target"),
        )?;
        op.run(
            node,
            &format!("lsattr {LXCPATH}/{name}/rootfs/srv/data/table | grep ^-*C"),
        )?;
        op.run(
            node,
            &format!(
                "{inside} sh -ec 'cd /srv/data; test $(hostname) = {name}; grep -w 1000000 /proc/self/uid_map
grep -x {value} value; grep -x first layer/value; test $(stat -c %u value) = 33
test $(stat -c %i .) = 256; test $(stat -c %i layer) = 256; ! touch layer/new'"
            ),
        )
    }
}
