//! The client end of the agent's socket.

use std::io::{self, BufReader, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, UnixAddr};
use serde::Deserialize;
use serde_json::Value;

use super::protocol::{AgentRequest, AgentResponse};
use super::resource_status::ResourceStatus;

/// The path of the agent's socket.
pub const SOCKET: &str = "/run/ha-failover/agent.sock";

/// The timeout of status queries that another command makes in passing.
pub(super) const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends requests to the agent of this node. The default uses [`SOCKET`] and waits up to 30 s.
#[derive(Clone, Debug)]
pub struct Client {
    socket: PathBuf,
    timeout: Duration,
}

/// A failed request to the agent.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// No agent is running, or it did not respond in time.
    #[error("failover-agent is not responding on this node: {0}")]
    Unreachable(io::Error),
    /// The agent refused the request, for this reason.
    #[error("{0}")]
    Refused(String),
    /// The response does not fit the request.
    #[error("failover-agent sent an unexpected response; restart it if it was upgraded")]
    UnexpectedResponse,
}

impl Default for Client {
    fn default() -> Self {
        Client::new(ha_core::runtime::resolve(SOCKET))
    }
}

impl Client {
    /// Creates a client for the agent that listens on `socket`.
    #[must_use]
    pub fn new(socket: impl Into<PathBuf>) -> Self {
        Client {
            socket: socket.into(),
            timeout: Duration::from_secs(30),
        }
    }

    /// Sets how long to wait for the connection, and for the response.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sends a request and waits for the response.
    ///
    /// # Errors
    ///
    /// Any [`ClientError`]. [`AgentResponse::Error`] is returned as [`ClientError::Refused`].
    pub fn send(&self, request: &AgentRequest) -> Result<AgentResponse, ClientError> {
        let request = serde_json::to_value(request).map_err(io::Error::other);
        let response = request.and_then(|request| ask(&self.socket, &request, self.timeout));
        match AgentResponse::deserialize(&response.map_err(ClientError::Unreachable)?) {
            Ok(AgentResponse::Error { error }) => Err(ClientError::Refused(error)),
            Ok(response) => Ok(response),
            Err(_) => Err(ClientError::UnexpectedResponse),
        }
    }

    /// Returns the status of one resource, or of all. An unknown resource gives an empty list.
    ///
    /// # Errors
    ///
    /// As for [`Client::send`].
    pub fn statuses(&self, resource: Option<&str>) -> Result<Vec<ResourceStatus>, ClientError> {
        let resource = resource.map(str::to_owned);
        match self.send(&AgentRequest::Status { resource })? {
            AgentResponse::Status { resources } => Ok(resources),
            _ => Err(ClientError::UnexpectedResponse),
        }
    }

    /// Requests a switchover without waiting for it, and returns the id of the request.
    ///
    /// # Errors
    ///
    /// As for [`Client::send`].
    pub fn switchover(&self, resource: &str, to: Option<&str>) -> Result<String, ClientError> {
        let (resource, to) = (resource.to_owned(), to.map(str::to_owned));
        match self.send(&AgentRequest::Switch { resource, to })? {
            AgentResponse::Switch { id } => Ok(id),
            _ => Err(ClientError::UnexpectedResponse),
        }
    }

    /// Makes the agent apply the current placement file to one resource, or to all.
    ///
    /// # Errors
    ///
    /// As for [`Client::send`]. It is refused if the change needs a restart of the agent.
    pub fn reload(&self, resource: Option<&str>) -> Result<(), ClientError> {
        let resource = resource.map(str::to_owned);
        self.send(&AgentRequest::Reload { resource }).map(drop)
    }

    /// Sends [`AgentRequest::Takeover`] without waiting for the failover.
    ///
    /// # Errors
    ///
    /// As for [`Client::send`].
    pub fn takeover(&self, resource: &str, attest: Option<String>) -> Result<(), ClientError> {
        let resource = resource.to_owned();
        self.send(&AgentRequest::Takeover { resource, attest })
            .map(drop)
    }
}

/// Returns the local agent's status of a resource, if it reports one within 2 s.
#[must_use]
pub fn status(resource: &str) -> Option<ResourceStatus> {
    let client = Client::default().with_timeout(STATUS_TIMEOUT);
    client.statuses(Some(resource)).ok()?.into_iter().next()
}

/// Returns [`status`] as JSON.
#[must_use]
pub fn shown(resource: &str) -> Option<Value> {
    serde_json::to_value(status(resource)?).ok()
}

/// Exchanges one line of JSON with the agent at `socket`. [`Client`] is the typed form.
///
/// # Errors
///
/// If no agent listens there, or it does not respond `within` the timeout.
pub fn ask(socket: &Path, question: &Value, within: Duration) -> io::Result<Value> {
    let (family, flags) = (AddressFamily::Unix, SockFlag::SOCK_CLOEXEC);
    let mut stream = UnixStream::from(socket::socket(family, SockType::Stream, flags, None)?);
    stream.set_read_timeout(Some(within))?;
    // This also limits `connect`, which blocks while the backlog of a hung agent is full.
    stream.set_write_timeout(Some(within))?;
    socket::connect(stream.as_raw_fd(), &UnixAddr::new(socket)?)?;
    stream.write_all(format!("{question}\n").as_bytes())?;
    let line = bounded_read::read_line(&mut BufReader::new(stream), bounded_read::Limit::MESSAGE)?;
    serde_json::from_slice(&line.unwrap_or_default()).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use serde_json::json;
    use std::io::BufRead;
    use std::os::unix::net::UnixListener;

    #[test]
    fn ask_sends_one_json_line_and_reads_one_back() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("agent.sock");
        let within = Duration::from_secs(60);
        assert!(ask(&socket, &json!({}), within).is_err());
        let listener = UnixListener::bind(&socket).unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let (stream, _) = listener.accept().unwrap();
                let mut line = String::new();
                BufReader::new(&stream).read_line(&mut line).unwrap();
                assert_eq!(line, "{\"ask\":\"status\"}\n");
                (&stream).write_all(b"{\"resources\":[]}\n").unwrap();
            });
            let answer = ask(&socket, &json!({"ask": "status"}), within).unwrap();
            assert_eq!(answer, json!({"resources": []}));
        });
    }

    #[test]
    fn request_times_out_if_the_listen_backlog_of_the_agent_socket_is_full() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("agent.sock");
        let hangs = UnixListener::bind(&path).unwrap();
        socket::listen(&hangs, socket::Backlog::new(1).unwrap()).unwrap();
        for _ in 0..4 {
            let error = ask(&path, &json!({}), Duration::from_millis(20)).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
        }
    }
}
