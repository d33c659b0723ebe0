//! Sends the calls of a session to etcd's JSON gateway.

mod messages;

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::call::{Call, Command, LeaseId, Reply, Response};
use super::capacity::{Alarms, Size, quota_warning};
use super::http::{Again, Http};
use super::refusal::Refusal;
use super::{EtcdOptions, expiry, leader, suitability};
use crate::error::{Error, ErrorKind, Result};
use messages::{Int, Lease, Streamed, Txn, TxnResponse};

/// Executes the [`Call`]s of a [`Session`](super::Session). Clones share a pool of connections.
#[derive(Clone, Debug)]
pub struct Client(Arc<Pool>);

#[derive(Debug)]
struct Pool {
    options: EtcdOptions,
    idle: Mutex<Vec<Http>>,
    /// Set once the number of members has been accepted.
    voters: OnceLock<Option<usize>>,
    /// The database's size when it was last found well within its quota.
    quota: Mutex<Option<Size>>,
}

impl Client {
    /// Checks the options, without connecting. The prefix, the machine and the known state are
    /// taken from the session instead.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Config`] for invalid endpoints or certificates.
    pub fn new(mut options: EtcdOptions) -> Result<Self> {
        options.known = None;
        Ok(Client(Arc::new(Pool {
            idle: Mutex::new(vec![Http::new(options.clone())?]),
            options,
            voters: OnceLock::new(),
            quota: Mutex::default(),
        })))
    }

    /// Blocks until etcd responds or each endpoint's deadline has passed. The first call also
    /// checks the number of members, as [`Etcd::connect`](super::Etcd::connect) does.
    #[must_use]
    pub fn call(&self, call: Call) -> Reply {
        let result = self.with_connection(|http| {
            self.check_members(http)?;
            execute(http, &call)
        });
        Reply {
            id: call.id,
            result,
        }
    }

    /// Makes calls go to the first endpoint again, if they have left it and it has recovered.
    /// Blocks like [`call`](Self::call), and delays no other call. It reads below the prefix of the
    /// options.
    ///
    /// # Errors
    ///
    /// If that endpoint does not answer, or belongs to another cluster. It then stays unused.
    pub fn return_to_first(&self) -> Result<()> {
        let key = format!("{}/", self.0.options.prefix.trim_end_matches('/'));
        self.with_connection(|http| http.return_to_first(&key))
    }

    /// If the member in use is etcd's leader, passes that role to the [preferred](EtcdOptions::preferred_leader) one,
    /// unless it lags behind. Returns whether it did. Blocks like [`call`](Self::call).
    ///
    /// # Errors
    ///
    /// If one of the two does not answer, or etcd refuses, as it does for users other than root.
    pub fn hand_over_leadership(&self) -> Result<bool> {
        let Some(endpoint) = &self.0.options.leader else {
            return Ok(false);
        };
        self.with_connection(|http| leader::hand_over(http, endpoint))
    }

    /// A warning if etcd has fewer than three members, or does not list them.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        suitability::voters_warning(*self.0.voters.get()?)
    }

    /// A warning if etcd has raised an alarm or is near its quota, if the loss of one more member would end its
    /// majority, or if a certificate is about to expire. Blocks like [`call`](Self::call).
    ///
    /// # Errors
    ///
    /// If etcd does not answer.
    pub fn capacity_warning(&self) -> Result<Option<String>> {
        self.with_connection(|http| {
            let list = serde_json::json!({"action": "GET"});
            let alarms =
                http.send_unless(Refusal::Forbidden, "maintenance/alarm", &list, Again::Yes)?;
            let alarms = alarms.and_then(|alarms| serde_json::from_value::<Alarms>(alarms).ok());
            Ok(alarms
                .and_then(|alarms| alarms.warning())
                .or_else(|| self.quota_warning(http))
                .or_else(|| {
                    suitability::silent_members_warning((*self.0.voters.get()?)?, || {
                        leader::absent_members(http)
                    })
                })
                .or_else(|| self.expiry_warning(expiry::NOTICE)))
        })
    }

    fn expiry_warning(&self, notice: SignedDuration) -> Option<String> {
        let EtcdOptions { ca, client, .. } = &self.0.options;
        let client = client.as_ref().map(|(certificate, _)| &certificate[..]);
        expiry::warning(ca.as_deref(), client, Timestamp::now(), notice)
    }

    /// A member takes far longer to list its metrics than for any other request, so they are read only if its size
    /// has changed, or while they warn.
    fn quota_warning(&self, http: &mut Http) -> Option<String> {
        let last = || self.0.quota.lock().unwrap_or_else(PoisonError::into_inner);
        let status = http.send_unless(
            Refusal::Forbidden,
            "maintenance/status",
            &serde_json::json!({}),
            Again::Yes,
        );
        let size = status
            .ok()?
            .and_then(|status| serde_json::from_value::<Size>(status).ok());
        if size.is_some() && *last() == size {
            return None;
        }
        let warning = quota_warning(&http.metrics()?);
        *last() = size.filter(|_| warning.is_none());
        warning
    }

    fn with_connection<T>(&self, work: impl FnOnce(&mut Http) -> Result<T>) -> Result<T> {
        let idle = self.idle().pop();
        let mut http = idle.map_or_else(|| Http::new(self.0.options.clone()), Ok)?;
        let result = work(&mut http);
        self.idle().push(http);
        // Members whose certificates have expired cannot reach each other, and answer no client.
        result.map_err(|error| match self.expiry_warning(SignedDuration::ZERO) {
            Some(expired) => error.with_note(&expired),
            None => error,
        })
    }

    fn check_members(&self, http: &mut Http) -> Result<()> {
        if self.0.voters.get().is_none() {
            let voters = http.voters()?;
            suitability::check_voters(voters, self.0.options.single_witness)?;
            self.0.voters.get_or_init(|| voters);
        }
        Ok(())
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Http>> {
        self.0.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn execute(http: &mut Http, call: &Call) -> Result<Response> {
    match &call.command {
        Command::Grant(length) => {
            let request = Lease {
                id: Int(0),
                ttl: Int(length.as_secs().max(1)),
            };
            exchange(http, "lease/grant", &request, Again::Yes, |lease: Lease| {
                let length = Duration::from_secs(lease.ttl.0);
                (lease.id.0 != 0).then_some(Response::Granted(LeaseId(lease.id.0 as i64), length))
            })
        }
        Command::KeepAlive(id) => {
            let request = Lease {
                id: Int(id.0 as u64),
                ttl: Int(0),
            };
            exchange(
                http,
                "lease/keepalive",
                &request,
                Again::Yes,
                |kept: Streamed<Lease>| {
                    Some(match kept.result.ttl {
                        Int(0) => Response::NoSuchLease,
                        _ => Response::KeptAlive,
                    })
                },
            )
        }
        Command::Read(read, first) => {
            let request = Txn::read(&call.prefix, *read, first.as_ref());
            exchange(http, "kv/txn", &request, Again::Yes, |done: TxnResponse| {
                done.into_listing(&call.prefix)
            })
        }
        Command::Write(changes) => {
            let guarded = changes.iter().any(|change| change.guard.is_some());
            let again = if guarded { Again::No } else { Again::Yes };
            let request = Txn::write(&call.prefix, changes);
            exchange(http, "kv/txn", &request, again, |done: TxnResponse| {
                done.into_written(changes.len())
            })
        }
    }
}

fn exchange<R: DeserializeOwned>(
    http: &mut Http,
    path: &str,
    request: &impl Serialize,
    again: Again,
    convert: impl FnOnce(R) -> Option<Response>,
) -> Result<Response> {
    let malformed = |why: String| Error::new(ErrorKind::Malformed, format!("etcd, {path}"), why);
    let body = serde_json::to_value(request).map_err(|error| malformed(error.to_string()))?;
    let Some(response) = http.send_unless(Refusal::NoSuchLease, path, &body, again)? else {
        return Ok(Response::NoSuchLease);
    };
    let response =
        serde_json::from_value(response).map_err(|error| malformed(error.to_string()))?;
    convert(response).ok_or_else(|| malformed("the response does not match the request".to_owned()))
}
