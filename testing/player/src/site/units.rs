//! Installs what the packages would: the units, and a stand-in for the systemd that runs them.

use super::Site;

macro_rules! units {
    ($($dir:literal: $($name:literal)*;)*) => {
        [$($(($name, include_str!(concat!("../../../../failover/", $dir, "/systemd/", $name)))),*),*]
    };
}

const UNITS: [(&str, &str); 10] = units! {
    "tools": "failover-agent.service" "ha-failover-boot.service" "ha-failover-scrub.timer" "ha-failover-verify.timer"
        "ha-failover-backup-snapshot@.timer" "ha-failover-backup-send@.timer" "ha-failover-backup-prune@.timer"
        "ha-failover-backup-restore-test@.timer";
    "statusd": "ha-failover-statusd.service" "ha-failover-watch.service";
};

/// The kept directories are the host's, so their files can have no other group than the lab's.
const SET_UP: &str = r#"
mkdir -p /run/systemd/system /run/systemd/active /run/ha-failover-shutdown /etc/systemd/system/multi-user.target.wants
: >/run/systemd/jobs
ln -sfn "$(dirname "$(readlink /usr/sbin/failover)")" /usr/lib/ha-failover
ln -sf /usr/lib/ha-failover/failover-agent /usr/sbin
group=$(stat -c %g /etc/systemd/system)
printf '%s\n' "etcd:x:$group:" "ha-failover:x:$group:" >>/etc/group
echo "etcd:x:990:$group::/:/bin/false" >>/etc/passwd
"#;

impl Site {
    pub(super) fn install_units(&self, node: &str) {
        let write = |path: &str, text: &str| {
            self.cluster
                .node(node)
                .write_file(path, text, 0o755)
                .unwrap()
        };
        write("/usr/bin/systemctl", include_str!("systemctl.sh"));
        write(
            "/usr/bin/systemd-run",
            "#!/bin/sh\nwhile [ \"$1\" != -- ]; do shift; done\nshift\nexec \"$@\"\n",
        );
        UNITS
            .iter()
            .for_each(|(name, text)| write(&format!("/usr/lib/systemd/system/{name}"), text));
        self.cluster.shell(node, SET_UP);
    }
}
