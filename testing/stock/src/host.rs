//! What a run needs on the host: unpacked programs, disk images, packages and a directory.

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, anyhow, ensure};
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
        succeed(as_root("testing/stock/make-images").arg(suite).arg(&dir))?;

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

    /// Has a program append its output to `NAME.log`.
    pub(crate) fn logged(&self, name: &str, mut command: Command) -> Result<Program> {
        let log = self.run.join(format!("{name}.log"));
        let file = File::options().create(true).append(true).open(&log)?;
        command.stdout(file.try_clone()?).stderr(file);
        Ok(Program { command, log })
    }
}

/// A program that can be started again after it has ended.
pub(crate) struct Program {
    command: Command,
    log: PathBuf,
}

impl Program {
    pub(crate) fn start(&mut self) -> std::io::Result<Process> {
        let (child, log) = (self.command.spawn()?, self.log.clone());
        Ok(Process { child, log })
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

/// The apt repository of the packages under test.
pub(crate) struct Packages(pub(crate) PathBuf);

impl Packages {
    pub(crate) fn build() -> Result<Self> {
        succeed(Command::new("./package").arg("--quick"))?;
        Self::find(Path::new("target/debian"))
    }

    pub(crate) fn find(dir: &Path) -> Result<Self> {
        let repository = std::path::absolute(dir.join("repository"))?;
        ensure!(
            repository.join("Packages").exists(),
            "{} is no apt repository; ./package builds it",
            repository.display()
        );
        Ok(Self(repository))
    }
}

pub(crate) fn as_root(program: &str) -> Command {
    let is_root = nix::unistd::geteuid().is_root();
    let mut command = Command::new(if is_root { "env" } else { "sudo" });
    command.arg(program);
    command
}

pub(crate) fn succeed(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("{command:?}"))?;
    ensure!(status.success(), "{command:?}: {status}");
    Ok(())
}
