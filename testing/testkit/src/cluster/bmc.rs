//! Simulated BMCs, for Debian's `fence_ipmilan`.

use super::config::BOTH;
use super::nodes::{Cluster, address};

/// The packages that the BMCs and their fence agent need.
pub const IPMI: [&str; 3] = ["fence-agents", "ipmitool", "python3-pyghmi"];

impl Cluster {
    /// Starts the BMCs of node1 and node2 on `host`, at 10.0.253.1 and .2. Their user is `admin`, and `key` is
    /// hexadecimal or empty. The nodes need [`route_to_bmcs`](Self::route_to_bmcs).
    pub fn start_bmcs(&self, host: &str, password: &str, key: &str) {
        self.put(host, "/run/bmc.py", include_str!("bmc.py"));
        for (node, address) in BOTH.into_iter().zip(["10.0.253.1", "10.0.253.2"]) {
            self.sh(
                host,
                &format!("/bin/busybox ip addr add {address}/32 dev lo"),
            );
            let bmc =
                format!("/usr/bin/python3 /run/bmc.py {node} {address} \"{password}\" '{key}'");
            self.background(host, &bmc, &format!("/run/{node}.log"));
        }
    }

    /// Waits until both BMCs on `host` accept requests.
    pub fn await_bmcs(&self, host: &str) {
        self.eventually(
            host,
            "cd /run; cat node?.log; grep listening node1.log; grep listening node2.log",
        );
    }

    /// Lets a node reach the BMCs on `host`, over the replication network.
    pub fn route_to_bmcs(&self, node: &str, host: &str) {
        let via = address(host);
        self.sh(
            node,
            &format!("/bin/busybox ip route add 10.0.253.0/24 via {via}"),
        );
    }
}
