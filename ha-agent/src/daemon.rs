//! Starts one task for each resource, and supervises them until the agent stops.

use std::io::Read;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use ha_failover::placement::Watchdog as WatchdogMode;
use ha_failover::runtime::resolve;
use ha_failover::{Cluster, Resource, agent};

use crate::error::{Error, ErrorKind, Result};
use crate::events::Events;
use crate::runtime::{STALL_TIMEOUT, log, log_line, spawn};
use crate::server::{self, Server, Tasks};
use crate::status::{self, StatusExt};
use crate::systemd::{Manager, StopReason};
use crate::task::Task;
use crate::watchdog::Watchdog;
use crate::{quorum, upkeep};

/// The interval of systemd's watchdog notifications.
const NOTIFY_INTERVAL: Duration = Duration::from_secs(5);

/// Runs automatic failover for every resource with `[resource.automatic]`, until a byte arrives on
/// `stop`.
///
/// If systemd is stopping `failover-agent.service` or shutting down, active resources move to a
/// peer first. Otherwise they stay active, so that the agent can be restarted without downtime.
///
/// Call it once, as root, and exit when it returns: its background threads are not joined.
///
/// # Errors
///
/// [`ErrorKind::Config`] if no resource can be managed, [`ErrorKind::AlreadyRunning`],
/// [`ErrorKind::System`] or [`ErrorKind::TaskExited`]. While any resource is usable, a
/// misconfigured one is only reported in the status.
pub fn run(cluster: &Cluster, mut stop: UnixStream) -> Result<()> {
    ha_failover::node::allow_files(cluster.placement());
    let cluster = cluster
        .clone()
        .for_agent()
        .with_reason(Some(agent::ROUTINE.into()));
    let resources = cluster.placement().resources.iter();
    let automatic: Vec<_> = resources
        .filter(|r| r.needs_agent(cluster.name()))
        .collect();
    if automatic.is_empty() {
        return Err(Error::config(format_args!(
            "{}: no resource on {} has [resource.automatic]",
            cluster.path().display(),
            cluster.name()
        )));
    }
    let manager = Manager::from_environment();
    let _lock = server::lock_instance(&resolve(agent::SOCKET))?;
    let server = Server::bind(&resolve(agent::SOCKET))?;
    let stopped = Arc::new(OnceLock::new());
    let needs_watchdog = |resource: &&Resource| {
        let automatic = resource.automatic.as_ref();
        automatic.is_some_and(|automatic| automatic.watchdog == WatchdogMode::Required)
    };
    let watchdog = Watchdog::new(
        cluster.placement().local.watchdog_device.clone(),
        automatic.iter().any(needs_watchdog),
    );
    // First of all: after a crash the device is still counting down.
    watchdog.inherit(|name| {
        let resource = automatic.iter().find(|r| r.name == name);
        let settings = resource.and_then(|r| r.automatic.as_ref());
        settings.is_some_and(|settings| settings.watchdog != WatchdogMode::Off)
    });
    watchdog.run()?;
    if let Err(e) = ha_failover::silence::stay_resident() {
        let text =
            format!("cannot lock the program in memory, so a hung system disk can stall it: {e}");
        log("failover-agent", &text);
    }
    let events = Events::start()?;
    let mut tasks = Tasks::default();
    let mut threads = Vec::new();
    for resource in automatic {
        let name = &resource.name;
        let thread = format!("ha-{name}");
        let made = if resource.by_quorum() {
            quorum::Task::new(&cluster, resource, &stopped, &watchdog, &events).map(
                |(task, handle)| {
                    tasks.by_quorum.push(handle);
                    spawn(&thread, move || task.run())
                },
            )
        } else {
            Task::new(&cluster, resource, &stopped, &watchdog, &events).map(|(task, handle)| {
                tasks.by_etcd.push(handle);
                spawn(&thread, move || task.run())
            })
        };
        match made {
            Ok(thread) => threads.push(thread?),
            // The other resources need their agent all the same.
            Err(why) => {
                watchdog.release(name);
                tasks
                    .refused
                    .push(status::misconfigured(name, why.to_string()));
            }
        }
    }
    if threads.is_empty() {
        watchdog.close();
        let reasons: Vec<_> = tasks.refused.into_iter().filter_map(|r| r.engine).collect();
        return Err(Error::config(reasons.join("; ")));
    }
    for refused in &tasks.refused {
        log_line(&refused.line());
    }
    let tasks = Arc::new(tasks);
    server.start(&tasks)?;
    upkeep::start(&cluster, &tasks)?;
    manager.notify("READY=1");
    stop.set_read_timeout(Some(NOTIFY_INTERVAL))
        .map_err(|e| Error::io("stop socket", e))?;
    let mut last_status = String::new();
    loop {
        let begun = Instant::now();
        let ended = threads.iter().any(thread::JoinHandle::is_finished);
        if tasks.since_poll() < STALL_TIMEOUT && !ended {
            manager.notify("WATCHDOG=1");
        }
        let status: Vec<_> = tasks.status().map(|status| status.line()).collect();
        let status = status.join("; ");
        if status != last_status {
            manager.notify(&format!("STATUS={status}"));
            last_status = status;
        }
        if ended {
            let text = "a resource's thread exited unexpectedly; restart the agent to resume";
            return Err(Error::new(ErrorKind::TaskExited, text));
        }
        match stop.read_exact(&mut [0]) {
            Ok(()) => break,
            // Interrupted, or the time is over.
            Err(_) => thread::sleep(Duration::from_millis(20).saturating_sub(begun.elapsed())),
        }
    }
    manager.notify("STOPPING=1");
    let _ = stopped.set(StopReason::query());
    tasks.wake();
    for thread in threads {
        // It has said what it leaves.
        let _ = thread.join();
    }
    watchdog.close();
    Ok(())
}
