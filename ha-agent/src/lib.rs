//! `failover-agent`: takes services over by itself.
//!
//! [`ha_arbiter::Agent`] decides, for each resource on a thread of its own
//! (`task`), or the kernel where DRBD's quorum does (`quorum`). Here is what that needs: what DRBD says (`view`, `events`), a thread that
//! asks etcd (`engine`), the operations of [`ha_failover::operate`], what the
//! agents tell each other (`notes`), the watchdog of the node, and a socket for
//! DRBD's handler and for people (`server`).

mod care;
mod desk;
mod engine;
mod events;
mod failback;
mod heartbeats;
mod hold;
mod kernel;
mod notes;
mod notify;
mod quorum;
mod server;
mod setup;
mod summary;
mod task;
mod unwell;
mod upkeep;
mod view;
mod vote;
mod watchdog;

use std::io::{ErrorKind, Read};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use ha_arbiter::Request;
use ha_arbiter::etcd::Etcd;
use ha_failover::placement::Watchdog;
use ha_failover::{Cluster, Resource, agent};
use nix::time::{ClockId, clock_gettime};
use node_ops::program;

use engine::Record;
use events::Events;
use notify::Manager;
use server::{Server, Tasks};
use setup::Deal;
pub use summary::summary;
use task::{Shown, Task};
use watchdog::Dog;

/// A task that has not looked around for so long hangs. A promotion is the longest thing that it waits for.
const HANGS: Duration = Duration::from_secs(20);

/// How often the service manager is told that all is well.
const TELL: Duration = Duration::from_secs(5);

/// The time since boot, sleep included: what the protocol counts by.
fn now() -> Duration {
    clock_gettime(ClockId::CLOCK_BOOTTIME)
        .map(Duration::from)
        .expect("this clock exists on every Linux")
}

/// For tests: where this process ends as by `kill -9`, as `WHEN:WHAT`; `never`: it names the points that it passes;
/// `slow:WHEN:WHAT`: the thread that comes there only stands still for a while.
static DIES_AT: OnceLock<String> = OnceLock::new();

fn point(when: &str, what: &str) {
    let Some(at) = DIES_AT.get() else {
        return;
    };
    if at == "never" {
        say("point", &format!("{when}:{what}"));
    } else if *at == format!("slow:{when}:{what}") {
        std::thread::sleep(Duration::from_secs(5));
    } else if at.split_once(':') == Some((when, what)) {
        use nix::sys::signal::{Signal, kill};
        let _ = kill(nix::unistd::getpid(), Signal::SIGKILL);
    }
}

fn say(resource: &str, text: &str) {
    log_line(&format!("{resource}: {text}"));
}

/// Why this program ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// Another one follows, or may: what is served stays.
    Restart,
    /// systemd stops it, and none follows.
    Stop,
    /// The machine goes off.
    Shutdown,
}

impl End {
    /// The signal is the same for all three, so systemd is asked.
    fn ask() -> Self {
        let says = |arguments: &[&str]| {
            let said = program::run_for_output(Command::new("systemctl").args(arguments), HANGS);
            said.map_or_else(
                |_| String::new(),
                |(_, output)| String::from_utf8_lossy(&output).into_owned(),
            )
        };
        if says(&["is-system-running"]).trim() == "stopping" {
            return End::Shutdown;
        }
        // Its number, the unit, its type, its state.
        let job = says(&["list-jobs", "--no-legend", "failover-agent.service"]);
        match job.split_whitespace().nth(2) {
            Some("stop") => End::Stop,
            _ => End::Restart,
        }
    }
}

/// Notes that people decide, until the agent of this node learns that it is to decide. `last` tells the deleted
/// records apart. [`forget`] may not have reached etcd and names none: an agent then applies the last record once more,
/// which can only refuse a takeover.
fn note_by_hand(state_dir: &Path, resource: &str, last: &str) -> Result<(), String> {
    node_ops::files::replace(&agent::by_hand(state_dir, resource), last.as_bytes())
        .map_err(|e| e.to_string())
}

/// Ends the decisions about a resource: from now on people decide, until the agents make a new record.
///
/// # Errors
///
/// In a sentence: an agent runs on this node, or etcd cannot be asked (unless it is gone for good).
pub fn forget(cluster: &Cluster, resource: &str, etcd_is_gone: bool) -> Result<(), String> {
    let _lock = server::alone(Path::new(agent::SOCKET))?;
    let mut node = cluster.node(resource).map_err(|e| e.chain())?;
    let mut has_all = None;
    let state_dir = &cluster.placement().local.state_dir;
    if etcd_is_gone {
        Record::abandon(state_dir, resource).map_err(|e| e.to_string())?;
    } else {
        node.ask_holders(false);
        let facts = node.facts().map_err(|e| e.chain())?;
        let Deal {
            members, me, etcd, ..
        } = Deal::new(node.resource(), &facts)?;
        let mut known = Record::new(etcd.clone(), resource, &members, cluster.name(), state_dir);
        let forget = move || {
            // Whatever cluster it was before.
            let mut etcd = Etcd::connect(etcd, resource, members, cluster.name())?;
            match known.ask(&Request::Observe) {
                (_, None) => etcd.forget(),
                (_, Some(e)) if e.kind() == ha_arbiter::ErrorKind::Silent => Err(e),
                // The record of another cluster, or of a backup, tells no node who has the data.
                _ => etcd.discard().map(|()| None),
            }
        };
        let current = forget().map_err(|e| e.to_string())?;
        has_all = current.map(|current| current.contains(me));
    }
    agent::leave_to_people(&node, has_all).map_err(|e| e.chain())?;
    note_by_hand(state_dir, resource, "")?;
    hold::Hold::load(state_dir, resource, 0).resume();
    let renewed = Path::new(task::RENEWED).join(resource);
    match std::fs::remove_file(&renewed) {
        Err(e) if e.kind() != ErrorKind::NotFound => Err(format!("{}: {e}", renewed.display())),
        _ => Ok(()),
    }
}

/// Decides for every resource of the placement that has `[resource.automatic]`, until a byte comes on `stop`.
///
/// If systemd stops it for good, or the machine is shut down, the services move away then. Otherwise they go on, and that is said.
/// `dies_at` is for tests.
///
/// # Errors
///
/// In a sentence: nothing to decide about, another agent, a socket that cannot be made.
pub fn run(cluster: &Cluster, mut stop: UnixStream, dies_at: Option<String>) -> Result<(), String> {
    ha_failover::node::allow_files(cluster.placement());
    let mut cluster = cluster
        .clone()
        .for_agent()
        .because(Some(agent::ROUTINE.into()));
    if let Some(at) = dies_at {
        let _ = DIES_AT.set(at);
        let inside = |step: &str, at: &str| point("in", &format!("{step}:{at}"));
        cluster = cluster.at_points(Arc::new(inside));
    }
    let resources = cluster.placement().resources.iter();
    let automatic: Vec<_> = resources
        .filter(|r| r.needs_agent(cluster.name()))
        .collect();
    if automatic.is_empty() {
        return Err(format!(
            "{}: no resource with a copy or a vote on {} has [resource.automatic], so there is nothing to decide",
            cluster.path().display(),
            cluster.name()
        ));
    }
    let manager = Manager::from_environment();
    let _lock = server::alone(Path::new(agent::SOCKET))?;
    let server = Server::bind(Path::new(agent::SOCKET))?;
    let stopped = Arc::new(OnceLock::new());
    let needs_dog = |resource: &&Resource| {
        let automatic = resource.automatic.as_ref();
        automatic.is_some_and(|automatic| automatic.watchdog == Watchdog::Required)
    };
    let dog = Dog::new(
        cluster.placement().local.watchdog_device.clone(),
        automatic.iter().any(needs_dog),
    );
    // First of all: after a crash the device is still counting down.
    dog.inherit(|name| {
        let resource = automatic.iter().find(|r| r.name == name);
        let settings = resource.and_then(|r| r.automatic.as_ref());
        settings.is_some_and(|settings| settings.watchdog != Watchdog::Off)
    });
    dog.run()?;
    if let Err(e) = ha_failover::silence::stay_resident() {
        let text =
            format!("cannot lock the program in memory, so a hung system disk can stall it: {e}");
        say("failover-agent", &text);
    }
    let events = Events::start()?;
    let mut tasks = Tasks::default();
    let mut threads = Vec::new();
    for resource in automatic {
        let name = &resource.name;
        let thread = thread::Builder::new().name(format!("ha-{name}"));
        let made = if resource.by_quorum() {
            quorum::Task::new(&cluster, resource, &stopped, &dog, &events).map(|(task, handle)| {
                tasks.by_quorum.push(handle);
                thread.spawn(move || task.run())
            })
        } else {
            Task::new(&cluster, resource, &stopped, &dog, &events).map(|(task, handle)| {
                tasks.by_etcd.push(handle);
                thread.spawn(move || task.run())
            })
        };
        match made {
            Ok(thread) => threads.push(thread.map_err(|e| e.to_string())?),
            // The other resources need their agent all the same.
            Err(why) => {
                dog.frees(name);
                tasks.refused.push(Shown::refused(name, why));
            }
        }
    }
    if threads.is_empty() {
        dog.ends();
        let reasons: Vec<_> = tasks.refused.into_iter().filter_map(|r| r.engine).collect();
        return Err(reasons.join("; "));
    }
    for refused in &tasks.refused {
        log_line(&refused.line());
    }
    let tasks = Arc::new(tasks);
    server.answer(&tasks)?;
    upkeep::start(&cluster, &tasks)?;
    manager.tell("READY=1");
    stop.set_read_timeout(Some(TELL))
        .map_err(|e| e.to_string())?;
    let mut told = String::new();
    loop {
        let begun = Instant::now();
        let ended = threads.iter().any(thread::JoinHandle::is_finished);
        if tasks.quiet_for() < HANGS && !ended {
            manager.tell("WATCHDOG=1");
        }
        let status: Vec<_> = tasks.shown().map(|shown| shown.line()).collect();
        let status = status.join("; ");
        if status != told {
            manager.tell(&format!("STATUS={status}"));
            told = status;
        }
        if ended {
            return Err("a thread that decides has ended; what it had begun is on record".into());
        }
        match stop.read_exact(&mut [0]) {
            Ok(()) => break,
            // Interrupted, or the time is over.
            Err(_) => thread::sleep(Duration::from_millis(20).saturating_sub(begun.elapsed())),
        }
    }
    manager.tell("STOPPING=1");
    let _ = stopped.set(End::ask());
    tasks.wake();
    for thread in threads {
        // It has said what it leaves.
        let _ = thread.join();
    }
    dog.ends();
    Ok(())
}

fn log_line(text: &str) {
    use std::io::Write;
    let _ = writeln!(std::io::stderr(), "{}", node_ops::shown_lines(text));
}
