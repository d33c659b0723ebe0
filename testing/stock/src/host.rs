//! What a run needs on the host: unpacked programs, disk images, packages and a directory.

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::ValueEnum;
use nix::fcntl::{Flock, FlockArg};

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Debian {
    #[value(name = "12")]
    Bookworm,
    #[value(name = "13")]
    Trixie,
}

pub(crate) struct Host {
    /// Disks and logs, and the working directory of every program. Images are in `../images`.
    pub(crate) run: PathBuf,
    /// The root of the unpacked packages.
    layer: PathBuf,
    _lock: Flock<File>,
}

impl Host {
    pub(crate) fn prepare(dir: &Path, debian: Debian) -> Result<Self> {
        let suite = match debian {
            Debian::Bookworm => "bookworm",
            Debian::Trixie => "trixie",
        };
        let dir = std::path::absolute(dir.join(suite))?;
        let lock = fs::create_dir_all(&dir).and_then(|()| File::create(dir.join("lock")));
        let lock = lock.with_context(|| format!("cannot write to {}", dir.display()))?;
        let lock = Flock::lock(lock, FlockArg::LockExclusiveNonblock).map_err(|(_, error)| {
            anyhow!(
                "cannot lock {}: {error}; wait for the other run, or use --dir",
                dir.display()
            )
        })?;
        let layer = uml_lab::unpack_packages(["qemu-system-x86", "socat", "openssh-client"])?;
        let as_root = if nix::unistd::geteuid().is_root() {
            "env"
        } else {
            "sudo"
        };
        succeed(
            Command::new(as_root)
                .args(["testing/stock/make-images", suite])
                .arg(&dir),
        )?;

        let run = dir.join("run");
        if run.exists() {
            fs::remove_dir_all(&run).with_context(|| format!("remove {}", run.display()))?;
        }
        DirBuilder::new().mode(0o700).create(&run)?;
        Ok(Self {
            run,
            layer,
            _lock: lock,
        })
    }

    /// An unpacked or installed program. It is killed when the thread that spawned it ends.
    pub(crate) fn command(&self, program: &str) -> Command {
        let mut path = self.layer.join("usr/bin").into_os_string();
        path.push(":/usr/bin:/bin");
        let mut command = Command::new("setpriv");
        command
            .args(["--pdeathsig", "KILL", program])
            .env_clear()
            .env("PATH", path)
            .env(
                "LD_LIBRARY_PATH",
                self.layer.join("usr/lib/x86_64-linux-gnu"),
            )
            .current_dir(&self.run)
            .stdin(Stdio::null());
        command
    }

    /// QEMU without devices, in software emulation.
    pub(crate) fn qemu(&self) -> Command {
        let mut qemu = self.command("qemu-system-x86_64");
        qemu.env(
            "QEMU_MODULE_DIR",
            self.layer.join("usr/lib/x86_64-linux-gnu/qemu"),
        )
        .args([
            "-accel",
            "tcg",
            "-nodefaults",
            "-no-user-config",
            "-display",
            "none",
        ]);
        for root in [&self.layer, Path::new("/")] {
            for firmware in ["usr/share/qemu", "usr/share/seabios"] {
                qemu.arg("-L").arg(root.join(firmware));
            }
        }
        qemu
    }

    /// Starts a program that appends its output to `NAME.log`.
    pub(crate) fn spawn(&self, name: &str, command: &mut Command) -> Result<Process> {
        let path = self.run.join(format!("{name}.log"));
        let log = File::options().create(true).append(true).open(&path)?;
        let child = command.stdout(log.try_clone()?).stderr(log).spawn();
        let child = child.with_context(|| format!("start {name}"))?;
        Ok(Process { child, log: path })
    }
}

/// A child process that is killed on drop.
pub(crate) struct Process {
    child: Child,
    pub(crate) log: PathBuf,
}

impl Process {
    pub(crate) fn runs(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The Debian packages under test.
pub(crate) struct Packages(pub(crate) [PathBuf; 4]);

impl Packages {
    pub(crate) fn build() -> Result<Self> {
        succeed(Command::new("./package").arg("--quick"))?;
        Self::find(Path::new("target/debian"))
    }

    pub(crate) fn find(dir: &Path) -> Result<Self> {
        let find = |prefix: &str| {
            let entries = fs::read_dir(dir).with_context(|| format!("read {}", dir.display()))?;
            let names = entries
                .flatten()
                .filter_map(|entry| entry.file_name().into_string().ok());
            let names: Vec<_> = names
                .filter(|name| name.starts_with(prefix) && name.ends_with(".deb"))
                .collect();
            let [name] = &names[..] else {
                bail!(
                    "expected one {prefix}*.deb in {}, found {}; ./package builds it",
                    dir.display(),
                    names.len()
                );
            };
            Ok(std::path::absolute(dir.join(name))?)
        };
        Ok(Self([
            find("ha-failover_")?,
            find("ha-failover-agent_")?,
            find("ha-failover-backup_")?,
            find("ha-failover-statusd_")?,
        ]))
    }
}

pub(crate) fn succeed(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("{command:?}"))?;
    ensure!(status.success(), "{command:?}: {status}");
    Ok(())
}
