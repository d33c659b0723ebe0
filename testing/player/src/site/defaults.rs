//! Makes the cluster that users get, with the commands of the README's quick start.

use testkit::{BOTH, Cluster, IPMI, PLACEMENT_FILE, side_by_side};

use super::{KEPT, Site};
use crate::script::{Player, Script, install_server};

/// The machine on which the BMCs are simulated, so that they do not fail with a node or with the witness.
const BMC_HOST: &str = "node4";
const BMC_PASSWORD: &str = "HUSH-bmc";
/// Prints the events that were notified, on one line, and their documents on standard error. Then forgets them.
const NOTIFIED: &str = r#"#!/bin/sh
touch /run/notifications && mv /run/notifications /run/notified && cat /run/notified >&2
grep -o '"event":"[^"]*' /run/notified | cut -d'"' -f4 | xargs
"#;
const NOTIFY: &str = "/usr/local/bin/notify";

/// Only what describes the lab's hardware is added to the README's options: its BMCs know no other cipher.
const QUICK_START: [&str; 6] = [
    "create r0 node1=10.0.254.1 node2=10.0.254.2 --disk /dev/ubda",
    "create-container r0 app --address 10.1.0.20/24 --rootfs /run/rootfs",
    "enable fencing --agent fence_ipmilan --username admin --password-file /run/password --parameter cipher=3 \
     node1=10.0.253.1 node2=10.0.253.2",
    "enable automatic --witness witness=10.0.254.3",
    "enable monitoring --notify run=/usr/local/bin/notify",
    "enable backups --to node3:/var/backups",
];

impl Site {
    /// Returns `None` after it has reported a skip.
    pub(crate) fn with_defaults(player: Player<'_>, script: &Script) -> Option<Self> {
        let builder = Cluster::builder("default", "", "")
            .programs(player.programs)
            .packages(&IPMI)
            .packages(&["etcd-client"])
            .keep(&KEPT)
            .witness()
            .bystander(BMC_HOST)
            .client_network()
            .without_hardware_watchdog();
        let site = Site::on(script.equip(builder).boot()?, player.shape);
        let cluster = &site.cluster;
        cluster.start_bmcs(BMC_HOST, BMC_PASSWORD, "");
        site.provision_all();
        side_by_side(BOTH, |node| {
            cluster.sh(node, &format!("rm -f {PLACEMENT_FILE}"))
        });
        if script.has_client {
            install_server(cluster);
        }
        let password = cluster
            .node("node1")
            .write_file("/run/password", BMC_PASSWORD, 0o600);
        password.unwrap();
        cluster.await_bmcs(BMC_HOST);
        for command in QUICK_START {
            cluster.shell("node1", &format!("failover {command} >/run/printed 2>&1 || {{ cat /run/printed; false; }}; cat /run/printed >>/run/quick-start.txt"));
        }
        Some(site)
    }

    /// Sets up what a node of the default cluster has after each boot, beyond what a checked node has.
    pub(super) fn provision_for_defaults(&self, node: &str) {
        let cluster = &self.cluster;
        if !BOTH.contains(&node) {
            // `enable backups` adds its key to root's usual file, and the lab's sshd reads another.
            cluster.sh(
                node,
                "mkdir -p /root/.ssh; ln -sf /run/ssh/users /root/.ssh/authorized_keys",
            );
            return;
        }
        cluster.create_bridge_and_image(node);
        cluster.route_to_bmcs(node, BMC_HOST);
        cluster.put(node, NOTIFY, "#!/bin/sh\ncat >>/run/notifications\n");
        cluster.put(node, "/usr/bin/notified", NOTIFIED);
    }
}
