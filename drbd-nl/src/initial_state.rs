//! Builds a [`State`] from the answers to GET_INITIAL_STATE.
//!
//! They have the form of events, but go straight into the model: building an
//! [`Event`](crate::Event) for each and merging it costs more than decoding.

use crate::message::decode::{Context, Message};
use crate::message::objects;
use crate::model::{Action, Path, Resource, ResourceName, State, make_room};
use crate::schema::cmd;
use crate::wire::{Native, WireError};
use std::collections::BTreeSet;

/// A dump in progress.
#[derive(Debug)]
pub(crate) struct InitialState {
    request: u32,
    /// The first `len` are of this dump; the rest are waiting to be replaced.
    resources: Vec<Resource>,
    len: usize,
}

impl InitialState {
    /// Collects the answers to the request with this sequence number.
    ///
    /// `obsolete` is replaced one resource at a time. Freeing it at once would
    /// return its pages to the kernel, only to fault them in again.
    pub(crate) fn new(request: u32, obsolete: Vec<Resource>) -> Self {
        Self {
            request,
            resources: obsolete,
            len: 0,
        }
    }

    /// Consumes the message if it is an object of this dump. With `only`, other
    /// resources are dropped.
    pub(crate) fn take(
        &mut self,
        message: &Message<'_, Native>,
        only: Option<&BTreeSet<ResourceName>>,
    ) -> Result<bool, WireError> {
        let is_object = matches!(
            message.command,
            cmd::RESOURCE_STATE
                | cmd::DEVICE_STATE
                | cmd::CONNECTION_STATE
                | cmd::PEER_DEVICE_STATE
                | cmd::PATH_STATE
        );
        if !is_object || message.seq != self.request || message.action()?.0 != Action::Exists {
            return Ok(false);
        }
        let context = message.context()?;
        let name = required(context.resource.as_ref(), "event without resource")?;
        if only.is_some_and(|names| !names.contains(name)) {
            return Ok(true);
        }
        // The parts of a resource follow it, so the search ends at once.
        if message.command == cmd::RESOURCE_STATE {
            let resource = objects::resource(message, name.clone())?;
            match self.resources.get_mut(self.len) {
                Some(obsolete) => *obsolete = resource,
                None => self.resources.push(resource),
            }
            self.len += 1;
        } else if let Some(owner) = self.resources[..self.len]
            .iter_mut()
            .rfind(|r| r.name == *name)
        {
            add_part(owner, message, &context)?;
        }
        Ok(true)
    }

    pub(crate) fn finish(mut self) -> State {
        self.resources.truncate(self.len);
        let mut state = State {
            resources: self.resources,
            ..State::empty()
        };
        state.sort();
        // Events are merged by key, so keys must be unique whatever was sent.
        state.resources.dedup_by(|a, b| a.name == b.name);
        for resource in &mut state.resources {
            resource.devices.dedup_by_key(|device| device.volume);
            resource.connections.dedup_by_key(|c| c.peer_node_id);
            for connection in &mut resource.connections {
                connection.peer_devices.dedup_by_key(|peer| peer.volume);
            }
        }
        state
    }
}

fn add_part(
    owner: &mut Resource,
    message: &Message<'_, Native>,
    context: &Context,
) -> Result<(), WireError> {
    let volume = || required(context.volume, "event without volume");
    match (message.command, owner.connection_mut(context.peer_node_id)) {
        (cmd::DEVICE_STATE, _) => {
            if let Some(minor) = message.minor {
                make_room(&mut owner.devices);
                owner
                    .devices
                    .push(objects::device(message, minor, volume()?)?);
            }
        }
        (cmd::CONNECTION_STATE, _) if context.names_peer() => {
            make_room(&mut owner.connections);
            owner
                .connections
                .push(objects::connection(message, context)?);
        }
        (cmd::PEER_DEVICE_STATE, Some(connection)) => {
            make_room(&mut connection.peer_devices);
            connection
                .peer_devices
                .push(objects::peer_device(message, volume()?)?);
        }
        (cmd::PATH_STATE, Some(connection)) => {
            let addresses = required(context.addresses.clone(), "path event without addresses")?;
            let path = Path::new(addresses, message.path_established()?);
            connection
                .paths
                .retain(|listed| listed.addresses != path.addresses);
            connection.paths.push(path);
        }
        _ => {}
    }
    Ok(())
}

fn required<T>(value: Option<T>, what: &'static str) -> Result<T, WireError> {
    value.ok_or(WireError { what, at: 0 })
}
