//! Enumerates the events that can happen in a state, and the state that each leads to.

use super::*;

impl<const N: usize> World<N> {
    /// Whether a disk has failed while its node is still recorded as current.
    pub(super) fn has_unrecorded_disk_failure(&self) -> bool {
        let current_nodes = self
            .engine
            .record
            .map_or(Nodes::NONE, |record| record.current);
        current_nodes
            .iter()
            .any(|node| self.host(node).disk == Disk::Failed)
    }

    /// Calls `visit_successor` with each possible event and the state that follows it.
    pub(crate) fn for_each_successor(
        &self,
        bounds: &Bounds,
        mut visit_successor: impl FnMut(Event, Self),
    ) {
        let mut emit = |event: Event, apply_event: &mut dyn FnMut(&mut Self)| {
            let mut world = self.clone();
            apply_event(&mut world);
            world.normalize(bounds);
            visit_successor(event, world);
        };
        let is_recovering = self.recovery_allows_reconnects.is_some();
        // No further fault happens until a failed disk is recorded. That window is a known limit of
        // rule 7, which `BrokenRule::FaultBeforeDiskFailureRecorded` demonstrates.
        let may_add_fault = !is_recovering
            && self.faults_left > 0
            && !(self.has_unrecorded_disk_failure()
                && !is_rule_broken(BrokenRule::FaultBeforeDiskFailureRecorded)
                && !is_rule_broken(BrokenRule::OwnDiskFailureNotRecorded));
        for node_index in 0..N {
            let (me, host, my_index) =
                (node(node_index), &self.hosts[node_index], node_index as u8);
            if let Some(message) = host.abandoned_message {
                emit(
                    ("a late request of node arrives", my_index, my_index),
                    &mut |world| world.deliver_abandoned_message(me, message),
                );
            }
            if !host.is_up {
                if !is_recovering {
                    emit(("node boots", my_index, my_index), &mut |world| {
                        world.boot(me)
                    });
                }
                continue;
            }
            self.emit_agent_events(bounds, me, &mut emit);
            self.emit_fence_handler_events(me, &mut emit);
            for powered_off_peer in host
                .io_suspended_for_peers
                .iter()
                .filter(|peer| !self.host(*peer).is_up)
            {
                if is_rule_broken(BrokenRule::PoweredOffPeerCountsAsOutdated) {
                    emit(
                        ("node resumes its writes", my_index, my_index),
                        &mut |world| {
                            world.host_mut(me).io_suspended_for_peers =
                                host.io_suspended_for_peers.without(powered_off_peer);
                        },
                    );
                }
            }
            if host.acknowledges_writes() && !bounds.bounded_clocks {
                emit(("node writes", my_index, my_index), &mut |world| {
                    world.acknowledge_write(me)
                });
            }
            for peer in host.connected_peers.iter() {
                if host.disk == Disk::Behind && self.host(peer).disk == Disk::UpToDate {
                    emit(("a resync ends", my_index, peer.place()), &mut |world| {
                        world.finish_resync(me, peer)
                    });
                }
                let needs_resync = host.disk == Disk::UpToDate
                    && self.lacks_write_held_by(me, peer)
                    && !self.lacks_write_held_by(peer, me);
                if needs_resync && !host.is_primary && self.host(peer).disk == Disk::UpToDate {
                    emit(("a resync begins", my_index, peer.place()), &mut |world| {
                        world.host_mut(me).disk = Disk::Behind
                    });
                }
                if bounds.allows_false_heartbeat_alarms && !is_recovering && !host.is_primary {
                    emit(
                        ("a false alarm disconnects", my_index, peer.place()),
                        &mut |world| world.disconnect_on_false_alarm(bounds, me, peer),
                    );
                }
                if may_add_fault
                    && bounds.allows_clean_shutdowns
                    && !host.is_primary
                    && self.host(peer).is_primary
                {
                    emit(
                        ("a standby leaves in order", my_index, my_index),
                        &mut |world| {
                            world.spend_faults(1);
                            world.disconnect_cleanly(me, peer);
                        },
                    );
                }
                if may_add_fault && me < peer {
                    emit(("a link is cut", my_index, peer.place()), &mut |world| {
                        world.spend_faults(1);
                        world.cut_link(bounds, me, peer);
                    });
                }
            }
            for peer in (node_index + 1..N).map(node) {
                let allows_reconnects = self.recovery_allows_reconnects != Some(false);
                if allows_reconnects
                    && self.host(peer).is_up
                    && !host.connected_peers.contains(peer)
                {
                    let mut trial_world = self.clone();
                    if trial_world.connect(me, peer) {
                        emit(("a link is back", my_index, peer.place()), &mut |world| {
                            world.connect(me, peer);
                        });
                    }
                }
            }
            if may_add_fault {
                emit(("node crashes", my_index, my_index), &mut |world| {
                    world.spend_faults(1);
                    world.crash(me);
                });
                emit(
                    ("the agent of node is killed", my_index, my_index),
                    &mut |world| {
                        world.spend_faults(1);
                        let host = world.host_mut(me);
                        host.restart_agent(host.agent.renewed());
                    },
                );
                if bounds.allows_spontaneous_demotions && host.is_primary {
                    emit(
                        ("node becomes Secondary by itself", my_index, my_index),
                        &mut |world| {
                            world.spend_faults(1);
                            world.step_down(me);
                            let host = world.host_mut(me);
                            host.restart_agent(host.agent.renewed());
                        },
                    );
                }
                if bounds.allows_disk_failures && host.disk != Disk::Failed {
                    emit(
                        ("the disk of node fails", my_index, my_index),
                        &mut |world| {
                            world.spend_faults(1);
                            world.host_mut(me).disk = Disk::Failed;
                        },
                    );
                }
            }
        }
        if let Some(lease) = self.engine.lease {
            let is_held_by_running_agent = self
                .hosts
                .iter()
                .any(|host| host.is_up && host.agent.lease == Some(lease));
            let lease_expiry_counts_as_fault =
                is_held_by_running_agent && bounds.allows_disk_failures;
            if !is_held_by_running_agent
                || (!is_recovering && (!lease_expiry_counts_as_fault || may_add_fault))
            {
                emit(("the lease runs out", 0, 0), &mut |world| {
                    world.spend_faults(u8::from(lease_expiry_counts_as_fault));
                    world.engine.expire();
                });
            }
        }
        if bounds.bounded_clocks && !is_recovering {
            emit(("a second passes", 0, 0), &mut |world| {
                world.advance_clocks(bounds, None)
            });
            for node_index in 0..N {
                // Only a Primary's clock loses time, because a slow clock on a waiting node just
                // lengthens its wait.
                if self.hosts[node_index].is_primary
                    && (self.primary_clock_may_lag
                        || is_rule_broken(BrokenRule::ClockDriftExceedsMargin))
                {
                    let slow_node = node(node_index);
                    emit(
                        (
                            "a second passes, but by the clock of node",
                            node_index as u8,
                            node_index as u8,
                        ),
                        &mut |world| world.advance_clocks(bounds, Some(slow_node)),
                    );
                }
            }
        }
    }

    pub(super) fn emit_agent_events(
        &self,
        bounds: &Bounds,
        me: Node,
        emit: &mut impl FnMut(Event, &mut dyn FnMut(&mut Self)),
    ) {
        let (host, my_index) = (self.host(me), me.place());
        let is_recovering = self.recovery_allows_reconnects.is_some();
        if let Some(Message::FromEngine(..)) = host.agent_message {
            emit(
                (
                    "node hears late that its lease was renewed",
                    my_index,
                    my_index,
                ),
                &mut |world| {
                    let host = world.host_mut(me);
                    (
                        host.agent_message,
                        host.agent.pending_request,
                        host.agent.confirmed_renewal_at,
                    ) = (None, None, NOW);
                },
            );
        }
        if let Some(Message::ToEngine(request)) = host.agent_message {
            emit(
                ("the engine answers node", my_index, my_index),
                &mut |world| world.deliver_request(me, request, true),
            );
            if !is_recovering {
                emit(
                    ("the engine's answer is lost", my_index, my_index),
                    &mut |world| world.deliver_request(me, request, false),
                );
            }
        }
        if host.started_action.is_some() {
            emit(
                ("node does what it decided", my_index, my_index),
                &mut |world| world.finish_action(bounds, me),
            );
            return;
        }
        for peer in host.agent.config.nodes.without(me).iter() {
            if bounds.has_client_lease(me) && bounds.has_client_lease(peer) && !host.is_serving {
                emit(
                    ("node reads the signs of life", my_index, my_index),
                    &mut |world| world.report_peer_last_renewal(me, peer),
                );
            }
        }
        if bounds.allows_agent_delays {
            emit(
                ("node postpones its renewal", my_index, my_index),
                &mut |world| {
                    world.host_mut(me).agent.has_response_to_act_on = true;
                    world.poll_agent(bounds, me, true);
                },
            );
            emit(
                ("node cannot read DRBD", my_index, my_index),
                &mut |world| {
                    let action = world
                        .host_mut(me)
                        .agent
                        .poll_without_drbd(NOW, host.is_primary);
                    world.start_action(bounds, me, action, true);
                },
            );
        }
        if bounds.bounded_clocks {
            emit(("node looks", my_index, my_index), &mut |world| {
                world.poll_agent(bounds, me, true)
            });
            emit(
                ("node looks, and hears no answer", my_index, my_index),
                &mut |world| world.poll_agent(bounds, me, false),
            );
            if host.agent.pending_request.is_none() {
                emit(
                    ("node looks at the record", my_index, my_index),
                    &mut |world| {
                        world.host_mut(me).agent.record_read_at = LONG_AGO;
                        world.poll_agent(bounds, me, true);
                    },
                );
            }
        } else {
            if host.agent.pending_request.is_none() {
                emit(("node looks", my_index, my_index), &mut |world| {
                    world.poll_agent(bounds, me, true)
                });
                emit(
                    ("node looks; it is time to ask again", my_index, my_index),
                    &mut |world| {
                        let agent = &mut world.host_mut(me).agent;
                        (agent.record_read_at, agent.confirmed_renewal_at) =
                            (LONG_AGO, NOW - agent.config.renew);
                        world.poll_agent(bounds, me, true);
                    },
                );
                emit(
                    ("node looks; it is time to read again", my_index, my_index),
                    &mut |world| {
                        world.host_mut(me).agent.record_read_at = LONG_AGO;
                        world.poll_agent(bounds, me, true);
                    },
                );
            } else if !is_recovering || host.agent_message.is_none() {
                emit(
                    ("node has waited for an answer", my_index, my_index),
                    &mut |world| {
                        if let Some(pending_request) = &mut world.host_mut(me).agent.pending_request
                        {
                            pending_request.sent_at = LONG_AGO;
                        }
                        world.poll_agent(bounds, me, true);
                    },
                );
            }
            if host.is_primary && !is_recovering {
                emit(
                    ("the time of node is over", my_index, my_index),
                    &mut |world| {
                        let agent = &mut world.host_mut(me).agent;
                        (agent.confirmed_renewal_at, agent.implied_renewal_at) =
                            (LONG_AGO, LONG_AGO);
                        world.poll_agent(bounds, me, true);
                    },
                );
            }
        }
        if is_recovering {
            return;
        }
        let is_owner = host
            .agent
            .last_record
            .is_some_and(|last_record| last_record.record.owner == me);
        if bounds.allows_switchovers && (host.is_primary || is_owner) && self.faults_left > 0 {
            for target in host.connected_peers.iter() {
                emit(
                    ("somebody moves the service", my_index, target.place()),
                    &mut |world| {
                        world.spend_faults(1);
                        world.host_mut(me).agent.hand_over(target);
                    },
                );
            }
        }
        let last_record = host.agent.last_record;
        if let Some(last_record) = last_record.filter(|last_record| {
            bounds.allows_fencing && self.faults_left > 0 && last_record.record.owner != me
        }) {
            let owner = last_record.record.owner;
            emit(
                ("node switches the owner off", my_index, owner.place()),
                &mut |world| {
                    world.spend_faults(1);
                    world.crash(owner);
                    let host = world.host_mut(me);
                    host.agent.proved_off(owner, last_record.revision);
                    if is_rule_broken(BrokenRule::StaleFencingEvidenceKept) {
                        host.stale_fencing_evidence = host.stale_fencing_evidence.with(owner);
                    }
                },
            );
        }
    }

    pub(super) fn emit_fence_handler_events(
        &self,
        me: Node,
        emit: &mut impl FnMut(Event, &mut dyn FnMut(&mut Self)),
    ) {
        let (host, my_index) = (self.host(me), me.place());
        match host.handler_call {
            Some(HandlerCall {
                message: Message::ToEngine(request),
                ..
            }) => {
                emit(
                    ("a question of the handler arrives", my_index, my_index),
                    &mut |world| {
                        let answer = world.ask_engine(request);
                        if let Some(call) = &mut world.host_mut(me).handler_call {
                            call.message = Message::FromEngine(request, answer);
                        }
                    },
                );
            }
            Some(HandlerCall {
                helper,
                lost_peer,
                message: Message::FromEngine(request, answer),
                ..
            }) => {
                emit(
                    ("the handler hears", my_index, lost_peer.place()),
                    &mut |world| {
                        world.host_mut(me).agent.handled(&request, answer);
                        world.continue_fence_handler(
                            me,
                            lost_peer,
                            Ok((helper, helper.handle_response(&request, answer))),
                        );
                    },
                );
            }
            // DRBD calls the fence-peer handler once for each lost peer. The model allows repeated
            // calls, to check safety in more histories. It allows no call in the search for a
            // recovery, because recovery must not depend on a repeated call.
            None if self.recovery_allows_reconnects.is_none() => {
                for lost_peer in host
                    .io_suspended_for_peers
                    .but(host.undetected_lost_peers)
                    .iter()
                {
                    emit(
                        ("DRBD calls its handler", my_index, lost_peer.place()),
                        &mut |world| {
                            let is_disk_up_to_date = world.host(me).disk == Disk::UpToDate;
                            world.continue_fence_handler(
                                me,
                                lost_peer,
                                Helper::new(me, lost_peer, is_disk_up_to_date).map_err(drop),
                            );
                        },
                    );
                }
            }
            None => {}
        }
        if host.handler_call.is_some() && self.recovery_allows_reconnects.is_none() {
            emit(("the handler gives up", my_index, my_index), &mut |world| {
                world.host_mut(me).abort_handler_call()
            });
        }
    }

    pub(super) fn spend_faults(&mut self, faults: u8) {
        if self.faults_left != UNLIMITED_FAULTS {
            self.faults_left -= faults;
        }
    }
}
