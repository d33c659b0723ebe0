//! Primary and Secondary.

use super::{Cluster, Done, Verdict, device_mut, refuse};
use crate::dialect::Dialect;
use crate::model::{DiskState, Minor, ResourceName, Role, VolumeNumber};
use crate::schema::codes;

impl Cluster {
    pub(in crate::testing) fn set_open(&mut self, node: &str, minor: Minor, open: bool) {
        let at = self.index(node);
        let node = &mut self.nodes[at];
        if open {
            node.open.insert(minor);
        } else {
            node.open.remove(&minor);
        }
        if node.voice.dialect == Dialect::V9
            && let Some((name, volume)) = self.key(at, minor)
        {
            self.step(at, |state| {
                if let Some(device) = device_mut(state, &name, volume) {
                    device.open = Some(open);
                }
            });
        }
    }

    pub(super) fn role(&self, at: usize, name: &ResourceName) -> Role {
        let found = self.nodes[at].state.by_name(name);
        found.map_or(Role::Unknown, |resource| resource.role)
    }

    pub(super) fn promote(
        &mut self,
        at: usize,
        name: &ResourceName,
        only: Option<VolumeNumber>,
        force: bool,
    ) -> Done {
        let volumes: Vec<_> = match only {
            Some(volume) => vec![volume],
            None => self.volumes(at, name),
        };
        let stale: Vec<_> = volumes
            .iter()
            .copied()
            .filter(|volume| !self.has_data(at, name, *volume))
            .collect();
        let primary = self.role(at, name) == Role::Primary;
        let can_be_forced =
            |volume: &VolumeNumber| self.disk_state(at, name, *volume) != DiskState::Diskless;
        if primary && !(force && stale.iter().any(can_be_forced)) {
            return Err(Verdict(codes::SS_NOTHING_TO_DO, vec![]));
        }
        let peers = self.peers(at, name);
        let mut rivals = self.primaries(at, name);
        rivals.remove(&at);
        for rival in rivals {
            if !peers.contains(&rival) {
                return refuse(codes::SS_CW_FAILED_BY_PEER, "a peer said no");
            }
            let connection = self.towards(at, name, self.id(rival, name));
            let options = connection.and_then(|c| c.options.as_ref());
            if options.is_none_or(|options| options.allow_two_primaries != Some(true)) {
                return refuse(codes::SS_TWO_PRIMARIES, "");
            }
        }
        let hopeless =
            |volume: &VolumeNumber| self.disk_state(at, name, *volume) == DiskState::Diskless;
        if !stale.is_empty() && (!force || stale.iter().any(hopeless)) {
            return refuse(codes::SS_NO_UP_TO_DATE_DISK, "");
        }
        for volume in &stale {
            self.begin(at, name, *volume);
        }
        self.step(at, |state| {
            if let Some(resource) = state.by_name_mut(name) {
                resource.role = Role::Primary;
                for device in &mut resource.devices {
                    if stale.contains(&device.volume) {
                        device.disk_state = DiskState::UpToDate;
                    }
                }
            }
        });
        for volume in stale {
            self.set_disk_state(at, name, volume, DiskState::UpToDate);
            self.keep_disk_state(at, name, volume);
        }
        self.tell_role(at, name);
        Ok(())
    }

    fn tell_role(&mut self, at: usize, name: &ResourceName) {
        let (us, role) = (self.id(at, name), self.role(at, name));
        for peer in self.peers(at, name) {
            self.connection(peer, name, us, |c| c.peer_role = role);
        }
    }

    pub(super) fn demote(
        &mut self,
        at: usize,
        name: &ResourceName,
        only: Option<VolumeNumber>,
    ) -> Done {
        if self.role(at, name) != Role::Primary {
            return Err(Verdict(codes::SS_NOTHING_TO_DO, vec![]));
        }
        for volume in only.map_or_else(|| self.volumes(at, name), |volume| vec![volume]) {
            let minor = self.minor(at, name, volume).unwrap_or_default();
            if self.nodes[at].open.contains(&minor) {
                let text = format!("drbd{minor} opened by a test (pid 1)");
                return refuse(codes::SS_DEVICE_IN_USE, &text);
            }
        }
        self.step(at, |state| {
            if let Some(resource) = state.by_name_mut(name) {
                resource.role = Role::Secondary;
            }
        });
        self.tell_role(at, name);
        Ok(())
    }
}
