//! Sends one request to one of several endpoints, within a deadline, and checks the cluster's
//! identity and revision in the answer.
//!
//! # Invariants
//!
//! A request with `Retry::No` goes to another endpoint only if the previous endpoint has certainly
//! not executed it. A repeated compare-and-swap would fail because of its own first attempt, and
//! the caller would believe that nothing was changed.
//!
//! `send_checked` refuses a response from another cluster, and a transaction whose revision is
//! older than one seen before. Once it has seen such a revision it refuses every request, because a
//! restored record may name a node with old data. The other `send` functions make no such check, so
//! their callers must check any record themselves.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use ureq::Agent;
use ureq::tls::{Certificate, ClientCert, PrivateKey, RootCerts, TlsConfig};
use ureq::unversioned::transport::DefaultConnector;

use super::known::Known;
use super::names::AddressCache;
use super::options::{EtcdOptions, mask_credentials, mask_credentials_of_all};
use super::refusal::Refusal;
use super::wire::{encode_base64, parse_u64};
use crate::error::{Error, ErrorKind, Result};

/// The size of the largest response that this client reads, in bytes.
const MAX_RESPONSE_BYTES: u64 = 64 << 20;
/// How long an idle connection is kept. This is longer than the interval between two health checks
/// of the etcd members, so that a check needs no new TLS handshake.
const MAX_IDLE_TIME: Duration = Duration::from_secs(45);

/// Whether a request with an unknown result may be repeated at another
/// endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retry {
    Yes,
    /// The request must not be repeated, for example a compare-and-swap, whose second attempt would
    /// fail because of the first.
    No,
}

/// A connection to an etcd cluster, which moves to the next endpoint when a member fails.
pub(super) struct Http {
    agent: Agent,
    address_cache: AddressCache,
    endpoints: Vec<String>,
    /// The index of the endpoint that this connection is using.
    endpoint_index: usize,
    /// The index of the endpoint to try first, shared with the other connections from the same
    /// options.
    shared_endpoint_index: Arc<AtomicUsize>,
    credentials: Option<(String, String)>,
    auth_token: Option<String>,
    /// Credentials are configured, but etcd's authentication was disabled at the last login.
    auth_disabled: bool,
    known_cluster: Option<Known>,
    /// The put request that marks etcd as restored, for the nodes that cannot detect the restore
    /// themselves. It is cleared once it has been sent.
    pub(super) put_restore_marker_request: Option<Value>,
    /// An operation that changes no key. Adding it to a read transaction sends that transaction
    /// through etcd's Raft log, so that its result cannot be stale.
    pub(super) barrier_operation: Option<Value>,
}

/// Omits the password, the token and the key, so that they cannot reach a log.
impl fmt::Debug for Http {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Http")
            .field("endpoints", &mask_credentials_of_all(&self.endpoints))
            .field("known", &self.known_cluster)
            .finish_non_exhaustive()
    }
}

/// The reason why a request to one etcd endpoint gave no usable response.
enum RequestFailure {
    /// The request did not reach etcd, so it was not executed.
    NotSent(String),
    /// The request may have been executed, but no usable response arrived.
    OutcomeUnknown(String),
    /// The TLS handshake has failed, for example because one side rejects the other's certificate.
    TlsRejected(String),
    /// etcd refuses the request, with this message.
    Refused(Refusal, String),
}

impl Http {
    pub(super) fn new(options: EtcdOptions) -> Result<Self> {
        let config_error = |object: &str, why: String| Error::new(ErrorKind::Config, object, why);
        let endpoints: Vec<String> = options
            .endpoints
            .iter()
            .map(|endpoint| endpoint.trim_end_matches('/').to_owned())
            .collect();
        if endpoints.is_empty() {
            return Err(config_error("etcd", "no endpoint is given".to_owned()));
        }
        for endpoint in &mask_credentials_of_all(&endpoints) {
            let is_https = endpoint.starts_with("https://");
            if !is_https && !endpoint.starts_with("http://") {
                return Err(config_error(
                    endpoint,
                    "an endpoint must begin with https:// or http://".to_owned(),
                ));
            }
            if is_https && options.ca_pem.is_none() {
                let why =
                    "https needs the CA certificate that signed etcd's certificate".to_owned();
                return Err(config_error(endpoint, why));
            }
        }
        let mut config = Agent::config_builder()
            .timeout_global(Some(options.endpoint_timeout))
            .max_idle_age(MAX_IDLE_TIME)
            .http_status_as_error(false)
            .max_redirects(0)
            .proxy(None);
        if let Some(ca) = &options.ca_pem {
            #[allow(
                deprecated,
                reason = "what others want for keeping secrets for decades takes minutes to build"
            )]
            let mut provider = rustls::crypto::ring::default_provider();
            // rustls sends a key share for the first key exchange group in this list. X25519 goes
            // first, because etcd is slow at P-384.
            provider
                .kx_groups
                .sort_by_key(|group| group.name() != rustls::NamedGroup::X25519);
            let mut tls = TlsConfig::builder()
                .unversioned_rustls_crypto_provider(Arc::new(provider))
                .root_certs(RootCerts::new_with_certs(&parse_certificates(
                    "the CA certificate",
                    ca,
                )?));
            if let Some((certificate, key)) = &options.client_identity {
                let chain = parse_certificates("the client's certificate", certificate)?;
                let key = PrivateKey::from_pem(key)
                    .map_err(|error| config_error("the client's key", error.to_string()))?;
                tls = tls.client_cert(Some(ClientCert::new_with_certs(&chain, key)));
            }
            config = config.tls_config(tls.build());
        }
        Ok(Http {
            agent: Agent::with_parts(
                config.build(),
                DefaultConnector::default(),
                options.address_cache.clone(),
            ),
            address_cache: options.address_cache,
            endpoints,
            endpoint_index: 0,
            shared_endpoint_index: options.shared_endpoint_index,
            credentials: options.credentials,
            auth_token: None,
            auth_disabled: false,
            barrier_operation: None,
            known_cluster: options.known_cluster,
            put_restore_marker_request: None,
        })
    }

    pub(super) fn known_cluster(&self) -> Option<Known> {
        self.known_cluster
    }

    pub(super) fn merge_known_cluster(&mut self, other: Known) {
        self.known_cluster = Some(self.known_cluster.map_or(other, |known| known.and(other)));
    }

    /// Sends a request, and checks the cluster's identity and revision in the response.
    pub(super) fn send_checked(&mut self, path: &str, body: &Value, retry: Retry) -> Result<Value> {
        self.refuse_if_restored()?;
        let mut answer = self.send(path, body, retry)?;
        let newest_known_revision = self.known_cluster.map_or(0, |known| known.revision);
        // If the response is older than a revision seen before, repeat the transaction as a write.
        // A read can be stale in etcd before 3.4.42, 3.5.28 and 3.6.9, but a write cannot.
        if path == "kv/txn"
            && retry == Retry::Yes
            && parse_u64(&answer["header"]["revision"])? < newest_known_revision
        {
            let mut body = body.clone();
            if let Some(operations) = body["success"].as_array_mut() {
                operations.extend(self.barrier_operation.clone());
            }
            answer = self.send(path, &body, retry)?;
        }
        self.check_cluster_id_and_revision(path, answer)
    }

    pub(super) fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Asks each endpoint for its etcd version. The endpoints are returned with their credentials
    /// masked.
    pub(super) fn server_versions(&self) -> Vec<(String, Result<String>)> {
        #[derive(serde::Deserialize)]
        struct Versions {
            etcdserver: String,
        }
        let fetch_version = |endpoint: &str| {
            let text = self.get_text(endpoint, "version")?;
            serde_json::from_str(&text)
                .map(|versions: Versions| versions.etcdserver)
                .map_err(|error| {
                    RequestFailure::OutcomeUnknown(format!("no version in its response: {error}"))
                })
        };
        let endpoints = self.endpoints.iter();
        endpoints
            .map(|endpoint| {
                (
                    mask_credentials(endpoint),
                    fetch_version(endpoint).map_err(|failure| failure.into_error(endpoint)),
                )
            })
            .collect()
    }

    fn get_text(&self, endpoint: &str, path: &str) -> std::result::Result<String, RequestFailure> {
        let response = self.agent.get(format!("{endpoint}/{path}")).call();
        response
            .and_then(|mut response| {
                let body = response.body_mut().with_config();
                body.limit(MAX_RESPONSE_BYTES).read_to_string()
            })
            .map_err(|error| classify_transport_error(endpoint, error))
    }

    /// The metrics of the member that answered last, if it serves them.
    pub(super) fn metrics(&self) -> Option<String> {
        let endpoint = self
            .endpoints
            .get(self.shared_endpoint_index.load(Ordering::Relaxed))?;
        self.get_text(endpoint, "metrics").ok()
    }

    /// Counts etcd's voting members. Returns `None` if etcd refuses to list its members to this
    /// user: from 3.4.42, 3.5.28 and 3.6.9 on, it lists them only to root.
    pub(super) fn count_voters(&mut self) -> Result<Option<usize>> {
        const MEMBER_LIST_PATH: &str = "cluster/member/list";
        self.refuse_if_restored()?;
        let Some(member_list) = self.send_tolerating_refusal(
            Refusal::Forbidden,
            MEMBER_LIST_PATH,
            &json!({}),
            Retry::Yes,
        )?
        else {
            return Ok(None);
        };
        let member_list = self.check_cluster_id_and_revision(MEMBER_LIST_PATH, member_list)?;
        let members = member_list["members"].as_array().into_iter().flatten();
        Ok(Some(
            members.filter(|member| member["isLearner"] != true).count(),
        ))
    }

    /// Goes back to the first endpoint if it answers a linearizable read of `key`, for the same
    /// cluster as the endpoint in use.
    pub(super) fn return_to_first_endpoint(&mut self, key: &str) -> Result<()> {
        if self.shared_endpoint_index.load(Ordering::Relaxed) == 0 {
            return Ok(());
        }
        let body = json!({"key": encode_base64(key), "count_only": true});
        let parse_cluster_id = |answer: Value| parse_u64(&answer["header"]["cluster_id"]);
        let known_cluster_id = parse_cluster_id(self.send("kv/range", &body, Retry::Yes)?)?;
        let endpoint = &self.endpoints[0];
        let answer = self
            .post_to_endpoint(endpoint, "kv/range", &body)
            .map_err(|failure| {
                self.address_cache.mark_for_lookup(endpoint);
                failure.into_error(endpoint)
            })?;
        let first_endpoint_cluster_id = parse_cluster_id(answer)?;
        if first_endpoint_cluster_id != known_cluster_id {
            return Err(other_cluster_error(
                mask_credentials(endpoint),
                first_endpoint_cluster_id,
                known_cluster_id,
            ));
        }
        self.shared_endpoint_index.store(0, Ordering::Relaxed);
        Ok(())
    }

    /// Sends a request to the endpoint that answered last. If that one fails, tries the others,
    /// provided that the request was not executed or `retry` allows repeating it.
    pub(super) fn send(&mut self, path: &str, body: &Value, retry: Retry) -> Result<Value> {
        self.send_as_user(path, body, retry)
            .map_err(|(endpoint, failure)| failure.into_error(&endpoint))
    }

    /// Sends a request to `endpoint` only. The request carries the token of the last login, and no
    /// new login is attempted.
    pub(super) fn send_to(&self, endpoint: &str, path: &str, body: &Value) -> Result<Value> {
        self.post_to_endpoint(endpoint.trim_end_matches('/'), path, body)
            .map_err(|failure| failure.into_error(endpoint))
    }

    /// Sends a request like [`send`](Self::send), but returns `None` instead of an error if etcd
    /// answers with `tolerated_refusal`.
    pub(super) fn send_tolerating_refusal(
        &mut self,
        tolerated_refusal: Refusal,
        path: &str,
        body: &Value,
        retry: Retry,
    ) -> Result<Option<Value>> {
        match self.send_as_user(path, body, retry) {
            Ok(answer) => Ok(Some(answer)),
            Err((_, RequestFailure::Refused(refusal, _))) if refusal == tolerated_refusal => {
                Ok(None)
            }
            Err((endpoint, failure)) => Err(failure.into_error(&endpoint)),
        }
    }

    fn send_as_user(
        &mut self,
        path: &str,
        body: &Value,
        retry: Retry,
    ) -> Result<Value, (String, RequestFailure)> {
        if self.auth_token.is_none() && !self.auth_disabled {
            self.log_in()?;
        }
        match self.try_endpoints(path, body, retry) {
            Err((_, RequestFailure::Refused(Refusal::LoginNeeded, _)))
                if self.credentials.is_some() =>
            {
                self.log_in()?;
                self.try_endpoints(path, body, retry)
            }
            result => result,
        }
    }

    fn log_in(&mut self) -> Result<(), (String, RequestFailure)> {
        let Some((name, password)) = &self.credentials else {
            return Ok(());
        };
        (self.auth_token, self.auth_disabled) = (None, false);
        let body = json!({"name": name, "password": password});
        match self.try_endpoints("auth/authenticate", &body, Retry::Yes) {
            Err((_, RequestFailure::Refused(Refusal::AuthDisabled, _))) => {
                self.auth_disabled = true
            }
            answer => self.auth_token = answer?["token"].as_str().map(str::to_owned),
        }
        Ok(())
    }

    fn try_endpoints(
        &mut self,
        path: &str,
        body: &Value,
        retry: Retry,
    ) -> Result<Value, (String, RequestFailure)> {
        let mut last_failure = None;
        self.endpoint_index = self.shared_endpoint_index.load(Ordering::Relaxed);
        for _ in 0..self.endpoints.len() {
            let endpoint = self.endpoints[self.endpoint_index].clone();
            let failure = match self.post_to_endpoint(&endpoint, path, body) {
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            let may_try_next = match &failure {
                RequestFailure::NotSent(_)
                | RequestFailure::TlsRejected(_)
                | RequestFailure::Refused(Refusal::MemberNotServing, _) => true,
                RequestFailure::OutcomeUnknown(_)
                | RequestFailure::Refused(Refusal::MemberFailed, _) => retry == Retry::Yes,
                // Every member would refuse the request for the same reason, so no other is tried.
                RequestFailure::Refused(..) => return Err((endpoint, failure)),
            };
            self.address_cache.mark_for_lookup(&endpoint);
            self.endpoint_index = (self.endpoint_index + 1) % self.endpoints.len();
            self.shared_endpoint_index
                .store(self.endpoint_index, Ordering::Relaxed);
            last_failure = Some((endpoint, failure));
            if !may_try_next {
                break;
            }
        }
        Err(last_failure.unwrap_or_else(|| {
            (
                String::new(),
                RequestFailure::NotSent("no endpoint".to_owned()),
            )
        }))
    }

    fn post_to_endpoint(
        &self,
        endpoint: &str,
        path: &str,
        body: &Value,
    ) -> Result<Value, RequestFailure> {
        let mut request = self.agent.post(format!("{endpoint}/v3/{path}"));
        if let Some(token) = &self.auth_token {
            request = request.header("Authorization", token);
        }
        let mut response = request
            .send(body.to_string())
            .map_err(|error| classify_transport_error(endpoint, error))?;
        let status = response.status();
        let text = response
            .body_mut()
            .with_config()
            .limit(MAX_RESPONSE_BYTES)
            .read_to_string()
            .map_err(|error| classify_transport_error(endpoint, error))?;
        // A streaming call returns one JSON response per line, and only the first is needed.
        let first_line = text.lines().next().unwrap_or_default();
        let answer: Value = serde_json::from_str(first_line).map_err(|_| {
            let excerpt: String = first_line
                .chars()
                .filter(|c| !c.is_control())
                .take(200)
                .collect();
            let why = format!("HTTP status {status} without an etcd response: {excerpt:?}");
            match Refusal::from_plain_text(first_line) {
                Some(refusal) => RequestFailure::Refused(refusal, excerpt),
                None => RequestFailure::OutcomeUnknown(why),
            }
        })?;
        let error = if answer["error"].is_object() {
            &answer["error"]
        } else {
            &answer
        };
        if status.is_success() && answer["error"].is_null() {
            return Ok(answer);
        }
        let code = ["code", "grpc_code"]
            .iter()
            .find_map(|name| error[*name].as_u64())
            .unwrap_or(2);
        let message = ["message", "error"]
            .iter()
            .find_map(|name| error[*name].as_str())
            .unwrap_or("no reason given");
        Err(RequestFailure::Refused(
            Refusal::new(code, message),
            message.to_owned(),
        ))
    }

    /// Refuses a response from another etcd cluster, or from an older state of the known cluster.
    fn check_cluster_id_and_revision(&mut self, path: &str, answer: Value) -> Result<Value> {
        let header = match &answer["header"] {
            Value::Null => &answer["result"]["header"],
            header => header,
        };
        let reported_cluster = Known {
            cluster: parse_u64(&header["cluster_id"])?,
            revision: parse_u64(&header["revision"])?,
            ..Known::default()
        };
        let known_cluster = *self.known_cluster.get_or_insert(reported_cluster);
        if reported_cluster.cluster != known_cluster.cluster {
            let endpoint = mask_credentials(&self.endpoints[self.endpoint_index]);
            return Err(other_cluster_error(
                endpoint,
                reported_cluster.cluster,
                known_cluster.cluster,
            ));
        }
        // An older revision proves a restore from a backup only in the response to a transaction,
        // which a majority has confirmed. Other responses may come from a member that lags.
        let is_restored = path == "kv/txn" && reported_cluster.revision < known_cluster.revision;
        self.merge_known_cluster(Known {
            restored: is_restored,
            ..reported_cluster
        });
        self.refuse_if_restored()?;
        Ok(answer)
    }

    /// Refuses a record whose `revision` is older than that of a record seen before.
    pub(super) fn check_record_revision(&mut self, revision: u64) -> Result<()> {
        if let Some(known) = &mut self.known_cluster {
            known.restored |= revision < known.record;
            known.record = known.record.max(revision);
        }
        self.refuse_if_restored()
    }

    /// Fails if etcd is known to have been restored from a backup. It first tries to write the key
    /// that tells the other nodes about the restore.
    fn refuse_if_restored(&mut self) -> Result<()> {
        if !self.known_cluster.is_some_and(|known| known.restored) {
            return Ok(());
        }
        if let Some(put_request) = self.put_restore_marker_request.take()
            && self.send("kv/put", &put_request, Retry::Yes).is_err()
        {
            self.put_restore_marker_request = Some(put_request);
        }
        Err(restored_error())
    }
}

/// The error for a response from the etcd cluster with the id `found_id`, when earlier responses
/// came from the cluster `known_id`.
pub(super) fn other_cluster_error(
    object: impl Into<String>,
    found_id: u64,
    known_id: u64,
) -> Error {
    let why = format!(
        "it belongs to the cluster {found_id:x}, not to {known_id:x} as before: correct the endpoints; if \
         etcd was rebuilt, stop the resource and run `failover-agent forget` on all nodes"
    );
    Error::new(ErrorKind::Unfit, object, why)
}

/// The error for an etcd that was restored from a backup, so that its revisions went back.
pub(super) fn restored_error() -> Error {
    let why = "its revisions went back: it was restored from a backup, and its record may name a node with old data; stop \
               the agents on all nodes, run `failover-agent forget` on each, and start them again";
    Error::new(ErrorKind::Unfit, "etcd", why)
}

/// Classifies a connection error by whether the request can have reached etcd.
fn classify_transport_error(endpoint: &str, error: ureq::Error) -> RequestFailure {
    use std::io::ErrorKind as Io;
    let text = error.to_string();
    match error {
        ureq::Error::Rustls(_) | ureq::Error::Tls(_) => RequestFailure::TlsRejected(text),
        ureq::Error::Io(cause)
            if cause
                .get_ref()
                .is_some_and(|source| source.is::<rustls::Error>()) =>
        {
            RequestFailure::TlsRejected(text)
        }
        ureq::Error::Io(cause) if cause.kind() == Io::ConnectionRefused => {
            RequestFailure::NotSent(text)
        }
        // With TLS 1.3, a client whose certificate is rejected may find the connection closed
        // before it can read the reason.
        ureq::Error::Io(cause)
            if endpoint.starts_with("https:")
                && matches!(
                    cause.kind(),
                    Io::BrokenPipe | Io::ConnectionReset | Io::ConnectionAborted
                ) =>
        {
            RequestFailure::OutcomeUnknown(format!(
                "{text}; etcd may have rejected the client certificate"
            ))
        }
        ureq::Error::HostNotFound
        | ureq::Error::ConnectionFailed
        | ureq::Error::Timeout(ureq::Timeout::Connect | ureq::Timeout::Resolve) => {
            RequestFailure::NotSent(text)
        }
        ureq::Error::Timeout(_) => RequestFailure::OutcomeUnknown("no answer in time".to_owned()),
        _ => RequestFailure::OutcomeUnknown(text),
    }
}

impl RequestFailure {
    fn into_error(self, endpoint: &str) -> Error {
        let (kind, why) = match self {
            RequestFailure::NotSent(why) | RequestFailure::OutcomeUnknown(why) => {
                (ErrorKind::Silent, why)
            }
            RequestFailure::TlsRejected(why) => (
                ErrorKind::Denied,
                format!("TLS certificate rejected: {why}"),
            ),
            RequestFailure::Refused(refusal, text) => refusal.error_kind_and_advice(text),
        };
        let masked_endpoint = mask_credentials(endpoint);
        Error::new(
            kind,
            format!("etcd at {masked_endpoint}"),
            why.replace(endpoint, &masked_endpoint),
        )
    }
}

fn parse_certificates(object: &str, pem: &[u8]) -> Result<Vec<Certificate<'static>>> {
    let config_error = |why: String| Error::new(ErrorKind::Config, object, why);
    let mut certificates = Vec::new();
    for item in ureq::tls::parse_pem(pem) {
        if let ureq::tls::PemItem::Certificate(certificate) =
            item.map_err(|error| config_error(error.to_string()))?
        {
            certificates.push(certificate);
        }
    }
    if certificates.is_empty() {
        return Err(config_error(
            "there is no certificate in it (PEM)".to_owned(),
        ));
    }
    Ok(certificates)
}
