//! The settings of a connection to etcd.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use super::known::Known;
use super::names::AddressCache;

/// The settings for reaching etcd, and the identity of the cluster that is expected there.
///
/// Connections that are made from clones of one value share which endpoint they try first, so only
/// one connection has to wait for a failed member. They also share the resolved addresses, and look
/// an endpoint's name up again only after it has failed.
#[derive(Clone)]
#[must_use]
pub struct EtcdOptions {
    pub(super) endpoints: Vec<String>,
    /// The index of the endpoint to try first, shared by all clones.
    pub(super) shared_endpoint_index: Arc<AtomicUsize>,
    pub(super) address_cache: AddressCache,
    pub(super) prefix: String,
    pub(super) endpoint_timeout: Duration,
    pub(super) ca_pem: Option<Vec<u8>>,
    /// The client's certificate and its key, both as PEM.
    pub(super) client_identity: Option<(Vec<u8>, Vec<u8>)>,
    /// The user name and the password.
    pub(super) credentials: Option<(String, String)>,
    pub(super) allows_single_witness: bool,
    pub(super) preferred_leader: Option<String>,
    pub(super) known_cluster: Option<Known>,
    pub(super) machine_id: Option<String>,
    pub(super) store: Option<String>,
}

impl EtcdOptions {
    /// Uses these endpoints, such as `https://10.0.0.1:2379`, each with two seconds to answer.
    pub fn new<S: Into<String>>(endpoints: impl IntoIterator<Item = S>) -> Self {
        EtcdOptions {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            prefix: "/ha-failover".to_owned(),
            endpoint_timeout: Duration::from_secs(2),
            ca_pem: None,
            client_identity: None,
            credentials: None,
            allows_single_witness: false,
            preferred_leader: None,
            known_cluster: None,
            shared_endpoint_index: Arc::default(),
            address_cache: AddressCache::default(),
            machine_id: None,
            store: None,
        }
    }

    /// The prefix of all keys. If two clusters of nodes use one etcd, they need different prefixes.
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.prefix = prefix.into();
        self
    }

    /// The identity of the store, such as the UUID of its file system. [`Etcd`](super::Etcd) writes
    /// it into the record, and neither uses nor deletes a record that names another store.
    pub fn store(mut self, id: impl Into<String>) -> Self {
        self.store = Some(id.into());
        self
    }

    /// How long one endpoint may take to answer. A read-only request is then sent to the next one.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.endpoint_timeout = deadline;
        self
    }

    /// The CA certificates (PEM) for etcd's certificate. They are required for `https`: the
    /// system's are not used.
    pub fn ca(mut self, pem: impl Into<Vec<u8>>) -> Self {
        self.ca_pem = Some(pem.into());
        self
    }

    /// This client's certificate and its key (PEM). etcd's gateway takes no user name from it,
    /// and rejects one that has a common name while authentication is enabled.
    pub fn client_certificate(
        mut self,
        certificate: impl Into<Vec<u8>>,
        key: impl Into<Vec<u8>>,
    ) -> Self {
        self.client_identity = Some((certificate.into(), key.into()));
        self
    }

    /// The user name and password for etcd.
    pub fn user(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        self.credentials = Some((name.into(), password.into()));
        self
    }

    /// Accepts fewer than three members. [`Etcd::cost`](super::Etcd::cost) describes the consequences of losing one of
    /// them.
    pub fn single_witness(mut self) -> Self {
        self.allows_single_witness = true;
        self
    }

    /// The endpoint to which [`Client::hand_over_leadership`](super::Client::hand_over_leadership) moves etcd's leader.
    pub fn preferred_leader(mut self, endpoint: impl Into<String>) -> Self {
        self.preferred_leader = Some(endpoint.into());
        self
    }

    /// Sets a unique id for this machine. If another machine manages the same resource under this
    /// node's name, two clusters of nodes share one prefix, and reading the record fails.
    pub fn machine(mut self, id: impl Into<String>) -> Self {
        self.machine_id = Some(id.into());
        self
    }

    /// The state of the cluster that an earlier process has stored ([`Etcd::known`](super::Etcd::known)).
    pub fn known(mut self, known: Known) -> Self {
        self.known_cluster = Some(known);
        self
    }
}

/// Omits the password and the client's key, so that they cannot reach a log.
impl fmt::Debug for EtcdOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EtcdOptions")
            .field("endpoints", &mask_credentials_of_all(&self.endpoints))
            .field("prefix", &self.prefix)
            .field("deadline", &self.endpoint_timeout)
            .field("user", &self.credentials.as_ref().map(|(name, _)| name))
            .finish_non_exhaustive()
    }
}

/// Masks the user and the password that an endpoint may contain, so that it can appear in messages.
pub(super) fn mask_credentials(endpoint: &str) -> String {
    let Some((login, host)) = endpoint.rsplit_once('@') else {
        return endpoint.to_owned();
    };
    let scheme = login.find("://").map_or("", |at| &login[..at + 3]);
    format!("{scheme}***@{host}")
}

pub(super) fn mask_credentials_of_all(endpoints: &[String]) -> Vec<String> {
    endpoints.iter().map(|e| mask_credentials(e)).collect()
}
