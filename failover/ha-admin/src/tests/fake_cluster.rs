//! Two nodes in memory that answer the protocol, and fail at a chosen call.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ha_failover::facts::ContainerFacts;
use ha_failover::{Error, ErrorKind, Finding, Request, Result};
use serde::Serialize;

use super::healthy;
use crate::model::files::Files;
use crate::model::named::{NamedFile, NamedFiles};
use crate::planners::survey::{NodeSurvey, Survey};
use crate::protocol::{Applied, Call, Reply, call};
use crate::session::host::{Host, Transport};
use crate::{Admin, Hosts};

/// What happens at one call that changes something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The node reports an error, and has changed nothing.
    Error,
    /// The node executes the call, but its reply is late, which ends that session.
    Timeout,
    /// The node executes the call, and then the client dies. No later call arrives anywhere.
    ClientCrash,
}

/// What an operation can change on a node, apart from the records of its progress.
#[derive(Clone, PartialEq)]
pub(super) struct NodeState {
    pub(super) files: Files,
    /// The files at the last reload.
    pub(super) in_effect: Files,
    pub(super) named: Vec<NamedFile>,
    pub(super) has_pending_change: bool,
    pub(super) container_dirs: Vec<String>,
}

pub(super) struct State {
    pub(super) survey: Survey,
    in_effect: Vec<Files>,
    /// The number of calls so far that change something.
    pub(super) changes: usize,
    /// The fault, and the value of `changes` at which it happens.
    pub(super) fault: Option<(Fault, usize)>,
    is_client_dead: bool,
    /// The nodes whose configuration was locked, in order.
    pub(super) locked: Vec<String>,
}

pub(super) struct FakeCluster {
    state: Arc<Mutex<State>>,
    state_dir: tempfile::TempDir,
}

impl FakeCluster {
    /// The nodes of [`healthy`], with the container `web` placed on the active node a.
    pub(super) fn new() -> Self {
        let mut survey = healthy();
        let containers = &mut survey.facts(0).containers;
        containers.insert("web".into(), ContainerFacts::new(None));
        let state = State {
            in_effect: Vec::from_iter(survey.nodes.iter().map(|node| node.config.files.clone())),
            survey,
            changes: 0,
            fault: None,
            is_client_dead: false,
            locked: Vec::new(),
        };
        FakeCluster {
            state: Arc::new(Mutex::new(state)),
            state_dir: tempfile::tempdir().unwrap(),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Opens the sessions of a new client on the node with the index `local`.
    pub(super) fn connect(&self, local: usize) -> Hosts {
        self.state().is_client_dead = false;
        let names = ["a", "b"];
        let host = |index: usize| {
            let (name, state) = (names[index], Arc::clone(&self.state));
            let session = FakeSession {
                index,
                state,
                has_timed_out: false,
            };
            Host::new(name, (index != local).then(|| name.into()), session)
        };
        let admin = Admin::new("/etc/ha-failover/placement.toml", names[local]);
        Hosts::new(
            admin,
            self.state_dir.path().into(),
            vec![host(local), host(1 - local)],
        )
    }

    pub(super) fn nodes(&self) -> Vec<NodeState> {
        let state = self.state();
        let describe = |(node, in_effect): (&NodeSurvey, &Files)| NodeState {
            files: node.config.files.clone(),
            in_effect: in_effect.clone(),
            named: node.named.contents.values().flatten().cloned().collect(),
            has_pending_change: node.config.is_pending(),
            container_dirs: node.facts["r0"].lxcpath.clone(),
        };
        let nodes = state.survey.nodes.iter().zip(&state.in_effect);
        nodes.map(describe).collect()
    }
}

fn done(value: impl Serialize) -> Vec<u8> {
    serde_json::to_vec(&Reply::Done(value)).unwrap()
}

impl State {
    /// Answers a call that changes nothing. Returns `None` for any other.
    fn query(&mut self, index: usize, call: &Call) -> Option<Vec<u8>> {
        let node = &self.survey.nodes[index];
        Some(match call {
            Call::ReadConfig(_) => {
                self.locked.push(node.name.clone());
                done(&node.config)
            }
            Call::Facts(call::Facts { resource, .. }) => done(&node.facts[resource]),
            Call::Inventory(_) => done(&node.inventory),
            Call::Validate(_) => done(Vec::<Finding>::new()),
            Call::ReadNamedFiles(call::ReadNamedFiles(paths)) => {
                let mut contents =
                    BTreeMap::from_iter(paths.iter().map(|path| (path.clone(), None)));
                contents.extend(node.named.contents.clone());
                done(NamedFiles {
                    contents,
                    ..node.named.clone()
                })
            }
            _ => return None,
        })
    }

    fn change(&mut self, index: usize, call: Call) {
        let is_placed_anywhere = |name: &str| {
            let on_disk = self.survey.nodes.iter().map(|node| &node.config.files);
            let mut resources = on_disk.chain(&self.in_effect).flat_map(Files::resources);
            resources.any(|resource| resource.containers.iter().any(|it| it.name == name))
        };
        if let Call::Operate(call::Operate { request, .. }) = &call
            && let Request::RemoveContainer { container, .. } = &**request
        {
            assert!(
                !is_placed_anywhere(container),
                "a node still needs {container}"
            );
        }
        let node = &mut self.survey.nodes[index];
        let (config, facts) = (&mut node.config, node.facts.get_mut("r0").unwrap());
        let settled = |files, generation| Applied {
            files,
            pending: false,
            pending_by: None,
            received: None,
            generation,
        };
        let generation = config.generation().cloned();
        match call {
            Call::Install(call::Install {
                old,
                new,
                operation,
            }) => {
                let is_unedited = config.files == old
                    || config.applied.as_ref().unwrap().accounts_for(&config.files);
                config.applied = Some(Applied {
                    pending: true,
                    received: (is_unedited && operation.as_deref() == Some("apply"))
                        .then(|| new.clone()),
                    pending_by: operation,
                    ..settled(old, generation)
                });
                config.files = new;
            }
            Call::Restore(call::Restore { old }) => {
                (config.applied, config.files) = (Some(settled(old.clone(), generation)), old)
            }
            Call::Commit(call::Commit {
                files,
                generation,
                versions,
                ..
            }) => {
                config.applied = Some(settled(files.unwrap(), generation));
                node.named.common.extend(versions);
            }
            Call::Reload(_) => {
                self.in_effect[index] = config.files.clone();
                let resource = &config.files.resources()[0];
                if let Some(record) = &mut facts.store {
                    record.placement = resource.canonical();
                }
                let placed = &resource.containers;
                facts
                    .containers
                    .retain(|name, _| placed.iter().any(|it| it.name == *name));
            }
            Call::WriteNamedFiles(call::WriteNamedFiles(files)) => {
                node.named.contents.extend(files)
            }
            Call::Operate(call::Operate { request, .. }) => match *request {
                Request::RemoveContainer { container, .. } => {
                    facts.lxcpath.retain(|name| *name != container)
                }
                Request::StopContainer { .. } => {}
                other => panic!("the fake node cannot {}", other.name()),
            },
            Call::TestFenceDevices(_) => {}
            other => panic!(
                "the fake node lacks {}",
                serde_json::to_string(&other).unwrap()
            ),
        }
    }
}

struct FakeSession {
    index: usize,
    state: Arc<Mutex<State>>,
    has_timed_out: bool,
}

impl std::fmt::Debug for FakeSession {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "fake node {}", self.index)
    }
}

impl Transport for FakeSession {
    fn exchange(
        &mut self,
        node: &str,
        request: &str,
        _: Duration,
        _: &dyn Fn() -> bool,
    ) -> Result<Vec<u8>> {
        let ended = Err(Error::new(
            ErrorKind::Peer,
            format!("{node}: the session ended"),
        ));
        let (mut state, call) = (
            self.state.lock().unwrap(),
            serde_json::from_str(request).unwrap(),
        );
        if state.is_client_dead || self.has_timed_out {
            return ended;
        }
        if let Some(reply) = state.query(self.index, &call) {
            return Ok(reply);
        }
        let changes = state.changes;
        let fault = state
            .fault
            .take_if(|(_, at)| *at == changes)
            .map(|(fault, _)| fault);
        state.changes += 1;
        if fault == Some(Fault::Error) {
            let failure = Reply::<()>::Failed {
                message: "injected".into(),
                remedy: None,
            };
            return Ok(serde_json::to_vec(&failure).unwrap());
        }
        state.change(self.index, call);
        self.has_timed_out = fault == Some(Fault::Timeout);
        state.is_client_dead = fault == Some(Fault::ClientCrash);
        if fault.is_some() { ended } else { Ok(done(())) }
    }

    fn has_timed_out(&self) -> bool {
        self.has_timed_out
    }
}
