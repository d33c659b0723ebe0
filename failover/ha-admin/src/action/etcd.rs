//! Waits for etcd members, and replaces one.

use std::net::SocketAddr;
use std::time::Duration;

use ha_failover::Result;

use super::wait::persist;
use crate::ensemble::{
    Ensemble, Member, UNIT, erase_script, forget_replaced_script, start_beside_script, start_script,
};
use crate::progress::reporter::Reporter;
use crate::protocol::{EtcdMember, EtcdRequest, call};
use crate::session::host::Host;
use crate::session::hosts::Hosts;

/// Covers a start and several elections. etcd also refuses changes until its members have been connected for a while.
const PATIENCE: Duration = Duration::from_secs(90);

fn ask(
    host: &Host,
    ensemble: &Ensemble,
    members: &[Member],
    request: EtcdRequest,
) -> Result<Vec<EtcdMember>> {
    host.call(call::Etcd(ensemble.login(members), request))
}

pub(super) fn await_members(
    host: &Host,
    ensemble: &Ensemble,
    members: &[Member],
    reporter: &Reporter<'_>,
) -> Result<()> {
    members.chunks(1).try_for_each(|member| {
        let list = || ask(host, ensemble, member, EtcdRequest::List);
        let answer = persist(PATIENCE, reporter, list);
        answer
            .map(drop)
            .map_err(|e| e.remedy(remedy_for(ensemble, &member[0])))
    })
}

/// What to do about a member that does not answer.
fn remedy_for(ensemble: &Ensemble, member: &Member) -> String {
    let (name, port) = (&member.name, ensemble.port);
    format!(
        "open the TCP ports {port} and {} between the three machines, and see `journalctl -u {UNIT}` on {name}; if its \
         data is damaged and both others work, delete /var/lib/ha-failover-etcd/member there and repeat this command",
        port + 1
    )
}

pub(super) fn join(
    hosts: &Hosts,
    ensemble: &Ensemble,
    index: usize,
    reporter: &mut Reporter<'_>,
) -> Result<()> {
    let (host, mut others) = (hosts.local(), ensemble.members.clone());
    let member = others.remove(index);
    let url = ensemble.peer_url(&member);
    let list = || ask(host, ensemble, &others, EtcdRequest::List);
    let is_obsolete = |listed: &EtcdMember| {
        let mut members = ensemble.members.iter();
        members.all(|member| ensemble.peer_url(member) != listed.peer_url)
    };
    let is_own = |listed: &EtcdMember| listed.peer_url == url;
    let remove = |is_selected: &dyn Fn(&EtcdMember) -> bool| {
        let mut selected = list()?.into_iter().filter(is_selected);
        selected.try_for_each(|it| {
            ask(host, ensemble, &others, EtcdRequest::Remove { id: it.id }).map(drop)
        })
    };
    let listed = persist(PATIENCE, reporter, list)?;
    let is_new = !member.has_data || !listed.iter().any(is_own);
    if is_new {
        // Without both of them, the change would end the majority.
        await_members(host, ensemble, &others, reporter)?;
        member.machine.run(hosts, &erase_script())?;
        // A member that works stays until its successor does, so that a failed attempt costs no redundancy.
        let mut obsolete = listed.iter().filter(|it| is_obsolete(it));
        let working = obsolete.find_map(|it| {
            let peer: SocketAddr = it.peer_url.strip_prefix("https://")?.parse().ok()?;
            let former = Member {
                address: peer.ip(),
                ..member.clone()
            };
            ask(host, ensemble, &[former], EtcdRequest::List)
                .ok()
                .map(|_| (it.id, peer))
        });
        persist(PATIENCE, reporter, || {
            remove(&|it| {
                is_own(it) || (is_obsolete(it) && working.is_none_or(|(id, _)| id != it.id))
            })?;
            // A fourth voter that has not started would cost the majority at the next failure.
            let peer_url = url.clone();
            let add = match working {
                Some(_) => EtcdRequest::AddLearner { peer_url },
                None => EtcdRequest::Add { peer_url },
            };
            ask(host, ensemble, &others, add)
        })?;
        let start = working.map_or_else(start_script, |(_, peer)| start_beside_script(peer));
        member.machine.run(hosts, &start)?;
    }
    let promote = || match list()?.iter().find(|it| is_own(it) && it.is_learner) {
        Some(own) => ask(host, ensemble, &others, EtcdRequest::Promote { id: own.id }).map(drop),
        None => Ok(()),
    };
    persist(PATIENCE, reporter, promote).map_err(|e| e.remedy(remedy_for(ensemble, &member)))?;
    if is_new {
        reporter.note("it has joined as a new member");
    }
    if listed.iter().any(is_obsolete) {
        persist(PATIENCE, reporter, || remove(&is_obsolete))?;
        member.machine.run(hosts, &forget_replaced_script())?;
    }
    Ok(())
}
