//! The rule that refuses manual operations on a resource that the agent manages.

use super::ResourceStatus;
use crate::control::disarmed::Mode;
use ha_core::finding::{Code, Finding, Refusal};
use ha_core::model::request::Request;
use ha_core::placement::Resource;

/// Refuses a manual change of the active node that the agent would undo, or that would bypass the
/// record of which nodes have every acknowledged write.
pub(crate) fn in_charge(
    status: Option<ResourceStatus>,
    has_noted_record: bool,
    resource: &Resource,
    request: &Request,
) -> Option<Refusal> {
    if !request.serves() {
        return None;
    }
    let name = &resource.name;
    let by_record = resource.has_record();
    let decides = status.as_ref().is_some_and(|status| status.decides);
    // A stop leaves the record valid.
    let bypasses_record = request.begins_to_serve() && has_noted_record;
    let forget = format!(
        "run `failover disarm freeze --reason TEXT`, stop the agent on all nodes, \
         then run `failover-agent forget {name}` on each"
    );
    let (evidence, remedy) = if by_record && decides {
        let evidence = "failover-agent manages this resource and would undo the operation";
        (evidence.to_owned(), switch_or_disarm(name))
    } else if !bypasses_record {
        return undone_by_quorum(&status?, resource, request);
    } else if !by_record {
        (
            "etcd still has an ownership record, but the placement no longer uses etcd".to_owned(),
            format!(
                "put `engine = \"etcd\"` back into [resource.automatic]. \
                 To change to manual failover, {forget}, and only then remove it"
            ),
        )
    } else if let Some(status) = status {
        (
            format!(
                "failover-agent manages this resource but has not read its record yet ({}), \
                 so a peer may have newer data",
                status.engine.as_deref().unwrap_or(status.description())
            ),
            format!(
                "retry when etcd is reachable. \
                 If etcd is permanently lost, {forget}, with --etcd-is-gone"
            ),
        )
    } else {
        (
            "failover-agent manages this resource but is not running on this node. A manual \
             start would bypass its record, so a node with older data could become active later"
                .to_owned(),
            format!("run `systemctl start failover-agent`. To change to manual failover, {forget}"),
        )
    };
    Some(refused(resource, request.name(), &evidence, &remedy))
}

/// With DRBD quorum there is no record to bypass, and DRBD refuses a second Primary. Only a stop
/// would be undone.
fn undone_by_quorum(
    status: &ResourceStatus,
    resource: &Resource,
    request: &Request,
) -> Option<Refusal> {
    if let Some(refusal) = frozen(status, resource, request.name()) {
        return Some(refusal);
    }
    (*request == Request::Stop && status.decides).then(|| {
        let evidence = "failover-agent would start it again, here or on another node";
        refused(
            resource,
            request.name(),
            evidence,
            &switch_or_disarm(&resource.name),
        )
    })
}

/// Refuses a change of the active node while the agents of a quorum resource are frozen.
pub(crate) fn frozen(
    status: &ResourceStatus,
    resource: &Resource,
    request: &str,
) -> Option<Refusal> {
    if !resource.by_quorum() {
        return None;
    }
    let disarmed = status.disarmed.as_ref()?;
    (disarmed.mode == Mode::Freeze).then(|| {
        let remedy =
            "run `failover arm`, or `failover disarm ignore --reason TEXT` for manual mode";
        refused(resource, request, &disarmed.line(), remedy)
    })
}

fn switch_or_disarm(resource: &str) -> String {
    format!(
        "run `failover switch {resource}` for a switchover, \
         or first enter manual mode with `failover disarm ignore --reason TEXT`"
    )
}

fn refused(resource: &Resource, request: &str, evidence: &str, remedy: &str) -> Refusal {
    let name = &resource.name;
    Refusal {
        request: request.to_owned(),
        resource: name.clone(),
        findings: vec![Finding::error(Code::AgentDecides, name, evidence, remedy)],
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::Placement;
    use ha_core::model::request::Takeover;

    #[test]
    fn manual_takeover_is_refused_until_the_etcd_record_is_forgotten() {
        const PLACEMENT: &str = r#"
version = 2
[[resource]]
name = "r0"
mount = "/srv/store1"
lxcpath = "/srv/store1/containers"
node = [{ name = "node1", address = "10.0.254.1" }, { name = "node2", address = "10.0.254.2" }]
"#;
        const AUTOMATIC: &str =
            "[resource.automatic]\nengine = \"etcd\"\nendpoints = [\"http://10.0.254.1:2379\"]\n";
        let takeover = Request::Takeover(Takeover::default());
        for (automatic, remedy) in [
            (AUTOMATIC, "systemctl start failover-agent"),
            ("", "put `engine"),
        ] {
            let placement = Placement::parse(&format!("{PLACEMENT}{automatic}"), "test").unwrap();
            let resource = &placement.resources[0];
            let refused = |request: &Request| in_charge(None, true, resource, request);
            let finding = &refused(&takeover).unwrap().findings[0];
            assert_eq!(finding.code, Code::AgentDecides);
            assert!(finding.remedy.contains(remedy), "{finding:?}");
            assert!(finding.remedy.contains("failover-agent forget r0"));
            assert_eq!(refused(&Request::Stop), None);
            assert_eq!(in_charge(None, false, resource, &takeover), None);
        }
    }
}
