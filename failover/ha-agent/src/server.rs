//! The server end of the agent's socket, for DRBD's fence-peer handler and for operators.

use std::fs::File;
use std::io::{BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bounded_read::Limit;
use ha_failover::Cluster;
use ha_failover::agent::{self, AgentRequest, AgentResponse, AgentState};
use nix::fcntl::{Flock, FlockArg};
use node_ops::files;

use crate::error::{Error, ErrorKind, Result};
use crate::host::Input;
use crate::runtime::{locked, spawn};
use crate::system::{Loaded, Loader, Statuses};
use crate::systemd::status_line;
use crate::workers::Workers;

/// How long a client may take to send its request, or to read the response.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(8);

/// The pause after a failed `accept`, such as for lack of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// How often stores with an unusable configuration are set up again.
const SETUP_RETRY: Duration = Duration::from_secs(15);

/// What the main loop receives.
pub(super) enum Message {
    Input(Input),
    Request(AgentRequest, Sender<AgentResponse>),
    Reload(Loaded, Sender<AgentResponse>),
}

pub(super) struct Server {
    pub(super) cluster: Cluster,
    pub(super) loader: Mutex<Loader>,
    pub(super) statuses: Statuses,
    pub(super) messages: Sender<Message>,
}

/// Keeps every other agent away from this node.
pub(super) fn lock_instance(socket: &Path) -> Result<Flock<File>> {
    let dir = socket.parent().unwrap_or(Path::new("/"));
    files::make_dirs(dir, files::PRIVATE_DIR)?;
    let lock = files::open(&socket.with_extension("lock"))?;
    Flock::lock(lock, FlockArg::LockExclusiveNonblock).map_err(|_| {
        Error::new(
            ErrorKind::AlreadyRunning,
            "failover-agent is running on this node: stop it first",
        )
    })
}

/// Replaces the socket of a killed agent. The caller must hold [`lock_instance`].
pub(super) fn bind(path: &Path) -> Result<UnixListener> {
    let _ = std::fs::remove_file(path);
    UnixListener::bind(path).map_err(|e| Error::io(path.display(), e))
}

impl Server {
    /// Serves all connections in parallel, for as long as the process lives.
    pub(super) fn start(self, listener: UnixListener) -> Result<()> {
        let (server, workers) = (Arc::new(self), Workers::new("ha-client"));
        let own = Arc::clone(&server);
        spawn("ha-setup", move || {
            loop {
                std::thread::sleep(SETUP_RETRY);
                let mut loader = locked(&own.loader);
                for loaded in loader.retry() {
                    // The main loop logs what it cannot apply.
                    let _ = own.forward(|client| Message::Reload(loaded, client));
                }
            }
        })?;
        let accept = move || {
            for stream in listener.incoming() {
                let server = Arc::clone(&server);
                match stream {
                    Ok(stream) => workers.run(move || drop(server.serve(&stream))),
                    Err(_) => std::thread::sleep(ACCEPT_RETRY),
                }
            }
        };
        spawn("ha-socket", accept).map(drop)
    }

    fn serve(&self, mut stream: &UnixStream) -> std::io::Result<()> {
        stream.set_read_timeout(Some(CLIENT_TIMEOUT))?;
        stream.set_write_timeout(Some(CLIENT_TIMEOUT))?;
        let response = bounded_read::read_line(&mut BufReader::new(stream), Limit::REQUEST)
            .and_then(|line| Ok(serde_json::from_slice(&line.unwrap_or_default())?))
            .map_err(|e| format!("invalid request: {e}"))
            .and_then(|request| self.respond(request))
            .unwrap_or_else(|error| AgentResponse::Error { error });
        stream.write_all((serde_json::to_string(&response)? + "\n").as_bytes())
    }

    fn respond(&self, request: AgentRequest) -> Result<AgentResponse, String> {
        match request {
            AgentRequest::Status { resource } => {
                let statuses = locked(&self.statuses);
                let wanted = statuses
                    .iter()
                    .filter(|s| resource.as_ref().is_none_or(|name| *name == s.resource));
                Ok(AgentResponse::Status {
                    resources: wanted.cloned().collect(),
                })
            }
            AgentRequest::Reload { resource } => {
                let mut loader = locked(&self.loader);
                let cluster = agent::reread_placement(&self.cluster).map_err(|e| e.chain())?;
                if cluster.placement().local != self.cluster.placement().local {
                    return Err("a change of [local] needs a restart of failover-agent".into());
                }
                ha_node::node::allow_files(cluster.placement());
                let loaded = loader
                    .load(&cluster, resource.as_deref())
                    .map_err(|e| e.to_string())?;
                self.forward(|client| Message::Reload(loaded, client))
            }
            AgentRequest::Arm | AgentRequest::Disarm { .. } => {
                let response = self.forward(|client| Message::Request(request, client))?;
                let statuses = locked(&self.statuses);
                match (
                    response,
                    statuses
                        .iter()
                        .find(|s| s.state == AgentState::Misconfigured),
                ) {
                    (AgentResponse::Done {}, Some(status)) => {
                        Err(format!("not applied to {}", status_line(status)))
                    }
                    (response, _) => Ok(response),
                }
            }
            _ => self.forward(|client| Message::Request(request, client)),
        }
    }

    fn forward(
        &self,
        message: impl FnOnce(Sender<AgentResponse>) -> Message,
    ) -> Result<AgentResponse, String> {
        let (client, response) = mpsc::channel();
        // If this fails, so does `recv`.
        let _ = self.messages.send(message(client));
        response
            .recv()
            .map_err(|_| "failover-agent is exiting".into())
    }
}
