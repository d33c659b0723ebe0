//! Sends the calls of a session to etcd's JSON gateway.

mod messages;

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::call::{Call, Command, LeaseId, Reply, Response};
use super::capacity::{Alarms, DatabaseSize, quota_warning};
use super::http::{Http, Retry};
use super::refusal::Refusal;
use super::{EtcdOptions, expiry, leader, suitability};
use crate::error::{Error, ErrorKind, Result};
use messages::{GatewayInt, Lease, Streamed, Txn, TxnResponse};

/// Executes the [`Call`]s of a [`Session`](super::Session). Clones share a pool of connections.
#[derive(Clone, Debug)]
pub struct Client(Arc<ConnectionPool>);

#[derive(Debug)]
struct ConnectionPool {
    options: EtcdOptions,
    idle_connections: Mutex<Vec<Http>>,
    /// The number of etcd's voting members, set once `check_voters` has accepted it. The inner
    /// `None` means that etcd does not list its members to this user.
    voter_count: OnceLock<Option<usize>>,
    /// The database's size when it was last found well within its quota.
    last_db_size_without_warning: Mutex<Option<DatabaseSize>>,
}

impl Client {
    /// Creates a client and checks the options, without connecting. The key prefix, the machine id
    /// and the known state of the cluster come from the session, not from `options`.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Config`] for invalid endpoints or certificates.
    pub fn new(mut options: EtcdOptions) -> Result<Self> {
        options.known_cluster = None;
        Ok(Client(Arc::new(ConnectionPool {
            idle_connections: Mutex::new(vec![Http::new(options.clone())?]),
            options,
            voter_count: OnceLock::new(),
            last_db_size_without_warning: Mutex::default(),
        })))
    }

    /// Blocks until etcd responds or each endpoint's deadline has passed. The first call also
    /// checks the number of members, as [`Etcd::connect`](super::Etcd::connect) does.
    #[must_use]
    pub fn call(&self, call: Call) -> Reply {
        let result = self.with_connection(|http| {
            self.check_voter_count_once(http)?;
            execute_call(http, &call)
        });
        Reply {
            id: call.id,
            result,
        }
    }

    /// Makes calls go to the first endpoint again, if they have moved to another endpoint and the
    /// first has recovered. Blocks like [`call`](Self::call), and delays no other call. The check
    /// is a read below the prefix of the options.
    ///
    /// # Errors
    ///
    /// If that endpoint does not answer, or belongs to another cluster. It then stays unused.
    pub fn return_to_first(&self) -> Result<()> {
        let key = format!("{}/", self.0.options.prefix.trim_end_matches('/'));
        self.with_connection(|http| http.return_to_first_endpoint(&key))
    }

    /// If the member in use is etcd's leader, passes the leadership to the
    /// [preferred](EtcdOptions::preferred_leader) member, unless that member lags behind. Returns
    /// whether the leadership was passed. Blocks like [`call`](Self::call).
    ///
    /// # Errors
    ///
    /// If the leader or the preferred member does not answer, or etcd refuses, as it does for users
    /// other than root.
    pub fn hand_over_leadership(&self) -> Result<bool> {
        let Some(endpoint) = &self.0.options.preferred_leader else {
            return Ok(false);
        };
        self.with_connection(|http| leader::transfer_leadership(http, endpoint))
    }

    /// A warning if etcd has fewer than three members, or does not list them.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        suitability::voters_warning(*self.0.voter_count.get()?)
    }

    /// A warning if etcd has raised an alarm or is near its quota, if the loss of one more member would end its
    /// majority, or if a certificate is about to expire. Blocks like [`call`](Self::call).
    ///
    /// # Errors
    ///
    /// If etcd does not answer.
    pub fn capacity_warning(&self) -> Result<Option<String>> {
        self.with_connection(|http| {
            let list_alarms_request = serde_json::json!({"action": "GET"});
            let alarms = http.send_tolerating_refusal(
                Refusal::Forbidden,
                "maintenance/alarm",
                &list_alarms_request,
                Retry::Yes,
            )?;
            let alarms = alarms.and_then(|alarms| serde_json::from_value::<Alarms>(alarms).ok());
            Ok(alarms
                .and_then(|alarms| alarms.warning())
                .or_else(|| self.quota_warning(http))
                .or_else(|| {
                    suitability::silent_members_warning((*self.0.voter_count.get()?)?, || {
                        leader::silent_or_leaderless_endpoints(http)
                    })
                })
                .or_else(|| self.expiry_warning(expiry::EXPIRY_WARNING_PERIOD)))
        })
    }

    fn expiry_warning(&self, warning_period: SignedDuration) -> Option<String> {
        let EtcdOptions {
            ca_pem,
            client_identity,
            ..
        } = &self.0.options;
        let client_pem = client_identity
            .as_ref()
            .map(|(certificate, _)| &certificate[..]);
        expiry::warning(
            ca_pem.as_deref(),
            client_pem,
            Timestamp::now(),
            warning_period,
        )
    }

    /// Warns if the database is near its quota. A member takes far longer to list its metrics than
    /// for any other request, so they are read only if the database's size has changed, or while
    /// the warning lasts.
    fn quota_warning(&self, http: &mut Http) -> Option<String> {
        let lock_last_db_size = || {
            self.0
                .last_db_size_without_warning
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
        };
        let status = http.send_tolerating_refusal(
            Refusal::Forbidden,
            "maintenance/status",
            &serde_json::json!({}),
            Retry::Yes,
        );
        let db_size = status
            .ok()?
            .and_then(|status| serde_json::from_value::<DatabaseSize>(status).ok());
        if db_size.is_some() && *lock_last_db_size() == db_size {
            return None;
        }
        let warning = quota_warning(&http.metrics()?);
        *lock_last_db_size() = db_size.filter(|_| warning.is_none());
        warning
    }

    fn with_connection<T>(&self, work: impl FnOnce(&mut Http) -> Result<T>) -> Result<T> {
        let idle_connection = self.idle_connections().pop();
        let mut http = idle_connection.map_or_else(|| Http::new(self.0.options.clone()), Ok)?;
        let result = work(&mut http);
        self.idle_connections().push(http);
        // Mention an expired certificate in the error, because it may be the cause: etcd members
        // with expired certificates cannot reach each other, and answer no client.
        result.map_err(|error| match self.expiry_warning(SignedDuration::ZERO) {
            Some(expiry_warning) => error.with_note(&expiry_warning),
            None => error,
        })
    }

    fn check_voter_count_once(&self, http: &mut Http) -> Result<()> {
        if self.0.voter_count.get().is_none() {
            let voter_count = http.count_voters()?;
            suitability::check_voters(voter_count, self.0.options.allows_single_witness)?;
            self.0.voter_count.get_or_init(|| voter_count);
        }
        Ok(())
    }

    fn idle_connections(&self) -> MutexGuard<'_, Vec<Http>> {
        self.0
            .idle_connections
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

fn execute_call(http: &mut Http, call: &Call) -> Result<Response> {
    match &call.command {
        Command::GrantLease(length) => {
            let request = Lease {
                id: GatewayInt(0),
                ttl: GatewayInt(length.as_secs().max(1)),
            };
            send_and_parse_response(http, "lease/grant", &request, Retry::Yes, |lease: Lease| {
                let length = Duration::from_secs(lease.ttl.0);
                (lease.id.0 != 0)
                    .then_some(Response::LeaseGranted(LeaseId(lease.id.0 as i64), length))
            })
        }
        Command::KeepAlive(id) => {
            let request = Lease {
                id: GatewayInt(id.0 as u64),
                ttl: GatewayInt(0),
            };
            send_and_parse_response(
                http,
                "lease/keepalive",
                &request,
                Retry::Yes,
                |response: Streamed<Lease>| {
                    Some(match response.result.ttl {
                        GatewayInt(0) => Response::NoSuchLease,
                        _ => Response::LeaseKeptAlive,
                    })
                },
            )
        }
        Command::Read(read, preceding_operation) => {
            let request = Txn::read(&call.prefix, *read, preceding_operation.as_ref());
            send_and_parse_response(
                http,
                "kv/txn",
                &request,
                Retry::Yes,
                |response: TxnResponse| response.into_listing(&call.prefix),
            )
        }
        Command::Write(changes) => {
            let has_guarded_change = changes.iter().any(|change| change.guard.is_some());
            let retry = if has_guarded_change {
                Retry::No
            } else {
                Retry::Yes
            };
            let request = Txn::write(&call.prefix, changes);
            send_and_parse_response(http, "kv/txn", &request, retry, |response: TxnResponse| {
                response.into_write_response(changes.len())
            })
        }
    }
}

fn send_and_parse_response<R: DeserializeOwned>(
    http: &mut Http,
    path: &str,
    request: &impl Serialize,
    retry: Retry,
    convert: impl FnOnce(R) -> Option<Response>,
) -> Result<Response> {
    let malformed_error =
        |why: String| Error::new(ErrorKind::Malformed, format!("etcd, {path}"), why);
    let body = serde_json::to_value(request).map_err(|error| malformed_error(error.to_string()))?;
    let Some(response) = http.send_tolerating_refusal(Refusal::NoSuchLease, path, &body, retry)?
    else {
        return Ok(Response::NoSuchLease);
    };
    let response =
        serde_json::from_value(response).map_err(|error| malformed_error(error.to_string()))?;
    convert(response)
        .ok_or_else(|| malformed_error("the response does not match the request".to_owned()))
}
