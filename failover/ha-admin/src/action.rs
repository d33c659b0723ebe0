//! The actions of administrative plans, and how they are carried out.

mod etcd;
pub(crate) mod new_store;
mod transfer;
mod wait;

use std::collections::BTreeMap;
use std::marker::PhantomData;

use ha_container::migration::Scope;
use ha_failover::{Attestation, Request, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::base::error::failed;
use crate::base::parallel::side_by_side;
use crate::ensemble::{Ensemble, Machine};
use crate::model::backup_program::Move;
use crate::progress::reporter::Reporter;
use crate::protocol::{Call, TypedCall, call};
use crate::session::host::Host;
use crate::session::hosts::Hosts;

/// A call that a plan keeps for later, of any type whose reply can be read as an `R`.
pub(crate) struct Deferred<R> {
    pub(crate) call: Call,
    reply: PhantomData<R>,
}

/// Remarks for the operator, or null from a call that has no result.
pub(crate) type Notes = Option<Vec<String>>;

/// The JSON of this type is also that of an `R`.
pub(crate) trait ReadableAs<R> {}
impl<R> ReadableAs<R> for R {}
impl ReadableAs<Notes> for () {}
impl ReadableAs<Notes> for Vec<String> {}

impl<R> Deferred<R> {
    pub(crate) fn new(call: impl TypedCall<Reply: ReadableAs<R>>) -> Self {
        Deferred {
            call: call.into_call(),
            reply: PhantomData,
        }
    }
}

impl<R: Serialize + DeserializeOwned> TypedCall for Deferred<R> {
    type Reply = R;

    fn into_call(self) -> Call {
        self.call
    }
}

/// What a step does on its node. Each is safe to repeat.
pub(crate) enum Action {
    /// One call, whose reply is a list of notes.
    Call(Deferred<Notes>),
    /// Its reply lists what the container lacks.
    Finish(call::FinishContainer),
    /// Its reply has notes, and what the restored files lack.
    RestorePath(call::RestorePath),
    /// Like [`Action::Call`]; a failure only makes the operation incomplete, with this text.
    Try(Deferred<Notes>, String),
    /// It has nothing to roll back and may take long, so a signal ends it.
    Build(call::BuildContainer),
    ExchangeKeys,
    /// From the local node.
    CopyFiles,
    /// Prepares a new store on all these nodes at once. With `blank` disks, earlier records of it are obsolete.
    Prepare {
        resource: String,
        nodes: Vec<String>,
        blank: bool,
    },
    Zero(new_store::Zero),
    Initialize(new_store::Initialize),
    /// Brings a replica up, and has the active node listen for it.
    Join {
        resource: String,
        active: String,
    },
    RequireAttached {
        resource: String,
        volume: u16,
    },
    AwaitConnected {
        resource: String,
        peers: Vec<String>,
    },
    /// Releases the configuration locks, as it may take hours.
    WaitSync {
        resource: String,
        source: String,
    },
    /// Releases the locks, too.
    BackUp {
        resource: String,
    },
    /// Copies a container from this node's store to that of the node `to`.
    Transfer {
        what: Move,
        scope: Scope,
        to: String,
    },
    /// On a machine that need not be a node.
    Script(Machine, String),
    /// The same; a failure only makes the operation incomplete, with this text.
    TryScript(Machine, String, String),
    /// Adds the member with this index to a running etcd, unless it belongs to it.
    JoinEtcd(Ensemble, usize),
    /// Waits until each member answers this node.
    AwaitEtcd(Ensemble),
    /// Waits until the node's agent protects these resources.
    AwaitAgent {
        resources: Vec<String>,
        watchdog: bool,
        heartbeat: bool,
        /// An earlier step has armed the agents.
        armed: bool,
    },
}

impl Action {
    pub(crate) fn call(call: impl TypedCall<Reply: ReadableAs<Notes>>) -> Self {
        Action::Call(Deferred::new(call))
    }

    /// A single-node operation, which has its own plan, journal and ledger.
    pub(crate) fn operate(resource: &str, request: Request) -> Self {
        Action::call(call::Operate {
            resource: resource.to_owned(),
            request: request.into(),
        })
    }

    pub(crate) fn perform(
        self,
        hosts: &Hosts,
        node: &str,
        reporter: &mut Reporter<'_>,
    ) -> Result<()> {
        // The others act on a node.
        match &self {
            Action::Script(machine, script) => return machine.run(hosts, script).map(drop),
            Action::TryScript(machine, script, left) => {
                machine
                    .run(hosts, script)
                    .err()
                    .into_iter()
                    .for_each(|e| reporter.omit(format!("{left} ({})", e.chain())));
                return Ok(());
            }
            Action::JoinEtcd(ensemble, member) => {
                return etcd::join(hosts, ensemble, *member, reporter);
            }
            _ => {}
        }
        let host = hosts.get(node)?;
        let all = |nodes: &[String]| {
            nodes
                .iter()
                .map(|node| hosts.get(node))
                .collect::<Result<Vec<_>>>()
        };
        match self {
            Action::Build(call) => host.call_until(call, &|| reporter.is_cancelled()),
            Action::Try(call, left) => {
                if let Err(error) = with_notes(host, call, reporter) {
                    reporter.omit(format!("{left} ({})", error.chain()));
                }
                Ok(())
            }
            Action::Call(call) => with_notes(host, call, reporter),
            Action::Finish(call) => {
                host.call(call)?
                    .into_iter()
                    .for_each(|what| reporter.omit(what));
                Ok(())
            }
            Action::RestorePath(call) => {
                let restored = host.call(call)?;
                (restored.notes.into_iter()).for_each(|note| reporter.note(note));
                (restored.omitted.into_iter()).for_each(|what| reporter.omit(what));
                Ok(())
            }
            Action::ExchangeKeys => exchange_keys(hosts, reporter),
            Action::CopyFiles => {
                let files = hosts.local().call(call::ReadAuxiliaryFiles)?;
                with_notes(host, call::WriteAuxiliaryFiles(files), reporter)
            }
            Action::Prepare {
                resource,
                nodes,
                blank,
            } => {
                let members = all(&nodes)?;
                for member in members.iter().filter(|_| blank) {
                    forget_store(member, &resource)?;
                }
                in_parallel(
                    &resource,
                    members
                        .into_iter()
                        .map(|member| (member, Request::Prepare))
                        .collect(),
                )
            }
            Action::Zero(zero) => zero.perform(hosts, reporter),
            Action::Initialize(initialize) => initialize.perform(hosts, host, reporter),
            Action::Join { resource, active } => {
                let active = hosts.get(&active)?;
                if active.drbd(&resource)?.is_some_and(|drbd| drbd.given_up()) {
                    // Each waits for the other.
                    return in_parallel(
                        &resource,
                        vec![(active, Request::Up), (host, Request::Prepare)],
                    );
                }
                host.operate(&resource, Request::Prepare)
            }
            Action::RequireAttached { resource, volume } => {
                require_attached(host, &resource, volume)
            }
            Action::AwaitConnected { resource, peers } => {
                wait::until_connected(host, &resource, &peers, reporter)
            }
            Action::WaitSync { resource, source } => {
                unlock(hosts)?;
                wait::follow_resync(&resource, hosts.get(&source)?, node, reporter)?;
                // Records in the node's ledger that the replica is current.
                host.operate(&resource, Request::Up)
            }
            Action::BackUp { resource } => {
                unlock(hosts)?;
                let omitted =
                    host.call_until(call::BackUp { resource }, &|| reporter.is_cancelled())?;
                omitted.into_iter().for_each(|what| reporter.omit(what));
                Ok(())
            }
            Action::Transfer { what, scope, to } => {
                transfer::relay((host, hosts.get(&to)?), &what, scope, reporter)
            }
            Action::AwaitEtcd(ensemble) => {
                etcd::await_members(host, &ensemble, &ensemble.members, reporter)
            }
            Action::AwaitAgent {
                resources,
                watchdog,
                heartbeat,
                armed,
            } => {
                wait::until_protected(host, &resources, watchdog, armed, reporter)?;
                if heartbeat {
                    wait::for_heartbeats(host, reporter);
                }
                Ok(())
            }
            Action::Script(..) | Action::TryScript(..) | Action::JoinEtcd(..) => Ok(()),
        }
    }
}

fn unlock(hosts: &Hosts) -> Result<()> {
    hosts.iter().try_for_each(|host| host.call(call::Unlock))
}

fn with_notes(
    host: &Host,
    call: impl TypedCall<Reply: ReadableAs<Notes>>,
    reporter: &mut Reporter<'_>,
) -> Result<()> {
    let notes = host.call(Deferred::<Notes>::new(call))?;
    notes
        .into_iter()
        .flatten()
        .for_each(|note| reporter.note(note));
    Ok(())
}

fn exchange_keys(hosts: &Hosts, reporter: &mut Reporter<'_>) -> Result<()> {
    let mut identities = BTreeMap::new();
    for host in hosts.iter() {
        identities.insert(host.name().to_owned(), host.call(call::SshIdentity)?);
    }
    hosts.iter().try_for_each(|host| {
        let mut peers = identities.clone();
        peers.remove(host.name());
        with_notes(host, call::Trust(peers), reporter)
    })
}

fn forget_store(host: &Host, resource: &str) -> Result<()> {
    let facts = host.facts(resource)?;
    let ledger = &facts.ledger;
    if facts.drbd.is_some() || (ledger.epoch == 0 && ledger.fsid.is_none() && !ledger.initializing)
    {
        return Ok(());
    }
    let reason = Attestation::new("failover create: the disks of all nodes are blank")?;
    host.operate(resource, Request::wipe_metadata(Some(reason)))
}

fn in_parallel(resource: &str, requests: Vec<(&Host, Request)>) -> Result<()> {
    side_by_side(requests, |(host, request)| host.operate(resource, request))
        .into_iter()
        .collect()
}

/// An agent may have attached the old disk again before drbd.conf was changed.
fn require_attached(host: &Host, resource: &str, volume: u16) -> Result<()> {
    if let Some(volume) = host.facts(resource)?.conf.volumes.get(&volume) {
        let info = host.call(call::InspectDisk {
            path: volume.disk.clone(),
            slot: None,
        })?;
        if !info.minors.contains(&volume.minor) {
            return Err(failed(format!(
                "{resource} is not attached to {}",
                volume.disk.display()
            ))
            .remedy(format!("see the kernel log of {}", host.name())));
        }
    }
    Ok(())
}
