//! Plans the [members of etcd](crate::ensemble): their set-up, the renewal of their certificates, and their replacement.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use ha_failover::placement::{Timing, is_plain_name};
use ha_failover::{Code, ErrorKind, Finding, Resource, Result};

use crate::action::Action;
use crate::base::error::{refusal, usage};
use crate::ensemble::certificates::{Identity, issue};
use crate::ensemble::{
    Ensemble, Machine, MachineFacts, Member, UNIT, remove_script, settle_script,
};
use crate::model::named::{ETCD_CA, ETCD_CA_KEY, ETCD_CLIENT, ETCD_CLIENT_KEY, NamedFile};
use crate::plan::Plan;
use crate::planners::change::Change;
use crate::planners::survey::Survey;
use crate::protocol::call;
use crate::session::hosts::Hosts;

/// Debian's package starts an etcd of its own on 2379 and 2380.
const DEFAULT_PORT: u16 = 12379;
pub(super) const CREDENTIALS: [&str; 4] = [ETCD_CA, ETCD_CA_KEY, ETCD_CLIENT, ETCD_CLIENT_KEY];

/// The third machine of an etcd cluster. It needs root's ssh login, systemd and the package `etcd-server`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Witness {
    /// The name of its member.
    pub name: String,
    /// Its address. Each node uses the one from which it reaches this one.
    pub address: IpAddr,
    /// The port for clients on all three machines. The next one is for the members. The default is 12379.
    pub port: Option<u16>,
}

impl Witness {
    /// A witness with the default port.
    #[must_use]
    pub fn new(name: &str, address: IpAddr) -> Self {
        Witness {
            name: name.to_owned(),
            address,
            port: None,
        }
    }
}

/// Whether a resource uses the members that `enable automatic` runs.
pub(crate) fn is_managed(resource: &Resource) -> bool {
    resource
        .automatic
        .as_ref()
        .is_some_and(|automatic| automatic.ca.as_deref() == Some(Path::new(ETCD_CA)))
}

/// The machines that run members, or are to.
pub(crate) struct EtcdSurvey {
    pub(crate) ensemble: Ensemble,
    /// For each member.
    pub(crate) machines: Vec<Result<MachineFacts, Finding>>,
    /// The witness that another takes the place of.
    replaced: Option<String>,
}

/// The names and peer addresses that the nodes' members were last given.
pub(crate) fn configured_members(
    hosts: &Hosts,
    survey: &Survey,
) -> Result<Vec<(String, SocketAddr)>> {
    for node in survey.data_nodes() {
        let members = Machine::Node(node.name.clone()).inspect(hosts)?.members;
        if members.iter().any(|(name, _)| *name == node.name) {
            return Ok(members);
        }
    }
    Ok(Vec::new())
}

pub(crate) fn machine_of(hosts: &Hosts, survey: &Survey, name: &str, address: IpAddr) -> Machine {
    let resources = survey.local().config.files.resources();
    if resources.iter().any(|resource| resource.has_data(name)) {
        return Machine::Node(name.to_owned());
    }
    Machine::Other(
        hosts
            .witness_destination()
            .map_or_else(|| address.to_string(), str::to_owned),
    )
}

impl EtcdSurvey {
    /// Without `witness`, the present one stays.
    pub(crate) fn take(
        hosts: &Hosts,
        survey: &Survey,
        witness: Option<&Witness>,
        timing: Timing,
    ) -> Result<Self> {
        let nodes = survey.data_nodes();
        if nodes.len() != 2 {
            return Err(usage("a witness completes two nodes with replicas")
                .remedy("set etcd up by hand, and use --endpoints"));
        }
        // Until a placement names them, the members hold nothing, and a repeated run begins anew.
        let files = survey
            .nodes
            .iter()
            .flat_map(|node| [&node.config.files, node.config.settled()]);
        let is_new = !files
            .flat_map(|files| files.resources())
            .any(|resource| is_managed(&resource));
        let present = if is_new {
            Vec::new()
        } else {
            configured_members(hosts, survey)?
        };
        let is_node = |name: &str| {
            nodes
                .iter()
                .any(|node| drbd_conf::same_host(&node.name, name))
        };
        let kept = present
            .iter()
            .find(|(name, _)| !is_node(name))
            .map(|(name, at)| Witness::new(name, at.ip()));
        let replaced = kept
            .as_ref()
            .filter(|kept| witness.is_some_and(|new| new.address != kept.address));
        let replaced = replaced.map(|old| old.address.to_string());
        let witness = witness
            .cloned()
            .or(kept)
            .filter(|_| is_new || !present.is_empty())
            .ok_or_else(lost)?;
        if is_node(&witness.name) || !is_plain_name(&witness.name) {
            return Err(usage(format!("`{}` cannot be the witness", witness.name))
                .remedy("name a third machine"));
        }
        let present_port = present.first().map(|(_, at)| at.port().saturating_sub(1));
        let port = present_port.or(witness.port).unwrap_or(DEFAULT_PORT);
        if witness.port.is_some_and(|wanted| wanted != port) || !(1024..u16::MAX).contains(&port) {
            return Err(usage(
                "etcd needs two ports from 1024 to 65535, which cannot change while it is in use",
            ));
        }
        let listed = |name: &str| {
            present
                .iter()
                .find(|(it, _)| it == name)
                .map(|(_, at)| at.ip())
        };
        let routed = |node: &str| hosts.get(node)?.call(call::AddressFor(witness.address));
        let mut addresses = Vec::new();
        for node in &nodes {
            let address = listed(&node.name).map_or_else(|| routed(&node.name), Ok)?;
            addresses.push((node.name.clone(), address));
        }
        addresses.sort();
        addresses.push((witness.name.clone(), witness.address));
        let (mut members, mut machines) = (Vec::new(), Vec::new());
        for (name, mut address) in addresses {
            let machine = machine_of(hosts, survey, &name, address);
            let facts = match machine.inspect(hosts) {
                Err(e) if e.kind() == ErrorKind::Peer && !is_new && matches!(machine, Machine::Other(_)) => {
                    Err(e.remedy("start it, or name another machine with --witness; --witness-ssh selects another login"))
                }
                facts => facts,
            };
            // A node that has another address now gets a new member, like one that has lost its data.
            let has_moved =
                is_node(&name) && facts.as_ref().is_ok_and(|facts| facts.lacks(address));
            if has_moved {
                address = routed(&name)?;
            }
            let has_data =
                !is_new && !has_moved && facts.as_ref().is_ok_and(|facts| facts.has_data);
            machines.push(facts.map_err(|e| refusal(Code::MachineUnusable, &name, &e)));
            members.push(Member {
                name,
                address,
                machine,
                has_data,
            });
        }
        let text = |path| {
            survey
                .nodes
                .iter()
                .find_map(|node| node.named.get(path))
                .map(NamedFile::text)
        };
        let ca = text(ETCD_CA)
            .zip(text(ETCD_CA_KEY))
            .map(|(certificate, key)| Identity { certificate, key });
        let ca = if is_new {
            None
        } else {
            Some(ca.ok_or_else(|| {
                usage(format!("no node has {ETCD_CA} and its key"))
                    .remedy("run `failover disable automatic`, and then `failover enable automatic --witness ...`")
            })?)
        };
        let certificates = issue(
            ca,
            &Vec::from_iter(members.iter().map(|member| member.address)),
        )?;
        Ok(EtcdSurvey {
            ensemble: Ensemble {
                members,
                port,
                timing,
                is_new,
                certificates,
            },
            machines,
            replaced,
        })
    }

    /// Whether a witness is replaced, or the replacement of the certificate authority was interrupted.
    pub(super) fn has_retired_keys(&self) -> bool {
        let authorities = &self.ensemble.certificates.ca.certificate;
        self.replaced.is_some() || authorities.matches("BEGIN CERTIFICATE").count() > 1
    }

    fn check(&self, plan: &mut Plan<'_>, index: usize) -> Option<&str> {
        let (ensemble, Member { name, address, .. }) =
            (&self.ensemble, &self.ensemble.members[index]);
        let facts = self.machines[index]
            .as_ref()
            .map_err(|finding| plan.finding(finding.clone()))
            .ok()?;
        let mut refuse = |code, problem: String, remedy: &str| {
            plan.finding(Finding::error(code, name, problem, remedy))
        };
        let is_ours = |(name, at): &(String, SocketAddr)| {
            ensemble.members[..2]
                .iter()
                .any(|it| (&it.name, it.address) == (name, at.ip()))
        };
        let ports = [ensemble.port, ensemble.port + 1];
        if !facts.is_root || !facts.has_systemd {
            refuse(
                Code::MachineUnusable,
                "it needs systemd, and a login as root".into(),
                "select one with --witness-ssh root@HOST",
            );
        } else if self.machines[..index]
            .iter()
            .flatten()
            .any(|other| other.shares_kernel_with(facts))
        {
            refuse(
                Code::MachineUnusable,
                "it is the same machine as a node, or a container on one".into(),
                "name a third machine",
            );
        } else if facts.lacks(*address) {
            refuse(
                Code::AddressNotHere,
                format!("it has no address {address}"),
                "give an address of one of its interfaces",
            );
        } else if !facts.members.is_empty() && !facts.members.iter().any(is_ours) {
            let remedy = format!(
                "use another machine; if that cluster is gone, disable {UNIT} there and delete /etc/ha-failover-etcd"
            );
            refuse(
                Code::MachineUnusable,
                "it runs the etcd member of another cluster".into(),
                &remedy,
            );
        } else if let Some(port) = ports
            .iter()
            .find(|port| facts.members.is_empty() && facts.ports_in_use.contains(port))
        {
            refuse(
                Code::AddressNotHere,
                format!("another program listens on port {port}"),
                "choose another --port",
            );
        }
        let others = self
            .machines
            .iter()
            .flatten()
            .filter(|other| other.has_data);
        // A cluster has the version of its oldest member.
        let oldest = others.filter_map(|other| other.release).min();
        if let Some(((major, minor), own)) = oldest.zip(facts.release)
            && !ensemble.is_new
            && !facts.has_data
            && own < (major, minor)
        {
            refuse(
                Code::MachineUnusable,
                format!("its etcd is too old to join one of release {major}.{minor}"),
                &format!("install etcd {major}.{minor} or later there"),
            );
        }
        if facts.etcd.is_none() {
            refuse(
                Code::ProgramMissing,
                "it lacks etcd".into(),
                "run `apt install etcd-server` there",
            );
        }
        facts.etcd.as_deref()
    }

    fn install(&self, plan: &mut Plan<'_>, index: usize) {
        let (ensemble, member) = (&self.ensemble, &self.ensemble.members[index]);
        let Some(etcd) = self.check(plan, index) else {
            return;
        };
        let (name, on) = (&member.name, |script| {
            Action::Script(member.machine.clone(), script)
        });
        let text = if member.has_data {
            "renew the certificate of its etcd member".into()
        } else {
            format!("set up an etcd member at {}", ensemble.client_url(member))
        };
        plan.act(
            name,
            "install-etcd",
            text,
            on(ensemble.install_script(index, etcd)),
        );
    }

    fn join(&self, plan: &mut Plan<'_>, index: usize) {
        let member = &self.ensemble.members[index];
        let text = if member.has_data {
            "add it to etcd, unless it is a member"
        } else {
            "add it to etcd, in place of the former member"
        };
        plan.act(
            &member.name,
            "join-etcd",
            text,
            Action::JoinEtcd(self.ensemble.clone(), index),
        );
    }

    /// Adds the steps after which all three members run, and has `change` write the agents' credentials.
    pub(super) fn add_to(&self, plan: &mut Plan<'_>, change: &mut Change<'_>) {
        let ensemble = &self.ensemble;
        if ensemble.is_new {
            for (Member { name, machine, .. }, facts) in ensemble.members.iter().zip(&self.machines)
            {
                let remove = || Action::Script(machine.clone(), remove_script());
                plan.undo(name, "remove-etcd", "remove its etcd member", remove());
                if facts
                    .as_ref()
                    .is_ok_and(|facts| facts.has_data || !facts.members.is_empty())
                {
                    plan.act(
                        name,
                        "remove-etcd",
                        "remove the unused etcd member of an earlier run",
                        remove(),
                    );
                }
            }
        } else if ensemble
            .members
            .iter()
            .filter(|member| member.has_data)
            .count()
            < 2
            && self.machines.iter().all(Result::is_ok)
        {
            plan.finding(refusal(Code::MachineUnusable, "etcd", &lost()));
        }
        (0..3).for_each(|index| self.install(plan, index));
        if !ensemble.is_new {
            (0..3)
                .filter(|index| !ensemble.members[*index].has_data || *index == 2)
                .for_each(|index| self.join(plan, index));
        }
        for node in &ensemble.members[..2] {
            plan.act(
                &node.name,
                "await-etcd",
                "wait until each member of etcd answers",
                Action::AwaitEtcd(ensemble.clone()),
            );
        }
        for Member { name, machine, .. } in ensemble.members.iter().filter(|_| ensemble.is_new) {
            let text = "keep its member from ever founding the cluster again";
            plan.act(
                name,
                "settle-etcd",
                text,
                Action::Script(machine.clone(), settle_script()),
            );
        }
        if let Some(old) = &self.replaced {
            let remedy =
                format!("if it still runs, disable {UNIT} there and delete /etc/ha-failover-etcd");
            plan.finding(Finding::warning(
                Code::MachineUnusable,
                old,
                "this witness is removed from etcd",
                remedy,
            ));
        }
        let (ca, client) = (&ensemble.certificates.ca, &ensemble.certificates.client);
        for (path, text) in
            CREDENTIALS
                .iter()
                .zip([&ca.certificate, &ca.key, &client.certificate, &client.key])
        {
            change.write(path, Some(NamedFile::private(text.as_str())));
        }
    }

    /// Adds the steps that give a reinstalled node a member again. The old machine's is removed.
    pub(crate) fn replace_member(&self, plan: &mut Plan<'_>, node: &str) {
        if let Some(index) = self
            .ensemble
            .members
            .iter()
            .position(|member| member.name == node)
        {
            self.install(plan, index);
            self.join(plan, index);
            plan.act(
                node,
                "await-etcd",
                "wait until each member of etcd answers",
                Action::AwaitEtcd(self.ensemble.clone()),
            );
        }
    }
}

fn lost() -> ha_failover::Error {
    usage("two members of etcd are lost")
        .remedy("run `failover disable automatic --etcd-is-gone`, and then `failover enable automatic --witness ...`")
}
