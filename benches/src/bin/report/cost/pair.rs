//! Two nodes with blank disks, and the ways to make a store of them.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use testkit::{BOTH, PLACEMENT_FILE, SSH, side_by_side, try_poll};
use uml_lab::Disk;

use crate::program;

pub(super) const ACTIVE: &str = BOTH[0];
const PATIENCE: Duration = Duration::from_secs(1800);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Store {
    Created,
    SmallNodes,
    /// A directory with `chattr +C`.
    NoChecksums,
    /// With the defaults of DRBD, `mkfs.btrfs` and `mount`.
    ByHand,
    Ext4,
}

impl Store {
    /// `failover create` comes first, because it loads the module with its helper.
    pub(crate) const ALL: [Store; 5] = [
        Store::Created,
        Store::SmallNodes,
        Store::NoChecksums,
        Store::ByHand,
        Store::Ext4,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Store::Created => "failover create",
            Store::SmallNodes => "with 4 KiB nodes",
            Store::NoChecksums => "with chattr +C",
            Store::ByHand => "Btrfs by hand",
            Store::Ext4 => "ext4 by hand",
        }
    }
}

/// What the active node's replica has received so far.
pub(super) struct Counters {
    pub(super) kib: f64,
    pub(super) flushes: f64,
    pub(super) log_updates: f64,
}

pub(super) struct Pair(testkit::Cluster);

impl Pair {
    pub(super) fn boot(disks: &[&str], packages: &[&str]) -> Result<Self> {
        let programs = program(".")?;
        let nodes = testkit::Cluster::builder("report", "", "")
            .programs(&programs)
            .disks(&Vec::from_iter(disks.iter().copied().map(Disk::new)))
            .packages(&SSH)
            .packages(&["drbd-utils", "e2fsprogs"])
            .packages(packages)
            .memory("1536M")
            .boot();
        let pair = Pair(nodes.context("no lab can start here")?);
        BOTH.iter().for_each(|node| pair.0.start_root_ssh_on(node));
        pair.on_both(&format!(
            "mkdir -p /etc/ssh; cp /run/ssh/sshd_config /etc/ssh/; rm /etc/drbd.conf {PLACEMENT_FILE}"
        ))?;
        Ok(pair)
    }

    /// Makes a store of the disks with this index, and returns a directory in it. Its DRBD minor is the index.
    pub(super) fn make(&self, store: Store, index: u8) -> Result<String> {
        let disk = format!("/dev/ubd{}", char::from(b'a' + index));
        match store {
            Store::Created => self.create(index, &disk, ""),
            Store::SmallNodes => self.create(index, &disk, "--btrfs-node-size 4K"),
            Store::NoChecksums => {
                self.create(index, &disk, "")?;
                let dir = format!("/srv/r{index}/data");
                self.run(ACTIVE, &format!("mkdir {dir}; chattr +C {dir}"))?;
                return Ok(dir);
            }
            Store::ByHand => self.by_hand(index, &disk, "mkfs.btrfs -q --nodiscard"),
            Store::Ext4 => {
                let mkfs = "mkfs.ext4 -q -E nodiscard,lazy_itable_init=0,lazy_journal_init=0";
                self.by_hand(index, &disk, mkfs)
            }
        }?;
        Ok(format!("/srv/r{index}"))
    }

    /// Returns when the store is healthy.
    pub(super) fn create(&self, index: u8, disk: &str, options: &str) -> Result<()> {
        let script = format!(
            "failover create r{index} node1=10.0.254.1 node2=10.0.254.2 --disk {disk} --fence-command /run/lab/power \
             --drbd-option net.ping-timeout=50 {options}
            failover status r{index}"
        );
        self.run(ACTIVE, &script).map(drop)
    }

    fn by_hand(&self, index: u8, disk: &str, mkfs: &str) -> Result<()> {
        let (file, port) = (format!("/run/r{index}.conf"), 7800 + u16::from(index));
        let config = format!(
            "global {{ usage-count no; }}
            resource r{index} {{
                device /dev/drbd{index}; disk {disk}; meta-disk internal;
                net {{ protocol C; ping-timeout 50; }}
                on node1 {{ address 10.0.254.1:{port}; }}
                on node2 {{ address 10.0.254.2:{port}; }}
            }}"
        );
        BOTH.iter()
            .for_each(|node| self.0.put(node, &file, &config));
        let drbdadm = |verb: &str| format!("drbdadm -c {file} {verb} r{index}\n");
        self.on_both(&format!(
            "modprobe drbd\n{}{}",
            drbdadm("create-md"),
            drbdadm("up")
        ))?;
        let connected = format!("{} | grep -x Connected", drbdadm("cstate").trim_end());
        try_poll(PATIENCE / 30, || self.run(ACTIVE, &connected))?;
        let script = format!(
            "{}{}{mkfs} /dev/drbd{index}; mkdir -p /srv/r{index}; mount /dev/drbd{index} /srv/r{index}",
            drbdadm("new-current-uuid --clear-bitmap"),
            drbdadm("primary")
        );
        self.run(ACTIVE, &script).map(drop)
    }

    pub(super) fn counters(&self, index: u8) -> Result<Counters> {
        let stat = format!("cat /sys/block/ubd{}/stat", char::from(b'a' + index));
        let stat = self.run(ACTIVE, &stat)?;
        let field = |n| {
            let text = stat.split_whitespace().nth(n).context("too few fields")?;
            anyhow::Ok(text.parse::<f64>()?)
        };
        Ok(Counters {
            kib: field(6)? / 2.0,
            flushes: field(15)?,
            log_updates: self.drbd_counter(index, "al")?,
        })
    }

    /// A field of `/proc/drbd` on the active node.
    pub(super) fn drbd_counter(&self, minor: u8, name: &str) -> Result<f64> {
        let state = self.run(ACTIVE, &format!("grep -A1 '^ *{minor}:' /proc/drbd"))?;
        let value = state
            .split_whitespace()
            .find_map(|field| field.strip_prefix(name)?.strip_prefix(':'));
        Ok(value
            .with_context(|| format!("no {name} in {state}"))?
            .parse()?)
    }

    pub(super) fn run(&self, node: &str, script: &str) -> Result<String> {
        let command = self.0.shell_command("-ec", script).deadline(PATIENCE);
        let output = self.0.node(node).run(command)?;
        let (stdout, stderr) = (output.stdout_text(), output.stderr_text());
        ensure!(
            output.status.success(),
            "{node}: {script}\n{stdout}{stderr}"
        );
        Ok(stdout)
    }

    pub(super) fn on_both(&self, script: &str) -> Result<()> {
        let results = side_by_side(BOTH, |node| self.run(node, script).map(drop));
        results.into_iter().collect()
    }
}
