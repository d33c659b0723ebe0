//! The state shared by the handles and threads of a lab, and its end.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

use crate::cache::{Lock, Slots, host_error};
use crate::error::Result;
use crate::keeper::Keeper;
use crate::node::Machine;
use crate::switch::Switch;
use crate::timeline::{Entry, Journal, Timeline};

/// The shared state. Threads own it, handles do not, so it ends when the [`Lab`](crate::Lab) is dropped, which ends the
/// threads.
#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) machines: Vec<Arc<Machine>>,
    pub(crate) cables: Vec<Arc<Cable>>,
    pub(crate) switch: Switch,
    pub(crate) journal: Arc<Journal>,
    pub(crate) keeper: Keeper,
    pub(crate) kernel: PathBuf,
    pub(crate) boot_deadline: Duration,
    /// Each boot of each node has its own number.
    pub(crate) next_boot: AtomicU32,
    pub(crate) closed: AtomicBool,
    pub(crate) threads: Mutex<Vec<JoinHandle<()>>>,
    pub(crate) run_dir: PathBuf,
    pub(crate) log_dir: Option<PathBuf>,
    pub(crate) name: String,
    /// What must be released at the end.
    pub(crate) held: Mutex<Option<(Lock, Slots)>>,
}

/// The connections: names of nodes, and their ports of the switch.
#[derive(Debug)]
pub(crate) struct Cable {
    pub(crate) name: String,
    pub(crate) ports: Vec<(String, usize)>,
}

impl Inner {
    pub(crate) fn find(&self, name: &str) -> Option<usize> {
        self.machines
            .iter()
            .position(|machine| machine.name == name)
    }

    /// Starts a thread that ends with the lab.
    pub(crate) fn thread(&self, what: &str, work: impl FnOnce() + Send + 'static) -> Result<()> {
        let thread = std::thread::Builder::new()
            .name(format!("lab {what}"))
            .spawn(work)
            .map_err(|error| host_error("start a thread", error))?;
        let mut threads = self.threads.lock().unwrap_or_else(PoisonError::into_inner);
        // Threads of earlier boots have ended long ago.
        threads.retain(|thread| !thread.is_finished());
        threads.push(thread);
        Ok(())
    }

    /// Restricts a node's kernel, just started, and all its future processes to one processor. They alternate with
    /// every system call and page fault of the node, and waking another processor takes many times as long.
    pub(crate) fn settle(&self, machine: &Machine, kernel: u32) {
        let held = self.held.lock().unwrap_or_else(PoisonError::into_inner);
        let node = self.find(&machine.name).unwrap_or_default();
        let number = held.as_ref().map_or(node, |(_, slots)| slots.number(node));
        // If this fails, the node is slow, but works.
        let _ = sched_getaffinity(Pid::from_raw(0)).and_then(|allowed| {
            let may = |n: &usize| allowed.is_set(*n).unwrap_or(false);
            let processors: Vec<usize> = (0..CpuSet::count()).filter(may).collect();
            let mut one = CpuSet::new();
            let count = processors.len().max(1);
            // The first node of a lab often does most of the work, so those of several labs go to different ones.
            one.set(processors[(number + number / count) % count])?;
            sched_setaffinity(Pid::from_raw(kernel.cast_signed()), &one)
        });
    }

    pub(crate) fn timeline(&self) -> Timeline {
        let consoles = self.machines.iter().flat_map(|machine| machine.console());
        let entries: Vec<Entry> = self.journal.events().into_iter().chain(consoles).collect();
        Timeline::new(entries)
    }

    /// Another error was already reported, so this only prints its own errors.
    pub(crate) fn save_logs(&self) {
        let Some(dir) = &self.log_dir else {
            return;
        };
        let say = |path: PathBuf, kept: std::io::Result<()>| match kept {
            Ok(()) => eprintln!("uml-lab: kept {}", path.display()),
            Err(error) => eprintln!("uml-lab: {}: {error}", path.display()),
        };
        let head = format!("{}-{}", self.name, std::process::id());
        let path = dir.join(format!("{head}.timeline"));
        let made = fs::create_dir_all(dir);
        let written = made.and_then(|()| fs::write(&path, self.timeline().to_string()));
        say(path, written);
        for machine in &self.machines {
            let path = dir.join(format!("{head}-{}.console", machine.name));
            let copied = fs::copy(machine.console_path(), &path);
            say(path, copied.map(drop));
        }
    }

    pub(crate) fn shut_down(&self) {
        self.closed.store(true, Ordering::SeqCst);
        self.keeper.shut_down();
        for machine in &self.machines {
            machine.lost(&self.switch, "the lab is over");
        }
        self.switch.stop();
        loop {
            // Joined without the lock, because a thread may be starting another one.
            let thread = self
                .threads
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .pop();
            match thread {
                Some(thread) if thread.thread().id() != std::thread::current().id() => {
                    // A thread that panicked has already printed its message.
                    let _ = thread.join();
                }
                Some(_) => {}
                None => break,
            }
        }
        // Usually done by the keeper, unless that was killed.
        let _ = fs::remove_dir_all(&self.run_dir);
        self.held
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
    }
}
