//! The lab's data about a node: its files, its kernel's command line, and its
//! state.

use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::builder::NodeBuilder;
use crate::cache::{host_error, make_dir};
use crate::disk::{Content, Faults};
use crate::embedded::XSAVE_LIBRARY;
use crate::error::Result;
use crate::link::{Link, Share};
use crate::parse::parse_size;
use crate::protocol::{Confine, DiskSetup, Message, Port, Setup, Start};
use crate::software::Software;
use crate::switch::Switch;
use crate::timeline::{Entry, EntryKind, Journal, console_entries};

/// The `PATH` of programs in nodes.
pub(super) const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The disk that process 1 reads to keep the others working, in the node's
/// directory.
const KICK: &str = "kick";
/// The library that the kernel's process preloads, in the node's directory, where that process starts.
const XSAVE: &str = "./xsave.so";

/// One port of a node.
#[derive(Clone, Debug)]
pub(crate) struct PortPlan {
    /// Its number in the switch.
    pub(crate) port: usize,
    pub(crate) mac: [u8; 6],
    pub(crate) address: Option<(std::net::IpAddr, u8)>,
    pub(crate) mtu: u32,
}

/// The lab's data about a node.
#[derive(Debug)]
pub(crate) struct Machine {
    pub(crate) name: String,
    pub(super) dir: PathBuf,
    memory: String,
    kernel_args: Vec<String>,
    pub(super) disks: Vec<MachineDisk>,
    /// Files outside the node's directory that it writes to.
    foreign_disks: Vec<PathBuf>,
    pub(super) ports: Vec<PortPlan>,
    state: Mutex<State>,
    pub(super) changed: Condvar,
    /// Locked while booting or killing, so that these happen one after another.
    turn: Mutex<()>,
    pub(super) share: Arc<Share>,
    pub(super) journal: Arc<Journal>,
    /// The setup for the next boot, without disks and clock.
    setup: Setup,
}

/// A disk with its abilities.
#[derive(Debug)]
pub(super) struct MachineDisk {
    /// Its content.
    pub(super) path: PathBuf,
    /// Its name below /dev.
    pub(super) name: String,
    /// In bytes.
    pub(super) size: u64,
    pub(super) cached: bool,
    pub(super) faults: Option<Mutex<Faults>>,
}

#[derive(Debug)]
pub(super) struct State {
    /// Number of the current or last boot.
    pub(super) boot: u32,
    pub(super) phase: Phase,
    /// The kernel is stopped.
    pub(super) hung: bool,
    pub(super) link: Option<Arc<Link>>,
    /// How far its clock is ahead, in milliseconds.
    pub(super) clock_shift: i64,
    /// The position of each boot in the console, and its time.
    pub(super) boots: Vec<(u64, Duration)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Not running, and why.
    Off(String),
    Booting,
    /// Booting, and the program in the node has sent a message.
    SettingUp,
    Ready,
}

impl Machine {
    /// Creates the node's directory.
    pub(crate) fn prepare(
        name: &str,
        dir: PathBuf,
        node: &NodeBuilder,
        ports: Vec<PortPlan>,
        software: &Software,
        program: &Path,
        journal: &Arc<Journal>,
    ) -> Result<Self> {
        for sub in ["boot/m", "boot/dev", "share", "keep", "mem"] {
            make_dir(&dir.join(sub))?;
        }
        let link = |from: &Path, to: &Path| {
            fs::hard_link(from, to)
                .map_err(|error| host_error(format!("make {}", to.display()), error))
        };
        link(program, &dir.join("boot/agent"))?;
        for (name, content) in [(KICK, &[0; 4096][..]), (XSAVE, XSAVE_LIBRARY)] {
            let file = dir.join(name);
            fs::write(&file, content)
                .map_err(|error| host_error(format!("make {}", file.display()), error))?;
        }
        let mut keeps = Vec::new();
        for (n, keep) in node.keeps.iter().enumerate() {
            let host = dir.join("keep").join(n.to_string());
            make_dir(&host)?;
            keeps.push((bytes(keep), bytes(&host)));
        }
        let absolute = |path: &Path| {
            fs::canonicalize(path)
                .map(|path| bytes(&path))
                .map_err(|error| host_error(format!("find {}", path.display()), error))
        };
        let mut layers: Vec<_> = software.layers.iter().map(|layer| bytes(layer)).collect();
        let root = match &node.root {
            Some(root) => absolute(root)?,
            // The packages are for the host's distribution.
            None => {
                layers.extend(software.packages.iter().map(|layer| bytes(layer)));
                b"/".to_vec()
            }
        };
        let sees = node.sees.iter().map(|(host, inside)| {
            let host = absolute(host)?;
            Ok((bytes(inside), host))
        });
        let mut own = std::env::current_exe().unwrap_or_default();
        own.pop();
        let open = [own, std::env::current_dir().unwrap_or_default()];
        let setup = Setup {
            host_name: name.as_bytes().to_vec(),
            root,
            layers,
            modules: bytes(&software.modules),
            share: bytes(&dir.join("share")),
            keeps,
            sees: sees.collect::<Result<_>>()?,
            open: open.iter().map(|dir| bytes(dir)).collect(),
            ports: ports
                .iter()
                .enumerate()
                .map(|(n, port)| Port {
                    name: format!("vec{n}").into_bytes(),
                    address: port
                        .address
                        .map(|(address, prefix)| (address.to_string().into_bytes(), prefix)),
                })
                .collect(),
            disks: Vec::new(),
            clock_shift: 0,
        };
        let share = Arc::new(Share::new(dir.join("share")));
        let mut disks = Vec::new();
        let mut foreign_disks = Vec::new();
        for ((n, letter), disk) in (b'a'..).enumerate().zip(&node.disks) {
            let path = dir.join(format!("disk{n}"));
            let fail = |error| host_error(format!("make {}", path.display()), error);
            let (path, size) = match &disk.content {
                Content::New(size) => {
                    let size = parse_size(size)?;
                    let file = File::create_new(&path).map_err(fail)?;
                    file.set_len(size).map_err(fail)?;
                    (path, size)
                }
                Content::File(file) => {
                    let file = fs::canonicalize(file).map_err(fail)?;
                    std::os::unix::fs::symlink(&file, &path).map_err(fail)?;
                    foreign_disks.push(file.clone());
                    let size = fs::metadata(&file).map_err(fail)?.len();
                    (file, size)
                }
            };
            disks.push(MachineDisk {
                path,
                name: format!("ubd{}", char::from(letter)),
                size,
                cached: disk.cached,
                faults: disk.breakable.then(Mutex::default),
            });
        }
        Ok(Machine {
            name: name.to_owned(),
            dir,
            memory: node.memory.clone(),
            kernel_args: node.kernel_args.clone(),
            disks,
            foreign_disks,
            ports,
            state: Mutex::new(State {
                boot: 0,
                phase: Phase::Off("it was never booted".to_owned()),
                hung: false,
                link: None,
                clock_shift: 0,
                boots: Vec::new(),
            }),
            changed: Condvar::new(),
            turn: Mutex::default(),
            share,
            journal: Arc::clone(journal),
            setup,
        })
    }

    /// Writes the setup for the node's next boot.
    pub(super) fn write_setup(&self) -> std::io::Result<()> {
        let mut setup = self.setup.clone();
        setup.disks = self.disks.iter().map(MachineDisk::setup).collect();
        setup.clock_shift = self.state().clock_shift;
        fs::write(self.dir.join("boot/setup"), setup.encode())
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn is_off(&self) -> bool {
        matches!(self.state().phase, Phase::Off(_))
    }

    /// Waits until no other thread boots, kills or changes the node.
    pub(super) fn turn(&self) -> MutexGuard<'_, ()> {
        self.turn.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn console_path(&self) -> PathBuf {
        self.dir.join("console")
    }

    /// The console's lines, boot by boot.
    pub(crate) fn console(&self) -> Vec<Entry> {
        // If there is no console yet, it is empty.
        let text = fs::read(self.console_path()).unwrap_or_default();
        let boots = self.state().boots.clone();
        let ends = boots.iter().skip(1).map(|(at, _)| *at as usize);
        let parts = boots.iter().zip(ends.chain([text.len()]));
        parts
            .flat_map(|((start, at), end)| {
                let part = text.get(*start as usize..end).unwrap_or_default();
                console_entries(&self.name, *at, &String::from_utf8_lossy(part))
            })
            .collect()
    }

    /// Called when the keeper reports that the kernel of a boot ended by
    /// itself.
    pub(crate) fn ended(&self, switch: &Switch, boot: u32, status: i32) {
        let why = format!(
            "its kernel ended by itself ({})",
            ExitStatus::from_raw(status)
        );
        self.off(switch, Some(boot), &why);
    }

    /// Marks the node as lost, whichever boot it is in.
    pub(crate) fn lost(&self, switch: &Switch, why: &str) {
        self.off(switch, None, why);
    }

    pub(super) fn off(&self, switch: &Switch, boot: Option<u32>, why: &str) {
        self.off_as(EntryKind::Other, switch, boot, why);
    }

    pub(super) fn killed(&self, switch: &Switch, boot: u32, why: &str) {
        self.off_as(EntryKind::Killed, switch, Some(boot), why);
    }

    fn off_as(&self, kind: EntryKind, switch: &Switch, boot: Option<u32>, why: &str) {
        let link = {
            let mut state = self.state();
            if boot.is_some_and(|boot| boot != state.boot) {
                return;
            }
            if !matches!(state.phase, Phase::Off(_)) {
                state.phase = Phase::Off(why.to_owned());
                self.journal.record(&self.name, kind, why);
            }
            state.hung = false;
            state.link.take()
        };
        for port in &self.ports {
            switch.set_link(port.port, false);
        }
        if let Some(link) = link {
            link.close(why);
        }
        self.changed.notify_all();
    }

    /// The request to the keeper to start boot number `boot`.
    pub(super) fn start(&self, kernel: &Path, boot: u32) -> Start {
        let mut env = vec![
            (b"PATH".to_vec(), PATH.into()),
            (b"LD_PRELOAD".to_vec(), XSAVE.into()),
        ];
        let confine = nix::unistd::geteuid().is_root().then(|| {
            let memory = bytes(&self.dir.join("mem"));
            env.push((b"TMPDIR".to_vec(), memory.clone()));
            let disks = self.foreign_disks.iter().map(|disk| bytes(disk));
            Confine {
                writable: [bytes(&self.dir)].into_iter().chain(disks).collect(),
                memory,
                needs: self.needs(kernel),
            }
        });
        Start {
            id: boot,
            argv: self.command_line(kernel),
            env,
            cwd: bytes(&self.dir),
            confine,
        }
    }

    /// The directories and files of the host that the node needs, in addition
    /// to the system's own.
    fn needs(&self, kernel: &Path) -> Vec<Vec<u8>> {
        let setup = &self.setup;
        let mut needs = vec![bytes(kernel), bytes(&self.dir), setup.modules.clone()];
        needs.extend(setup.layers.iter().cloned());
        needs.extend(setup.keeps.iter().map(|(_, host)| host.clone()));
        needs.extend(setup.sees.iter().map(|(_, host)| host.clone()));
        needs.extend(self.foreign_disks.iter().map(|disk| bytes(disk)));
        if setup.root != b"/" {
            needs.push(setup.root.clone());
        }
        // The usual place of a test's programs.
        let here = [std::env::current_exe(), std::env::current_dir()];
        for path in here.into_iter().flatten() {
            needs.push(bytes(&path.canonicalize().unwrap_or(path)));
        }
        needs
    }

    /// The kernel's command line.
    fn command_line(&self, kernel: &Path) -> Vec<Vec<u8>> {
        let mut words = vec![bytes(kernel)];
        let mut word = |text: String| words.push(text.into_bytes());
        word(format!("mem={}", self.memory));
        word("root=/dev/root".into());
        word("rootfstype=hostfs".into());
        word(format!("rootflags={}", self.dir.join("boot").display()));
        word("ro".into());
        word("init=/agent".into());
        // For the time line.
        word("printk.time=1".into());
        // Tests read the kernel's log, whose default of 16 KiB wraps after a few reconnects.
        word("log_buf_len=256K".into());
        // 256 pairs of old terminals, and a measurement for delays that no driver here has, take as long as the rest.
        word("pty.legacy_count=0".into());
        word("lpj=20000000".into());
        word("con=null".into());
        word("con0=null,fd:1".into());
        word("ssl=null".into());
        word("ssl0=fd:3".into());
        // Relative to the node's directory, where the kernel starts.
        word("uml_dir=.".into());
        word("umid=uml".into());
        for (n, port) in self.ports.iter().enumerate() {
            let mac: Vec<String> = port.mac.iter().map(|byte| format!("{byte:02x}")).collect();
            let mac = mac.join(":");
            word(format!(
                "vec{n}:transport=fd,fd={},depth=128,mac={mac},mtu={}",
                4 + n,
                port.mtu
            ));
        }
        for (n, disk) in self.disks.iter().enumerate() {
            // d: the content is data, even if it looks like a copy-on-write
            // header.
            word(format!("{}d=disk{n}", disk.name));
        }
        // Process 1 reads it now and then, and explains why.
        word(format!("ubdprd={KICK}"));
        for arg in &self.kernel_args {
            word(arg.clone());
        }
        words
    }
}

impl MachineDisk {
    fn setup(&self) -> DiskSetup {
        DiskSetup {
            name: self.name.clone().into_bytes(),
            cached: self.cached,
            table: self.table().map(String::into_bytes),
        }
    }

    fn table(&self) -> Option<String> {
        let faults = self.faults.as_ref()?;
        let faults = faults.lock().unwrap_or_else(PoisonError::into_inner);
        Some(faults.table(self.size))
    }
}

fn bytes(path: &Path) -> Vec<u8> {
    path.as_os_str().as_bytes().to_vec()
}
