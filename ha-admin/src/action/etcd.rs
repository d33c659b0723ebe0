//! Waits for etcd members, and replaces one.

use std::time::Duration;

use ha_failover::Result;

use super::wait::persist;
use crate::ensemble::{Ensemble, Member, UNIT, erase_script, start_script};
use crate::host::Host;
use crate::hosts::Hosts;
use crate::plan::Reporter;
use crate::protocol::{Call, EtcdMember, EtcdRequest};

/// Covers a start and several elections. etcd also refuses changes until its members have been connected for a while.
const PATIENCE: Duration = Duration::from_secs(90);

fn ask(
    host: &Host,
    ensemble: &Ensemble,
    members: &[Member],
    request: EtcdRequest,
) -> Result<Vec<EtcdMember>> {
    host.call(&Call::Etcd(ensemble.login(members), request))
}

pub(super) fn await_members(
    host: &Host,
    ensemble: &Ensemble,
    members: &[Member],
    reporter: &Reporter<'_>,
) -> Result<()> {
    members.chunks(1).try_for_each(|member| {
        persist(PATIENCE, reporter, || ask(host, ensemble, member, EtcdRequest::List)).map(drop).map_err(|e| {
            let (name, port) = (&member[0].name, ensemble.port);
            e.remedy(format!("open the TCP ports {port} and {} between the three machines, and see `journalctl -u {UNIT}` on {name}; if its data is damaged and both others work, delete /var/lib/ha-failover-etcd/member there and repeat this command", port + 1))
        })
    })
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
    if member.has_data
        && persist(PATIENCE, reporter, list)?
            .iter()
            .any(|listed| listed.peer_url == url)
    {
        return Ok(());
    }
    // Without both of them, the change would end the majority.
    await_members(host, ensemble, &others, reporter)?;
    member.machine.run(hosts, &erase_script())?;
    let is_obsolete = |listed: &EtcdMember| {
        others
            .iter()
            .all(|other| ensemble.peer_url(other) != listed.peer_url)
    };
    persist(PATIENCE, reporter, || {
        for obsolete in list()?.into_iter().filter(is_obsolete) {
            ask(
                host,
                ensemble,
                &others,
                EtcdRequest::Remove { id: obsolete.id },
            )?;
        }
        ask(
            host,
            ensemble,
            &others,
            EtcdRequest::Add {
                peer_url: url.clone(),
            },
        )
    })?;
    member.machine.run(hosts, &start_script())?;
    reporter.note("it has joined as a new member");
    Ok(())
}
