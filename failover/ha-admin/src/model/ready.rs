//! The readiness check of a new container.

use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use ha_failover::{Error, Result};
use toml_edit::{Array, InlineTable, Value};

use crate::base::error::usage;

/// A container with systemd is ready when its units have started. A guess of another init does no harm.
const SYSTEMD_READY: &str = "case $(readlink /proc/1/exe) in */systemd*) systemctl is-system-running | grep -qE '^(running|degraded)' ;; esac";

/// When a container is ready: `tcp:PORT`, `tcp:ADDRESS:PORT`, `http://…`, `exec:COMMAND` or `none`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadyCheck {
    /// It accepts connections at its own address. Without a static one, it listens on this port.
    Port(u16),
    /// It accepts connections here.
    Tcp(SocketAddr),
    /// A GET of this URL succeeds.
    Http(String),
    /// This shell command succeeds in it.
    Exec(String),
    /// It has no health check.
    None,
}

impl FromStr for ReadyCheck {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let check = match text.split_once(':') {
            Some(("tcp", at)) => at
                .parse()
                .ok()
                .filter(|port| *port > 0)
                .map(Self::Port)
                .or(at.parse().ok().map(Self::Tcp)),
            Some(("http", _)) => Some(Self::Http(text.to_owned())),
            Some(("exec", command)) if !command.trim().is_empty() => {
                Some(Self::Exec(command.to_owned()))
            }
            _ => text.eq_ignore_ascii_case("none").then_some(Self::None),
        };
        check.ok_or_else(|| {
            usage("expected tcp:PORT, tcp:ADDRESS:PORT, http://…, exec:COMMAND or `none`")
        })
    }
}

impl ReadyCheck {
    pub(crate) fn systemd() -> Self {
        Self::Exec(SYSTEMD_READY.into())
    }

    /// The value of `ready` for a container with this address.
    pub(crate) fn to_toml(&self, address: Option<IpAddr>) -> Option<InlineTable> {
        let exec = |command: &str| {
            (
                "exec",
                Value::from(Array::from_iter(["/bin/sh", "-c", command])),
            )
        };
        Some(InlineTable::from_iter([match (self, address) {
            (Self::None, _) => return None,
            (Self::Port(port), Some(ip)) => ("tcp", SocketAddr::new(ip, *port).to_string().into()),
            (Self::Port(port), None) => exec(&format!(
                "grep -qsE ':{port:04X} [0-9A-F:]+ 0A ' /proc/net/tcp /proc/net/tcp6"
            )),
            (Self::Tcp(at), _) => ("tcp", at.to_string().into()),
            (Self::Http(url), _) => ("http", url.into()),
            (Self::Exec(command), _) => exec(command),
        }]))
    }
}
