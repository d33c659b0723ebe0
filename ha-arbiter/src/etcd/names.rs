//! Looks the name of an endpoint up once, and again after it has failed.
//!
//! By itself `ureq` does that for every request, on a new thread, even over an open connection. Then a name server that is
//! down ends the renewals.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ureq::config::Config;
use ureq::http::Uri;
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::NextTimeout;

type Known = BTreeMap<String, Vec<SocketAddr>>;

#[derive(Clone, Debug, Default)]
pub(super) struct Names(Arc<Mutex<Known>>);

impl Names {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The member may have moved.
    pub(super) fn forget(&self, endpoint: &str) {
        if let Ok(uri) = endpoint.parse() {
            self.known().remove(&key(&uri));
        }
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
        if let Some(known) = self.known().get(&key(uri)) {
            let mut all = self.empty();
            known.iter().for_each(|address| all.push(*address));
            return Ok(all);
        }
        let found = DefaultResolver::default().resolve(uri, config, timeout)?;
        self.known().insert(key(uri), found.to_vec());
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn an_address_is_kept_until_its_endpoint_fails() {
        let names = Names::default();
        let port = || {
            let timeout = NextTimeout {
                after: std::time::Duration::from_secs(60).into(),
                reason: ureq::Timeout::Global,
                per_read: None,
                per_write: None,
            };
            let uri = "http://127.0.0.1:2379/v3/kv/txn".parse().unwrap();
            names.resolve(&uri, &Config::default(), timeout).unwrap()[0].port()
        };
        assert_eq!(port(), 2379);
        names
            .known()
            .values_mut()
            .for_each(|all| all[0].set_port(1));
        names.forget("http://127.0.0.1:2380");
        assert_eq!(port(), 1);
        names.forget("http://127.0.0.1:2379");
        assert_eq!(port(), 2379);
    }
}
