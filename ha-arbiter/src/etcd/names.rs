//! Looks the name of an endpoint up once, and again after it has failed.
//!
//! By itself `ureq` does that for every request, on a new thread, even over an open connection.
//! Then a name server that is down ends the renewals. It may be lost together with a member, so an
//! address is kept until there is a better one.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ureq::config::Config;
use ureq::http::Uri;
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::NextTimeout;

type Known = BTreeMap<String, Found>;

#[derive(Clone, Debug)]
struct Found {
    addresses: Vec<SocketAddr>,
    /// A request has failed since.
    doubted: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Names(Arc<Mutex<Known>>);

impl Names {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The member may have moved.
    pub(super) fn doubt(&self, endpoint: &str) {
        if let Ok(uri) = endpoint.parse()
            && let Some(found) = self.known().get_mut(&key(&uri))
        {
            found.doubted = true;
        }
    }

    fn addresses<E>(
        &self,
        uri: &Uri,
        look_up: impl FnOnce() -> Result<Vec<SocketAddr>, E>,
    ) -> Result<Vec<SocketAddr>, E> {
        let known = self.known().get(&key(uri)).cloned();
        let addresses = match known {
            None => look_up()?,
            Some(found) if found.doubted => look_up().unwrap_or(found.addresses),
            Some(found) => return Ok(found.addresses),
        };
        let found = Found {
            addresses: addresses.clone(),
            doubted: false,
        };
        self.known().insert(key(uri), found);
        Ok(addresses)
    }
}

fn key(uri: &Uri) -> String {
    let parts = uri.scheme().zip(uri.authority());
    parts
        .and_then(|(scheme, host)| DefaultResolver::host_and_port(scheme, host))
        .unwrap_or_default()
}

impl Resolver for Names {
    fn resolve(
        &self,
        uri: &Uri,
        config: &Config,
        timeout: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, ureq::Error> {
        // A name server that hangs leaves time for the request.
        let mut timeout = timeout;
        if self.known().contains_key(&key(uri)) && !timeout.after.is_not_happening() {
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
    fn an_address_is_kept_until_its_endpoint_fails_and_there_is_another() {
        let names = Names::default();
        let uri = "http://etcd1:2379/v3/kv/txn".parse().unwrap();
        let at = |host| vec![SocketAddr::from(([10, 0, 0, host], 2379))];
        let asked = |server: Option<u8>| names.addresses(&uri, || server.map(at).ok_or(()));
        assert_eq!(asked(None), Err(()));
        assert_eq!(asked(Some(1)), Ok(at(1)));
        names.doubt("http://etcd2:2379");
        assert_eq!(asked(Some(2)), Ok(at(1)));
        names.doubt("http://etcd1:2379");
        assert_eq!(asked(None), Ok(at(1)));
        names.doubt("http://etcd1:2379");
        assert_eq!(asked(Some(2)), Ok(at(2)));
    }
}
