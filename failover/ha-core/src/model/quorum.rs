//! Checks DRBD 9's settings for the quorum engine.

use std::fmt;

use crate::base::finding::{Code, Finding, Severity};
use crate::model::facts::{Conf, Drbd, QuorumFacts};
use crate::placement::{Resource, listed};

/// The kernel's evidence that no other node can write: it has made this node Primary, and all
/// volumes have quorum.
///
/// It does not hold for a node that has only just caught up; `failover-agent` makes no attempt
/// there (`ha_arbiter::quorum::Counted`).
///
/// Only the promotion gives it, and the step of that promotion uses it up. So it cannot be kept,
/// copied or used twice.
#[derive(Debug)]
pub struct Grant {
    needs: String,
    with: Vec<String>,
}

impl Grant {
    /// What DRBD shows directly after the promotion; otherwise why that proves nothing.
    pub fn seen(drbd: &Drbd) -> Result<Self, String> {
        let Some(quorum) = &drbd.quorum else {
            return Err("its `quorum` is off, so DRBD lets every partition write".into());
        };
        let copies = drbd.copies().count() + 1;
        if !quorum.excludes_others(copies) {
            return Err(format!(
                "its `quorum` is {}, which two partitions of {copies} replicas can reach at once",
                quorum.needs
            ));
        }
        if !drbd.primary_with_quorum() {
            return Err("it has lost its quorum again".into());
        }
        let with = drbd.peers.iter().filter(|(_, peer)| peer.connected());
        Ok(Grant {
            needs: quorum.needs.clone(),
            with: with.map(|(name, _)| name.clone()).collect(),
        })
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "granted by DRBD: quorum ({})", self.needs)?;
        if !self.with.is_empty() {
            write!(f, " with {}", listed(&self.with))?;
        }
        Ok(())
    }
}

impl QuorumFacts {
    /// Whether at most one partition of `copies` replicas can have quorum.
    #[must_use]
    pub fn excludes_others(&self, copies: usize) -> bool {
        excludes_others(&self.needs, copies)
    }
}

fn excludes_others(needs: &str, copies: usize) -> bool {
    match needs {
        "majority" | "all" => true,
        number => number.parse().is_ok_and(|n: usize| 2 * n > copies),
    }
}

/// Checks drbd.conf for a resource that uses the quorum engine. Errors make automatic failover
/// unsafe or impossible.
#[must_use]
pub fn findings(conf: &Conf, resource: &Resource) -> Vec<Finding> {
    if conf.problem.is_some() || !resource.by_quorum() {
        return Vec::new();
    }
    let (path, name) = (conf.path.display().to_string(), &resource.name);
    let mut found = Vec::new();
    let mut add = |severity, code, evidence: String, remedy: &str| {
        found.push(Finding {
            severity,
            ..Finding::error(code, &path, evidence, remedy)
        });
    };
    let quorum = &conf.quorum;
    let copies = resource.data_nodes().len();
    let needs = quorum.quorum.as_deref().unwrap_or("off");
    if !excludes_others(needs, copies) {
        let evidence = match needs {
            "off" => {
                format!("{name}: its `quorum` is off, so DRBD would let both partitions write")
            }
            _ => format!(
                "{name}: two partitions of {copies} replicas can each reach a quorum \
             of {needs}"
            ),
        };
        let remedy = "options { quorum majority; }";
        add(Severity::Error, Code::QuorumOff, evidence, remedy);
    }
    if copies > 2 && matches!(needs, "majority" | "all") {
        add(
            Severity::Warning,
            Code::QuorumSettings,
            format!(
                "{name}: with `quorum {needs}`, a sync source that is isolated as the resync \
                 ends may keep quorum while the other nodes have it too"
            ),
            &format!("options {{ quorum {}; }}", copies / 2 + 1),
        );
    }
    let votes = resource.nodes.len();
    if votes < 3 {
        add(
            Severity::Error,
            Code::NoTieBreaker,
            format!("{name}: there are only {votes} votes, so a node failure stops the peer too"),
            "add a third node to drbd.conf and the placement; it needs no disk (`kind = \"diskless\"`)",
        );
    } else if copies.is_multiple_of(2) && copies == votes {
        add(
            Severity::Warning,
            Code::NoTieBreaker,
            format!("{name}: {copies} replicas can split evenly, leaving neither half with quorum"),
            "add a diskless tiebreaker to drbd.conf and the placement (`kind = \"diskless\"`)",
        );
    }
    if let Some(fencing) = conf.fencing.as_ref().filter(|f| *f != "dont-care") {
        add(
            Severity::Error,
            Code::QuorumSettings,
            format!(
                "{name}: `fencing {fencing}` makes DRBD call the fence-peer handler, which \
                 does not consider quorum: writes and promotions would block"
            ),
            "net { fencing dont-care; }",
        );
    }
    let on_no_quorum = quorum.on_no_quorum.as_deref().unwrap_or("suspend-io");
    let on_no_data = quorum
        .on_no_data_accessible
        .as_deref()
        .unwrap_or("io-error");
    if on_no_quorum != on_no_data {
        add(
            Severity::Warning,
            Code::QuorumSettings,
            format!(
                "{name}: `on-no-quorum {on_no_quorum}` and `on-no-data-accessible \
                 {on_no_data}` differ, and the latter wins where both apply"
            ),
            "set both to io-error, or both to suspend-io",
        );
    }
    if on_no_quorum == "suspend-io" {
        let outdated = quorum.on_suspended_primary_outdated.as_deref();
        let wants = [
            (
                outdated == Some("force-secondary"),
                "options { on-suspended-primary-outdated force-secondary; }",
            ),
            (
                quorum.rr_conflict.as_deref() == Some("retry-connect"),
                "net { rr-conflict retry-connect; }",
            ),
        ];
        for (is_set, wanted) in wants {
            if !is_set {
                add(
                    Severity::Warning,
                    Code::QuorumSettings,
                    format!(
                        "{name}: with `on-no-quorum suspend-io`, an isolated node does not \
                         rejoin automatically without `{wanted}`"
                    ),
                    wanted,
                );
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::model::facts::{Link, PeerFacts, Role};
    use crate::placement::Placement;

    #[test]
    fn drbd_quorum_authorizes_a_takeover_only_on_a_primary_that_holds_a_majority() {
        let mut drbd = Drbd::bare();
        for (name, diskless) in [("node2", false), ("node3", true)] {
            let mut peer = PeerFacts::unknown();
            peer.diskless = diskless;
            peer.link = Some(if diskless {
                Link::Connected
            } else {
                Link::Connecting
            });
            drbd.peers.insert(name.into(), peer);
        }
        drbd.role = Role::Primary;
        let seen = |needs: Option<&str>, held: bool, role: Role| {
            let mut drbd = drbd.clone();
            drbd.role = role;
            drbd.quorum = needs.map(|needs| QuorumFacts::new(needs, held));
            Grant::seen(&drbd).map(|grant| grant.to_string())
        };
        let granted = seen(Some("majority"), true, Role::Primary).unwrap();
        assert_eq!(granted, "granted by DRBD: quorum (majority) with node3");
        for (needs, held, role, says) in [
            (None, true, Role::Primary, "off"),
            (Some("1"), true, Role::Primary, "two partitions"),
            (Some("majority"), false, Role::Primary, "lost its quorum"),
            (Some("2"), true, Role::Secondary, "lost its quorum"),
        ] {
            let why = seen(needs, held, role).unwrap_err();
            assert!(why.contains(says), "{why}");
        }
    }

    #[test]
    fn unsafe_quorum_settings_or_a_missing_tie_breaker_are_reported() {
        let nodes = |diskless: bool| {
            let kind = if diskless { "diskless" } else { "data" };
            format!(
                "version = 2\n[[resource]]\nname = \"r0\"\nmount = \"/srv/a\"\nlxcpath = \"/srv/a/c\"\n\
                 node = [{{ name = \"a\", address = \"10.0.0.1\" }}, {{ name = \"b\", address = \"10.0.0.2\" }}, \
                 {{ name = \"c\", address = \"10.0.0.3\", kind = \"{kind}\" }}]\n\
                 [resource.automatic]\nengine = \"quorum\"\n"
            )
        };
        let mut resource = Placement::parse(&nodes(true), "test")
            .unwrap()
            .resources
            .remove(0);
        let mut conf = Conf::default();
        conf.quorum.quorum = Some("majority".into());
        conf.quorum.on_no_quorum = Some("io-error".into());
        let codes = |conf: &Conf, resource: &Resource| {
            let found = findings(conf, resource);
            let codes = found.iter().map(|f| (f.severity, f.code));
            codes.collect::<Vec<_>>()
        };
        assert_eq!(codes(&conf, &resource), []);
        let with = |change: &dyn Fn(&mut Conf)| {
            let mut conf = conf.clone();
            change(&mut conf);
            codes(&conf, &resource)
        };
        let (error, warning) = (Severity::Error, Severity::Warning);
        assert_eq!(
            with(&|c| c.quorum.quorum = None),
            [(error, Code::QuorumOff)]
        );
        assert_eq!(
            with(&|c| c.quorum.quorum = Some("1".into())),
            [(error, Code::QuorumOff)]
        );
        assert_eq!(
            with(&|c| c.fencing = Some("resource-and-stonith".into())),
            [(error, Code::QuorumSettings)]
        );
        assert_eq!(
            with(&|c| c.quorum.on_no_data_accessible = Some("suspend-io".into())),
            [(warning, Code::QuorumSettings)]
        );
        // The default suspends: three settings belong to it.
        assert_eq!(
            with(&|c| c.quorum.on_no_quorum = None),
            [(warning, Code::QuorumSettings); 3]
        );
        let freezes = with(&|c| {
            c.quorum.on_no_quorum = None;
            c.quorum.on_no_data_accessible = Some("suspend-io".into());
            c.quorum.on_suspended_primary_outdated = Some("force-secondary".into());
            c.quorum.rr_conflict = Some("retry-connect".into());
        });
        assert_eq!(freezes, []);
        // With three copies no agent can tell whether it is counted.
        let three = &Placement::parse(&nodes(false), "test").unwrap().resources[0];
        assert_eq!(codes(&conf, three), [(warning, Code::QuorumSettings)]);
        let mut fixed = conf.clone();
        fixed.quorum.quorum = Some("2".into());
        assert_eq!(codes(&fixed, three), []);
        resource.nodes.remove("c");
        assert_eq!(codes(&conf, &resource), [(error, Code::NoTieBreaker)]);
        resource.automatic = None;
        assert_eq!(codes(&conf, &resource), []);
    }
}
