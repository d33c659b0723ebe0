//! The messages of the peer protocol. Field and variant names are the wire format.

use std::io::{self, BufRead};
use std::time::Duration;

use bounded_read::Limit;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::control::disarmed::record::ModeRecord;
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::event::{EndOutcome, Event, EventBody, EventKind, EventRecord, Report, SCHEMA};
use ha_core::exec::Outcome;
use ha_core::exit;
use ha_core::model::facts::Facts;
use ha_core::model::preflight::{Published, Reuse};
use ha_core::model::request::Request;

/// A request to another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "ask")]
pub(crate) enum PeerRequest {
    /// The state of its resources.
    Status {
        /// Only of this one.
        resource: Option<String>,
        /// Include the holders of the store, for a plan that ends a service.
        #[serde(default)]
        holders: bool,
    },
    /// An operation.
    Run {
        /// On this resource.
        resource: String,
        /// What is to be done.
        request: Request,
        /// Who wants it, and why: for the journal.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    /// Starts maintenance, or ends it if there is no reason.
    Maintenance {
        /// Who wants it, and why.
        reason: Option<String>,
    },
    /// Exchanges the mode of automatic failover under DRBD quorum. The newer record wins.
    Disarmed {
        /// The client's record.
        said: ModeRecord,
    },
    /// Its configuration files and their findings.
    SetUp,
    /// What the containers of its active resources need. Like `Preflight`, it refers to the last `Status`.
    Requirements,
    /// The results of its preflight checks.
    Preflight {
        /// What the active nodes have published.
        requirements: Published,
        /// Which cached results will do.
        reuse: Reuse,
    },
    /// The client gives its version up, where a verify could not judge the differences.
    AcceptOverwrite {
        /// Of this resource.
        resource: String,
    },
    /// What it [confirms](crate::confirmation) to the client. Like `Departure`, it is only for
    /// peers that announce [`Hello::confirmation`].
    Confirm {
        /// About this resource.
        resource: String,
        /// The client's name.
        node: String,
    },
    /// The client has taken a resource down.
    Departure {
        /// This one.
        resource: String,
        /// The client's name.
        node: String,
        /// The Btrfs generation of the client's replica.
        generation: u64,
    },
    /// Cancels a running operation.
    Interrupt {
        /// The one on this resource; without a name, all of them.
        #[serde(default)]
        resource: Option<String>,
    },
}

/// The handshake, sent by both ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    hello: String,
    schema: u32,
    version: String,
    #[serde(default)]
    node: String,
    /// Its wall clock, in seconds since 1970.
    pub(super) time: Option<i64>,
    /// Always true. Release 0.2.3 sends the placement with its secrets to a peer that omits it.
    #[serde(default)]
    redacts: bool,
    /// See `Peer::guest`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) guest: Option<(String, String)>,
    /// Always true. Release 0.2.3 runs no preflight checks with a peer that omits it.
    #[serde(default)]
    preflight: bool,
    /// It knows the requests `Confirm` and `Departure`, unlike 0.2.3.
    #[serde(default)]
    pub(crate) confirmation: bool,
}

impl Hello {
    pub(crate) fn of(node: &str) -> Self {
        Hello {
            hello: "ha-failover".into(),
            schema: SCHEMA,
            version: env!("CARGO_PKG_VERSION").into(),
            node: node.to_owned(),
            time: Some(jiff::Timestamp::now().as_second()),
            redacts: true,
            guest: None,
            preflight: true,
            confirmation: true,
        }
    }

    /// Checks that the two versions understand each other's events and requests.
    pub(crate) fn check_compatible(&self, node: &str) -> Result<()> {
        let ours = Hello::of("");
        let major = |version: &str| {
            let mut parts = version.split('.').map(str::to_owned);
            let first = parts.next();
            // Before 1.0 the second number is increased for incompatible changes.
            let second = parts.next().filter(|_| first.as_deref() == Some("0"));
            (first, second)
        };
        let is_too_old = ["0.2.0", "0.2.1", "0.2.2"].contains(&self.version.as_str());
        if self.hello == ours.hello
            && self.schema == ours.schema
            && major(&self.version) == major(&ours.version)
            && !is_too_old
        {
            return Ok(());
        }
        let upgrade = if is_too_old {
            "upgrade all nodes to 0.2.3 first"
        } else {
            "install the same version on both nodes"
        };
        Err(Error::new(
            ErrorKind::Peer,
            format!(
                "{node} runs {} {}, and this node {} {}: these versions are not compatible",
                node_ops::shown(&self.hello),
                node_ops::shown(&self.version),
                ours.hello,
                ours.version
            ),
        )
        .remedy(format!(
            "{upgrade}; until then, switch over with `failover handover` on \
            the target, then `failover release` on the active node"
        )))
    }
}

/// The fields by which a reply is routed. They are readable even if the rest is not.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Header {
    pub(crate) event: ReplyKind,
    pub(crate) resource: Option<String>,
}

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ReplyKind {
    Plan,
    Error,
    End,
    #[default]
    #[serde(other)]
    Other,
}

impl Header {
    pub(crate) fn of(line: &Value) -> Self {
        Self::deserialize(line).unwrap_or_default()
    }
}

/// The reply to [`PeerRequest::Status`], one for each resource. `S` is the status document.
#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "status")]
pub(crate) struct StatusReply<S, P> {
    #[serde(flatten)]
    pub(crate) status: S,
    /// The resource's placement in canonical form.
    pub(crate) canonical: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warnings: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) typed_warnings: Option<Vec<P>>,
}

/// The fields of a [`StatusReply`] from which a switchover is planned.
#[derive(Debug, Deserialize)]
pub(crate) struct PeerState {
    pub(crate) facts: Facts,
    /// The command that holds the resource's lock.
    pub(crate) working: Option<String>,
    #[serde(default)]
    pub(crate) canonical: Value,
}

/// The reply to [`PeerRequest::Disarmed`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "event", rename = "disarmed")]
pub(crate) struct ModeReply {
    pub(crate) said: ModeRecord,
}

/// An event of a [`PeerRequest::Run`].
#[derive(Debug, Serialize)]
pub(crate) struct EventReply {
    #[serde(flatten)]
    record: EventRecord,
    #[serde(skip_serializing_if = "Option::is_none")]
    detail: Option<FailureDetail>,
}

/// The full outcome of a failed operation.
#[derive(Debug, Serialize, Deserialize)]
struct FailureDetail {
    outcome: Outcome,
    advice: Option<String>,
}

impl From<&Event> for EventReply {
    /// Includes the rendered text, so that the receiver can show events that it does not know.
    fn from(event: &Event) -> Self {
        let detail = match &event.what {
            EventKind::Over(report) if report.outcome != Outcome::Done => Some(FailureDetail {
                outcome: report.outcome.clone(),
                advice: report.advice.clone(),
            }),
            _ => None,
        };
        let record = EventRecord {
            line: Some(event.text()),
            complains: Some(event.complains()),
            ..event.record()
        };
        EventReply { record, detail }
    }
}

/// Reads the `end` line of an operation on `node`. An unreadable line counts as a failure.
pub(crate) fn read_report(resource: &str, node: &str, line: &Value) -> Report {
    let record = EventRecord::parse(line);
    let mut report = Report::new(resource, Outcome::Done, Duration::ZERO);
    let mut status = exit::ERROR;
    if let EventBody::End(end) = record.body {
        report.epoch = end.epoch;
        report.gap = end.gap_ms.map(Duration::from_millis);
        if end.outcome == EndOutcome::Done {
            return report;
        }
        if end.exit != exit::DONE {
            status = end.exit;
        }
    }
    match line.get("detail").map(FailureDetail::deserialize) {
        Some(Ok(detail)) if detail.outcome.exit() == status => {
            (report.outcome, report.advice) = (detail.outcome, detail.advice);
            report.peer = Some(node.to_owned());
        }
        _ => {
            report.outcome = Outcome::Elsewhere {
                node: node.to_owned(),
                exit: status,
                text: record.line.unwrap_or_default(),
            };
        }
    }
    report
}

/// Decodes a reply from `node`.
pub(crate) fn decode<'a, T: Deserialize<'a>>(node: &str, line: Option<&'a Value>) -> Result<T> {
    T::deserialize(line.unwrap_or(&Value::Null))
        .map_err(|e| Error::new(ErrorKind::Peer, format!("{node}: invalid reply")).caused_by(e))
}

/// The next JSON object; `None` at the end. Other lines, such as a login shell's messages, are skipped.
/// Fails only if the object and the skipped lines exceed the limit: a read error ends the stream.
pub(crate) fn read_line(from: &mut impl BufRead) -> io::Result<Option<Value>> {
    let mut consumed = 0;
    loop {
        let line = match bounded_read::read_line(from, Limit::MESSAGE) {
            Ok(Some(line)) => line,
            Err(e) if e.kind() == io::ErrorKind::FileTooLarge => return Err(e),
            Ok(None) | Err(_) => return Ok(None),
        };
        consumed += line.len() as u64;
        Limit::MESSAGE.check(consumed)?;
        if let Some(value) = serde_json::from_slice(&line).ok().filter(Value::is_object) {
            return Ok(Some(value));
        }
    }
}
