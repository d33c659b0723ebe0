//! Adds a diskless tiebreaker to running stores and turns DRBD's quorum on, and the reverse.
//!
//! Each phase is a change of its own, after which the loss of a link loses no write and fails none.

use std::net::{IpAddr, SocketAddr};

use drbd_conf::Document;
use ha_failover::placement::is_plain_name;
use ha_failover::{Code, Finding, Request, Resource, Result};
use toml_edit::{Item, Table, Value};

use crate::action::Action;
use crate::base::error::usage;
use crate::model::files::{Files, host_section, resource_table};
use crate::plan::Plan;
use crate::planners::change::{Activation, Change, Stage};
use crate::planners::survey::{NodeSurvey, Survey};
use crate::protocol::call;

const MESH: &str = "connection-mesh";
const QUORUM: [(&str, &str); 3] = [
    ("quorum", "majority"),
    ("on-no-quorum", "io-error"),
    ("on-no-data-accessible", "io-error"),
];

/// A third node, without a disk. It needs DRBD 9 and the packages `ha-failover` and `ha-failover-agent`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Tiebreaker {
    /// Its host name.
    pub name: String,
    /// Its address on the replication network.
    pub address: IpAddr,
}

impl Tiebreaker {
    /// Names one.
    #[must_use]
    pub fn new(name: &str, address: IpAddr) -> Self {
        Tiebreaker {
            name: name.to_owned(),
            address,
        }
    }

    /// That of a resource with two replicas.
    pub(super) fn of(resource: &Resource) -> Option<Self> {
        let (name, node) = resource
            .nodes
            .iter()
            .find(|(name, _)| !resource.has_data(name))?;
        (resource.nodes.len() == 3 && resource.data_nodes().len() == 2)
            .then(|| Tiebreaker::new(name, node.address))
    }
}

/// Replaces the meshes. With `apart`, that node's connections have no fencing policy, so that its loss suspends nothing.
fn set_meshes(
    files: &mut Files,
    resource: &str,
    hosts: &[&str],
    apart: Option<&str>,
) -> Result<()> {
    let is_plain = |document: &Document, head: &str| {
        let known = |line: &String| {
            line.starts_with("hosts ")
                || (line == "net" && document.heads(&[head, MESH, "net"]) == ["fencing dont-care"])
        };
        document.heads(&[head, MESH]).iter().all(known)
    };
    let mut is_custom = false;
    files.edit_drbd(resource, |document, head| {
        while is_plain(document, head) && document.remove(&[head], MESH)? {}
        is_custom = document
            .heads(&[head])
            .iter()
            .any(|block| block.starts_with("connection"));
        document.append(&[head], &format!("{MESH} {{ hosts {}; }}", hosts.join(" ")))?;
        let pairs = apart
            .into_iter()
            .flat_map(|apart| hosts.iter().map(move |host| format!("{host} {apart}")));
        { pairs }.try_for_each(|pair| {
            document.append(
                &[head],
                &format!("{MESH} {{ hosts {pair}; net {{ fencing dont-care; }} }}"),
            )
        })
    })?;
    if is_custom {
        return Err(usage(format!(
            "{resource} has settings for single connections in drbd.conf"
        ))
        .remedy("follow the manual's steps for quorum"));
    }
    Ok(())
}

fn has_quorum(files: &Files, resource: &Resource) -> bool {
    let view = files.drbd_view(&resource.name, &resource.owner);
    view.is_ok_and(|view| {
        let options = &view.options;
        options.number("quorum").is_some()
            || options.text("quorum").is_some_and(|quorum| quorum != "off")
    })
}

/// Whether an interrupted run has left a tiebreaker that has no effect.
pub(super) fn is_half_way(files: &Files, resource: &Resource, tiebreaker: &Tiebreaker) -> bool {
    let view = files.drbd_view(&resource.name, &tiebreaker.name);
    let is_apart = |peer: &drbd_conf::PeerView| peer.net.text("fencing") == Some("dont-care");
    !has_quorum(files, resource) && view.is_ok_and(|view| view.peers.iter().all(is_apart))
}

/// One store's way to quorum.
struct Conversion<'a> {
    resource: &'a Resource,
    tiebreaker: &'a Tiebreaker,
    survey: &'a Survey,
    automatic: &'a Table,
}

impl Conversion<'_> {
    fn has_quorum(&self, files: &Files) -> bool {
        has_quorum(files, self.resource)
    }

    fn is_automatic(&self, files: &Files) -> bool {
        files
            .resources()
            .iter()
            .any(|r| r.name == self.resource.name && r.by_quorum())
    }

    fn add_tiebreaker(&self, files: &mut Files) -> Result<()> {
        let (resource, Tiebreaker { name, address }) = (&self.resource.name, self.tiebreaker);
        if files.drbd_view(resource, name).is_err() {
            files.pin_node_ids(self.resource, &files.clone())?;
            let view = files.drbd_view(resource, &self.resource.owner)?;
            let id = (0..32)
                .find(|id| {
                    view.node_id != Some(*id)
                        && view.peers.iter().all(|peer| peer.node_id != Some(*id))
                })
                .unwrap_or_default();
            let port = view
                .peers
                .iter()
                .flat_map(|peer| &peer.paths)
                .map(|(own, _)| own.socket.port())
                .next()
                .unwrap_or_default();
            let (family, address) = (
                if address.is_ipv6() { "ipv6 " } else { "" },
                SocketAddr::new(*address, port),
            );
            files.edit_drbd(resource, |document, head| {
                let model = host_section(document, head, &self.resource.owner).unwrap_or_default();
                let mut heads = document
                    .heads(&[head])
                    .into_iter()
                    .chain(document.heads(&[head, &model]));
                let is_numbered = heads.any(|block| block.starts_with("volume "));
                let volumes = String::from_iter(view.volumes.iter().map(|volume| {
                    let device = format!("device /dev/drbd{}; disk none;", volume.minor);
                    if is_numbered {
                        format!(" volume {} {{ {device} }}", volume.number)
                    } else {
                        format!(" {device}")
                    }
                }));
                document.append(
                    &[head],
                    &format!("on {name} {{ node-id {id}; address {family}{address};{volumes} }}"),
                )
            })?;
            set_meshes(files, resource, &self.resource.data_nodes(), Some(name))?;
        }
        let ssh = |node: &str| {
            self.survey
                .node(node)
                .ok()
                .and_then(|node| node.destination.clone())
                .unwrap_or_else(|| node.to_owned())
        };
        let placed = files.placement()?.resource(resource)?.nodes.clone();
        // The agents need ssh for switchovers.
        for (node, _) in placed.iter().filter(|(_, node)| node.ssh.is_none()) {
            files.set_ssh(resource, node, &ssh(node))?;
        }
        if placed.contains_key(name) {
            return Ok(());
        }
        // A sibling store knows how the nodes reach it.
        let known = files
            .resources()
            .iter()
            .find_map(|r| r.nodes.get(name)?.ssh.clone());
        let entry = [
            ("name", name.clone()),
            ("address", address.to_string()),
            ("ssh", known.unwrap_or_else(|| ssh(name))),
            ("kind", "diskless".into()),
        ];
        files.edit_resource(resource, |table| {
            match table.get_mut("node") {
                Some(Item::ArrayOfTables(nodes)) => nodes.push(entry.into_iter().collect()),
                Some(Item::Value(Value::Array(nodes))) => {
                    nodes.push(toml_edit::InlineTable::from_iter(entry))
                }
                _ => {
                    return Err(usage("a placement of version 1 has only two nodes")
                        .remedy("`failover init --print` shows one of version 2"));
                }
            }
            Ok(())
        })
    }

    fn turn_quorum_on(&self, files: &mut Files) -> Result<()> {
        if self.has_quorum(files) {
            return Ok(());
        }
        files.edit_drbd(&self.resource.name, |document, head| {
            document.set(&[head, "options"], "auto-promote", "no")?;
            QUORUM
                .iter()
                .try_for_each(|(name, value)| document.set(&[head, "options"], name, value))
        })
    }

    fn hand_to_agents(&self, files: &mut Files) -> Result<()> {
        let name = &self.resource.name;
        if self.is_automatic(files) {
            return Ok(());
        }
        files.edit_drbd(name, |document, head| {
            document.remove(&[head, "disk"], "fencing")?;
            document.set(&[head, "net"], "fencing", "dont-care")
        })?;
        let mut hosts = self.resource.data_nodes();
        hosts.push(&self.tiebreaker.name);
        set_meshes(files, name, &hosts, None)?;
        files.set_table(name, "automatic", Some(self.automatic.clone()))
    }

    /// The steps of the first phase that follow the reload.
    fn connect(&self, plan: &mut Plan<'_>) {
        let (resource, name) = (&self.resource.name, &self.tiebreaker.name);
        for node in self.resource.data_nodes() {
            plan.call(
                node,
                "reconnect",
                format!("add the connection of {resource} to {name}"),
                call::Reconnect {
                    resource: resource.clone(),
                },
            );
        }
        if self
            .survey
            .node(name)
            .is_ok_and(|node| node.drbd(resource).is_none())
        {
            plan.undo(
                name,
                "down",
                format!("take {resource} down"),
                Action::operate(resource, Request::Down),
            );
        }
        plan.act(
            name,
            "prepare",
            format!("bring {resource} up without a disk"),
            Action::operate(resource, Request::Prepare),
        );
        for node in self.resource.data_nodes() {
            let action = Action::AwaitConnected {
                resource: resource.clone(),
                peers: vec![name.clone()],
            };
            plan.act(
                node,
                "await-connected",
                format!("wait until {resource} is connected to {name}"),
                action,
            );
        }
    }
}

/// Checks that the tiebreaker may get the cluster's files in place of its own.
fn check_tiebreaker(plan: &mut Plan<'_>, ours: &Files, node: &NodeSurvey) {
    let names = |files: &Files| {
        let of_drbd = files
            .drbd_config()
            .into_iter()
            .flat_map(|config| config.resources)
            .map(|r| r.name.to_string());
        Vec::from_iter(of_drbd.chain(files.resources().into_iter().map(|r| r.name)))
    };
    let is_member = |r: &Resource| {
        ours.resources()
            .iter()
            .any(|own| own.name == r.name && own.data_nodes() == r.data_nodes())
    };
    let theirs = &node.config.files;
    let foreign = names(theirs)
        .into_iter()
        .find(|name| !names(ours).contains(name));
    if let Some(name) = foreign.or(theirs
        .resources()
        .into_iter()
        .find(|r| !is_member(r))
        .map(|r| r.name))
    {
        let problem =
            format!("it has a resource {name} of its own, whose configuration would be replaced");
        plan.finding(Finding::error(
            Code::OtherResources,
            &node.name,
            problem,
            "use a machine without other DRBD resources",
        ));
    }
}

/// Plans all phases for `resources`, each of which gets the table `automatic`. Starts no agent.
pub(super) fn convert(
    plan: &mut Plan<'_>,
    survey: &Survey,
    mut change: Change<'_>,
    resources: &[Resource],
    tiebreaker: &Tiebreaker,
    automatic: &Table,
) -> Result<()> {
    let name = &tiebreaker.name;
    let fits = |r: &&Resource| {
        r.data_nodes().len() == 2
            && Tiebreaker::of(r).map_or(r.nodes.len() == 2, |it| {
                (&it.name, it.address) == (name, tiebreaker.address)
            })
    };
    if let Some(other) = resources
        .iter()
        .find(|r| !fits(r) || r.has_data(name) || !is_plain_name(name))
    {
        return Err(usage(format!("{name} cannot be the tiebreaker of {}", other.name))
            .remedy("a tiebreaker completes two nodes with replicas; `failover replace-node` replaces a lost one"));
    }
    for node in survey.nodes.iter().filter(|node| !node.inventory.drbd9) {
        plan.finding(Finding::error(
            Code::NotOfRelease,
            &node.name,
            "quorum needs DRBD 9, which it lacks",
            "install it, or use --witness",
        ));
    }
    check_tiebreaker(plan, change.local(), survey.node(name)?);
    if plan.is_refused() {
        return Ok(());
    }
    let conversions = Vec::from_iter(resources.iter().map(|resource| Conversion {
        resource,
        tiebreaker,
        survey,
        automatic,
    }));
    let ours = change.local().clone();
    for node in change
        .nodes
        .iter_mut()
        .filter(|node| node.node.name == *name && !node.new.has_same_settings(&ours))
    {
        node.new = ours.adapted_to(&node.new, None)?;
    }
    // An interrupted run may have taken one node into a later phase.
    let reached =
        |has: &dyn Fn(&Files) -> bool| survey.nodes.iter().any(|node| has(&node.config.files));
    let unconnected = Vec::from_iter(
        conversions
            .iter()
            .filter(|it| !reached(&|files| it.is_automatic(files))),
    );
    for it in &conversions {
        change.edit(|files| {
            it.add_tiebreaker(files)?;
            if reached(&|files| it.has_quorum(files)) {
                it.turn_quorum_on(files)?;
            }
            if reached(&|files| it.is_automatic(files)) {
                it.hand_to_agents(files)?;
            }
            Ok(())
        })?;
    }
    for it in &unconnected {
        for node in it.resource.data_nodes() {
            let resource = it.resource.name.clone();
            plan.undo(
                node,
                "reconnect",
                format!("restore the connections of {resource}"),
                Action::call(call::Reconnect { resource }),
            );
        }
    }
    let mut next = change.next();
    change.add_with(plan, Activation::Reload, &|plan, stage| match stage {
        Stage::Installed => plan.exchange_keys(survey),
        Stage::Reloaded => unconnected.iter().for_each(|it| it.connect(plan)),
    });
    for phase in [Conversion::turn_quorum_on, Conversion::hand_to_agents] {
        let mut change = next;
        change.edit(|files| conversions.iter().try_for_each(|it| phase(it, files)))?;
        next = change.next();
        if !change.is_empty() {
            change.add_to(plan, Activation::Reload);
        }
    }
    Ok(())
}

/// Gives a new store the tiebreaker and the settings of `model`.
pub(crate) fn inherit(
    plan: &mut Plan<'_>,
    survey: &Survey,
    change: Change<'_>,
    model: &Resource,
    name: &str,
) -> Result<()> {
    let resource = change.local().placement()?.resource(name)?.clone();
    match Tiebreaker::of(model).zip(automatic_table(change.local(), &model.name)?) {
        Some((tiebreaker, automatic)) => {
            convert(plan, survey, change, &[resource], &tiebreaker, &automatic)
        }
        None => Ok(()),
    }
}

/// A copy of a resource's `[resource.automatic]`.
pub(super) fn automatic_table(files: &Files, resource: &str) -> Result<Option<Table>> {
    let mut document = files.document()?;
    let table = resource_table(&mut document, resource)
        .and_then(|table| table.get("automatic")?.as_table_like());
    // Entry by entry, because a table remembers its place in the document.
    Ok(table.map(|table| {
        table
            .iter()
            .map(|(key, item)| {
                (
                    key,
                    item.clone().into_value().map_or(Item::None, Item::Value),
                )
            })
            .collect()
    }))
}

/// Returns a store to fencing, while its tiebreaker is still connected.
pub(super) fn turn_off(
    files: &mut Files,
    resource: &Resource,
    tiebreaker: &Tiebreaker,
) -> Result<()> {
    if files.drbd_view(&resource.name, &tiebreaker.name).is_ok() {
        set_meshes(
            files,
            &resource.name,
            &resource.data_nodes(),
            Some(&tiebreaker.name),
        )?;
    }
    files.set_safe_fencing(resource, true)?;
    files.edit_drbd(&resource.name, |document, head| {
        QUORUM
            .iter()
            .try_for_each(|(name, _)| document.remove(&[head, "options"], name).map(drop))
    })
}

pub(super) fn remove_tiebreaker(
    files: &mut Files,
    resource: &Resource,
    tiebreaker: &Tiebreaker,
) -> Result<()> {
    let name = tiebreaker.name.as_str();
    set_meshes(files, &resource.name, &resource.data_nodes(), None)?;
    files.edit_drbd(&resource.name, |document, head| {
        host_section(document, head, name)
            .map_or(Ok(false), |on| document.remove(&[head], &on))
            .map(drop)
    })?;
    files.edit_resource(&resource.name, |table| {
        match table.get_mut("node") {
            Some(Item::ArrayOfTables(nodes)) => {
                nodes.retain(|node| node.get("name").and_then(Item::as_str) != Some(name))
            }
            Some(Item::Value(Value::Array(nodes))) => nodes.retain(|node| {
                node.as_inline_table()
                    .and_then(|node| node.get("name")?.as_str())
                    != Some(name)
            }),
            _ => {}
        }
        Ok(())
    })
}
