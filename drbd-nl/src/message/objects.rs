//! Decodes one object of the model, without its parts, from a message of a dump.

use super::decode::{Context, Message};
use crate::dialect::Dialect;
use crate::model::{
    Connection, Device, Minor, Path, PeerDevice, Resource, ResourceName, VolumeNumber,
};
use crate::wire::{Native, WireError};

pub(crate) fn resource(
    message: &Message<'_, Native>,
    name: ResourceName,
) -> Result<Resource, WireError> {
    let mut resource = Resource::new(name);
    if let Some(info) = message.resource()? {
        resource.update(info);
    }
    if let Some(statistics) = message.resource_statistics()? {
        resource.write_ordering = statistics.write_ordering;
    }
    (resource.options, resource.node_id) = message.resource_options()?;
    Ok(resource)
}

pub(crate) fn device(
    message: &Message<'_, Native>,
    minor: Minor,
    volume: VolumeNumber,
) -> Result<Device, WireError> {
    let mut device = Device::new(minor, volume);
    if let Some(info) = message.device()? {
        device.update(info);
    }
    if let Some(statistics) = message.device_statistics()? {
        device.statistics = statistics;
    }
    device.device_options = message.device_options()?;
    if let Some((backing, meta, options)) = message.disk()? {
        device.backing_dev = Some(backing);
        device.meta_disk = Some(meta);
        device.options = Some(options);
    }
    Ok(device)
}

pub(crate) fn connection(
    message: &Message<'_, Native>,
    context: &Context,
) -> Result<Connection, WireError> {
    let mut connection = Connection::new(context.peer_node_id);
    connection.name = context.name.clone();
    if let Some(info) = message.connection()? {
        connection.update(info);
    }
    if let Some(statistics) = message.connection_statistics()? {
        connection.statistics = statistics;
    }
    connection.options = message.net_options()?;
    connection.paths = match message.dialect {
        Dialect::V84 => context
            .addresses
            .clone()
            .map(|pair| Path::new(pair, None))
            .into_iter()
            .collect(),
        Dialect::V9 => message.paths()?,
    };
    Ok(connection)
}

pub(crate) fn peer_device(
    message: &Message<'_, Native>,
    volume: VolumeNumber,
) -> Result<PeerDevice, WireError> {
    let mut peer = PeerDevice::new(volume);
    if let Some(info) = message.peer_device()? {
        peer.update(info);
    }
    if let Some(statistics) = message.peer_device_statistics()? {
        peer.statistics = statistics;
    }
    peer.options = message.peer_device_options()?;
    Ok(peer)
}
