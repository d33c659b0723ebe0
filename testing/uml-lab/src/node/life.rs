//! Boots, kills and stops a node, and sets its clock.

use std::fs::{self, OpenOptions};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use super::handle::Node;
use super::machine::Phase;
use super::programs::AGENT;
use crate::command::Command;
use crate::error::{ErrorKind, Result};
use crate::link::Link;
use crate::protocol::{ToLab, VERSION};

impl Node {
    /// Boots a node that is down, with the same disks; returns when it accepts
    /// programs.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Invalid`] if it is up, [`ErrorKind::Boot`] if it does not
    /// start.
    pub fn boot(&self) -> Result<()> {
        let _turn = self.machine().turn();
        self.begin_boot()?;
        self.finish_boot()
    }

    /// Starts the kernel.
    pub(crate) fn begin_boot(&self) -> Result<()> {
        let machine = self.machine();
        let lab = self.lab("boot")?;
        if !machine.is_off() {
            return Err(self
                .error(ErrorKind::Invalid, "boot")
                .detail("the node is up"));
        }
        let fail = |what: &str, error: std::io::Error| {
            self.error(ErrorKind::Host, format!("boot: {what}"))
                .os(error)
        };
        let console = OpenOptions::new()
            .append(true)
            .create(true)
            .open(machine.console_path())
            .map_err(|error| fail("open the console", error))?;
        // A killed kernel leaves its pid file, and the next one would choose
        // another name.
        let _ = fs::remove_dir_all(machine.dir.join("uml"));
        machine
            .write_setup()
            .map_err(|error| fail("write the node's setup", error))?;
        let (ours, theirs) = UnixStream::pair().map_err(|error| fail("make the channel", error))?;
        let (link, receiver) = Link::new(
            self.name(),
            ours,
            Arc::clone(&machine.share),
            Arc::clone(&machine.journal),
        );
        let begin = console
            .metadata()
            .map_err(|error| fail("look at the console", error))?
            .len();
        let boot = lab.next_boot.fetch_add(1, Ordering::Relaxed);
        {
            let mut state = machine.state();
            state.boot = boot;
            state.boots.push((begin, machine.journal.now()));
            state.phase = Phase::Booting;
            state.link = Some(Arc::clone(&link));
        }
        let writer = Arc::clone(&link);
        let started = lab
            .thread("writer", move || writer.write(&receiver))
            .and_then(|()| {
                let node = self.clone();
                let lab_of_reader = Arc::clone(&lab);
                lab.thread("reader", move || {
                    let why = link.read(|message| node.hear(boot, &link, message));
                    // If the kernel has ended, the keeper knows more about the
                    // reason.
                    std::thread::sleep(Duration::from_millis(100));
                    node.machine().off(&lab_of_reader.switch, Some(boot), &why);
                })
            });
        if let Err(error) = started {
            machine.off(&lab.switch, Some(boot), "its threads did not start");
            return Err(error.node(self.name()));
        }
        self.note("boots");
        for port in &machine.ports {
            lab.switch.set_link(port.port, true);
        }
        let mut beside: Vec<BorrowedFd<'_>> = vec![console.as_fd(), theirs.as_fd()];
        beside.extend(
            machine
                .ports
                .iter()
                .map(|port| lab.switch.node_end(port.port)),
        );
        let launched = lab.keeper.launch(machine.start(&lab.kernel, boot), &beside);
        launched
            .map(|pid| lab.settle(machine, pid))
            .map_err(|error| {
                machine.off(&lab.switch, Some(boot), "its kernel did not start");
                error.node(self.name())
            })
    }

    /// Waits until the node is ready.
    pub(crate) fn finish_boot(&self) -> Result<()> {
        let lab = self.lab("boot")?;
        let machine = self.machine();
        let begun = Instant::now();
        let mut state = machine.state();
        loop {
            let left = lab.boot_deadline.saturating_sub(begun.elapsed());
            let why = match &state.phase {
                Phase::Ready => return Ok(()),
                Phase::Off(why) => Some(why.clone()),
                Phase::Booting | Phase::SettingUp if left.is_zero() => Some(format!(
                    "not ready after {:?}, {}",
                    lab.boot_deadline,
                    if state.phase == Phase::Booting {
                        "the kernel did not start its first program"
                    } else {
                        "its setup did not end"
                    }
                )),
                Phase::Booting | Phase::SettingUp => None,
            };
            if let Some(why) = why {
                let boot = state.boot;
                drop(state);
                // Killed even if it has ended, to end its remaining processes.
                let _ = lab.keeper.kill(boot);
                machine.off(&lab.switch, Some(boot), &why);
                return Err(self
                    .error(ErrorKind::Boot, "boot")
                    .detail(why)
                    .console(self.console_end()));
            }
            state = machine
                .changed
                .wait_timeout(state, left)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        }
    }

    /// Takes a message that is not about a program.
    fn hear(&self, boot: u32, link: &Arc<Link>, message: ToLab) {
        let machine = self.machine();
        let mut state = machine.state();
        if state.boot != boot {
            return;
        }
        match message {
            ToLab::Hello { version } if version == VERSION => {
                state.phase = Phase::SettingUp;
                // If the keeper has ended, the node ends as well.
                let _ = self.lab("boot").and_then(|lab| lab.keeper.up(boot));
            }
            ToLab::Hello { version } => {
                state.phase = Phase::Off(format!("its program speaks protocol {version}"));
            }
            ToLab::Ready => {
                state.phase = Phase::Ready;
                self.note("ready");
            }
            ToLab::Failed { step, errno } => {
                let error = std::io::Error::from_raw_os_error(errno);
                state.phase = Phase::Off(format!("{}: {error}", String::from_utf8_lossy(&step)));
            }
            ToLab::Power { id, verb, node } => {
                drop(state);
                self.answer_power(link, id, &verb, &node);
                return;
            }
            _ => return,
        }
        drop(state);
        machine.changed.notify_all();
    }

    /// Kills the node: all its processes end at once, as in a power failure,
    /// except that a plain disk keeps everything that was written to it. A disk
    /// with a volatile cache ([`Disk::power_cut`]) keeps only flushed data.
    /// When this returns, nothing of the node is running. It is not an error if
    /// the node is down.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NodeDown`] if the lab has ended, [`ErrorKind::Host`] if the
    /// keeper has ended.
    ///
    /// [`Disk::power_cut`]: crate::Disk::power_cut
    pub fn kill(&self) -> Result<()> {
        self.lose("kill", "it was killed")
    }

    pub(super) fn lose(&self, step: &str, why: &str) -> Result<()> {
        let lab = self.lab(step)?;
        let machine = self.machine();
        let _turn = machine.turn();
        let boot = machine.state().boot;
        let killed = lab.keeper.kill(boot);
        machine.killed(&lab.switch, boot, why);
        killed.map_err(|error| error.node(self.name()))
    }

    /// Stops the node: its kernel's process is stopped. For its peers it
    /// becomes silent; connections stay open until they time out. New programs
    /// are refused, running ones are stopped.
    ///
    /// When this returns, nothing happens in the node any more, except that a
    /// computing program may continue until its next system call. It is not an
    /// error if the node already hangs.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NodeDown`] if it is not up, [`ErrorKind::Host`] if the host
    /// refuses.
    pub fn hang(&self) -> Result<()> {
        self.set_hung("hang", true)
    }

    /// Lets a stopped node continue: its clocks jump to the current time. It is
    /// not an error if it is not stopped.
    ///
    /// # Errors
    ///
    /// As [`Node::hang`].
    pub fn resume(&self) -> Result<()> {
        self.set_hung("resume", false)
    }

    fn set_hung(&self, step: &str, hang: bool) -> Result<()> {
        let lab = self.lab(step)?;
        let machine = self.machine();
        let _turn = machine.turn();
        let boot = {
            let state = machine.state();
            if let Phase::Off(why) = &state.phase {
                return Err(self.error(ErrorKind::NodeDown, step).detail(why.clone()));
            }
            state.boot
        };
        let told = lab.keeper.hang(boot, hang);
        told.map_err(|error| error.node(self.name()))?;
        let mut state = machine.state();
        if !matches!(state.phase, Phase::Off(_)) {
            state.hung = hang;
        }
        drop(state);
        self.note(if hang { "hangs" } else { "goes on" });
        Ok(())
    }

    /// Sets the node's wall clock ahead of the host's by this many milliseconds
    /// (or behind it, if negative), also for later boots. Its monotonic clock
    /// does not change. This also works while the node is down.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Failed`] with errno if the node refuses, and the errors of
    /// [`Node::run`].
    pub fn shift_clock(&self, milliseconds: i64) -> Result<()> {
        let machine = self.machine();
        let _turn = machine.turn();
        let before = machine.state().clock_shift;
        if !machine.is_off() {
            let by = milliseconds.saturating_sub(before).to_string();
            let command = Command::new(AGENT).arg("clock").arg(by);
            self.agent("shift the clock", command)?;
        }
        machine.state().clock_shift = milliseconds;
        self.note(format!("its clock is ahead by {milliseconds} ms"));
        Ok(())
    }
}
