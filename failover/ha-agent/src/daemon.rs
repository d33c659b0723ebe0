//! The agent's main loop, which connects the supervisor to the real system.

use std::collections::BTreeSet;
use std::io::Read;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use ha_failover::agent::{AgentRequest, AgentResponse, AgentState, ResourceStatus};
use ha_failover::runtime::resolve;
use ha_failover::{Cluster, agent};

use crate::error::{Error, Result};
use crate::host::{Deadlines, Host, Input, Name};
use crate::runtime::{Notify, locked, now, spawn};
use crate::server::{self, Message, Server};
use crate::supervisor::Supervisor;
use crate::system::{Loaded, Loader, System, Watchdog};
use crate::systemd::{self, Manager};

/// The most messages between two steps of the supervisor.
const MAX_BATCH: usize = 1000;

/// Runs automatic failover for every resource with `[resource.automatic]`, until a byte arrives on
/// `stop`. Logs through [`tracing`].
///
/// If systemd is stopping `failover-agent.service` or shutting down, active resources move to a
/// peer first. Otherwise they stay active, so that the agent can be restarted without downtime.
///
/// Call it once, as root, and exit when it returns: its background threads are not joined.
///
/// # Errors
///
/// [`Config`](crate::ErrorKind::Config) if no resource can be managed,
/// [`AlreadyRunning`](crate::ErrorKind::AlreadyRunning) or [`System`](crate::ErrorKind::System).
/// While any resource is usable or active, a misconfigured one is only reported in the status.
pub fn run(cluster: &Cluster, mut stop: UnixStream) -> Result<()> {
    ha_node::node::allow_files(cluster.placement());
    let cluster = cluster.clone().for_agent();
    let me = cluster.name();
    if !cluster
        .placement()
        .resources
        .iter()
        .any(|r| r.needs_agent(me))
    {
        let path = cluster.path().display();
        return Err(Error::config(format_args!(
            "{path}: no resource on {me} has [resource.automatic]"
        )));
    }
    let _lock = server::lock_instance(&resolve(agent::SOCKET))?;
    let listener = server::bind(&resolve(agent::SOCKET))?;
    // First of all: after a crash the device is still counting down.
    let watchdog = Watchdog::start(&cluster)?;
    if let Err(e) = ha_node::node::silence::stay_resident() {
        tracing::warn!(
            "cannot lock the program in memory, so a hung system disk can stall it: {e}"
        );
    }
    let _threads = ha_node::threads::Reuse::begin();
    let (messages, inbox) = mpsc::channel();
    let sender = messages.clone();
    let notify: Notify = Arc::new(move |input| drop(sender.send(Message::Input(input))));
    let mut daemon = Daemon {
        me: me.to_owned(),
        supervisor: Supervisor::new(me),
        system: System::start(watchdog, Arc::clone(&notify))?,
        managed: BTreeSet::new(),
    };
    let mut loader = Loader::default();
    let problems = daemon.apply(loader.load(&cluster, None)?);
    if daemon.managed.is_empty() {
        daemon.system.close();
        return Err(Error::config(problems.join("; ")));
    }
    problems.iter().for_each(|why| tracing::error!("{why}"));
    if cluster.placement().resources.iter().any(|r| r.has_data(me)) {
        spawn("ha-preload", preload)?;
    }
    let statuses = Arc::clone(&daemon.system.statuses);
    Server {
        cluster,
        loader: loader.into(),
        statuses,
        messages,
    }
    .start(listener)?;
    stop.set_nonblocking(false)
        .and_then(|()| stop.set_read_timeout(None))
        .map_err(|e| Error::io("stop socket", e))?;
    spawn("ha-stop", move || {
        if stop.read_exact(&mut [0]).is_ok() {
            Manager::from_environment().notify("STOPPING=1");
            notify(Input::Stop(systemd::stop_reason()));
        }
    })?;
    daemon.serve(&inbox);
    daemon.system.close();
    Ok(())
}

/// Loads what the first failover after a boot would wait for. A step that needs it reports errors.
fn preload() {
    for module in ["btrfs", "veth", "sch_ingress", "cls_bpf"] {
        let _ = node_ops::modules::load(module, &[]);
    }
    let _ = lxc_rs::global_config_item("lxc.lxcpath");
}

struct Daemon {
    me: String,
    supervisor: Supervisor,
    system: System,
    managed: BTreeSet<Name>,
}

impl Daemon {
    fn serve(&mut self, inbox: &Receiver<Message>) {
        let mut manager = Manager::from_environment();
        manager.notify("READY=1");
        let mut next = Duration::ZERO;
        while !self.supervisor.has_stopped() {
            let now = now();
            manager.keep_alive(now, &locked(&self.system.statuses));
            let first = inbox.recv_timeout(next.saturating_sub(now));
            for message in first.into_iter().chain(inbox.try_iter().take(MAX_BATCH)) {
                self.handle(message);
            }
            next = self.supervisor.step(&mut self.system);
        }
    }

    fn handle(&mut self, message: Message) {
        let input = match message {
            Message::Input(input) => input,
            Message::Request(AgentRequest::Release { resource }, client) => {
                let _ = client.send(self.release(&resource));
                return;
            }
            Message::Request(request, client) => {
                Input::Request(self.system.add_client(client), request)
            }
            Message::Reload(loaded, client) => {
                let error = self.apply(loaded).join("; ");
                let _ = client.send(if error.is_empty() {
                    AgentResponse::Done {}
                } else {
                    tracing::warn!("{error}");
                    AgentResponse::Error { error }
                });
                return;
            }
        };
        self.supervisor.handle(&mut self.system, input);
    }

    fn release(&mut self, name: &str) -> AgentResponse {
        let is_empty =
            (self.system.catalog().get(name)).is_none_or(|it| it.resource.containers.is_empty());
        if !is_empty || !self.supervisor.remove(&mut self.system, name) {
            let error = format!("{name} has containers, or an operation is in progress");
            return AgentResponse::Error { error };
        }
        self.managed.remove(name);
        locked(&self.system.statuses).retain(|status| status.resource != name);
        AgentResponse::Done {}
    }

    /// Adds, changes and removes stores. Returns what could not be applied.
    fn apply(&mut self, loaded: Loaded) -> Vec<String> {
        let Loaded {
            mut catalog,
            stores,
            clients,
        } = loaded;
        let (mut problems, mut applied) = (Vec::new(), BTreeSet::new());
        for (name, setup) in stores {
            let fault = setup.as_ref().ok().and_then(|setup| setup.fault.clone());
            problems.extend(fault.as_ref().map(|why| format!("{name}: {why}")));
            // It keeps the settings that it has.
            if fault.is_some() && self.managed.contains(&name) {
                continue;
            }
            match setup.map(|setup| self.supervisor.configure(&mut self.system, setup)) {
                Ok(true) => drop(applied.insert(name)),
                Ok(false) => problems.push(format!(
                    "{name}: this change of the placement needs a restart of failover-agent"
                )),
                Err(why) => {
                    if !self.managed.contains(&name) {
                        self.system.set_deadlines(&name, Deadlines::default());
                        self.system.publish(&misconfigured(&name, &why));
                    }
                    problems.push(why.to_string());
                }
            }
        }
        let is_automatic = |name: &str| {
            catalog
                .get(name)
                .is_some_and(|entry| entry.resource.needs_agent(&self.me))
        };
        self.managed
            .retain(|name| is_automatic(name) || !self.supervisor.remove(&mut self.system, name));
        locked(&self.system.statuses)
            .retain(|s| is_automatic(&s.resource) || self.managed.contains(&*s.resource));
        // A store whose change was not applied keeps its placement.
        let before = self.system.catalog();
        for name in self.managed.difference(&applied) {
            if catalog
                .get(name)
                .is_none_or(|new| new.resource != before[name].resource)
            {
                catalog.insert(name.clone(), Arc::clone(&before[name]));
            }
        }
        self.managed.append(&mut applied);
        self.system.configure(&self.me, catalog, clients);
        problems
    }
}

fn misconfigured(name: &str, why: &Error) -> ResourceStatus {
    let mut status = ResourceStatus::new(name);
    let text = format!("not managed: fix its configuration, then run `failover reload {name}`");
    status.set_state(AgentState::Misconfigured, text);
    status.engine = Some(why.to_string());
    status
}
