//! Caches the addresses of each endpoint, and looks its name up again only after a request has
//! failed.
//!
//! By itself `ureq` looks the name up for every request, on a new thread, even over an open
//! connection. A name server that is down would then end the renewals. The name server may fail
//! together with an etcd member, so an address is kept until a lookup succeeds.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ureq::config::Config;
use ureq::http::Uri;
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::NextTimeout;

type AddressesByHost = BTreeMap<String, CachedAddresses>;

#[derive(Clone, Debug)]
struct CachedAddresses {
    addresses: Vec<SocketAddr>,
    /// A request to this endpoint has failed since the last lookup.
    needs_lookup: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct AddressCache(Arc<Mutex<AddressesByHost>>);

impl AddressCache {
    fn entries(&self) -> MutexGuard<'_, AddressesByHost> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes the next request to `endpoint` look its name up again, because the member may have
    /// moved.
    pub(super) fn mark_for_lookup(&self, endpoint: &str) {
        if let Ok(uri) = endpoint.parse()
            && let Some(found) = self.entries().get_mut(&host_and_port(&uri))
        {
            found.needs_lookup = true;
        }
    }

    fn addresses<E>(
        &self,
        uri: &Uri,
        look_up: impl FnOnce() -> Result<Vec<SocketAddr>, E>,
    ) -> Result<Vec<SocketAddr>, E> {
        let known = self.entries().get(&host_and_port(uri)).cloned();
        let addresses = match known {
            None => look_up()?,
            Some(found) if found.needs_lookup => look_up().unwrap_or(found.addresses),
            Some(found) => return Ok(found.addresses),
        };
        let found = CachedAddresses {
            addresses: addresses.clone(),
            needs_lookup: false,
        };
        self.entries().insert(host_and_port(uri), found);
        Ok(addresses)
    }
}

fn host_and_port(uri: &Uri) -> String {
    let parts = uri.scheme().zip(uri.authority());
    parts
        .and_then(|(scheme, host)| DefaultResolver::host_and_port(scheme, host))
        .unwrap_or_default()
}

impl Resolver for AddressCache {
    fn resolve(
        &self,
        uri: &Uri,
        config: &Config,
        timeout: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, ureq::Error> {
        // With a cached address to fall back on, the lookup gets only half of the timeout, so that
        // a name server that hangs leaves time for the request.
        let mut timeout = timeout;
        if self.entries().contains_key(&host_and_port(uri)) && !timeout.after.is_not_happening() {
            timeout.after = (*timeout.after / 2).into();
        }
        let look_up = || DefaultResolver::default().resolve(uri, config, timeout);
        let mut all = self.empty();
        for address in self.addresses(uri, || look_up().map(|found| found.to_vec()))? {
            all.push(address);
        }
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn cached_address_is_kept_until_the_endpoint_fails_and_dns_gives_another() {
        let names = AddressCache::default();
        let uri = "http://etcd1:2379/v3/kv/txn".parse().unwrap();
        let at = |host| vec![SocketAddr::from(([10, 0, 0, host], 2379))];
        let asked = |server: Option<u8>| names.addresses(&uri, || server.map(at).ok_or(()));
        assert_eq!(asked(None), Err(()));
        assert_eq!(asked(Some(1)), Ok(at(1)));
        names.mark_for_lookup("http://etcd2:2379");
        assert_eq!(asked(Some(2)), Ok(at(1)));
        names.mark_for_lookup("http://etcd1:2379");
        assert_eq!(asked(None), Ok(at(1)));
        names.mark_for_lookup("http://etcd1:2379");
        assert_eq!(asked(Some(2)), Ok(at(2)));
    }
}
