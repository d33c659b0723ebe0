//! Injects and repairs the named faults.

use std::time::Duration;

use uml_lab::{DiskFault, Menu, Policy, Result, Schedule};

use super::{Effect, Fault, Link, LinkFault, NodeFault};
use crate::cluster::{BOTH, Cluster};

/// Sets the variables of all scripts: the mount point of `r0`, the state directory, and the file that names DRBD's handler.
const VARIABLES: &str =
    "store=$(sed -n 's|^/dev/drbd0 \\([^ ]*\\) .*|\\1|p' /proc/mounts | head -n 1)
state=/var/lib/ha-failover handler=/sys/module/drbd/parameters/usermode_helper";

/// Btrfs rereads its superblock at a thaw, and turns read-only if that is damaged.
const READ_ONLY_STORE: &str = "one='dd bs=4096 count=1 status=none'; fsfreeze -f ${store:?}
$one if=/dev/drbd0 iflag=direct skip=16 of=/run/block
$one if=/dev/zero of=/dev/drbd0 oflag=direct seek=16; fsfreeze -u $store
$one if=/run/block of=/dev/drbd0 oflag=direct seek=16";

const FILL_STORE: &str = "cd ${store:?}; n=0; for size in 16M 1M 64K 4K; do
while n=$((n + 1)); fallocate -l $size filler-$n; do :; done
done 2>&1 | grep -q 'No space'";

/// A kept directory is the host's, and can neither fill up nor freeze. Each later boot mounts the image again.
const STATE_ON_EXT4: &str = "[ ! -d $state/lost+found ] || exit 0
modprobe loop; truncate -s 64M /run/state.img; mkfs.ext4 -q /run/state.img; cp -a $state /run/state
mv /run/state.img $state/image; mount -o loop $state/image $state; cp -a --sparse=never /run/state/. $state";

const START_VERIFY: &str = "dmesg -C; failover verify r0 --rate 2M >/run/verify 2>&1 </dev/null &
echo $! >/run/verify.pid
until dmesg | grep -q VerifyS; do sleep 0.2; kill -0 $! || { cat /run/verify >&2; exit 1; }; done";

/// Replaces the power switch. A request about a silent node waits for the repair, and then fails without an effect.
const SILENCE_POWER_SWITCH: &str = r#"printf '%s\n' '#!/bin/sh' '[ -e "/run/lab/silent-$2" ] || exec /run/lab/agent power "$@"' \
    'while [ -e "/run/lab/silent-$2" ]; do sleep 1; done; exit 1' >/run/lab/power.new
chmod 755 /run/lab/power.new; mv /run/lab/power.new /run/lab/power"#;

/// The kernels have no packet filter. Routing rules can drop arriving packets instead, if they precede the local routes.
const LOCAL_ROUTES_LAST: &str =
    "! ip rule | grep -q '^0:' || { ip rule add pref 100 lookup local; ip rule del pref 0; }";

/// A script that adds or deletes the rules that drop what arrives for a port, or from it.
fn blackhole_rules(verb: &str, port: u16) -> String {
    format!(
        "for interface in vec0 vec1 br0; do for match in 'tcp dport' 'tcp sport' 'udp dport' 'udp sport'; do
         echo rule {verb} pref 10 iif $interface ipproto $match {port} blackhole; done; done | ip -batch -"
    )
}

/// A script that sends a signal to all processes of a program, if there are any.
fn signal(program: &str, signal: &str) -> String {
    format!(
        "cd /proc; for p in $(grep -lsxF {program} [0-9]*/comm); do kill -{signal} ${{p%/comm}} || :; done"
    )
}

/// The script that begins a fault inside a node, and the one that ends it.
fn scripts(fault: &NodeFault) -> Option<(String, String)> {
    let fixed = |begin: &str, end: &str| (begin.to_owned(), end.to_owned());
    Some(match fault {
        NodeFault::BlockedPort { port } => (
            format!("{LOCAL_ROUTES_LAST}\n{}", blackhole_rules("add", *port)),
            blackhole_rules("del", *port),
        ),
        // This is the state after a failed port authentication. The lab's interfaces do not return from `down`.
        NodeFault::NoCarrier => fixed("ip link set vec1 state dormant", "ip link set vec1 state up"),
        NodeFault::Killed { program } => (signal(program, "KILL"), String::new()),
        NodeFault::Stopped { program } => (signal(program, "STOP"), signal(program, "CONT")),
        NodeFault::KilledHelper { after_ms } => (
            format!(
                "cat $handler >/run/handler; mkdir -p /run/killer
                 printf '%s\\n' '#!/bin/sh' 'read -r real </run/handler' \
                     '[ $1 != fence-peer ] || (sleep {after_ms}e-3; kill -9 $$) &' 'exec $real \"$@\"' >/run/killer/drbd-helper
                 chmod +x /run/killer/drbd-helper; printf /run/killer/drbd-helper >$handler"
            ),
            "printf %s $(cat /run/handler) >$handler".into(),
        ),
        NodeFault::HungDisk { disk } => {
            let name = char::from(b'a' + disk);
            (
                format!("dmsetup --noudevsync suspend --nolockfs --noflush ubd{name}"),
                format!("dmsetup --noudevsync resume ubd{name}"),
            )
        }
        NodeFault::FullStore => fixed(FILL_STORE, ""),
        NodeFault::ReadOnlyStore => fixed(READ_ONLY_STORE, ""),
        // The agent may have thawed or unmounted the store by the time of the repair.
        NodeFault::FrozenStore => fixed(
            "fsfreeze -f ${store:?}",
            "[ -z \"$store\" ] || fsfreeze -u $store || :",
        ),
        NodeFault::ReadOnlyState => fixed(
            "mount --bind $state $state; mount -o remount,bind,ro $state",
            "mount -o remount,bind,rw $state",
        ),
        NodeFault::FullState => fixed(
            "cat /dev/zero 2>&1 >$state/filler | grep -q 'No space'; sync -f $state",
            "rm $state/filler; sync -f $state",
        ),
        NodeFault::HungState => fixed("fsfreeze -f $state", "fsfreeze -u $state"),
        NodeFault::RunningVerify => fixed(START_VERIFY, "kill $(cat /run/verify.pid) || :"),
        _ => return None,
    })
}

/// A fault that has not been repaired.
#[derive(Debug)]
pub(in crate::cluster) struct Injected {
    fault: Fault,
    /// The boot of the node in which a script has injected it. A later boot has ended such a fault.
    boot_id: Option<Vec<u8>>,
}

impl Cluster {
    /// Injects a fault.
    pub fn inject(&self, fault: &Fault) -> Result<()> {
        let mut boot_id = None;
        match &fault.effect {
            Effect::Link(link, how) => self.degrade_link(*link, *how)?,
            Effect::SwitchOutage => {
                self.wires.iter().for_each(|it| self.lab.wire(it).cut_all());
                BOTH.iter()
                    .try_for_each(|it| self.silence_fence_device(it))?;
            }
            Effect::Node(node, how) => match scripts(how) {
                Some((begin, _)) => {
                    if matches!(how, NodeFault::FullState | NodeFault::HungState) {
                        self.move_state_to_ext4(node)?;
                    }
                    boot_id = self.boot_id(node);
                    self.run_fault_script(node, &begin)?;
                }
                None => self.inject_from_outside(node, how)?,
            },
        }
        let fault = fault.clone();
        self.injected
            .lock()
            .unwrap()
            .push(Injected { fault, boot_id });
        Ok(())
    }

    /// Ends a fault. A node that is off stays off.
    pub fn repair(&self, fault: &Fault) -> Result<()> {
        let mut all = self.injected.lock().unwrap();
        let at = all.iter().rposition(|it| it.fault == *fault);
        let Injected { boot_id, .. } = all.remove(at.expect("the fault has been injected"));
        drop(all);
        match &fault.effect {
            Effect::Link(link, _) => self.set_link(*link, Policy::new()),
            Effect::SwitchOutage => {
                self.wires
                    .iter()
                    .for_each(|it| self.lab.wire(it).heal_all());
                BOTH.iter()
                    .try_for_each(|it| self.revive_fence_device(it))?;
            }
            // The store may have moved meanwhile.
            Effect::Node(_, NodeFault::FullStore) => {
                self.on_answering_nodes(
                    "[ -z \"$store\" ] || { rm -f $store/filler-*; sync -f $store; }",
                )?;
            }
            Effect::Node(node, how) => match scripts(how) {
                // Files outlast a boot, and mounts and processes do not.
                Some((_, end)) if *how == NodeFault::FullState || self.boot_id(node) == boot_id => {
                    self.unless_off(node, self.run_fault_script(node, &end))?;
                }
                Some(_) => {}
                None => self.repair_from_outside(node, how)?,
            },
        }
        Ok(())
    }

    /// Whether a fault has been injected and not repaired.
    pub fn has_named_faults(&self) -> bool {
        !self.injected.lock().unwrap().is_empty()
    }

    /// Ends all faults, the newest first.
    pub fn repair_all(&self) -> Result<()> {
        let all = Vec::from_iter(
            self.injected
                .lock()
                .unwrap()
                .iter()
                .map(|it| it.fault.clone()),
        );
        all.iter().rev().try_for_each(|fault| self.repair(fault))
    }

    /// Puts the node's state directory on an ext4 of its own, where a crash loses what was not flushed.
    pub fn move_state_to_ext4(&self, node: &str) -> Result<()> {
        self.run_fault_script(node, STATE_ON_EXT4)
    }

    /// Sends a signal to all processes of a program, if there are any.
    pub fn signal_program(&self, node: &str, program: &str, name: &str) -> Result<()> {
        self.run_fault_script(node, &signal(program, name))
    }

    /// Whether a process of this program exists on the node.
    pub fn runs_program(&self, node: &str, program: &str) -> Result<bool> {
        let script = format!("grep -lsxF {program} /proc/[0-9]*/comm || :");
        Ok(!self.run_script(node, &script)?.is_empty())
    }

    /// Cuts a node off from all others on the replication network.
    pub fn isolate(&self, node: &str) {
        for other in self.lab.nodes().iter().filter(|other| other.name() != node) {
            self.cut(node, other.name());
        }
    }

    /// Cuts both directions between two nodes on the replication network.
    pub fn cut(&self, one: &str, other: &str) {
        let wire = self.lab.wire("repl");
        wire.cut(one, other);
        wire.cut(other, one);
    }

    fn inject_from_outside(&self, name: &str, fault: &NodeFault) -> Result<()> {
        let node = self.node(name);
        match *fault {
            NodeFault::Crash => node.kill(),
            NodeFault::Hang => node.hang(),
            NodeFault::PowerCut { seed } => node.power_cut(seed),
            NodeFault::SilentFenceDevice => self.silence_fence_device(name),
            NodeFault::PowerLossWithFenceDevice => {
                self.silence_fence_device(name)?;
                node.kill()
            }
            NodeFault::Isolation => {
                self.set_links_of(name, Policy::new().cut());
                Ok(())
            }
            NodeFault::WrongClock { seconds } => node.shift_clock(i64::from(seconds) * 1000),
            NodeFault::FailedDisk { disk } => node.disk(disk.into()).inject(DiskFault::Fail),
            NodeFault::UnwritableDisk { disk } => {
                node.disk(disk.into()).inject(DiskFault::FailWrites)
            }
            _ => unreachable!("{fault:?} has scripts"),
        }
    }

    fn repair_from_outside(&self, name: &str, fault: &NodeFault) -> Result<()> {
        let node = self.node(name);
        match *fault {
            NodeFault::Hang if node.is_hung() => self.unless_off(name, node.resume()),
            NodeFault::SilentFenceDevice | NodeFault::PowerLossWithFenceDevice => {
                self.revive_fence_device(name)
            }
            NodeFault::Isolation => {
                self.set_links_of(name, Policy::new());
                Ok(())
            }
            NodeFault::WrongClock { .. } => self.unless_off(name, node.shift_clock(0)),
            NodeFault::FailedDisk { disk } | NodeFault::UnwritableDisk { disk } => {
                node.disk(disk.into()).heal()
            }
            _ => Ok(()),
        }
    }

    fn degrade_link(&self, link: Link, fault: LinkFault) -> Result<()> {
        match fault {
            LinkFault::Cut => self.set_link(link, Policy::new().cut()),
            LinkFault::Slow(ms) => {
                self.set_link(link, Policy::new().delay(Duration::from_millis(ms)));
            }
            LinkFault::Bad(seed) => {
                let [one, other] = link.ends;
                let menu = Menu::new(Duration::from_secs(11)).wire(link.wire, one, other);
                let drawn = Schedule::random(seed, &menu, 1);
                // The later half of the steps is the repair.
                let defects = &drawn.steps()[..drawn.steps().len() / 2];
                for (_, action) in defects {
                    (self.lab).play(&Schedule::new().at(Duration::ZERO, action.clone()))?;
                }
            }
        }
        Ok(())
    }

    fn set_link(&self, Link { wire, ends: [a, b] }: Link, policy: Policy) {
        let wire = self.lab.wire(wire);
        wire.set(a, b, policy);
        wire.set(b, a, policy);
    }

    fn set_links_of(&self, node: &str, policy: Policy) {
        for wire in self.wires.iter().map(|wire| self.lab.wire(wire)) {
            for other in self.lab.nodes().iter().filter(|it| it.name() != node) {
                wire.set(node, other.name(), policy);
                wire.set(other.name(), node, policy);
            }
        }
    }

    /// The simulated BMCs use the lab's power switch too, so this silences both kinds of device.
    fn silence_fence_device(&self, node: &str) -> Result<()> {
        self.on_answering_nodes(&format!(
            ": >/run/lab/silent-{node}; {SILENCE_POWER_SWITCH}"
        ))
    }

    fn revive_fence_device(&self, node: &str) -> Result<()> {
        self.on_answering_nodes(&format!("rm -f /run/lab/silent-{node}"))
    }

    fn on_answering_nodes(&self, script: &str) -> Result<()> {
        let nodes = self.lab.nodes();
        let mut answering = nodes.iter().filter(|it| it.is_running() && !it.is_hung());
        answering
            .try_for_each(|it| self.unless_off(it.name(), self.run_fault_script(it.name(), script)))
    }

    fn run_fault_script(&self, node: &str, script: &str) -> Result<()> {
        let command = self.shell_command("-ec", &format!("{VARIABLES}\n{script}"));
        self.node(node).run_ok(command).map(drop)
    }

    fn boot_id(&self, node: &str) -> Option<Vec<u8>> {
        self.node(node)
            .read_file("/proc/sys/kernel/random/boot_id")
            .ok()
    }

    /// Ignores the error of a node that is off: its peer may fence it at any time.
    fn unless_off(&self, node: &str, result: Result<()>) -> Result<()> {
        result.or_else(|error| {
            if self.node(node).is_running() {
                Err(error)
            } else {
                Ok(())
            }
        })
    }
}
