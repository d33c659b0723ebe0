//! Reads and writes the XML of Pacemaker's tools.

use drbd_conf::same_host;
use roxmltree::{Document, Node};

use crate::error::{Error, Result};

/// The state of a peer according to Pacemaker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeState {
    /// The peer is a cluster member.
    Member,
    /// The peer was fenced, or left after the resource was stopped there.
    Off,
    /// The peer is not confirmed to be down, for this reason.
    Unconfirmed(String),
}

/// A constraint that keeps a node from the promoted role.
pub(crate) fn constraint(id: &str, resource: &str, node: &str) -> String {
    let (resource, node) = (escaped(resource), escaped(node));
    format!(
        "<rsc_location id=\"{id}\" rsc=\"{resource}\"><rule id=\"{id}-rule\" role=\"Promoted\" score=\"-INFINITY\">\
         <expression id=\"{id}-node\" attribute=\"#uname\" operation=\"eq\" value=\"{node}\"/></rule></rsc_location>"
    )
}

pub(crate) fn escaped(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    text.replace('"', "&quot;").replace('\'', "&apos;")
}

/// What a tool of Pacemaker printed.
pub(crate) fn document<'a>(program: &str, text: &'a str) -> Result<Document<'a>> {
    Document::parse(text).map_err(|e| Error::tool(program, format_args!("invalid output: {e}")))
}

fn get<'a>(element: Node<'a, '_>, name: &str) -> &'a str {
    element.attribute(name).unwrap_or_default()
}

/// A node in the output of `crm_mon`, where other elements have the same name.
fn node<'a, 'i>(seen: &'a Document<'i>, name: &str) -> Option<Node<'a, 'i>> {
    let nodes = || {
        seen.descendants()
            .filter(|e| e.has_tag_name("node") && e.has_attribute("unclean"))
    };
    let exact = nodes().find(|e| get(*e, "name") == name);
    exact.or_else(|| nodes().find(|e| same_host(get(*e, "name"), name)))
}

/// Judges a node by the output of `crm_mon`, which may spell its name in another way. The cluster
/// takes a node that is not a member for clean when it was fenced or had said that it leaves.
pub(crate) fn node_state(seen: &Document<'_>, name: &str) -> (String, NodeState) {
    let lost = |why: &str| NodeState::Unconfirmed(format!("{name} {why}"));
    let Some(node) = node(seen, name) else {
        return (name.to_owned(), lost("is not known to Pacemaker"));
    };
    let fences = seen.descendants().any(|e| {
        // Renamed in Pacemaker 3.0.2.
        let enabled = e
            .attribute("fencing-enabled")
            .or(e.attribute("stonith-enabled"));
        e.has_tag_name("cluster_options") && enabled == Some("true")
    });
    let node_state = match (get(node, "online"), get(node, "unclean")) {
        ("true", _) => NodeState::Member,
        _ if !fences => lost("is offline, and fencing is disabled (stonith-enabled is not true)"),
        ("false", "false") => NodeState::Off,
        _ => lost("is offline and not fenced yet"),
    };
    (get(node, "name").to_owned(), node_state)
}

/// Whether the output of `crmadmin --status` shows a controller that has joined the cluster, and
/// so has synchronized its CIB.
pub(crate) fn has_joined(status: &Document<'_>) -> bool {
    let joined = [
        "S_IDLE",
        "S_NOT_DC",
        "S_POLICY_ENGINE",
        "S_TRANSITION_ENGINE",
    ];
    status
        .descendants()
        .any(|e| joined.contains(&get(e, "state")))
}

/// With the resource's id, the node attribute that says why the instance there is degraded.
pub(crate) const DEGRADED_PREFIX: &str = "failover-degraded-";

/// The failures and degraded instances of a resource in the output of `crm_mon`.
pub(crate) fn parse_failures(seen: &Document<'_>, resource: &str) -> Vec<String> {
    let all = seen.descendants().filter(|e| e.has_tag_name("failure"));
    // Named after the resource, the operation and its interval.
    let ours = all.filter(|e| {
        let rest = get(*e, "op_key").strip_prefix(resource);
        rest.is_some_and(|rest| rest.starts_with(['_', ':']))
    });
    let told = ours.map(|e| {
        let why = match get(e, "exitreason") {
            "" => get(e, "exitstatus"),
            why => why,
        };
        format!("{} on {}: {why}", get(e, "task"), get(e, "node"))
    });
    let attributes = seen.descendants().filter(|e| e.has_tag_name("attribute"));
    let degraded = attributes
        .filter(|e| get(*e, "name").strip_prefix(DEGRADED_PREFIX) == Some(resource))
        .filter_map(|e| Some((get(e.parent()?, "name"), get(e, "value"))))
        .map(|(node, why)| format!("monitor on {node}: {why}"));
    told.chain(degraded).collect()
}

/// What a node did last with a resource, unless it has stopped it or never started it.
pub(crate) fn last_active_operation(history: &Document<'_>, resource: &str) -> Option<String> {
    // A clone's instances have numbers.
    let is_it = |id: &str| {
        let rest = id.strip_prefix(resource);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(':'))
    };
    let operations = history
        .descendants()
        .filter(|e| e.has_tag_name("lrm_resource") && is_it(get(*e, "id")))
        .flat_map(|e| e.children().filter(|e| e.has_tag_name("lrm_rsc_op")));
    // What has not ended yet has no number.
    let call = |e: &Node<'_, '_>| {
        let call = get(*e, "call-id").parse().ok();
        call.filter(|call: &i64| *call >= 0).unwrap_or(i64::MAX)
    };
    let last = operations.max_by_key(call)?;
    match (get(last, "operation"), get(last, "rc-code")) {
        ("stop", "0") | ("monitor", "7") => None,
        (operation, code) => Some(format!("{operation} exited with status {code}")),
    }
}

/// The names of constraints, and the nodes that they are about.
pub(crate) fn parse_constraints(found: &Document<'_>) -> Vec<(String, String)> {
    let all = found
        .descendants()
        .filter(|e| e.has_tag_name("rsc_location"));
    all.map(|record| {
        let about = record.descendants().find(|e| e.has_tag_name("expression"));
        let node = about.map_or("", |e| get(e, "value"));
        (get(record, "id").to_owned(), node.to_owned())
    })
    .collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    /// Printed by Pacemaker 2.1.5, without the parts that are not looked at.
    const SEEN: &str = r#"<pacemaker-result api-version="2.25" request="crm_mon -1 --output-as=xml">
  <summary>
    <cluster_options stonith-enabled="true" symmetric-cluster="true" no-quorum-policy="stop"/>
  </summary>
  <nodes>
    <node name="node1" id="1" online="true" standby="false" pending="false" unclean="false" type="member"/>
    <node name="node2" id="2" online="false" standby="false" pending="false" unclean="true" type="member"/>
    <node name="node3.example.org" id="3" online="false" pending="false" unclean="false" type="member"/>
  </nodes>
  <resources>
    <resource id="power" resource_agent="stonith:fence_lab" role="Started">
      <node name="node2" id="2" cached="true"/>
    </resource>
  </resources>
  <status code="0" message="OK"/>
</pacemaker-result>"#;

    fn judged(seen: &str, name: &str) -> NodeState {
        node_state(&document("crm_mon", seen).unwrap(), name).1
    }

    #[test]
    fn node_counts_as_off_only_if_cleanly_offline_with_stonith_enabled() {
        let lost = |seen: &str, name: &str, says: &str| {
            let seen = judged(seen, name);
            assert!(
                matches!(&seen, NodeState::Unconfirmed(why) if why.contains(says)),
                "{name}: {seen:?}"
            );
        };
        assert_eq!(judged(SEEN, "node1"), NodeState::Member);
        lost(SEEN, "node2", "not fenced yet");
        let fenced = SEEN.replace("unclean=\"true\"", "unclean=\"false\"");
        assert_eq!(judged(&fenced, "node2"), NodeState::Off);
        let (name, node_state) = node_state(&document("crm_mon", SEEN).unwrap(), "node3");
        assert_eq!((&*name, node_state), ("node3.example.org", NodeState::Off));
        lost(SEEN, "node4", "not known");
        lost("<pacemaker-result/>", "node1", "not known");
        let renamed = fenced.replace("stonith-enabled", "fencing-enabled");
        assert_eq!(judged(&renamed, "node2"), NodeState::Off);
        // Without fencing every node that is not a member counts as clean.
        let blind = fenced.replace("stonith-enabled=\"true\"", "stonith-enabled=\"false\"");
        lost(&blind, "node2", "stonith-enabled");
        lost(&blind, "node3", "stonith-enabled");
        assert_eq!(judged(&blind, "node1"), NodeState::Member);
        for cut in 0..SEEN.len() {
            assert!(document("crm_mon", &SEEN[..cut]).is_err(), "{cut}");
        }
    }

    #[test]
    fn failed_actions_of_the_resource_are_listed_with_their_reason() {
        let seen = "<failures>\
            <failure op_key=\"r0_promote_0\" node=\"node2\" exitstatus=\"error\" exitreason=\"not fenced\" task=\"promote\"/>\
            <failure op_key=\"r0_monitor_10000\" node=\"node1\" exitstatus=\"not running\" exitreason=\"\" task=\"monitor\"/>\
            <failure op_key=\"r00_start_0\" node=\"node1\" exitstatus=\"error\" exitreason=\"\" task=\"start\"/></failures>";
        let told = parse_failures(&document("crm_mon", seen).unwrap(), "r0");
        assert_eq!(
            told,
            [
                "promote on node2: not fenced",
                "monitor on node1: not running"
            ]
        );
    }

    #[test]
    fn degraded_attribute_of_a_node_is_listed_as_a_failed_monitor_action() {
        let seen = r#"<node_attributes><node name="node2">
            <attribute name="master-r0" value="1000"/>
            <attribute name="failover-degraded-r00" value="another store"/>
            <attribute name="failover-degraded-r0" value="no disk"/></node></node_attributes>"#;
        let listed = parse_failures(&document("crm_mon", seen).unwrap(), "r0");
        assert_eq!(listed, ["monitor on node2: no disk"]);
    }

    #[test]
    fn resource_counts_as_stopped_on_a_node_only_if_its_last_action_says_so() {
        let history = |operations: &[(&str, &str, &str)]| {
            let operation = |(name, call, code): &(&str, &str, &str)| {
                format!(
                    "<lrm_rsc_op id=\"r0_last_0\" operation=\"{name}\" call-id=\"{call}\" \
                     rc-code=\"{code}\"/>"
                )
            };
            let operations: String = operations.iter().map(operation).collect();
            format!(
                "<node_state id=\"2\" uname=\"node2\" in_ccm=\"false\"><lrm id=\"2\"><lrm_resources>\
                 <lrm_resource id=\"r1\" type=\"store\"><lrm_rsc_op operation=\"promote\" call-id=\"99\" rc-code=\"0\"/>\
                 </lrm_resource><lrm_resource id=\"r0\" type=\"store\">{operations}</lrm_resource></lrm_resources></lrm></node_state>"
            )
        };
        let runs = |history: &str, resource: &str| {
            last_active_operation(&document("cibadmin", history).unwrap(), resource)
        };
        let last = |operations: &[(&str, &str, &str)]| runs(&history(operations), "r0");
        assert_eq!(last(&[]), None);
        assert_eq!(last(&[("monitor", "5", "7")]), None, "a probe");
        assert_eq!(last(&[("stop", "30", "0"), ("monitor", "28", "0")]), None);
        for runs in [
            &[("promote", "26", "0"), ("monitor", "28", "8")][..],
            &[("stop", "30", "1")],
            &[("stop", "30", "0"), ("start", "31", "0")],
            &[("stop", "30", "0"), ("start", "-1", "193")],
        ] {
            assert!(last(runs).is_some(), "{runs:?}");
        }
        assert!(runs(&history(&[]), "r1").is_some());
    }

    #[test]
    fn outdated_constraint_round_trips_through_xml() {
        let ones = constraint("failover-outdated-1-2", "r0", "node<2>");
        let found = format!(
            "<xpath-query>{ones}{}</xpath-query>",
            constraint("a", "r0", "n")
        );
        let parse_constraints =
            |found: &str| parse_constraints(&document("cibadmin", found).unwrap());
        let all = parse_constraints(&found);
        let expected = [("failover-outdated-1-2", "node<2>"), ("a", "n")];
        assert_eq!(
            all,
            expected.map(|(id, node)| (id.to_owned(), node.to_owned()))
        );
        assert_eq!(parse_constraints("<constraints/>"), []);
    }
}
