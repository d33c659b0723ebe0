//! Derives the configuration of the arbiter and of etcd from the placement.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ha_arbiter::etcd::EtcdOptions;
use ha_arbiter::{Config, Members, Node};
use ha_core::secret::Secret;
use ha_failover::facts::ConfProblem;
use ha_failover::placement::{Automatic, EngineKind, EngineLost};
use ha_failover::{Facts, Resource, agent};
use ring::hmac;

use crate::error::{Error, Result};

/// The time between two renewals.
const RENEW: Duration = Duration::from_secs(2);
/// A shorter client lease needs twice as many renewals.
const SHORT_CLIENT_LEASE: Duration = Duration::from_secs(6);
/// How long an answer is waited for, unless the lease is long.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const LONGEST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How much two clocks may differ after a lease.
const MARGIN: Duration = Duration::from_secs(2);
/// What it takes to kill the containers and to let the device go.
const STOP: Duration = Duration::from_secs(3);

/// One resource as the protocol knows it.
#[derive(Clone, Debug)]
pub(super) struct ArbiterConfig {
    pub(super) members: Members,
    pub(super) me: Node,
    pub(super) setup: Arc<Config>,
}

impl ArbiterConfig {
    /// Checks that drbd.conf provides what the protocol assumes.
    pub(super) fn new(resource: &Resource, facts: &Facts) -> Result<Self> {
        let automatic = automatic(resource)?;
        if automatic.engine == EngineKind::Quorum {
            return Err(Error::config(
                "the resource uses DRBD quorum and has no record in etcd",
            ));
        }
        if let Some(problem) = &facts.conf.problem {
            return Err(unusable(&facts.conf.path, problem));
        }
        if let Some(finding) = agent::check_settings(&facts.conf, resource, &facts.node).first() {
            return Err(Error::config(format_args!(
                "{}; {}",
                finding.evidence, finding.remedy
            )));
        }
        let config = Self::unchecked(
            resource,
            &facts.node,
            automatic.lease,
            facts.conf.notices_within,
        )?;
        config.setup.check()?;
        Ok(config)
    }

    /// Does without drbd.conf. The engine adapts the times to each reading of the kernel.
    pub(super) fn by_kernel(
        resource: &Resource,
        node: &str,
        detection: Option<Duration>,
    ) -> Result<Self> {
        let shortest = 2 * (RENEW + REQUEST_TIMEOUT) + STOP + MARGIN + Duration::from_millis(1);
        Self::unchecked(
            resource,
            node,
            automatic(resource)?.lease.max(shortest),
            Some(detection.unwrap_or_default()),
        )
    }

    fn unchecked(
        resource: &Resource,
        node: &str,
        lease: Duration,
        detection: Option<Duration>,
    ) -> Result<Self> {
        let (automatic, nodes) = (automatic(resource)?, resource.data_nodes());
        let members = Members::new(resource.data_nodes())?;
        let me = members
            .node(node)
            .ok_or_else(|| Error::config("this node has no replica"))?;
        let place = nodes.iter().position(|n| *n == node);
        let before = match place.and_then(|place| u32::try_from(place).ok()) {
            // Of two nodes, one at most can take over.
            Some(place) if nodes.len() > 2 => place,
            _ => 0,
        };
        let setup = Config {
            grace: automatic.grace + before * RENEW,
            renew: renewal_interval(automatic),
            notices_loss: detection.filter(|_| automatic.engine_lost != EngineLost::Stop),
            ..timing(members.all(), lease)
        };
        Ok(ArbiterConfig {
            members,
            me,
            setup: Arc::new(setup),
        })
    }
}

pub(super) fn automatic(resource: &Resource) -> Result<&Automatic> {
    let automatic = resource.automatic.as_ref();
    automatic.ok_or_else(|| Error::config("[resource.automatic] is missing"))
}

pub(super) fn renewal_interval(automatic: &Automatic) -> Duration {
    let is_short = !automatic.client_lease.is_zero() && automatic.client_lease < SHORT_CLIENT_LEASE;
    if is_short { RENEW / 2 } else { RENEW }
}

/// Each timeout costs etcd a new TLS handshake, so a limit that is too short for a slow etcd keeps it overloaded.
fn request_timeout(lease: Duration) -> Duration {
    (lease / 20).clamp(REQUEST_TIMEOUT, LONGEST_REQUEST_TIMEOUT)
}

/// The protocol's times for a lease, without grace time and rule 5.
pub(super) fn timing(nodes: ha_arbiter::Nodes, lease: Duration) -> Config {
    Config {
        nodes,
        lease,
        margin: MARGIN,
        stop: STOP,
        renew: RENEW,
        patience: request_timeout(lease),
        grace: Duration::ZERO,
        notices_loss: None,
    }
}

/// Why drbd.conf cannot be used, with its path.
pub(super) fn unusable(path: &Path, problem: &ConfProblem) -> Error {
    match problem {
        // It begins with the place of the mistake.
        ConfProblem::Unusable(text) => Error::config(text),
        _ => Error::config(problem).context(path.display()),
    }
}

/// Whether an endpoint has this node's name, or one of its addresses. No name server is asked: it
/// may be down.
fn is_here(endpoint: &str, node: &str) -> bool {
    let host = endpoint.split('/').nth(2).unwrap_or_default();
    match host.parse::<SocketAddr>() {
        Ok(endpoint) => node_ops::links::list().is_ok_and(|links| {
            let mut addresses = links.iter().flat_map(|link| &link.addresses);
            addresses.any(|own| own.address() == endpoint.ip())
        }),
        Err(_) => host.split(['.', ':']).next() == node.split('.').next(),
    }
}

/// The options with which the agent on `node` connects to etcd.
///
/// # Errors
///
/// [`Config`](crate::ErrorKind::Config) if a certificate, key or password file cannot be read.
pub fn etcd_options(automatic: &Automatic, node: &str) -> Result<EtcdOptions> {
    let read = |path: &Path| {
        bounded_read::read(path, bounded_read::Limit::CREDENTIAL)
            .map_err(|e| Error::config(e).context(path.display()))
    };
    // The member on this node is not lost with the node from which this one takes over.
    let mut endpoints = automatic.endpoints.clone();
    endpoints.sort_by_cached_key(|endpoint| !is_here(endpoint, node));
    // A member that hangs leaves time for the next one.
    let mut options = EtcdOptions::new(endpoints)
        .prefix(&automatic.prefix)
        .deadline(request_timeout(automatic.lease) / 2);
    if let Some(ca) = &automatic.ca {
        options = options.ca(read(ca)?);
    }
    if let (Some(certificate), Some(key)) = (&automatic.certificate, &automatic.key) {
        options = options.client_certificate(read(certificate)?, read(key)?);
    }
    if let (Some(user), Some(file)) = (&automatic.user, &automatic.password_file) {
        let password = Secret::read(file).map_err(|e| Error::config(e).context(file.display()))?;
        options = options.user(user, password.expose());
    }
    if automatic.single_witness {
        options = options.single_witness();
    }
    if let Some(witness) = automatic
        .endpoints
        .last()
        .filter(|_| automatic.witness_leads)
    {
        options = options.preferred_leader(witness);
    }
    if let Some(id) = machine() {
        options = options.machine(id);
    }
    Ok(options)
}

/// What no other machine has; nothing where the system has made none.
pub(super) fn machine() -> Option<String> {
    of_machine(&bounded_read::read_to_string("/etc/machine-id", bounded_read::Limit::CONFIG).ok()?)
}

/// The id itself is not for the network. machine-id(5) asks for this one, by a key of the program.
fn of_machine(id: &str) -> Option<String> {
    const PROGRAM: u128 = 0x7d21_90a6_3c5e_4f0b_9a68_1fe2_c04b_d873;
    let id = id.trim();
    // Before the first boot an image has none, or a word.
    let id = (id.len() == 32).then(|| u128::from_str_radix(id, 16).ok())??;
    let key = hmac::Key::new(hmac::HMAC_SHA256, &id.to_be_bytes());
    let tag = hmac::sign(&key, &PROGRAM.to_be_bytes());
    let begin: [u8; 16] = tag.as_ref().get(..16)?.try_into().ok()?;
    // Marked as a random UUID.
    let uuid = u128::from_be_bytes(begin) & !(0xf << 76) & !(0x3 << 62) | 0x4 << 76 | 0x2 << 62;
    Some(format!("{uuid:032x}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use ha_failover::Placement;

    const PLACEMENT: &str = r#"
version = 2
[[resource]]
name = "r0"
mount = "/srv/store1"
lxcpath = "/srv/store1/containers"
node = [{ name = "node1", address = "10.0.254.1" }, { name = "node2", address = "10.0.254.2" }]
[resource.automatic]
engine = "etcd"
endpoints = ["http://10.0.254.1:2379"]
"#;

    #[test]
    fn etcd_endpoint_is_local_only_if_it_names_this_node() {
        for (endpoint, here) in [
            ("http://127.0.0.1:2379/", true),
            ("https://node1.example.org:2379", true),
            ("https://node1:2379", true),
            ("https://node10:2379", false),
            ("https://203.0.113.77:2379", false),
            ("", false),
        ] {
            assert_eq!(is_here(endpoint, "node1"), here, "{endpoint}");
        }
    }

    #[test]
    fn etcd_timeout_grows_with_the_lease_from_3_to_10_seconds() {
        for (lease, patience) in [(16, 3), (60, 3), (160, 8), (3600, 10)] {
            let config = timing(ha_arbiter::Nodes::NONE, Duration::from_secs(lease));
            assert_eq!(config.patience, Duration::from_secs(patience));
            config.check().unwrap();
        }
    }

    #[test]
    fn machine_id_matches_the_app_specific_id_of_systemd() {
        // What `systemd-id128 machine-id --app-specific=7d2190a63c5e4f0b9a681fe2c04bd873` prints on
        // that machine.
        let id = of_machine("0123456789abcdef0123456789abcdef\n");
        assert_eq!(id.as_deref(), Some("eeb7670f5e474f8e93a6dc514ca24f7a"));
        for none in [
            "",
            "uninitialized\n",
            "0123",
            "x123456789abcdef0123456789abcdef",
        ] {
            assert_eq!(of_machine(none), None, "{none:?}");
        }
    }

    fn config(placement: &str, change: impl FnOnce(&mut Facts)) -> Result<ArbiterConfig> {
        let placement = Placement::parse(placement, "test")?;
        let mut facts = Facts {
            node: "node2".into(),
            ..Facts::default()
        };
        facts.conf.fencing = Some("resource-and-stonith".into());
        facts.conf.notices_within = Some(Duration::from_millis(20_500));
        change(&mut facts);
        drop(etcd_options(automatic(&placement.resources[0])?, "node2")?);
        ArbiterConfig::new(&placement.resources[0], &facts)
    }

    #[test]
    fn default_timing_follows_from_the_default_ping_times_of_drbd() {
        let config = config(PLACEMENT, |_| {}).unwrap();
        assert_eq!(
            config.setup.notices_loss,
            Some(Duration::from_millis(20_500))
        );
        assert_eq!(config.setup.grace, Duration::from_secs(1));
        assert_eq!(config.members.name(config.me), Some("node2"));
    }

    #[test]
    fn apply_and_doctor_accept_the_same_leases_as_the_protocol() {
        let mut conf = Facts::default().conf;
        conf.fencing = Some("resource-and-stonith".into());
        for lease in (500..40_000).step_by(500) {
            let placement =
                Placement::parse(&format!("{PLACEMENT}lease = '{lease}ms'"), "test").unwrap();
            for detection in [None, Some(2500), Some(9000), Some(20_500)] {
                conf.notices_within = detection.map(Duration::from_millis);
                let protocol = Config {
                    notices_loss: conf.notices_within,
                    ..timing(ha_arbiter::Nodes::NONE, Duration::from_millis(lease))
                };
                let findings = agent::check_settings(&conf, &placement.resources[0], "node1");
                assert_eq!(
                    findings.is_empty(),
                    protocol.check().is_ok(),
                    "{protocol:?}"
                );
            }
        }
    }

    #[test]
    fn unsafe_or_incomplete_agent_settings_are_refused_with_the_reason() {
        let with = |more: &str| format!("{PLACEMENT}{more}");
        for (placement, fencing, says) in [
            (PLACEMENT.to_owned(), None, "fencing resource-and-stonith"),
            (with("lease = \"10s\""), Some(()), "too short"),
            (with("lease = \"27s\""), Some(()), "ping-int"),
            (with("user = \"ann\""), Some(()), "together"),
            (with("ca = \"ca.pem\""), Some(()), "absolute"),
            (
                with("ca = \"/nonexistent/ca.pem\""),
                Some(()),
                "/nonexistent",
            ),
            (PLACEMENT.replace("http:", "https:"), Some(()), "needs `ca`"),
        ] {
            let error = config(&placement, |facts| {
                if fencing.is_none() {
                    facts.conf.fencing = None;
                }
            });
            let error = error.unwrap_err().to_string();
            assert!(error.contains(says), "{says}: {error}");
        }
        // It lets go in time, however late DRBD notices a loss.
        config(&with("lease = \"17s\"\nengine_lost = \"stop\""), |_| {}).unwrap();
    }
}
