//! Answers the questions of other nodes: the other side of [`peer`](crate::peer).

use std::collections::BTreeMap;
use std::io::{BufReader, Read, Write};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;

use serde_json::{Value, json};

use super::tell::lock;
use super::{Cluster, Event, LOOK, child, run_beside};
use crate::error::{Error, ErrorKind, Result};
use crate::maintenance::Maintenance;
use crate::peer::{Ask, Hello, read_line};
use crate::request::Request;
use crate::{disarmed, exit, setup, status};

/// The other side: answers the questions of another node, which come from `from`. Returns the exit status.
pub fn serve_peer(
    cluster: &Cluster,
    from: impl Read + Send + 'static,
    to: impl Write + Send,
) -> u8 {
    let to = Mutex::new(to);
    let tell = |value: &Value| {
        let mut to = lock(&to);
        // The asking node may have disconnected; a started operation continues.
        let _ = writeln!(to, "{value}").and_then(|()| to.flush());
    };
    answer(cluster, from, &tell).unwrap_or_else(|e| {
        let (message, remedy) = (e.chain(), e.how_to_go_on());
        let line = remedy.map_or(message.clone(), |r| format!("{message}\n  {r}"));
        tell(&json!({
            "event": "error", "message": message, "remedy": remedy, "line": line, "complains": true,
        }));
        tell(&json!({"event": "end", "outcome": "error", "exit": exit::ERROR, "line": message}));
        exit::ERROR
    })
}

fn answer(
    cluster: &Cluster,
    from: impl Read + Send + 'static,
    tell: &(dyn Fn(&Value) + Sync),
) -> Result<u8> {
    let hello = Hello::of(cluster.name());
    tell(&serde_json::to_value(hello).expect("own types always serialize"));
    let mut from = BufReader::new(from);
    let unclear = || Error::new(ErrorKind::Peer, "unknown question");
    let greeted = read_line(&mut from).ok_or_else(unclear)?;
    let hello: Hello = serde_json::from_value(greeted).map_err(|e| unclear().caused_by(e))?;
    hello.fits("the node that asks")?;
    let hosting = match &hello.guest {
        Some((resource, guest)) => cluster.clone().hosting(resource, guest)?,
        None => cluster.clone(),
    };
    let cluster = &hosting;
    let (sender, asked) = mpsc::channel();
    let common = cluster.clone();
    thread::spawn(move || {
        let mut begun: BTreeMap<String, Arc<AtomicBool>> = BTreeMap::new();
        while let Some(line) = read_line(&mut from) {
            let ask = serde_json::from_value(line);
            // Each operation can be ended separately.
            let cluster = common.clone().apart();
            match &ask {
                Ok(Ask::Interrupt { resource }) => {
                    let meant = |name: &String| resource.as_ref().is_none_or(|r| r == name);
                    let meant = begun.iter().filter(|(name, _)| meant(name));
                    meant.for_each(|(_, flag)| flag.store(true, Ordering::SeqCst));
                    continue;
                }
                Ok(Ask::Run { resource, .. }) => {
                    begun.insert(resource.clone(), Arc::clone(cluster.interrupted()));
                }
                _ => {}
            }
            if sender.send((ask, cluster)).is_err() {
                break;
            }
        }
    });
    let last = AtomicU8::new(exit::DONE);
    thread::scope(|scope| {
        cluster.guard.over(child::MAIN);
        // Until the other side disconnects.
        for (ask, cluster) in asked {
            match ask.map_err(|e| unclear().caused_by(e))? {
                Ask::Run {
                    resource,
                    request,
                    reason,
                } => {
                    let last = &last;
                    scope.spawn(move || {
                        let cluster = cluster.because(reason);
                        let exit = run(&cluster, &resource, &request, tell);
                        last.store(exit, Ordering::SeqCst);
                    });
                }
                ask => {
                    cluster
                        .guard
                        .begin(child::MAIN, "answer another node", LOOK);
                    answer_one(&cluster, ask, hello.redacts, tell)?;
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
fn run(cluster: &Cluster, resource: &str, request: &Request, tell: &(dyn Fn(&Value) + Sync)) -> u8 {
    let told = |event: &Event| tell(&relayed(event));
    // The other node's key allows it to move a store, but not to destroy one.
    let allowed = matches!(request, Request::Handover { .. } | Request::Release { .. });
    let forbidden = (!allowed).then(|| {
        let text = format!("`{}` is not done for another node", request.name());
        let remedy = format!("run it on {}", cluster.name());
        Error::new(ErrorKind::Peer, text).remedy(remedy)
    });
    let report = run_beside(cluster, resource, request, forbidden, &told);
    report.outcome.exit()
}

/// Answers a question that is no operation.
fn answer_one(
    cluster: &Cluster,
    ask: Ask,
    redacts: bool,
    tell: &(dyn Fn(&Value) + Sync),
) -> Result<()> {
    match ask {
        Ask::Status { resource, holders } => {
            // A plan asks for the holders. It needs no warnings, and must not wait for an agent.
            let agents = (!holders).then(|| crate::agent::Health::ask(cluster));
            for one in status::look(cluster, resource.as_deref(), holders)? {
                let mut value = one.to_json();
                value["event"] = json!("status");
                value["canonical"] = if redacts {
                    one.resource.canonical()
                } else {
                    one.resource.canonical_with_secrets()
                };
                if let Some(agents) = &agents {
                    value["warnings"] = json!(one.dangers(agents.get(&one.resource.name)));
                }
                tell(&value);
            }
        }
        Ask::Maintenance { reason } => {
            let state_dir = &cluster.placement().local.state_dir;
            Maintenance::set(state_dir, reason.as_deref())?;
        }
        Ask::Disarmed { said } => tell(&disarmed::answer(cluster, said)?),
        Ask::SetUp => {
            setup::tell(cluster, &|value| tell(value))?;
        }
        // Taken where they were read.
        Ask::Run { .. } | Ask::Interrupt { .. } => {}
    }
    tell(&json!({"event": "end", "outcome": "done", "exit": exit::DONE}));
    Ok(())
}

/// An event with its line for people, so that the other node need not be able to create it.
fn relayed(event: &Event) -> Value {
    let mut value = event.to_json();
    value["line"] = json!(event.to_string());
    value["complains"] = json!(event.complains());
    value
}
