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
            && let Some(cached_entry) = self.entries().get_mut(&host_and_port(&uri))
        {
            cached_entry.needs_lookup = true;
        }
    }

    fn addresses<E>(
        &self,
        uri: &Uri,
        look_up: impl FnOnce() -> Result<Vec<SocketAddr>, E>,
    ) -> Result<Vec<SocketAddr>, E> {
        let cached_entry = self.entries().get(&host_and_port(uri)).cloned();
        let addresses = match cached_entry {
            None => look_up()?,
            Some(cached_entry) if cached_entry.needs_lookup => {
                look_up().unwrap_or(cached_entry.addresses)
            }
            Some(cached_entry) => return Ok(cached_entry.addresses),
        };
        let new_entry = CachedAddresses {
            addresses: addresses.clone(),
            needs_lookup: false,
        };
        self.entries().insert(host_and_port(uri), new_entry);
        Ok(addresses)
    }
}

fn host_and_port(uri: &Uri) -> String {
    let scheme_and_authority = uri.scheme().zip(uri.authority());
    scheme_and_authority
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
        let mut resolved_addresses = self.empty();
        for address in self.addresses(uri, || look_up().map(|addresses| addresses.to_vec()))? {
            resolved_addresses.push(address);
        }
        Ok(resolved_addresses)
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
