//! The server side of the [peer protocol](crate::peer).

use std::collections::BTreeMap;
use std::io::{BufReader, Read, Write};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Mutex, mpsc};
use std::thread;

use serde::Serialize;
use serde_json::Value;

use super::reporter::{OBSERVE_TIMEOUT, lock};
use super::single::run_concurrent;
use crate::control::agent::Health;
use crate::control::cluster::{CancelHandle, Cluster};
use crate::control::peer::protocol::{
    EventReply, Hello, ModeReply, PeerRequest, StatusReply, read_line,
};
use crate::preflight::Reply;
use crate::status::Status;
use crate::{setup, status};
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::event::{EndOutcome, EndRecord, Event, EventBody, EventRecord};
use ha_core::exit;
use ha_core::model::request::Request;
use ha_node::child;

/// Serves one connection of the [peer protocol](crate::peer) until the client disconnects, and
/// returns an exit status. The caller must have authenticated the client. See
/// [`Cluster::with_transport`] for an example.
pub fn serve_peer(
    cluster: &Cluster,
    from: impl Read + Send + 'static,
    to: impl Write + Send,
) -> u8 {
    let to = Mutex::new(to);
    let send = |value: &Value| {
        let mut to = lock(&to);
        // The asking node may have disconnected; a started operation continues.
        let _ = writeln!(to, "{value}").and_then(|()| to.flush());
    };
    serve(cluster, from, &send).unwrap_or_else(|e| {
        let message = e.chain();
        let line = e
            .hint()
            .map_or(message.clone(), |r| format!("{message}\n  {r}"));
        send(&encode(&EventRecord {
            line: Some(line),
            complains: Some(true),
            ..EventRecord::from(&e)
        }));
        send(&encode(&EventRecord {
            line: Some(message),
            ..end(EndOutcome::Error, exit::ERROR)
        }));
        exit::ERROR
    })
}

fn serve(
    cluster: &Cluster,
    from: impl Read + Send + 'static,
    send: &(dyn Fn(&Value) + Sync),
) -> Result<u8> {
    let hello = Hello::of(cluster.name());
    send(&encode(&hello));
    let mut from = BufReader::new(from);
    let invalid = || Error::new(ErrorKind::Peer, "invalid peer request");
    let Some(greeting) = read_line(&mut from).map_err(|e| invalid().caused_by(e))? else {
        // Only a test of the login.
        return Ok(exit::DONE);
    };
    let hello: Hello = serde_json::from_value(greeting).map_err(|e| invalid().caused_by(e))?;
    hello.check_compatible("the client")?;
    let hosting = match &hello.guest {
        Some((resource, guest)) => cluster.clone().hosting(resource, guest)?,
        None => cluster.clone(),
    };
    let cluster = &hosting;
    let (sender, requests) = mpsc::channel();
    let common = cluster.clone();
    thread::spawn(move || {
        let mut started: BTreeMap<String, CancelHandle> = BTreeMap::new();
        while let Some(line) = read_line(&mut from).transpose() {
            let oversized = line.is_err();
            let request = line
                .map_err(serde_json::Error::io)
                .and_then(serde_json::from_value);
            // Each operation can be ended separately.
            let (cluster, handle) = common.cancellable();
            match &request {
                Ok(PeerRequest::Interrupt { resource }) => {
                    let selected = |name: &String| resource.as_ref().is_none_or(|r| r == name);
                    let selected = started.iter().filter(|(name, _)| selected(name));
                    selected.for_each(|(_, handle)| handle.cancel());
                    continue;
                }
                Ok(PeerRequest::Run { resource, .. }) => {
                    started.insert(resource.clone(), handle);
                }
                _ => {}
            }
            if sender.send((request, cluster)).is_err() || oversized {
                break;
            }
        }
    });
    let mut statuses = Vec::new();
    let last = AtomicU8::new(exit::DONE);
    thread::scope(|scope| {
        cluster.guard.over(child::MAIN);
        // Until the other side disconnects.
        for (request, mut cluster) in requests {
            match request.map_err(|e| invalid().caused_by(e))? {
                PeerRequest::Run {
                    resource,
                    request,
                    reason,
                } => {
                    let last = &last;
                    scope.spawn(move || {
                        let cluster = cluster.with_reason(reason);
                        let exit = run(&cluster, &resource, &request, send);
                        last.store(exit, Ordering::SeqCst);
                    });
                }
                request => {
                    cluster
                        .guard
                        .begin(child::MAIN, "reply to a peer", OBSERVE_TIMEOUT);
                    // `watch` keeps its connection, and must see a placement that has changed since.
                    if let PeerRequest::Status {
                        resource,
                        holders: false,
                    } = &request
                        && !statuses.is_empty()
                        && hello.guest.is_none()
                    {
                        cluster.reload(resource.as_deref());
                    }
                    reply_to(&cluster, request, &mut statuses, send)?;
                    last.store(exit::DONE, Ordering::SeqCst);
                    cluster.guard.over(child::MAIN);
                }
            }
        }
        Ok(())
    })?;
    Ok(last.into_inner())
}

/// Carries out another node's request.
fn run(cluster: &Cluster, resource: &str, request: &Request, send: &(dyn Fn(&Value) + Sync)) -> u8 {
    let relay = |event: &Event| send(&encode(&EventReply::from(event)));
    // The other node's key allows it to move a store, but not to destroy one.
    let allowed = match request {
        Request::Handover { .. } | Request::Release { .. } => true,
        // A drill's container, which a handover would start too.
        Request::StartContainer { container, .. } | Request::StopContainer { container, .. } => {
            let placed = cluster.placement().resource(resource);
            placed.is_ok_and(|placed| {
                placed
                    .containers
                    .iter()
                    .any(|c| c.guest && c.name == *container)
            })
        }
        _ => false,
    };
    let forbidden = (!allowed).then(|| {
        let text = format!("`{}` cannot be requested by a peer", request.name());
        let remedy = format!("run it on {}", cluster.name());
        Error::new(ErrorKind::Peer, text).remedy(remedy)
    });
    let report = run_concurrent(cluster, resource, request, forbidden, &relay);
    report.outcome.exit()
}

/// Replies to a request that is not an operation. `statuses` holds the last reply to
/// [`PeerRequest::Status`].
fn reply_to(
    cluster: &Cluster,
    request: PeerRequest,
    statuses: &mut Vec<Status>,
    send: &(dyn Fn(&Value) + Sync),
) -> Result<()> {
    match request {
        PeerRequest::Status { resource, holders } => {
            // A plan asks for the holders. It needs no warnings, and must not wait for an agent.
            let agents = (!holders).then(|| Health::ask(cluster));
            *statuses = status::look(cluster, resource.as_deref(), holders)?;
            for one in statuses {
                let agent = agents.as_ref().map(|all| all.get(&one.resource.name));
                let warnings = agent.map(|health| one.dangers(health));
                send(&encode(&StatusReply {
                    status: one.for_peer(cluster, !holders),
                    canonical: one.resource.canonical(),
                    warnings: warnings
                        .as_ref()
                        .map(|all| all.iter().map(|p| p.text.clone()).collect()),
                    typed_warnings: warnings,
                }));
            }
        }
        PeerRequest::Maintenance { reason } => cluster.set_maintenance(reason.as_deref())?,
        PeerRequest::Requirements => {
            let requirements = cluster.machine.requirements(&status::subjects(statuses));
            let reply = Reply {
                requirements,
                ..Reply::default()
            };
            send(&encode(&reply));
        }
        PeerRequest::Preflight {
            requirements,
            reuse,
        } => {
            let (subjects, agents) = (status::subjects(statuses), Health::ask(cluster));
            let reports =
                cluster
                    .machine
                    .preflight(cluster, &subjects, &agents, &requirements, reuse);
            let reply = Reply {
                reports,
                ..Reply::default()
            };
            send(&encode(&reply));
        }
        PeerRequest::Disarmed { said } => {
            cluster.require_host("disarm")?;
            let said = said.merge(&cluster.placement().local.state_dir)?;
            send(&encode(&ModeReply { said }));
        }
        PeerRequest::AcceptOverwrite { resource } => {
            cluster.node(&resource)?.operation().accept_inconclusive()?
        }
        PeerRequest::Confirm { resource, node } => {
            send(&encode(&cluster.node(&resource)?.testimony_for(&node)?));
        }
        PeerRequest::Departure {
            resource,
            node,
            generation,
        } => cluster
            .node(&resource)?
            .record_departure(&node, generation)?,
        PeerRequest::SetUp => {
            cluster.require_host("checking the host")?;
            setup::tell(cluster, send)?;
        }
        // Handled by the caller.
        PeerRequest::Run { .. } | PeerRequest::Interrupt { .. } => {}
    }
    send(&encode(&end(EndOutcome::Done, exit::DONE)));
    Ok(())
}

fn end(outcome: EndOutcome, exit: u8) -> EventRecord {
    EventRecord::new(EventBody::End(EndRecord::new(outcome, exit)))
}

fn encode(reply: &impl Serialize) -> Value {
    serde_json::to_value(reply).expect("own types always serialize")
}
