//! Sends one request to one of several endpoints, within a deadline, and checks
//! the cluster's identity and revision in the answer.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use ureq::Agent;
use ureq::tls::{Certificate, ClientCert, PrivateKey, RootCerts, TlsConfig};
use ureq::unversioned::transport::DefaultConnector;

use super::names::Names;
use super::refusal::Refusal;
use super::wire::{encode, number};
use super::{EtcdOptions, Known};
use crate::error::{Error, ErrorKind, Result};

/// The largest response, in bytes.
const MAX_RESPONSE: u64 = 64 << 20;
/// Outlasts the time between two checks of the other members, which would each need a TLS handshake otherwise.
const IDLE_CONNECTION: Duration = Duration::from_secs(45);

/// Whether a request with an unknown result may be repeated at another
/// endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Again {
    Yes,
    /// It changes something after a comparison: the second time the comparison
    /// would fail because of the first.
    No,
}

pub(super) struct Http {
    agent: Agent,
    names: Names,
    endpoints: Vec<String>,
    /// The endpoint that answered last.
    at: usize,
    /// The one to ask first, for this connection and others.
    first: Arc<AtomicUsize>,
    user: Option<(String, String)>,
    token: Option<String>,
    /// There is a user, but etcd's authentication was disabled at the last login.
    anonymous: bool,
    known: Option<Known>,
    /// What is put into a restored etcd, once, for the nodes that cannot tell.
    pub(super) warning: Option<Value>,
    /// A write without effect, which sends a transaction through etcd's log.
    pub(super) barrier: Option<Value>,
}

/// Without password, token and key.
impl fmt::Debug for Http {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Http")
            .field("endpoints", &without_logins(&self.endpoints))
            .field("known", &self.known)
            .finish_non_exhaustive()
    }
}

/// Why there is no usable answer.
enum Failure {
    /// The request did not arrive.
    NotSent(String),
    /// It may have been carried out.
    Unknown(String),
    /// One side refuses the other's certificate.
    Certificate(String),
    /// etcd refuses the request, with this message.
    Refused(Refusal, String),
}

impl Http {
    pub(super) fn new(options: EtcdOptions) -> Result<Self> {
        let wrong = |object: &str, why: String| Error::new(ErrorKind::Config, object, why);
        let endpoints: Vec<String> = options
            .endpoints
            .iter()
            .map(|endpoint| endpoint.trim_end_matches('/').to_owned())
            .collect();
        if endpoints.is_empty() {
            return Err(wrong("etcd", "no endpoint is given".to_owned()));
        }
        for endpoint in &without_logins(&endpoints) {
            let secret = endpoint.starts_with("https://");
            if !secret && !endpoint.starts_with("http://") {
                return Err(wrong(
                    endpoint,
                    "an endpoint must begin with https:// or http://".to_owned(),
                ));
            }
            if secret && options.ca.is_none() {
                let why =
                    "https needs the CA certificate that signed etcd's certificate".to_owned();
                return Err(wrong(endpoint, why));
            }
        }
        let mut config = Agent::config_builder()
            .timeout_global(Some(options.deadline))
            .max_idle_age(IDLE_CONNECTION)
            .http_status_as_error(false)
            .max_redirects(0)
            .proxy(None);
        if let Some(ca) = &options.ca {
            #[allow(
                deprecated,
                reason = "what others want for keeping secrets for decades takes minutes to build"
            )]
            let mut provider = rustls::crypto::ring::default_provider();
            // The first one is offered, and etcd has no fast code for P-384.
            provider
                .kx_groups
                .sort_by_key(|group| group.name() != rustls::NamedGroup::X25519);
            let mut tls = TlsConfig::builder()
                .unversioned_rustls_crypto_provider(Arc::new(provider))
                .root_certs(RootCerts::new_with_certs(&certificates(
                    "the CA certificate",
                    ca,
                )?));
            if let Some((certificate, key)) = &options.client {
                let chain = certificates("the client's certificate", certificate)?;
                let key = PrivateKey::from_pem(key)
                    .map_err(|error| wrong("the client's key", error.to_string()))?;
                tls = tls.client_cert(Some(ClientCert::new_with_certs(&chain, key)));
            }
            config = config.tls_config(tls.build());
        }
        Ok(Http {
            agent: Agent::with_parts(
                config.build(),
                DefaultConnector::default(),
                options.names.clone(),
            ),
            names: options.names,
            endpoints,
            at: 0,
            first: options.first,
            user: options.user,
            token: None,
            anonymous: false,
            barrier: None,
            known: options.known,
            warning: None,
        })
    }

    pub(super) fn known(&self) -> Option<Known> {
        self.known
    }

    pub(super) fn learn(&mut self, other: Known) {
        self.known = Some(self.known.map_or(other, |known| known.and(other)));
    }

    /// Sends a request, and checks the cluster's identity and revision in the response.
    pub(super) fn post(&mut self, path: &str, body: &Value, again: Again) -> Result<Value> {
        self.not_restored()?;
        let mut answer = self.send(path, body, again)?;
        let newest = self.known.map_or(0, |known| known.revision);
        // A read can be stale in etcd before 3.4.42, 3.5.28 and 3.6.9, but a write cannot.
        if path == "kv/txn"
            && again == Again::Yes
            && number(&answer["header"]["revision"])? < newest
        {
            let mut body = body.clone();
            if let Some(operations) = body["success"].as_array_mut() {
                operations.extend(self.barrier.clone());
            }
            answer = self.send(path, &body, again)?;
        }
        self.check(path, answer)
    }

    pub(super) fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Each endpoint, without its password, and its version.
    pub(super) fn versions(&self) -> Vec<(String, Result<String>)> {
        #[derive(serde::Deserialize)]
        struct Versions {
            etcdserver: String,
        }
        let version = |endpoint: &str| {
            let text = self.get(endpoint, "version")?;
            serde_json::from_str(&text)
                .map(|versions: Versions| versions.etcdserver)
                .map_err(|error| Failure::Unknown(format!("no version in its response: {error}")))
        };
        let endpoints = self.endpoints.iter();
        endpoints
            .map(|at| {
                (
                    without_login(at),
                    version(at).map_err(|failure| failure.into_error(at)),
                )
            })
            .collect()
    }

    fn get(&self, endpoint: &str, path: &str) -> std::result::Result<String, Failure> {
        let response = self.agent.get(format!("{endpoint}/{path}")).call();
        response
            .and_then(|mut response| {
                let body = response.body_mut().with_config();
                body.limit(MAX_RESPONSE).read_to_string()
            })
            .map_err(|error| failure(endpoint, error))
    }

    /// The metrics of the member that answered last, if it serves them.
    pub(super) fn metrics(&self) -> Option<String> {
        let endpoint = self.endpoints.get(self.first.load(Ordering::Relaxed))?;
        self.get(endpoint, "metrics").ok()
    }

    /// Counts the voting members. `None`: etcd lists them only to root, as it does from 3.4.42,
    /// 3.5.28 and 3.6.9 on.
    pub(super) fn voters(&mut self) -> Result<Option<usize>> {
        const PATH: &str = "cluster/member/list";
        self.not_restored()?;
        let Some(listed) = self.send_unless(Refusal::Forbidden, PATH, &json!({}), Again::Yes)?
        else {
            return Ok(None);
        };
        let listed = self.check(PATH, listed)?;
        let all = listed["members"].as_array().into_iter().flatten();
        Ok(Some(
            all.filter(|member| member["isLearner"] != true).count(),
        ))
    }

    /// Goes back to the first endpoint if it answers a linearizable read of `key`, for the same
    /// cluster as the endpoint in use.
    pub(super) fn return_to_first(&mut self, key: &str) -> Result<()> {
        if self.first.load(Ordering::Relaxed) == 0 {
            return Ok(());
        }
        let body = json!({"key": encode(key), "count_only": true});
        let cluster = |answer: Value| number(&answer["header"]["cluster_id"]);
        let known = cluster(self.send("kv/range", &body, Again::Yes)?)?;
        let endpoint = &self.endpoints[0];
        let answer = self.ask(endpoint, "kv/range", &body).map_err(|failure| {
            self.names.doubt(endpoint);
            failure.into_error(endpoint)
        })?;
        let found = cluster(answer)?;
        if found != known {
            return Err(other_cluster(without_login(endpoint), found, known));
        }
        self.first.store(0, Ordering::Relaxed);
        Ok(())
    }

    /// Sends a request to the endpoint that answered last, and to the others if that is harmless.
    pub(super) fn send(&mut self, path: &str, body: &Value, again: Again) -> Result<Value> {
        self.send_as_user(path, body, again)
            .map_err(|(endpoint, failure)| failure.into_error(&endpoint))
    }

    /// Sends a request to one endpoint, with the present login.
    pub(super) fn send_to(&self, endpoint: &str, path: &str, body: &Value) -> Result<Value> {
        self.ask(endpoint.trim_end_matches('/'), path, body)
            .map_err(|failure| failure.into_error(endpoint))
    }

    /// As [`send`](Self::send), with `None` for the `expected` refusal.
    pub(super) fn send_unless(
        &mut self,
        expected: Refusal,
        path: &str,
        body: &Value,
        again: Again,
    ) -> Result<Option<Value>> {
        match self.send_as_user(path, body, again) {
            Ok(answer) => Ok(Some(answer)),
            Err((_, Failure::Refused(refusal, _))) if refusal == expected => Ok(None),
            Err((endpoint, failure)) => Err(failure.into_error(&endpoint)),
        }
    }

    fn send_as_user(
        &mut self,
        path: &str,
        body: &Value,
        again: Again,
    ) -> Result<Value, (String, Failure)> {
        if self.token.is_none() && !self.anonymous {
            self.log_in()?;
        }
        match self.try_all(path, body, again) {
            Err((_, Failure::Refused(Refusal::LoginNeeded, _))) if self.user.is_some() => {
                self.log_in()?;
                self.try_all(path, body, again)
            }
            result => result,
        }
    }

    fn log_in(&mut self) -> Result<(), (String, Failure)> {
        let Some((name, password)) = &self.user else {
            return Ok(());
        };
        (self.token, self.anonymous) = (None, false);
        let body = json!({"name": name, "password": password});
        match self.try_all("auth/authenticate", &body, Again::Yes) {
            Err((_, Failure::Refused(Refusal::AuthDisabled, _))) => self.anonymous = true,
            answer => self.token = answer?["token"].as_str().map(str::to_owned),
        }
        Ok(())
    }

    fn try_all(
        &mut self,
        path: &str,
        body: &Value,
        again: Again,
    ) -> Result<Value, (String, Failure)> {
        let mut result = None;
        self.at = self.first.load(Ordering::Relaxed);
        for _ in 0..self.endpoints.len() {
            let endpoint = self.endpoints[self.at].clone();
            let failure = match self.ask(&endpoint, path, body) {
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            let next = match &failure {
                Failure::NotSent(_)
                | Failure::Certificate(_)
                | Failure::Refused(Refusal::NotServing, _) => true,
                Failure::Unknown(_) | Failure::Refused(Refusal::MemberFailed, _) => {
                    again == Again::Yes
                }
                // Every member would say the same.
                Failure::Refused(..) => return Err((endpoint, failure)),
            };
            self.names.doubt(&endpoint);
            self.at = (self.at + 1) % self.endpoints.len();
            self.first.store(self.at, Ordering::Relaxed);
            result = Some((endpoint, failure));
            if !next {
                break;
            }
        }
        Err(result.unwrap_or_else(|| (String::new(), Failure::NotSent("no endpoint".to_owned()))))
    }

    fn ask(&self, endpoint: &str, path: &str, body: &Value) -> Result<Value, Failure> {
        let mut request = self.agent.post(format!("{endpoint}/v3/{path}"));
        if let Some(token) = &self.token {
            request = request.header("Authorization", token);
        }
        let mut response = request
            .send(body.to_string())
            .map_err(|error| failure(endpoint, error))?;
        let status = response.status();
        let text = response
            .body_mut()
            .with_config()
            .limit(MAX_RESPONSE)
            .read_to_string()
            .map_err(|error| failure(endpoint, error))?;
        // A stream answers in lines; only the first one is needed.
        let first = text.lines().next().unwrap_or_default();
        let answer: Value = serde_json::from_str(first).map_err(|_| {
            let excerpt: String = first
                .chars()
                .filter(|c| !c.is_control())
                .take(200)
                .collect();
            let why = format!("HTTP status {status} without an etcd response: {excerpt:?}");
            match Refusal::of_plain_text(first) {
                Some(refusal) => Failure::Refused(refusal, excerpt),
                None => Failure::Unknown(why),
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
        let said = ["message", "error"]
            .iter()
            .find_map(|name| error[*name].as_str())
            .unwrap_or("no reason given");
        Err(Failure::Refused(Refusal::new(code, said), said.to_owned()))
    }

    /// Refuses another cluster, and an older state of this one.
    fn check(&mut self, path: &str, answer: Value) -> Result<Value> {
        let header = match &answer["header"] {
            Value::Null => &answer["result"]["header"],
            header => header,
        };
        let now = Known {
            cluster: number(&header["cluster_id"])?,
            revision: number(&header["revision"])?,
            ..Known::default()
        };
        let known = *self.known.get_or_insert(now);
        if now.cluster != known.cluster {
            let endpoint = without_login(&self.endpoints[self.at]);
            return Err(other_cluster(endpoint, now.cluster, known.cluster));
        }
        // Only results that a majority has confirmed have the newest revision.
        let restored = path == "kv/txn" && now.revision < known.revision;
        self.learn(Known { restored, ..now });
        self.not_restored()?;
        Ok(answer)
    }

    /// Refuses a record that is older than one that was seen before.
    pub(super) fn check_record(&mut self, revision: u64) -> Result<()> {
        if let Some(known) = &mut self.known {
            known.restored |= revision < known.record;
            known.record = known.record.max(revision);
        }
        self.not_restored()
    }

    fn not_restored(&mut self) -> Result<()> {
        if !self.known.is_some_and(|known| known.restored) {
            return Ok(());
        }
        if let Some(put) = self.warning.take()
            && self.send("kv/put", &put, Again::Yes).is_err()
        {
            self.warning = Some(put);
        }
        Err(restored())
    }
}

/// The refusal of another etcd cluster than the known one.
pub(super) fn other_cluster(object: impl Into<String>, found: u64, known: u64) -> Error {
    let why = format!(
        "it belongs to the cluster {found:x}, not to {known:x} as before: correct the endpoints; if \
         etcd was rebuilt, stop the resource and run `failover-agent forget` on all nodes"
    );
    Error::new(ErrorKind::Unfit, object, why)
}

/// The refusal of an etcd whose revisions went back.
pub(super) fn restored() -> Error {
    let why = "its revisions went back: it was restored from a backup, and its record may name a node with old data; stop \
               the agents on all nodes, run `failover-agent forget` on each, and start them again";
    Error::new(ErrorKind::Unfit, "etcd", why)
}

/// An endpoint for messages: it may contain a user and a password.
fn without_login(endpoint: &str) -> String {
    let Some((login, host)) = endpoint.rsplit_once('@') else {
        return endpoint.to_owned();
    };
    let scheme = login.find("://").map_or("", |at| &login[..at + 3]);
    format!("{scheme}***@{host}")
}

pub(super) fn without_logins(endpoints: &[String]) -> Vec<String> {
    endpoints.iter().map(|e| without_login(e)).collect()
}

/// What a failed connection means for the request.
fn failure(endpoint: &str, error: ureq::Error) -> Failure {
    use std::io::ErrorKind as Io;
    let text = error.to_string();
    match error {
        ureq::Error::Rustls(_) | ureq::Error::Tls(_) => Failure::Certificate(text),
        ureq::Error::Io(cause) if cause.get_ref().is_some_and(|of| of.is::<rustls::Error>()) => {
            Failure::Certificate(text)
        }
        ureq::Error::Io(cause) if cause.kind() == Io::ConnectionRefused => Failure::NotSent(text),
        // With TLS 1.3 a refused client may find the connection closed before
        // it can read the reason.
        ureq::Error::Io(cause)
            if endpoint.starts_with("https:")
                && matches!(
                    cause.kind(),
                    Io::BrokenPipe | Io::ConnectionReset | Io::ConnectionAborted
                ) =>
        {
            Failure::Unknown(format!(
                "{text}; etcd may have rejected the client certificate"
            ))
        }
        ureq::Error::HostNotFound
        | ureq::Error::ConnectionFailed
        | ureq::Error::Timeout(ureq::Timeout::Connect | ureq::Timeout::Resolve) => {
            Failure::NotSent(text)
        }
        ureq::Error::Timeout(_) => Failure::Unknown("no answer in time".to_owned()),
        _ => Failure::Unknown(text),
    }
}

impl Failure {
    fn into_error(self, endpoint: &str) -> Error {
        let (kind, why) = match self {
            Failure::NotSent(why) | Failure::Unknown(why) => (ErrorKind::Silent, why),
            Failure::Certificate(why) => (
                ErrorKind::Denied,
                format!("TLS certificate rejected: {why}"),
            ),
            Failure::Refused(refusal, text) => refusal.explain(text),
        };
        let shown = without_login(endpoint);
        Error::new(
            kind,
            format!("etcd at {shown}"),
            why.replace(endpoint, &shown),
        )
    }
}

fn certificates(object: &str, pem: &[u8]) -> Result<Vec<Certificate<'static>>> {
    let wrong = |why: String| Error::new(ErrorKind::Config, object, why);
    let mut found = Vec::new();
    for item in ureq::tls::parse_pem(pem) {
        if let ureq::tls::PemItem::Certificate(certificate) =
            item.map_err(|error| wrong(error.to_string()))?
        {
            found.push(certificate);
        }
    }
    if found.is_empty() {
        return Err(wrong("there is no certificate in it (PEM)".to_owned()));
    }
    Ok(found)
}
