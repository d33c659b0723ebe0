//! Answers the questions of other nodes: the other side of [`peer`](crate::peer).

use std::collections::BTreeMap;
use std::io::{BufReader, Read, Write};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;

use serde::Deserialize;
use serde_json::{Value, json};

use super::tell::lock;
use super::{Cluster, Event, LOOK, child, run_beside};
use crate::base::error::{Error, ErrorKind, Result};
use crate::base::finding::Code;
use crate::control::agent::Health;
use crate::control::peer::{Ask, Hello, read_line};
use crate::model::request::Request;
use crate::preflight::{self, Published, Reply, Reuse};
use crate::state::maintenance::Maintenance;
use crate::status::Status;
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
    let Some(greeted) = read_line(&mut from) else {
        // Only a test of the login.
        return Ok(exit::DONE);
    };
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
    let mut asked_about = Vec::new();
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
                    answer_one(&cluster, ask, &hello, &mut asked_about, tell)?;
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

/// Answers a question that is no operation. `seen` is the answer to the last [`Ask::Status`].
fn answer_one(
    cluster: &Cluster,
    ask: Ask,
    asker: &Hello,
    seen: &mut Vec<Status>,
    tell: &(dyn Fn(&Value) + Sync),
) -> Result<()> {
    match ask {
        Ask::Status { resource, holders } => {
            // A plan asks for the holders. It needs no warnings, and must not wait for an agent.
            let agents = (!holders).then(|| Health::ask(cluster));
            *seen = status::look(cluster, resource.as_deref(), holders)?;
            // An older peer never asks for preflight results, but shows them as warnings.
            let reports = agents.as_ref().filter(|_| !asker.preflight).map(|agents| {
                preflight::check(
                    cluster,
                    &status::subjects(seen),
                    agents,
                    &Published::new(),
                    Reuse::Recent,
                )
            });
            for one in seen {
                let mut value = one.to_json();
                value["event"] = json!("status");
                value["canonical"] = if asker.redacts {
                    one.resource.canonical()
                } else {
                    one.resource.canonical_with_secrets()
                };
                if let Some(agents) = &agents {
                    let mut warnings = one.dangers(agents.get(&one.resource.name));
                    let report = reports.iter().filter_map(|all| all.get(&one.resource.name));
                    warnings.extend(report.flat_map(|report| report.lines(cluster.name())));
                    value["warnings"] = json!(warnings);
                }
                tell(&value);
            }
        }
        Ask::Maintenance { reason } => {
            let state_dir = &cluster.placement().local.state_dir;
            Maintenance::set(state_dir, reason.as_deref())?;
        }
        Ask::Disarmed { said } => tell(&disarmed::answer(cluster, said)?),
        Ask::SetUp if asker.preflight => setup::tell(cluster, tell)?,
        Ask::SetUp => setup::tell(cluster, &|value| tell(&with_old_codes(value.clone())))?,
        Ask::Requirements => {
            let requirements = preflight::publish(&status::subjects(seen));
            let reply = Reply {
                requirements,
                ..Reply::default()
            };
            tell(&json!(reply));
        }
        Ask::Preflight {
            requirements,
            reuse,
        } => {
            let (subjects, agents) = (status::subjects(seen), Health::ask(cluster));
            let reports = preflight::check(cluster, &subjects, &agents, &requirements, reuse);
            let reply = Reply {
                reports,
                ..Reply::default()
            };
            tell(&json!(reply));
        }
        // Taken where they were read.
        Ask::Run { .. } | Ask::Interrupt { .. } => {}
    }
    tell(&json!({"event": "end", "outcome": "done", "exit": exit::DONE}));
    Ok(())
}

/// Replaces each finding code that 0.2.0 cannot parse by the closest one that it can.
fn with_old_codes(mut line: Value) -> Value {
    let findings = line.get_mut("findings").and_then(Value::as_array_mut);
    for code in findings
        .into_iter()
        .flatten()
        .filter_map(|f| f.get_mut("code"))
    {
        let old = match Code::deserialize(&*code) {
            // Newer codes are declared after this one.
            Ok(known) if known <= Code::NothingToDo => known,
            Ok(Code::DiskDataMismatch) => Code::DiskUnusable,
            Ok(Code::VolumeNotPlaced) => Code::PlacementDisagreesWithDrbdConf,
            Ok(Code::MountOptionRejected) => Code::StoreNotMounted,
            Ok(Code::StoreCopyMounted) => Code::StoreMountedElsewhere,
            Ok(Code::RequirementMissing) => Code::ContainerConfig,
            Ok(Code::FenceDeviceUnusable) => Code::NoFenceMethod,
            Ok(Code::AgentPlacementStale) => Code::PlacementDiffers,
            _ => Code::CannotBeRead,
        };
        *code = json!(old);
    }
    line
}

/// An event with its line for people, so that the other node need not be able to create it.
fn relayed(event: &Event) -> Value {
    let mut value = event.to_json();
    value["line"] = json!(event.to_string());
    value["complains"] = json!(event.complains());
    value
}
