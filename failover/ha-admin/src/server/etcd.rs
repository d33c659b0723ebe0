//! This node's way to etcd.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use ha_failover::Result;

use crate::base::error::Context;
use crate::protocol::{EtcdLogin, EtcdMember, EtcdRequest};

/// Asks the routing table. Nothing is sent.
pub(super) fn address_for(peer: IpAddr) -> Result<IpAddr> {
    let any: IpAddr = if peer.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let source = || {
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect((peer, 1))?;
        socket.local_addr()
    };
    Ok(source()
        .context(format!("there is no route to {peer}"))?
        .ip())
}

#[cfg(feature = "etcd")]
pub(super) fn ask(login: EtcdLogin, request: &EtcdRequest) -> Result<Vec<EtcdMember>> {
    use ha_arbiter::etcd::{EtcdOptions, Membership};

    let options = EtcdOptions::new(login.endpoints)
        .ca(login.ca)
        .client_certificate(login.certificate, login.key)
        .deadline(std::time::Duration::from_secs(10));
    let members = Membership::new(options).and_then(|mut membership| {
        match request {
            EtcdRequest::List => {}
            EtcdRequest::Add { peer_url } => membership.add(peer_url)?,
            EtcdRequest::AddLearner { peer_url } => membership.add_learner(peer_url)?,
            EtcdRequest::Promote { id } => membership.promote(*id)?,
            EtcdRequest::Remove { id } => membership.remove(*id)?,
        }
        membership.list()
    });
    let members = members.context("etcd has not answered")?.into_iter();
    Ok(members
        .map(|member| EtcdMember {
            id: member.id,
            peer_url: member.peer_url,
            is_learner: member.is_learner,
        })
        .collect())
}

#[cfg(not(feature = "etcd"))]
pub(super) fn ask(_: EtcdLogin, _: &EtcdRequest) -> Result<Vec<EtcdMember>> {
    Err(crate::base::error::without_etcd())
}
