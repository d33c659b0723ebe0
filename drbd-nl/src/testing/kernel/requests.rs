//! Requests and their answers.

use super::super::encode::{self, Object};
use super::{Cluster, Done, Fault, GROUP, Node, Verdict, flag, malformed, paths, refuse, verdict};
use crate::dialect::Dialect;
use crate::message::decode::{Context, Message};
use crate::model::{
    DiskState, Minor, NodeId, Resource, ResourceName, ResourceOptions, Role, Text, WriteOrdering,
};
use crate::schema::{self, NOTIFY_CONTINUES, cmd, codes, ctrl, tla};
use crate::wire::{Messages, NLM_F_DUMP, NLM_F_EXCL, NLMSG_DONE, NLMSG_ERROR, Native};
use std::time::Duration;

impl Cluster {
    /// How long the request will take.
    pub(in crate::testing) fn delay(&mut self, at: usize, datagram: &[u8]) -> Duration {
        let node = &mut self.nodes[at];
        match node.faults.front() {
            Some(Fault::Delay(delay)) if changes(datagram) => {
                let delay = *delay;
                node.faults.pop_front();
                delay
            }
            _ => Duration::ZERO,
        }
    }

    /// Carries out a request and returns the answers.
    pub(in crate::testing) fn request(
        &mut self,
        at: usize,
        port: u32,
        datagram: &[u8],
    ) -> Vec<Vec<u8>> {
        let mut answers = Vec::new();
        for msg in Messages::<Native>::new(datagram).flatten() {
            let node = &mut self.nodes[at];
            let mut replies = if msg.kind == ctrl::GENL_ID_CTRL {
                if node.loaded {
                    vec![encode::family(node.voice, ctrl::CTRL_CMD_NEWFAMILY, GROUP)]
                } else {
                    vec![encode::control(NLMSG_ERROR, -libc::ENOENT)]
                }
            } else if msg.kind != node.voice.family || !node.loaded {
                vec![encode::control(NLMSG_ERROR, -libc::ENOENT)]
            } else {
                match Message::<Native>::read(node.voice.dialect, &msg) {
                    Ok(message) if msg.flags & NLM_F_DUMP == NLM_F_DUMP => {
                        self.dump(at, message.command)
                    }
                    Ok(message) => self.change(at, &message, msg.flags),
                    Err(_) => vec![encode::control(NLMSG_ERROR, -libc::EINVAL)],
                }
            };
            for reply in &mut replies {
                let command = reply.get(16).copied();
                // The initial state has no port, as from the real kernel.
                let state = msg.flags & NLM_F_DUMP == NLM_F_DUMP
                    && command != Some(0)
                    && reply.get(4..6) == Some(&self.nodes[at].voice.family.to_ne_bytes()[..])
                    && datagram.get(16) == Some(&cmd::GET_INITIAL_STATE);
                if let Some(seq) = reply.get_mut(8..12) {
                    seq.copy_from_slice(&msg.seq.to_ne_bytes());
                }
                if let (false, Some(to)) = (state, reply.get_mut(12..16)) {
                    to.copy_from_slice(&port.to_ne_bytes());
                }
            }
            answers.extend(replies);
        }
        answers
    }

    fn dump(&self, at: usize, command: u8) -> Vec<Vec<u8>> {
        let Node { voice, state, .. } = &self.nodes[at];
        let mut replies = Vec::new();
        for resource in &state.resources {
            let mut objects = Vec::new();
            let all = command == cmd::GET_INITIAL_STATE;
            if all || command == cmd::GET_RESOURCES {
                objects.push(Object::Resource(resource));
            }
            if all || command == cmd::GET_CONNECTIONS {
                let connections = resource.connections.iter();
                objects.extend(connections.map(|c| Object::Connection(resource, c)));
            }
            let paths = all && voice.dialect == Dialect::V9 || command == cmd::GET_PATHS;
            for c in resource.connections.iter().filter(|_| paths) {
                objects.extend(c.paths.iter().map(|path| Object::Path(resource, c, path)));
            }
            if all || command == cmd::GET_DEVICES {
                objects.extend(resource.devices.iter().map(|d| Object::Device(resource, d)));
            }
            if all || command == cmd::GET_PEER_DEVICES {
                for c in &resource.connections {
                    let peers = c.peer_devices.iter();
                    objects.extend(peers.map(|peer| Object::PeerDevice(resource, c, peer)));
                }
            }
            let last = objects.len().saturating_sub(1);
            for (nr, object) in objects.into_iter().enumerate() {
                let continues = if nr < last { NOTIFY_CONTINUES } else { 0 };
                replies.push(if all {
                    voice.event(object, continues)
                } else {
                    voice.dumped(command, object)
                });
            }
        }
        if command == cmd::GET_INITIAL_STATE {
            replies.push(voice.initial_state_done());
        }
        replies.push(encode::control(NLMSG_DONE, 0));
        replies
    }

    fn change(&mut self, at: usize, message: &Message<'_, Native>, flags: u16) -> Vec<Vec<u8>> {
        let voice = self.nodes[at].voice;
        let number = message.minor.map_or(schema::NO_MINOR, |minor| minor.0);
        let answer =
            |code, texts: &[Text]| vec![voice.answer(message.command, number, code, texts)];
        let asks = [cmd::GET_STATUS, cmd::GET_TIMEOUT_TYPE].contains(&message.command);
        if !asks && let Some(fault) = self.nodes[at].faults.pop_front() {
            match fault {
                Fault::Refuse(code, texts) => return answer(code, &texts),
                Fault::Errno(errno) => return vec![encode::control(NLMSG_ERROR, -errno)],
                Fault::Silence => return Vec::new(),
                Fault::Delay(_) => {}
            }
        }
        let Ok(context) = message.context() else {
            return vec![encode::control(NLMSG_ERROR, -libc::EINVAL)];
        };
        match message.command {
            cmd::GET_TIMEOUT_TYPE => return vec![voice.timeout_type(number, 0)],
            cmd::GET_STATUS => {
                let Some((name, volume)) = self.key(at, Minor(number)) else {
                    return answer(codes::ERR_MINOR_INVALID, &[]);
                };
                let disk = self.disk(at, &name, volume);
                let bitmap = disk.map(|disk| disk.bitmap(None)).unwrap_or_default();
                let bits = bitmap.out_of_sync.0 / 8;
                return vec![voice.status84(number, bitmap.since, bits)];
            }
            _ => {}
        }
        let result = self.carry_out(at, message, &context, flags);
        self.negotiate();
        match result {
            Ok(()) => answer(codes::NO_ERROR, &[]),
            Err(Verdict(code, texts)) => answer(code, &texts),
        }
    }

    fn carry_out(
        &mut self,
        at: usize,
        message: &Message<'_, Native>,
        context: &Context,
        flags: u16,
    ) -> Done {
        let dialect = self.nodes[at].voice.dialect;
        let defaults = message.ret_code & 1 != 0;
        match message.command {
            cmd::NEW_RESOURCE => self.new_resource(at, message, context, flags),
            cmd::NEW_MINOR => self.new_minor(at, message, context, flags),
            cmd::DEL_MINOR
            | cmd::ATTACH
            | cmd::DETACH
            | cmd::CHG_DISK_OPTS
            | cmd::RESIZE
            | cmd::OUTDATE
            | cmd::INVALIDATE
            | cmd::NEW_C_UUID
            | cmd::SUSPEND_IO
            | cmd::RESUME_IO => self.on_minor(at, message, defaults),
            cmd::START_OV | cmd::INVAL_PEER | cmd::PAUSE_SYNC | cmd::RESUME_SYNC => {
                let key = match dialect {
                    Dialect::V84 => message.minor.and_then(|minor| self.key(at, minor)),
                    Dialect::V9 => context.resource.clone().zip(context.volume),
                };
                let (name, volume) = key.ok_or_else(|| verdict(codes::ERR_MINOR_INVALID, ""))?;
                let peer = context.peer_node_id;
                self.on_peer_device(at, message.command, &name, peer, volume)
            }
            cmd::PRIMARY | cmd::SECONDARY => {
                let force = flag(message, tla::SET_ROLE_PARMS, schema::set_role_parms::FORCE);
                let (name, only) = match dialect {
                    Dialect::V84 => {
                        let minor = message.minor.unwrap_or(Minor(schema::NO_MINOR));
                        let key = self.key(at, minor);
                        let key = key.ok_or_else(|| verdict(codes::ERR_MINOR_INVALID, ""))?;
                        (key.0, Some(key.1))
                    }
                    Dialect::V9 => (self.known(at, context)?, None),
                };
                if message.command == cmd::PRIMARY {
                    self.promote(at, &name, only, force)
                } else {
                    self.demote(at, &name, only)
                }
            }
            _ => {
                let name = match (dialect, &context.resource, &context.addresses) {
                    // 8.4's connections are identified by their addresses only.
                    (Dialect::V84, None, Some(pair)) => self.nodes[at]
                        .state
                        .resources
                        .iter()
                        .find(|r| paths(r).any(|path| path == pair))
                        .map(|r| r.name.clone())
                        .ok_or_else(|| verdict(codes::ERR_INVALID_REQUEST, "unknown connection"))?,
                    _ => self.known(at, context)?,
                };
                self.on_resource(at, message, context, &name, defaults)
            }
        }
    }

    pub(super) fn known(&self, at: usize, context: &Context) -> Result<ResourceName, Verdict> {
        let name = context.resource.clone().ok_or_else(no_name)?;
        match self.nodes[at].state.by_name(&name) {
            Some(_) => Ok(name),
            None => Err(verdict(codes::ERR_RES_NOT_KNOWN, "unknown resource")),
        }
    }

    fn new_resource(
        &mut self,
        at: usize,
        message: &Message<'_, Native>,
        context: &Context,
        flags: u16,
    ) -> Done {
        let dialect = self.nodes[at].voice.dialect;
        let name = context.resource.clone().ok_or_else(no_name)?;
        if self.nodes[at].state.by_name(&name).is_some() {
            return if flags & NLM_F_EXCL != 0 {
                refuse(codes::ERR_INVALID_REQUEST, "resource exists")
            } else {
                Ok(())
            };
        }
        let (options, node_id) = message.resource_options().map_err(malformed)?;
        let mut all = ResourceOptions::defaults(dialect);
        all.overlay(&options.unwrap_or_default());
        self.step(at, |state| {
            let mut resource = Resource::new(name);
            resource.role = Role::Secondary;
            resource.node_id = node_id;
            resource.options = Some(all);
            resource.write_ordering = Some(WriteOrdering::Flush);
            if dialect == Dialect::V9 {
                resource.suspended.quorum = Some(false);
                resource.fail_io = Some(false);
            }
            state.resources.push(resource);
        });
        Ok(())
    }

    pub(super) fn down(&mut self, at: usize, name: &ResourceName) -> Done {
        match self.demote(at, name, None) {
            Err(Verdict(code, texts)) if code < 0 => return Err(Verdict(code, texts)),
            _ => {}
        }
        let resource = self.nodes[at].state.by_name(name);
        let connections = resource.into_iter().flat_map(|r| &r.connections);
        for peer in connections.map(|c| c.peer_node_id).collect::<Vec<_>>() {
            self.hang_up(at, name, peer);
        }
        for volume in self.volumes(at, name) {
            let minor = self.minor(at, name, volume).unwrap_or_default();
            if self.disk_state(at, name, volume) != DiskState::Diskless {
                self.detach(at, minor);
            }
        }
        self.step(at, |state| {
            if let Some(resource) = state.by_name_mut(name) {
                resource.connections.clear();
            }
        });
        for volume in self.volumes(at, name) {
            self.step(at, |state| {
                if let Some(resource) = state.by_name_mut(name) {
                    resource.devices.retain(|d| d.volume != volume);
                }
            });
        }
        self.step(at, |state| state.resources.retain(|r| r.name != *name));
        Ok(())
    }

    fn on_resource(
        &mut self,
        at: usize,
        message: &Message<'_, Native>,
        context: &Context,
        name: &ResourceName,
        defaults: bool,
    ) -> Done {
        let dialect = self.nodes[at].voice.dialect;
        let Some(resource) = self.nodes[at].state.by_name(name).cloned() else {
            return refuse(codes::ERR_RES_NOT_KNOWN, "unknown resource");
        };
        match message.command {
            cmd::DEL_RESOURCE => {
                if !resource.connections.is_empty() {
                    return refuse(codes::ERR_NET_CONFIGURED, "");
                }
                if !resource.devices.is_empty() {
                    return refuse(codes::ERR_RES_IN_USE, "");
                }
                self.step(at, |state| state.resources.retain(|r| r.name != *name));
                Ok(())
            }
            cmd::DOWN => self.down(at, name),
            cmd::RESOURCE_OPTS => {
                let (given, _) = message.resource_options().map_err(malformed)?;
                if let Some(resource) = self.nodes[at].state.by_name_mut(name) {
                    let kept = resource.options.take().filter(|_| !defaults);
                    let mut options = kept.unwrap_or_else(|| ResourceOptions::defaults(dialect));
                    options.overlay(&given.unwrap_or_default());
                    resource.options = Some(options);
                }
                Ok(())
            }
            cmd::RENAME_RESOURCE => {
                let nest = message
                    .attrs
                    .find(tla::RENAME_RESOURCE_PARMS)
                    .map_err(malformed)?;
                let number = schema::rename_resource_parms::NEW_RESOURCE_NAME;
                let attr = nest.and_then(|nest| nest.nest().find(number).ok().flatten());
                let new_name = attr.map(|attr| ResourceName::from_kernel(attr.string()));
                let new_name = new_name.ok_or_else(no_name)?;
                if self.nodes[at].state.by_name(&new_name).is_some() {
                    return refuse(codes::ERR_ALREADY_EXISTS, "");
                }
                let node = &mut self.nodes[at];
                let about = Object::Resource(&resource).about(dialect, false);
                if let Some(resource) = node.state.by_name_mut(name) {
                    resource.name = new_name.clone();
                }
                node.state.sort();
                let bytes = node.voice.renamed(&about, &new_name);
                node.announce(bytes);
                Ok(())
            }
            cmd::FORGET_PEER => {
                let nest = message.attrs.find(tla::FORGET_PEER_PARMS);
                let number = schema::forget_peer_parms::FORGET_PEER_NODE_ID;
                let attr = nest
                    .map_err(malformed)?
                    .map(|nest| nest.nest().find(number));
                let attr = attr.transpose().map_err(malformed)?.flatten();
                let peer = attr.map(|attr| attr.u32()).transpose();
                let peer = peer.map_err(malformed)?.map(NodeId);
                if resource.connections.iter().any(|c| c.peer_node_id == peer) {
                    return refuse(codes::ERR_NET_CONFIGURED, "");
                }
                for device in &resource.devices {
                    if let Some(disk) = self.disk_mut(at, name, device.volume) {
                        disk.bitmaps.remove(&peer);
                    }
                }
                Ok(())
            }
            _ => self.on_connection(at, message, context, &resource, defaults),
        }
    }
}

/// Whether a request may change something.
pub(super) fn changes(datagram: &[u8]) -> bool {
    let dump = datagram.get(7).is_some_and(|flags| flags & 3 == 3);
    let family = datagram.get(4..6) != Some(&ctrl::GENL_ID_CTRL.to_ne_bytes()[..]);
    family && !dump && datagram.get(16) != Some(&cmd::GET_STATUS)
}

fn no_name() -> Verdict {
    verdict(codes::ERR_INVALID_REQUEST, "resource name missing")
}
