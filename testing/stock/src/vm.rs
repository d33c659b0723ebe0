//! One machine: its virtual hardware, its power, and commands over ssh.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::host::{Host, as_root, succeed};
use crate::node::Machine;
use crate::power::Outlet;

/// Without CMPXCHG16B: under QEMU 7.2, Linux 6.12 crashed with a pointer in its flags register
/// in the slab allocator's retry loop around that instruction.
const CPU: &str = "Nehalem,-cx16";

/// The second line only saves time in emulation.
const KERNEL_ARGUMENTS: &str = "root=/dev/vda ro console=ttyS0 net.ifnames=0 oops=panic panic=-1 \
    mitigations=off norandmaps cryptomgr.notests no_timer_check tsc=reliable init_on_alloc=0";

/// One end of an Ethernet cable. It uses UDP, so that a node that is off never blocks the sender.
pub(crate) struct Plug {
    pub(crate) local: SocketAddr,
    pub(crate) remote: SocketAddr,
}

impl Plug {
    pub(crate) fn netdev(&self) -> String {
        format!("socket,udp={},localaddr={}", self.remote, self.local)
    }
}

pub(crate) struct Wiring {
    /// From eth0 on. The next interface leads to the host.
    pub(crate) cables: Vec<Plug>,
    pub(crate) ssh: SocketAddr,
    /// Addresses on that last network, and the host's ports behind them.
    pub(crate) forwards: [(&'static str, SocketAddr); 2],
}

fn disks(machine: Machine) -> &'static [&'static str] {
    match machine {
        Machine::Node(_) => &["vda", "vdb"],
        Machine::Witness => &["vda"],
    }
}

pub(crate) struct Output {
    pub(crate) status: u8,
    /// Standard output and standard error.
    pub(crate) text: String,
}

pub(crate) struct Vm<'a> {
    host: &'a Host,
    machine: Machine,
    cpus: u8,
    wiring: Wiring,
    pub(crate) outlet: Outlet,
    must_run: AtomicBool,
    has_bmc: AtomicBool,
}

impl<'a> Vm<'a> {
    pub(crate) fn new(host: &'a Host, machine: Machine, cpus: u8, wiring: Wiring) -> Result<Self> {
        for (image, disk) in [machine.name(), "store"].into_iter().zip(disks(machine)) {
            let files = [
                format!("../images/{image}.img"),
                format!("{machine}-{disk}.img"),
            ];
            succeed(host.command("cp").arg("--sparse=always").args(files))?;
        }
        Ok(Self {
            host,
            machine,
            cpus,
            wiring,
            outlet: Outlet::default(),
            must_run: AtomicBool::new(false),
            has_bmc: AtomicBool::new(false),
        })
    }

    /// Replaces the disks of a node that is off by a new system disk and a blank one.
    pub(crate) fn reinstall(&self) -> Result<()> {
        let machine = self.machine;
        let files = [
            format!("../images/{machine}.img"),
            format!("{machine}-vda.img"),
        ];
        succeed(self.host.command("cp").arg("--sparse=always").args(files))?;
        let data = self.host.run.join(format!("{machine}-vdb.img"));
        let size = data.metadata()?.len();
        std::fs::File::create(data)?.set_len(size)?;
        Ok(())
    }

    /// Upgrades the system disk of a machine that is off to Debian 13.
    pub(crate) fn upgrade_debian(&self) -> Result<()> {
        let prefix = self.host.run.join(self.machine.name());
        succeed(as_root("testing/stock/upgrade-disk").arg(prefix))
    }

    /// Adds a BMC, whose watchdog replaces the i6300ESB, from the next boot on.
    pub(crate) fn add_bmc(&self) {
        self.has_bmc.store(true, Ordering::Relaxed);
    }

    /// Accepts a new host key, given as a line of known_hosts.
    pub(crate) fn trust(&self, line: &str) -> Result<()> {
        Ok(std::fs::write(
            self.host.run.join(format!("{}.known", self.machine)),
            line,
        )?)
    }

    /// The fence device may have done this already. QEMU exits on a reset, so that none goes unnoticed.
    pub(crate) fn power_on(&self) -> Result<()> {
        let Self {
            machine, wiring, ..
        } = self;
        // An upgrade leaves its kernel beside the disk.
        let boot_file = |name: &str| match format!("{machine}-{name}") {
            own if self.host.run.join(&own).exists() => own,
            _ => format!("../images/{name}"),
        };
        let mut qemu = self.host.qemu();
        qemu.args(["-machine", "pc", "-cpu", CPU, "-m", "2G", "-no-reboot"])
            .args(["-smp", &self.cpus.to_string()])
            .args(["-kernel", &boot_file("vmlinuz")])
            .args(["-initrd", &boot_file("initrd.img")])
            .args(["-append", KERNEL_ARGUMENTS, "-serial", "stdio"])
            .args(["-device", "virtio-rng-pci"]);
        if self.has_bmc.load(Ordering::Relaxed) {
            qemu.args([
                "-device",
                "ipmi-bmc-sim,id=bmc",
                "-device",
                "isa-ipmi-kcs,bmc=bmc",
            ]);
        } else {
            qemu.args(["-device", "i6300esb"]);
        }
        for disk in disks(*machine) {
            qemu.args([
                "-drive",
                &format!("file={machine}-{disk}.img,format=raw,if=none,id={disk},cache=unsafe"),
            ]);
            qemu.args([
                "-device",
                &format!("virtio-blk-pci,drive={disk},serial={disk}"),
            ]);
        }
        let forwards = wiring
            .forwards
            .map(|(from, to)| format!("guestfwd=tcp:{from}-cmd:socat - TCP:{to}"));
        let management = format!(
            "user,restrict=on,ipv6=off,hostfwd=tcp:{}-:22,{}",
            wiring.ssh,
            forwards.join(",")
        );
        let cables = wiring.cables.iter();
        for (n, netdev) in cables.map(Plug::netdev).chain([management]).enumerate() {
            let mac = format!("52:54:00:00:0{n}:0{}", machine.index() + 1);
            qemu.args(["-netdev", &format!("{netdev},id=eth{n}"), "-device"])
                .arg(format!("virtio-net-pci,netdev=eth{n},mac={mac},romfile="));
        }
        self.outlet
            .plug(Some(self.host.logged(machine.name(), qemu)?));
        self.outlet.switch_on()?;
        self.must_run.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Lets the node go off without failing [`Vm::check`].
    pub(crate) fn expect_off(&self) {
        self.must_run.store(false, Ordering::Relaxed);
    }

    pub(crate) fn check(&self) -> Result<()> {
        ensure!(
            self.outlet.is_on() || !self.must_run.load(Ordering::Relaxed),
            "{machine} went off unexpectedly (fencing, its watchdog or a crash): see {}/{machine}.log",
            self.host.run.display(),
            machine = self.machine
        );
        Ok(())
    }

    /// Runs a shell command as root. The status is 124 after `limit`, and 255 if ssh fails.
    pub(crate) fn exec(&self, command: &str, limit: Duration) -> Result<Output> {
        let mut ssh = self.host.command("timeout");
        ssh.args(["--foreground", &limit.as_secs().to_string()])
            .args(["ssh", "-F", "ssh_config", self.machine.name(), command]);
        // Not a pipe: ssh's master would hold that open beyond the limit.
        let path = self.host.run.join(format!("{}.output", self.machine));
        let file = std::fs::File::create(&path)?;
        let status = ssh
            .stdout(file.try_clone()?)
            .stderr(file)
            .status()
            .context("run ssh")?;
        let code = status.code().and_then(|code| u8::try_from(code).ok());
        Ok(Output {
            status: code.with_context(|| format!("ssh {}: {status}", self.machine))?,
            text: String::from_utf8_lossy(&std::fs::read(path)?).into_owned(),
        })
    }

    /// Copies a directory to `/srv`.
    pub(crate) fn upload(&self, dir: &Path) -> Result<()> {
        let mut scp = self.host.command("scp");
        scp.args(["-qr", "-S", "ssh", "-F", "ssh_config"]).arg(dir);
        succeed(scp.arg(format!("{}:/srv/", self.machine)))
    }

    pub(crate) fn ssh_config(&self) -> String {
        let (machine, address, port) = (self.machine, self.wiring.ssh.ip(), self.wiring.ssh.port());
        format!(
            "Host {machine}
    HostName {address}
    Port {port}
    User root
    IdentityFile ../images/key
    HostKeyAlias {machine}
    UserKnownHostsFile ../images/known_hosts {machine}.known
    KexAlgorithms curve25519-sha256
    BatchMode yes
    ConnectTimeout 10
    ServerAliveInterval 30
    ControlMaster auto
    ControlPath {machine}.ssh
    ControlPersist 1h
"
        )
    }
}

impl Drop for Vm<'_> {
    fn drop(&mut self) {
        self.outlet.cut();
    }
}
