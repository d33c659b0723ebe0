//! Connections: how they are found, made and removed.

use super::{Result, already_there, await_teardown, change, join, look, refused_with, report};
use crate::dialect::{Core, Dialect};
use crate::dump::Depth;
use crate::error::{Error, ErrorKind};
use crate::exchange::Exchange;
use crate::message::request::{Request, Wish};
use crate::model::{
    AddressPair, Connection, ConnectionRef, ConnectionState, NetOptions, NodeId, ResourceName,
    State, Text,
};
use crate::op::Base;
use crate::outcome::{Outcome, Report};
use crate::schema::{self, cmd, codes, tla};
use crate::socket::Transport;

/// A connection that exists.
pub(super) struct Found {
    pub(super) peer: Option<NodeId>,
    paths: Vec<AddressPair>,
    state: ConnectionState,
}

pub(super) fn no_connection<T: Transport>(x: &Exchange<T>) -> Error {
    x.local(ErrorKind::NotFound, "there is no such connection")
}

pub(super) fn no_resource<T: Transport>(x: &Exchange<T>) -> Error {
    x.local(ErrorKind::NotFound, "there is no such resource")
}

fn matches(connection: &Connection, wanted: &ConnectionRef) -> bool {
    // 8.4 has no node ids, so the given one is ignored.
    if let (Some(wanted), Some(id)) = (wanted.peer_node_id, connection.peer_node_id) {
        return wanted == id;
    }
    wanted
        .addresses
        .as_ref()
        .is_none_or(|pair| connection.paths.iter().any(|path| path.addresses == *pair))
}

/// Finds a connection by what the reference names.
pub(super) fn find<T: Transport>(
    x: &mut Exchange<T>,
    wanted: &ConnectionRef,
) -> Result<Option<Found>> {
    let state = look(x, Depth::Connections)?;
    let Some(resource) = state.by_name(&wanted.resource) else {
        return Err(no_resource(x).into());
    };
    let mut found = resource.connections.iter().filter(|c| matches(c, wanted));
    let first = found.next();
    if found.next().is_some() {
        let text = "there is more than one connection: name the peer's node id";
        return Err(x.local(ErrorKind::InvalidInput, text).into());
    }
    Ok(first.map(|connection| {
        let paths: Vec<_> = connection
            .paths
            .iter()
            .map(|path| path.addresses.clone())
            .collect();
        Found {
            peer: connection.peer_node_id,
            paths,
            state: connection.state,
        }
    }))
}

/// As [`find`], but waits while the connection is being closed. Until then the kernel refuses a
/// connect as if it were connected.
fn find_unless_closing<T: Transport>(
    x: &mut Exchange<T>,
    wanted: &ConnectionRef,
) -> Result<Option<Found>> {
    // DRBD 8.4 releases the addresses on its worker thread, after the disconnect has returned.
    let releases_late = x.family.core == Core::V84;
    let closing = |found: &Found| match found.state {
        ConnectionState::Disconnecting => true,
        ConnectionState::StandAlone => releases_late,
        _ => false,
    };
    await_teardown(
        x,
        "the previous connection is still being closed",
        |x| find(x, wanted),
        |found| found.as_ref().is_some_and(closing),
    )
}

/// How a request identifies a connection.
pub(super) enum Named {
    /// By its addresses (DRBD 8.4).
    Addresses(AddressPair),
    /// By the peer's node id (DRBD 9).
    Peer(NodeId),
}

/// 8.4 identifies it by the address pair only, and would act on another
/// resource that has the same pair; so the owner is looked up first. DRBD 9 needs no
/// look-up if the node id is given.
pub(super) fn name_connection<T: Transport>(
    x: &mut Exchange<T>,
    wanted: &ConnectionRef,
) -> Result<Option<Named>> {
    if let (Dialect::V9, Some(peer)) = (x.dialect(), wanted.peer_node_id) {
        return Ok(Some(Named::Peer(peer)));
    }
    Ok(find(x, wanted)?.and_then(|found| match x.dialect() {
        Dialect::V84 => found.paths.into_iter().next().map(Named::Addresses),
        Dialect::V9 => found.peer.map(Named::Peer),
    }))
}

pub(super) fn connection_name<T: Transport>(
    x: &mut Exchange<T>,
    resource: &ResourceName,
    peer: NodeId,
) -> Result<Option<Text>> {
    let state = look(x, Depth::Connections)?;
    let connections = state
        .by_name(resource)
        .into_iter()
        .flat_map(|r| &r.connections);
    let mut found = connections.filter(|c| c.peer_node_id == Some(peer));
    Ok(found.next().and_then(|c| c.name.clone()))
}

pub(super) fn has_path(
    state: &State,
    resource: &ResourceName,
    peer: NodeId,
    pair: &AddressPair,
) -> bool {
    state.by_name(resource).is_some_and(|r| {
        r.connections
            .iter()
            .any(|c| c.peer_node_id == Some(peer) && c.paths.iter().any(|p| p.addresses == *pair))
    })
}

/// Both ends of a path must have the same address family.
pub(super) fn one_family<T: Transport>(x: &Exchange<T>, pair: &AddressPair) -> Result<()> {
    if pair.local.family_word() == pair.remote.family_word() {
        return Ok(());
    }
    let text = format!("{pair} are addresses of two families");
    Err(x.local(ErrorKind::InvalidInput, text).into())
}

pub(super) fn connect<T: Transport>(
    x: &mut Exchange<T>,
    wanted: &ConnectionRef,
    name: Option<&Text>,
    options: &NetOptions,
    wish: Wish,
) -> Result<Report> {
    if let Some(pair) = &wanted.addresses {
        one_family(x, pair)?;
    }
    match x.dialect() {
        Dialect::V84 => connect84(x, wanted, options, wish),
        Dialect::V9 => connect9(x, wanted, name, options, wish),
    }
}

fn connect84<T: Transport>(
    x: &mut Exchange<T>,
    wanted: &ConnectionRef,
    options: &NetOptions,
    wish: Wish,
) -> Result<Report> {
    let Some(addresses) = &wanted.addresses else {
        return Err(x
            .local(ErrorKind::InvalidInput, "the addresses are missing")
            .into());
    };
    // DRBD 9 keeps the addresses of a connection that it has given up, and
    // accepts a connect only after a disconnect has removed them.
    if x.family.emulates_84()
        && let Some(found) = find_unless_closing(x, wanted)?
    {
        if found.state != ConnectionState::StandAlone {
            return Ok(already_there());
        }
        x.change(&Request::by_addresses84(cmd::DISCONNECT, addresses))?;
    }
    let request = Request::connect84(&wanted.resource, addresses, wish, options);
    let taken = [
        codes::ERR_LOCAL_ADDR,
        codes::ERR_PEER_ADDR,
        codes::ERR_NET_CONFIGURED,
    ];
    let mut repeated = false;
    loop {
        let error = match x.change(&request) {
            Ok(answer) => return Ok(report(answer)),
            Err(failure) => refused_with(failure, &taken)?,
        };
        // The previous connection may have shared only one of the addresses.
        match find_unless_closing(x, &ConnectionRef::only(wanted.resource.clone()))? {
            Some(found)
                if found.state != ConnectionState::StandAlone
                    && found.paths.contains(addresses) =>
            {
                return Ok(already_there());
            }
            // The addresses may have been released since the refusal.
            None if !repeated => repeated = true,
            _ => return Err(error.into()),
        }
    }
}

fn connect9<T: Transport>(
    x: &mut Exchange<T>,
    wanted: &ConnectionRef,
    name: Option<&Text>,
    options: &NetOptions,
    wish: Wish,
) -> Result<Report> {
    let resource = &wanted.resource;
    let found = find_unless_closing(x, wanted)?;
    let Some(peer) = found.as_ref().and_then(|f| f.peer).or(wanted.peer_node_id) else {
        let text = "DRBD 9 needs the peer's node id to make a connection";
        return Err(x.local(ErrorKind::InvalidInput, text).into());
    };
    let mut done = already_there();
    if found.is_none() {
        let Some(name) = name else {
            let text = "DRBD 9 needs a name to make a connection (the peer's host name)";
            return Err(x.local(ErrorKind::InvalidInput, text).into());
        };
        done = join(
            done,
            change(x, &Request::new_peer9(resource, peer, name, options))?,
        );
    }
    if let Some(pair) = &wanted.addresses
        && !found.as_ref().is_some_and(|f| f.paths.contains(pair))
    {
        done = join(
            done,
            change(x, &Request::path9(cmd::NEW_PATH, resource, peer, pair))?,
        );
    }
    if found.is_some() && is_stand_alone(&look(x, Depth::Connections)?, resource, peer) {
        let mut settings = options.clone();
        (settings.transport, settings.load_balance_paths) = (None, None);
        if !settings.is_empty() {
            let base = Base::Current;
            let request = Request::net_options9(resource, peer, None, base, &settings);
            done = join(done, change(x, &request)?);
        }
    }
    match x.change(&Request::connect9(resource, peer, wish)) {
        Ok(answer) => Ok(join(done, report(answer))),
        Err(failure) => {
            let known = [codes::ERR_NET_CONFIGURED, codes::ERR_INVALID_REQUEST];
            let error = refused_with(failure, &known)?;
            if error.ret_code() == Some(codes::ERR_NET_CONFIGURED) {
                return Ok(done);
            }
            // DRBD reports the reason only in the kernel log.
            let silent = error.info().is_empty();
            let note = "most likely the metadata has no room for another peer: forget-peer frees the \
                        place of one that will not come back";
            Err(if silent {
                error.note(note.into())
            } else {
                error
            }
            .into())
        }
    }
}

fn is_stand_alone(state: &State, resource: &ResourceName, peer: NodeId) -> bool {
    state.by_name(resource).is_some_and(|r| {
        r.connections
            .iter()
            .any(|c| c.peer_node_id == Some(peer) && c.state == ConnectionState::StandAlone)
    })
}

pub(super) fn disconnect<T: Transport>(
    x: &mut Exchange<T>,
    wanted: &ConnectionRef,
    command: u8,
    unilaterally: bool,
) -> Result<Report> {
    // DRBD 9 does not report whether the connection was StandAlone before.
    let mut stood_alone = false;
    let mut request = match name_connection(x, wanted)? {
        Some(Named::Addresses(pair)) => Request::by_addresses84(command, &pair),
        Some(Named::Peer(peer)) => {
            if command == cmd::DISCONNECT {
                let state = look(x, Depth::Connections)?;
                stood_alone = is_stand_alone(&state, &wanted.resource, peer);
            }
            Request::by_peer9(command, &wanted.resource, peer)
        }
        // On 8.4 a connection that is StandAlone is not listed.
        None if x.dialect() == Dialect::V84 || command == cmd::DEL_PEER => {
            return Ok(already_there());
        }
        None => return Err(no_connection(x).into()),
    };
    if unilaterally {
        let number = schema::disconnect_parms::FORCE_DISCONNECT;
        request = request.flag(tla::DISCONNECT_PARMS, number);
    }
    match x.change(&request) {
        Ok(answer) if stood_alone => Ok(Report {
            outcome: Outcome::AlreadyThere,
            ..report(answer)
        }),
        Ok(answer) => Ok(report(answer)),
        Err(failure) => {
            let gone = [codes::ERR_INVALID_REQUEST, codes::SS_ALREADY_STANDALONE];
            let error = refused_with(failure, &gone)?;
            let there = find(x, wanted)?.is_some();
            let standing = error.ret_code() == Some(codes::SS_ALREADY_STANDALONE);
            if standing || (!there && (x.dialect() == Dialect::V84 || command == cmd::DEL_PEER)) {
                Ok(already_there())
            } else {
                Err(error.into())
            }
        }
    }
}
