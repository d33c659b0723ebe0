//! What the programs know of Pacemaker, by its own tools: which nodes are off, and which have outdated data.
//!
//! A resource that Pacemaker manages (`failover ocf`) is noted on the node. From then on `drbd-helper` answers DRBD's
//! question about a lost peer by what the cluster knows. A peer that runs and only lost its connection to this node is
//! recorded as outdated, as a location constraint: Pacemaker promotes it only after a resync. Each loss has a
//! constraint of its own, so that the end of a resync never removes the record of a later loss.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use drbd_conf::same_host;
use ha_failover::pacemaker::OUTDATED;
use ha_failover::{Error, Fencer, Power};
use node_ops::files;
use node_ops::program::{self, Ended};
use roxmltree::{Document, Node};
use serde::{Deserialize, Serialize};

use ha_failover::exit::fence_peer;

/// Where a node notes which resources Pacemaker manages.
pub const DIR: &str = "/run/ha-failover/pacemaker";

/// How long one of its tools may take.
const ANSWER: Duration = Duration::from_secs(20);

/// How long DRBD may wait until a lost peer is fenced. A person may have to confirm it.
const FENCING: Duration = Duration::from_secs(600);

/// From one look at the cluster to the next.
const PAUSE: Duration = Duration::from_millis(500);

/// `cibadmin` has found nothing (`ENXIO`, as an exit status of Pacemaker).
const NOT_FOUND: i32 = 105;

/// A resource that Pacemaker manages on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Managed {
    /// Its name in Pacemaker.
    pub id: String,
    /// The other nodes with a copy of the data, and where DRBD reaches them.
    pub others: BTreeMap<String, IpAddr>,
}

/// When the containers of a resource were last started again on this node.
#[derive(Clone, Debug)]
pub struct Restarts {
    dir: PathBuf,
}

impl Restarts {
    /// The pause after the first restart. It doubles with each further one.
    const FIRST: Duration = Duration::from_secs(10);
    const LONGEST: Duration = Duration::from_secs(300);
    /// After so long without a restart the earlier ones no longer count.
    const CALM: Duration = Duration::from_secs(600);

    /// Those that are noted in `dir`.
    #[must_use]
    pub fn of(dir: &Path, resource: &str) -> Self {
        let dir = dir.join(".restarts").join(resource);
        Restarts { dir }
    }

    /// Whether the pause after the last restart of a container is over at `now`, the time since boot. If so, it notes
    /// a new one.
    ///
    /// # Errors
    ///
    /// In a sentence: it cannot be noted.
    pub fn begin(&self, container: &str, now: Duration) -> Result<bool, String> {
        let path = self.dir.join(container);
        let noted = fs::read(&path).unwrap_or_default();
        let pause = match serde_json::from_slice::<(Duration, Duration)>(&noted) {
            Ok((at, pause)) if now.saturating_sub(at) < pause => return Ok(false),
            Ok((at, pause)) if now.saturating_sub(at) < Self::CALM => pause.saturating_mul(2),
            _ => Self::FIRST,
        };
        let note = (now, pause.min(Self::LONGEST));
        let text = serde_json::to_vec(&note).map_err(|e| e.to_string())?;
        files::make_dirs(&self.dir, files::PRIVATE_DIR)
            .and_then(|()| files::replace(&path, &text))
            .map_err(|e| e.to_string())?;
        Ok(true)
    }
}

/// What the cluster says about another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It is a member.
    Member,
    /// It was fenced, or has left after the resource was stopped there.
    Off,
    /// Nothing is proved yet, for this reason.
    Lost(String),
}

impl Managed {
    /// Notes it.
    ///
    /// # Errors
    ///
    /// In a sentence.
    pub fn note(&self, dir: &Path, resource: &str) -> Result<(), String> {
        let text = serde_json::to_vec(self).map_err(|e| e.to_string())?;
        files::make_dirs(dir, files::PRIVATE_DIR)
            .and_then(|()| files::replace(&dir.join(resource), &text))
            .map_err(|e| e.to_string())
    }

    /// The note about a resource, if Pacemaker manages it.
    ///
    /// # Errors
    ///
    /// In a sentence: there is one, and it cannot be read.
    pub fn noted(dir: &Path, resource: &str) -> Result<Option<Self>, String> {
        if resource.is_empty() || resource.contains('/') || resource.starts_with('.') {
            return Ok(None);
        }
        let path = dir.join(resource);
        let fail = |why: String| format!("{}: {why}", path.display());
        match fs::read(&path) {
            Ok(text) => serde_json::from_slice(&text).map_err(|e| fail(e.to_string())),
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
            Err(e) => Err(fail(e.to_string())),
        }
    }

    /// Removes the note.
    ///
    /// # Errors
    ///
    /// In a sentence.
    pub fn forget(dir: &Path, resource: &str) -> Result<(), String> {
        let path = dir.join(resource);
        match fs::remove_file(&path) {
            Err(e) if e.kind() != ErrorKind::NotFound => Err(format!("{}: {e}", path.display())),
            _ => Ok(()),
        }
    }

    /// The node that DRBD asks about. It may name none where there is only one.
    fn at(&self, peer: Option<IpAddr>) -> Option<&str> {
        let mut others = self.others.iter();
        match (others.next(), others.next()) {
            (Some((only, _)), None) => Some(only),
            _ => {
                let mut others = self.others.iter();
                let at = others.find(|(_, address)| Some(**address) == peer);
                at.map(|(node, _)| node.as_str())
            }
        }
    }

    /// What the cluster says about a node now.
    ///
    /// # Errors
    ///
    /// In a sentence: Pacemaker does not answer.
    pub fn standing(&self, node: &str) -> Result<Standing, String> {
        self.look(node).map(|(_, standing)| standing)
    }

    /// The same, and Pacemaker's spelling of the node's name.
    fn look(&self, node: &str) -> Result<(String, Standing), String> {
        let seen = done("crm_mon", &["--one-shot", "--output-as=xml"])?;
        let (name, standing) = standing(&document("crm_mon", &seen)?, node);
        if standing != Standing::Off {
            return Ok((name, standing));
        }
        // What was fenced has no history. A node that left in order has stopped the resource, unless that was not
        // managed then.
        let path = format!("//node_state[@uname='{name}']");
        let (code, history) = tool("cibadmin", &["--query", "--xpath", &path])?;
        let runs = match code {
            0 => runs_by(&document("cibadmin", &history)?, &self.id),
            NOT_FOUND => None,
            code => return Err(format!("cibadmin: exit status {code}")),
        };
        let standing = match runs {
            None => Standing::Off,
            Some(last) => Standing::Lost(format!(
                "{node} has left the cluster, and {} was not stopped there before ({last})",
                self.id
            )),
        };
        Ok((name, standing))
    }

    /// Answers DRBD's question whether a peer that it has lost is fenced or outdated: the exit status, and why. Waits
    /// while the cluster fences it.
    #[must_use]
    pub fn fence(&self, peer: Option<IpAddr>) -> (u8, String) {
        let Some(node) = self.at(peer) else {
            let why = "DRBD does not say which node it asks about";
            return (fence_peer::NOT_FENCED, why.into());
        };
        let begun = Instant::now();
        let mut record = None;
        loop {
            let why = match self.look(node) {
                Ok((_, Standing::Off)) => {
                    let why = format!("by Pacemaker {node} is fenced, or has left in order");
                    return (fence_peer::FENCED, why);
                }
                Ok((name, Standing::Member)) => match self.is_outdated(None) {
                    Ok(Some(record)) => {
                        let why = format!("this node is outdated itself (constraint {record})");
                        return (fence_peer::NOT_FENCED, why);
                    }
                    Ok(None) => match self.outdate(&name, &mut record) {
                        Ok(()) => {
                            let why = format!("{node} has it on record that it is outdated");
                            return (fence_peer::OUTDATED, why);
                        }
                        Err(why) => why,
                    },
                    Err(why) => why,
                },
                Ok((_, Standing::Lost(why))) | Err(why) => why,
            };
            if begun.elapsed() > FENCING {
                return (fence_peer::NOT_FENCED, why);
            }
            thread::sleep(PAUSE);
        }
    }

    /// Records that a node is outdated, and reads that back from the very node: what it does not know, it may not respect
    /// when it is cut off from this one.
    fn outdate(&self, node: &str, record: &mut Option<String>) -> Result<(), String> {
        let id = match record {
            Some(id) => id.clone(),
            None => record.insert(self.record(node)?).clone(),
        };
        // Two that have lost each other may ask at the same time: the first record counts.
        if let Some(first) = self.is_outdated(Some(&id))? {
            Managed::is_current(&id)?;
            *record = None;
            return Err(format!("{node} was faster (constraint {first})"));
        }
        let path = format!("//rsc_location[@id='{id}']");
        // One that has just lost its power is still a member.
        let patience = "--timeout=3";
        done(
            "cibadmin",
            &["--query", "--node", node, patience, "--xpath", &path],
        )
        .map(drop)
    }

    /// Records that a node is outdated which DRBD goes on without, and has not asked about.
    ///
    /// # Errors
    ///
    /// In a sentence: Pacemaker does not answer.
    pub fn is_behind(&self, node: &str) -> Result<(), String> {
        self.record(&self.look(node)?.0).map(drop)
    }

    /// Creates a record about a node, by Pacemaker's name of it.
    fn record(&self, node: &str) -> Result<String, String> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now = now.unwrap_or_default().as_nanos();
        let id = format!("{OUTDATED}{now:x}-{}", std::process::id());
        change("--create", &constraint(&id, &self.id, node))?;
        Ok(id)
    }

    /// The record of this node as outdated, if there is one; only `before` another record, if that is given.
    ///
    /// # Errors
    ///
    /// In a sentence: Pacemaker does not answer.
    pub fn is_outdated(&self, before: Option<&str>) -> Result<Option<String>, String> {
        let here = node_ops::host::hostname().map_err(|e| e.to_string())?;
        let here = here.to_string_lossy();
        let all = self.outdated()?.into_iter();
        let mut earlier = all.take_while(|(record, _)| Some(&**record) != before);
        let found = earlier.find(|(_, node)| same_host(node, &here));
        Ok(found.map(|(record, _)| record))
    }

    /// The records about outdated nodes, each with its node, the oldest first.
    ///
    /// # Errors
    ///
    /// In a sentence: Pacemaker does not answer.
    pub fn outdated(&self) -> Result<Vec<(String, String)>, String> {
        let path = format!(
            "//rsc_location[@rsc='{}' and starts-with(@id,'{OUTDATED}')]",
            self.id
        );
        let (code, found) = tool("cibadmin", &["--query", "--xpath", &path])?;
        match code {
            0 => Ok(records(&document("cibadmin", &found)?)),
            NOT_FOUND => Ok(Vec::new()),
            code => Err(format!("cibadmin: exit status {code}")),
        }
    }

    /// Removes a record that [`Managed::outdated`] has found. The copy there must have been seen to be complete *after*
    /// that.
    ///
    /// # Errors
    ///
    /// In a sentence: Pacemaker does not answer.
    pub fn is_current(record: &str) -> Result<(), String> {
        change(
            "--delete",
            &format!("<rsc_location id=\"{}\"/>", escaped(record)),
        )
    }
}

/// What Pacemaker did in vain with a resource, and what runs with a problem: each with its node and the reason. `None` where
/// it does not run the resource.
///
/// # Errors
///
/// In a sentence: Pacemaker does not answer.
#[must_use]
pub fn failures(resource: &str) -> Option<Result<Vec<String>, String>> {
    let instance = ha_failover::pacemaker::instance(resource)?;
    let seen = done("crm_mon", &["--one-shot", "--output-as=xml"]);
    Some(seen.and_then(|seen| Ok(failed(&document("crm_mon", &seen)?, &instance))))
}

/// Sets how much this node is preferred for the promoted role, or takes that back.
///
/// # Errors
///
/// In a sentence: Pacemaker does not answer.
pub fn prefer(score: Option<u32>) -> Result<(), String> {
    let attribute = |how: &[&str]| {
        done(
            "crm_attribute",
            &[&["--promotion", "--lifetime=reboot"], how].concat(),
        )
    };
    let Some(score) = score.map(|score| score.to_string()) else {
        return attribute(&["--delete"]).map(drop);
    };
    // This reads the CIB, which the scheduler goes by.
    if attribute(&["--query", "--quiet"]).is_ok_and(|known| known.trim() == score) {
        return Ok(());
    }
    attribute(&["--update", &score])?;
    // When a node's controller is restarted, its attributes are erased from the CIB. pacemaker-attrd still has them, and
    // writes no value again that has not changed (2.1.5).
    done("attrd_updater", &["--refresh"]).map(drop)
}

/// Pacemaker's fencing as evidence: it switches nothing off by itself, and only says what the cluster has done.
#[derive(Debug)]
pub struct Fencing {
    /// The resource.
    pub managed: Managed,
    /// The nodes that were just seen to be [`Standing::Off`].
    pub off: Vec<String>,
}

impl Fencer for Fencing {
    fn status(&mut self, node: &str) -> ha_failover::Result<Power> {
        if self.off.iter().any(|off| off == node) {
            return Ok(Power::Off);
        }
        Ok(match self.managed.standing(node) {
            Ok(Standing::Off) => Power::Off,
            Ok(Standing::Member) => Power::On,
            Ok(Standing::Lost(why)) | Err(why) => Power::Unknown(why),
        })
    }

    fn off(&mut self, node: &str) -> ha_failover::Result<()> {
        let why = match self.status(node)? {
            Power::Off => return Ok(()),
            Power::On => {
                format!("{node} is a member of the cluster, so Pacemaker does not fence it")
            }
            other => format!("Pacemaker has not fenced {node}: {other}"),
        };
        Err(Error::new(ha_failover::ErrorKind::Fence, why).remedy(
            "`stonith_admin --history` shows what was tried; after you have switched the node off by hand: \
             `stonith_admin --confirm NODE`",
        ))
    }

    fn describe(&self) -> String {
        "Pacemaker".to_owned()
    }
}

/// A constraint that keeps a node from the promoted role.
fn constraint(id: &str, resource: &str, node: &str) -> String {
    let (resource, node) = (escaped(resource), escaped(node));
    format!(
        "<rsc_location id=\"{id}\" rsc=\"{resource}\"><rule id=\"{id}-rule\" role=\"Promoted\" score=\"-INFINITY\">\
         <expression id=\"{id}-node\" attribute=\"#uname\" operation=\"eq\" value=\"{node}\"/></rule></rsc_location>"
    )
}

/// Changes the constraints, and waits until that is done.
fn change(how: &str, constraint: &str) -> Result<(), String> {
    let scope = [
        "--scope",
        "constraints",
        "--sync-call",
        "--xml-text",
        constraint,
    ];
    done("cibadmin", &[&[how], &scope[..]].concat()).map(drop)
}

/// Runs a tool of Pacemaker; its exit status, and what it printed.
fn tool(program: &str, arguments: &[&str]) -> Result<(i32, String), String> {
    let mut command = Command::new(program);
    command.args(arguments);
    let (ran, output) =
        program::run_for_output(&mut command, ANSWER).map_err(|e| format!("{program}: {e}"))?;
    match ran.ended {
        Ended::Status(status) => match status.code() {
            Some(code) => Ok((code, String::from_utf8_lossy(&output).into_owned())),
            None => Err(format!("{program}: {status}")),
        },
        _ => Err(format!(
            "{program}: no answer within {} s",
            ANSWER.as_secs()
        )),
    }
}

/// The same, for what has to succeed.
fn done(program: &str, arguments: &[&str]) -> Result<String, String> {
    match tool(program, arguments)? {
        (0, output) => Ok(output),
        (code, _) => Err(format!("{program}: exit status {code}")),
    }
}

fn escaped(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    text.replace('"', "&quot;").replace('\'', "&apos;")
}

/// What a tool of Pacemaker printed.
fn document<'a>(program: &str, text: &'a str) -> Result<Document<'a>, String> {
    Document::parse(text).map_err(|e| format!("{program}: its answer cannot be read: {e}"))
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

/// Judges a node by the output of `crm_mon`, which may spell its name in another way. The cluster takes a node that is
/// not a member for clean when it was fenced or had said that it leaves.
fn standing(seen: &Document<'_>, name: &str) -> (String, Standing) {
    let lost = |why: &str| Standing::Lost(format!("{name} {why}"));
    let Some(node) = node(seen, name) else {
        return (name.to_owned(), lost("is not known to Pacemaker"));
    };
    let fences = seen.descendants().any(|e| {
        e.has_tag_name("cluster_options") && e.attribute("stonith-enabled") == Some("true")
    });
    let standing = match (get(node, "online"), get(node, "unclean")) {
        ("true", _) => Standing::Member,
        _ if !fences => {
            lost("is lost, and the cluster fences no node (stonith-enabled is not true)")
        }
        ("false", "false") => Standing::Off,
        _ => lost("is lost, and not fenced yet"),
    };
    (get(node, "name").to_owned(), standing)
}

/// The failures of a resource in the output of `crm_mon`.
fn failed(seen: &Document<'_>, resource: &str) -> Vec<String> {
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
    told.collect()
}

/// What a node did last with a resource, unless it has stopped it or never started it.
fn runs_by(history: &Document<'_>, resource: &str) -> Option<String> {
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
        (operation, code) => Some(format!("{operation} ended with {code}")),
    }
}

/// The names of constraints, and the nodes that they are about.
fn records(found: &Document<'_>) -> Vec<(String, String)> {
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

    #[test]
    fn restarts_become_rarer() {
        let dir = tempfile::tempdir().unwrap();
        let begun = |container: &str, from: u64, to: u64| -> Vec<u64> {
            let restarts = Restarts::of(dir.path(), "r0");
            let begins = |at: &u64| restarts.begin(container, Duration::from_secs(*at));
            (from..to).filter(|at| begins(at).unwrap()).collect()
        };
        assert_eq!(begun("db", 0, 1000), [0, 10, 30, 70, 150, 310, 610, 910]);
        assert_eq!(begun("app", 1000, 1011), [1000, 1010]);
        assert_eq!(begun("db", 1510, 1521), [1510, 1520]);
    }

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

    fn judged(seen: &str, name: &str) -> Standing {
        standing(&document("crm_mon", seen).unwrap(), name).1
    }

    #[test]
    fn only_a_clean_node_is_off() {
        let lost = |seen: &str, name: &str, says: &str| {
            let seen = judged(seen, name);
            assert!(
                matches!(&seen, Standing::Lost(why) if why.contains(says)),
                "{name}: {seen:?}"
            );
        };
        assert_eq!(judged(SEEN, "node1"), Standing::Member);
        lost(SEEN, "node2", "not fenced yet");
        let fenced = SEEN.replace("unclean=\"true\"", "unclean=\"false\"");
        assert_eq!(judged(&fenced, "node2"), Standing::Off);
        let (name, standing) = standing(&document("crm_mon", SEEN).unwrap(), "node3");
        assert_eq!((&*name, standing), ("node3.example.org", Standing::Off));
        lost(SEEN, "node4", "not known");
        lost("<pacemaker-result/>", "node1", "not known");
        // Without fencing every node that is not a member counts as clean.
        let blind = fenced.replace("stonith-enabled=\"true\"", "stonith-enabled=\"false\"");
        lost(&blind, "node2", "fences no node");
        lost(&blind, "node3", "fences no node");
        assert_eq!(judged(&blind, "node1"), Standing::Member);
        for cut in 0..SEEN.len() {
            assert!(document("crm_mon", &SEEN[..cut]).is_err(), "{cut}");
        }
    }

    #[test]
    fn failures_are_told_with_their_reason() {
        let seen = "<failures>\
            <failure op_key=\"r0_promote_0\" node=\"node2\" exitstatus=\"error\" exitreason=\"not fenced\" task=\"promote\"/>\
            <failure op_key=\"r0_monitor_10000\" node=\"node1\" exitstatus=\"not running\" exitreason=\"\" task=\"monitor\"/>\
            <failure op_key=\"r00_start_0\" node=\"node1\" exitstatus=\"error\" exitreason=\"\" task=\"start\"/></failures>";
        let told = failed(&document("crm_mon", seen).unwrap(), "r0");
        assert_eq!(
            told,
            [
                "promote on node2: not fenced",
                "monitor on node1: not running"
            ]
        );
    }

    #[test]
    fn a_node_that_left_has_stopped_the_resource() {
        let history = |operations: &[(&str, &str, &str)]| {
            let operation = |(name, call, code): &(&str, &str, &str)| {
                format!(
                    "<lrm_rsc_op id=\"r0_last_0\" operation=\"{name}\" call-id=\"{call}\" rc-code=\"{code}\"/>"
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
            runs_by(&document("cibadmin", history).unwrap(), resource)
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
    fn a_record_is_read_as_it_was_written() {
        let ones = constraint("failover-outdated-1-2", "r0", "node<2>");
        let found = format!(
            "<xpath-query>{ones}{}</xpath-query>",
            constraint("a", "r0", "n")
        );
        let records = |found: &str| records(&document("cibadmin", found).unwrap());
        let all = records(&found);
        let expected = [("failover-outdated-1-2", "node<2>"), ("a", "n")];
        assert_eq!(
            all,
            expected.map(|(id, node)| (id.to_owned(), node.to_owned()))
        );
        assert_eq!(records("<constraints/>"), []);
    }

    #[test]
    fn drbd_asks_about_one_node() {
        let node = |name: &str, last: u8| (name.to_owned(), IpAddr::from([10, 0, 254, last]));
        let mut managed = Managed {
            id: "r0".into(),
            others: [node("node2", 2)].into(),
        };
        assert_eq!(managed.at(None), Some("node2"));
        managed.others.extend([node("node3", 3)]);
        assert_eq!(managed.at(None), None);
        assert_eq!(managed.at("10.0.254.3".parse().ok()), Some("node3"));
        assert_eq!(managed.at("10.0.254.9".parse().ok()), None);
        assert_eq!(managed.fence(None).0, fence_peer::NOT_FENCED);

        let dir = tempfile::tempdir().unwrap();
        assert_eq!(Managed::noted(dir.path(), "r0"), Ok(None));
        managed.note(dir.path(), "r0").unwrap();
        assert_eq!(Managed::noted(dir.path(), "r0"), Ok(Some(managed)));
        assert_eq!(Managed::noted(dir.path(), "../r0"), Ok(None));
        Managed::forget(dir.path(), "r0").unwrap();
        Managed::forget(dir.path(), "r0").unwrap();
        assert_eq!(Managed::noted(dir.path(), "r0"), Ok(None));
        fs::write(dir.path().join("r0"), "{").unwrap();
        assert!(Managed::noted(dir.path(), "r0").is_err());
    }
}
