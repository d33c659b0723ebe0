//! What Pacemaker's configuration says about a store that it runs by `failover ocf`.
//!
//! Each node has a copy of it on disk, which tells the same when Pacemaker does not run.

use std::path::Path;

use bounded_read::Limit;
use drbd_conf::same_host;
use roxmltree::{Document, Node};

/// The prefix of the constraints that mark nodes as outdated.
pub const OUTDATED: &str = "failover-outdated-";

/// Below the root directory.
const CONFIGURATION: &str = "var/lib/pacemaker/cib/cib.xml";

/// A resource that Pacemaker runs.
#[derive(Debug, PartialEq, Eq)]
pub struct Managed {
    /// What commands call it: the clone.
    pub(crate) id: String,
    /// What its instances are called.
    instance: String,
    /// Whether it is to leave the resource on this node alone.
    pub(crate) paused: bool,
    /// The constraint that records this node as outdated.
    pub(crate) outdated: Option<String>,
}

/// How Pacemaker runs a resource on a node, if it does.
pub(crate) fn managed(root: &Path, resource: &str, node: &str) -> Option<Managed> {
    // Only root and the cluster can read it.
    let text = bounded_read::read_to_string(root.join(CONFIGURATION), Limit::MESSAGE).ok()?;
    parse(&text, resource, node)
}

/// Finds in the cluster's XML how Pacemaker manages `resource` on `node`; `None` if it does not.
pub fn parse(text: &str, resource: &str, node: &str) -> Option<Managed> {
    let cluster = Document::parse(text).ok()?;
    let all = |tag: &'static str| cluster.descendants().filter(move |e| e.has_tag_name(tag));
    let primitive = all("primitive").find(|e| {
        e.attribute("provider") == Some("ha-failover")
            && value(*e, "instance_attributes", "resource") == Some(resource)
    })?;
    let name = |e: Node<'_, '_>| e.attribute("id").unwrap_or_default().to_owned();
    let clone = primitive
        .parent()
        .filter(|e| e.has_tag_name("clone") || e.has_tag_name("master"));
    let of_resource = [Some(primitive), clone].into_iter().flatten();
    let left_alone = |e: Node<'_, '_>| {
        let set = |name| value(e, "meta_attributes", name);
        set("is-managed").is_some_and(|v| !is_true(v)) || set("maintenance").is_some_and(is_true)
    };
    let is_node = |name: &str| same_host(name, node);
    let paused = all("crm_config")
        .any(|e| value(e, "cluster_property_set", "maintenance-mode").is_some_and(is_true))
        || all("node")
            .filter(|e| e.attribute("uname").is_some_and(is_node))
            .any(|e| value(e, "instance_attributes", "maintenance").is_some_and(is_true))
        || of_resource.into_iter().any(left_alone);
    let outdated = all("rsc_location").find(|e| {
        let about = |e: Node<'_, '_>| e.attribute("value").is_some_and(is_node);
        e.attribute("id").is_some_and(|id| id.starts_with(OUTDATED))
            && e.attribute("rsc") == primitive.attribute("id")
            && e.descendants().any(about)
    });
    Some(Managed {
        id: name(clone.unwrap_or(primitive)),
        instance: name(primitive),
        paused,
        outdated: outdated.map(name),
    })
}

/// A value in one of the sets of an element.
fn value<'a>(element: Node<'a, '_>, set: &str, name: &str) -> Option<&'a str> {
    let sets = element.children().filter(|e| e.has_tag_name(set));
    let mut values = sets.flat_map(|set| set.children());
    let found = values.find(|e| e.attribute("name") == Some(name))?;
    found.attribute("value")
}

/// As Pacemaker reads it.
fn is_true(value: &str) -> bool {
    let value = value.to_ascii_lowercase();
    ["true", "on", "yes", "y", "1"].contains(&&*value)
}

/// Whether it runs on this node: its socket goes with it.
pub(crate) fn runs() -> bool {
    let sockets = bounded_read::read_to_string("/proc/net/unix", Limit::KERNEL).unwrap_or_default();
    // Filled up with zeros, which are shown as `@`.
    let mut names = sockets
        .lines()
        .filter_map(|line| line.split(' ').next_back());
    names.any(|name| name.trim_matches('@') == "pacemakerd")
}

/// Returns the id of the resource's Pacemaker primitive, if Pacemaker is running and manages it.
#[must_use]
pub fn instance(resource: &str) -> Option<String> {
    let managed = managed(Path::new("/"), resource, "")?;
    runs().then_some(managed.instance)
}

/// Whether the resource is unmanaged on `node`, through maintenance mode or `is-managed`.
#[must_use]
pub fn is_paused(resource: &str, node: &str) -> bool {
    managed(Path::new("/"), resource, node).is_some_and(|managed| managed.paused)
}

/// Whether it is about to run after boot.
fn is_enabled() -> bool {
    Path::new("/etc/systemd/system/multi-user.target.wants/pacemaker.service").exists()
}

/// Pacemaker's control of a resource on a node: it runs, or is about to after a boot, and is not paused.
#[derive(Clone, Debug)]
pub struct Control {
    /// What commands call the resource.
    pub id: String,
    /// Whether Pacemaker runs on this node.
    pub runs: bool,
}

impl Control {
    /// Reads the control of `resource` on `node`; `None` if Pacemaker does not manage it, or has paused.
    pub fn of(resource: &str, node: &str) -> Option<Self> {
        let id = managed(Path::new("/"), resource, node)
            .filter(|it| !it.paused)?
            .id;
        let runs = runs();
        (runs || is_enabled()).then_some(Control { id, runs })
    }

    /// Why the node leaves the resource alone when it boots or is shut down.
    pub fn skip_reason(&self) -> String {
        format!("left to Pacemaker, which manages it as {}", self.id)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    /// As Pacemaker 2.1.5 writes it.
    const CLUSTER: &str = r##"<?xml version="1.0"?>
<cib crm_feature_set="3.16.2" validate-with="pacemaker-3.9" epoch="12" num_updates="0" admin_epoch="0">
  <configuration>
    <crm_config>
      <cluster_property_set id="cib-bootstrap-options">
        <nvpair id="cib-bootstrap-options-stonith-enabled" name="stonith-enabled" value="true"/>
        <nvpair id="cib-bootstrap-options-maintenance-mode" name="maintenance-mode" value="false"/>
      </cluster_property_set>
    </crm_config>
    <nodes>
      <node id="1" uname="node1"/>
      <node id="2" uname="node2"/>
    </nodes>
    <resources>
      <clone id="r0-clone">
        <meta_attributes id="r0-clone-meta">
          <nvpair id="r0-clone-promotable" name="promotable" value="true"/>
        </meta_attributes>
        <primitive id="store0" class="ocf" provider="ha-failover" type="store">
          <instance_attributes id="r0-parameters">
            <nvpair id="r0-resource" name="resource" value="r0"/>
          </instance_attributes>
        </primitive>
      </clone>
    </resources>
    <constraints>
      <rsc_location id="failover-outdated-1" rsc="store0">
        <rule id="failover-outdated-1-rule" role="Promoted" score="-INFINITY">
          <expression id="failover-outdated-1-node" attribute="#uname" operation="eq" value="node2"/>
        </rule>
      </rsc_location>
    </constraints>
  </configuration>
  <status/>
</cib>"##;

    #[test]
    fn cib_yields_the_managing_clone_outdated_constraint_and_maintenance_state() {
        let on = |text: &str, node: &str| parse(text, "r0", node).unwrap();
        assert_eq!(on(CLUSTER, "node1").id, "r0-clone");
        assert_eq!(on(CLUSTER, "node1").outdated, None);
        let outdated = on(CLUSTER, "node2.example.org").outdated;
        assert_eq!(outdated.as_deref(), Some("failover-outdated-1"));
        assert_eq!(parse(CLUSTER, "r1", "node1"), None);
        assert_eq!(
            parse(&CLUSTER.replace("ha-failover", "linbit"), "r0", "node1"),
            None
        );
        assert!(!on(CLUSTER, "node1").paused);
        let mode = "name=\"maintenance-mode\" value=";
        let yes = CLUSTER.replace(&format!("{mode}\"false\""), &format!("{mode}\"Yes\""));
        assert!(on(&yes, "node1").paused);
        let meta = "name=\"promotable\" value=\"true\"";
        let unmanaged = CLUSTER.replace(meta, "name=\"is-managed\" value=\"false\"");
        assert!(on(&unmanaged, "node1").paused);
        let node = "<node id=\"2\" uname=\"node2\"/>";
        let attribute = "<node id=\"2\" uname=\"node2\"><instance_attributes id=\"a\">\
                         <nvpair id=\"b\" name=\"maintenance\" value=\"on\"/></instance_attributes></node>";
        let one = CLUSTER.replace(node, attribute);
        assert!(on(&one, "node2").paused && !on(&one, "node1").paused);
        for cut in 0..CLUSTER.len() {
            assert_eq!(parse(&CLUSTER[..cut], "r0", "node1"), None, "{cut}");
        }
    }
}
