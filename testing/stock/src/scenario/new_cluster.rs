//! The quick start on empty disks, and the replacement of a node.

use anyhow::Result;
use tools::exit;

use super::{SLOW_FENCE_DEVICE, Scenario};
use crate::log;
use crate::node::{Machine, Node};
use crate::rack::WITNESS;

/// The images come with the configuration of a cluster that drbdadm runs.
const UNCONFIGURE: &str = "rm /etc/drbd.d/r0.res && rmdir /srv/store1";
/// What `check-machines` prints for a new installation.
const ADD_IDS: &str = "echo root:1000000:65536 | tee -a /etc/subuid /etc/subgid";

impl Scenario<'_> {
    /// The quick start's first two commands.
    pub(super) fn create(&mut self) -> Result<()> {
        let witness = self.operator.rack.vm(Machine::Witness);
        witness.power_on()?;
        self.install_machines(&Node::BOTH)?;
        self.await_boot(Machine::Witness)?;
        let op = &self.operator;
        let check = format!(
            "failover check-machines node1=10.0.254.1 node2=10.0.254.2 --disk /dev/disk/by-id/virtio-vdb \
             --witness witness={WITNESS} --backup-host backup-host"
        );
        op.expect(Node::One, &check, &[exit::DEGRADED])?;
        op.both(ADD_IDS)?;
        op.run(Node::One, &check)?;
        op.run(
            Node::One,
            "failover create r0 node1=10.0.254.1 node2=10.0.254.2 --disk /dev/disk/by-id/virtio-vdb \
             --mount /srv/store1 --drbd-option net.ping-timeout=50",
        )?;
        op.run(
            Node::One,
            "failover create-container r0 db --memory 1G --address 10.1.0.20/24 --ready tcp:3306 \
             --template download -- -d debian -r $(. /etc/os-release; echo $VERSION_CODENAME) -a amd64",
        )?;
        op.run(Node::Two, "failover containers | grep '/ 1.*GiB'")?;
        op.both("drbdadm dump r0 >/dev/null")?;
        self.await_health()
    }

    /// The active node is destroyed, and a new installation takes its place.
    pub(super) fn replace_node(&mut self) -> Result<()> {
        // The agent would switch it on again.
        self.operator.rack.vm(self.active).outlet.plug(None);
        let lost = self.fail_over()?;
        self.without_restart(Self::replace_standby)?;
        self.operator
            .run(lost, "systemctl is-enabled ha-failover-boot")
    }

    fn replace_standby(&mut self) -> Result<()> {
        let (op, node) = (&self.operator, self.active.peer());
        self.install_machines(&[node])?;
        op.run(node, ADD_IDS)?;
        let new_keys = "cd /etc/ssh && rm ssh_host_* && ssh-keygen -q -t ed25519 -N '' -f ssh_host_ed25519_key";
        op.run(node, &format!("{new_keys} && systemctl reload ssh"))?;
        let key = op.ask(node, "cat /etc/ssh/ssh_host_ed25519_key.pub")?.text;
        let known = format!("{node} {}", key.trim());
        op.rack.vm(node).trust(&known)?;
        op.run(
            self.active,
            &format!("ssh-keygen -R {node} && echo '{known}' >>.ssh/known_hosts"),
        )?;
        let replace = format!("failover replace-node {node}");
        op.insist(
            self.active,
            &replace,
            &[SLOW_FENCE_DEVICE, "node-not-reached"],
        )?;
        if self.is_monitored {
            op.run(node, "grep -F -x '[[notify]]' /etc/ha-failover/notify.toml")?;
        }
        self.await_health()
    }

    fn install_machines(&self, nodes: &[Node]) -> Result<()> {
        let op = &self.operator;
        for &node in nodes {
            log(format!(
                "{node} gets a new system disk and a blank data disk"
            ));
            op.rack.vm(node).reinstall()?;
        }
        let machines = Vec::from_iter(nodes.iter().copied().map(Machine::Node));
        self.boot(&machines)?;
        self.add_repository(nodes)?;
        let install = format!("{UNCONFIGURE} && apt install -y ha-failover-cluster");
        op.each(&machines, &install, &[0])
    }
}
