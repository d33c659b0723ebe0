//! Enumerates the events that can happen in a state, and the state that each leads to.

use super::*;

impl<const N: usize> World<N> {
    /// Whether a disk has failed while its node is still recorded as current.
    pub(super) fn has_unrecorded_disk_failure(&self) -> bool {
        let current = self
            .arbiter
            .record
            .map_or(Nodes::NONE, |record| record.current);
        current
            .iter()
            .any(|node| self.host(node).disk == Disk::Failed)
    }

    /// Calls `found` with each possible event and the state that follows it.
    pub(crate) fn for_each_successor(&self, bounds: &Bounds, mut found: impl FnMut(Event, Self)) {
        let mut emit = |event: Event, change: &mut dyn FnMut(&mut Self)| {
            let mut world = self.clone();
            change(&mut world);
            world.normalize(bounds);
            found(event, world);
        };
        let is_recovering = self.recovery_allows_reconnects.is_some();
        // No further fault happens until a failed disk is recorded. That window is a known limit of
        // rule 7, which `Broken::InTheWindow` demonstrates.
        let may_add_fault = !is_recovering
            && self.faults_left > 0
            && !(self.has_unrecorded_disk_failure()
                && !is_rule_broken(Broken::InTheWindow)
                && !is_rule_broken(Broken::OwnDiskNotRecorded));
        for at in 0..N {
            let (me, host, place) = (node(at), &self.hosts[at], at as u8);
            if let Some(mail) = host.abandoned_message {
                emit(
                    ("a late request of node arrives", place, place),
                    &mut |world| world.deliver_abandoned_message(me, mail),
                );
            }
            if !host.up {
                if !is_recovering {
                    emit(("node boots", place, place), &mut |world| world.boot(me));
                }
                continue;
            }
            self.emit_agent_events(bounds, me, &mut emit);
            self.emit_fence_handler_events(me, &mut emit);
            for off in host
                .io_suspended_for_peers
                .iter()
                .filter(|peer| !self.host(*peer).up)
            {
                if is_rule_broken(Broken::OffIsOutdated) {
                    emit(("node resumes its writes", place, place), &mut |world| {
                        world.host_mut(me).io_suspended_for_peers =
                            host.io_suspended_for_peers.without(off);
                    });
                }
            }
            if host.acknowledges_writes() && !bounds.bounded_clocks {
                emit(("node writes", place, place), &mut |world| {
                    world.acknowledge_write(me)
                });
            }
            for peer in host.connected.iter() {
                if host.disk == Disk::Behind && self.host(peer).disk == Disk::UpToDate {
                    emit(("a resync ends", place, peer.place()), &mut |world| {
                        world.finish_resync(me, peer)
                    });
                }
                let behind = host.disk == Disk::UpToDate
                    && self.lacks_write_held_by(me, peer)
                    && !self.lacks_write_held_by(peer, me);
                if behind && !host.primary && self.host(peer).disk == Disk::UpToDate {
                    emit(("a resync begins", place, peer.place()), &mut |world| {
                        world.host_mut(me).disk = Disk::Behind
                    });
                }
                if bounds.allows_false_heartbeat_alarms && !is_recovering && !host.primary {
                    emit(
                        ("a false alarm disconnects", place, peer.place()),
                        &mut |world| world.disconnect_on_false_alarm(bounds, me, peer),
                    );
                }
                if may_add_fault
                    && bounds.allows_clean_shutdowns
                    && !host.primary
                    && self.host(peer).primary
                {
                    emit(("a standby leaves in order", place, place), &mut |world| {
                        world.spend_faults(1);
                        world.disconnect_cleanly(me, peer);
                    });
                }
                if may_add_fault && me < peer {
                    emit(("a link is cut", place, peer.place()), &mut |world| {
                        world.spend_faults(1);
                        world.cut_link(bounds, me, peer);
                    });
                }
            }
            for peer in (at + 1..N).map(node) {
                let links = self.recovery_allows_reconnects != Some(false);
                if links && self.host(peer).up && !host.connected.contains(peer) {
                    let mut changed = self.clone();
                    if changed.connect(me, peer) {
                        emit(("a link is back", place, peer.place()), &mut |world| {
                            world.connect(me, peer);
                        });
                    }
                }
            }
            if may_add_fault {
                emit(("node crashes", place, place), &mut |world| {
                    world.spend_faults(1);
                    world.crash(me);
                });
                emit(
                    ("the agent of node is killed", place, place),
                    &mut |world| {
                        world.spend_faults(1);
                        let host = world.host_mut(me);
                        host.restart_agent(host.agent.renewed());
                    },
                );
                if bounds.allows_spontaneous_demotions && host.primary {
                    emit(
                        ("node becomes Secondary by itself", place, place),
                        &mut |world| {
                            world.spend_faults(1);
                            world.step_down(me);
                            let host = world.host_mut(me);
                            host.restart_agent(host.agent.renewed());
                        },
                    );
                }
                if bounds.allows_disk_failures && host.disk != Disk::Failed {
                    emit(("the disk of node fails", place, place), &mut |world| {
                        world.spend_faults(1);
                        world.host_mut(me).disk = Disk::Failed;
                    });
                }
            }
        }
        if let Some(lease) = self.arbiter.lease {
            let renewed = self
                .hosts
                .iter()
                .any(|host| host.up && host.agent.lease == Some(lease));
            let fault = renewed && bounds.allows_disk_failures;
            if !renewed || (!is_recovering && (!fault || may_add_fault)) {
                emit(("the lease runs out", 0, 0), &mut |world| {
                    world.spend_faults(u8::from(fault));
                    world.arbiter.expire();
                });
            }
        }
        if bounds.bounded_clocks && !is_recovering {
            emit(("a second passes", 0, 0), &mut |world| {
                world.advance_clocks(bounds, None)
            });
            for at in 0..N {
                // Only a Primary's clock loses time, because a slow clock on a waiting node just
                // lengthens its wait.
                if self.hosts[at].primary
                    && (self.clock_may_lag || is_rule_broken(Broken::NoMargin))
                {
                    let slow_node = node(at);
                    emit(
                        (
                            "a second passes, but by the clock of node",
                            at as u8,
                            at as u8,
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
        let (host, place) = (self.host(me), me.place());
        let is_recovering = self.recovery_allows_reconnects.is_some();
        if let Some(Message::FromEngine(..)) = host.agent_message {
            emit(
                ("node hears late that its lease was renewed", place, place),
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
            emit(("the engine answers node", place, place), &mut |world| {
                world.deliver_request(me, request, true)
            });
            if !is_recovering {
                emit(
                    ("the engine's answer is lost", place, place),
                    &mut |world| world.deliver_request(me, request, false),
                );
            }
        }
        if host.started_action.is_some() {
            emit(("node does what it decided", place, place), &mut |world| {
                world.finish_action(bounds, me)
            });
            return;
        }
        for peer in host.agent.config.nodes.without(me).iter() {
            if bounds.has_client_lease(me) && bounds.has_client_lease(peer) && !host.serving {
                emit(
                    ("node reads the signs of life", place, place),
                    &mut |world| world.report_peer_last_renewal(me, peer),
                );
            }
        }
        if bounds.allows_agent_delays {
            emit(("node postpones its renewal", place, place), &mut |world| {
                world.host_mut(me).agent.has_unused_response = true;
                world.poll_agent(bounds, me, true);
            });
            emit(("node cannot read DRBD", place, place), &mut |world| {
                let action = world
                    .host_mut(me)
                    .agent
                    .poll_without_drbd(NOW, host.primary);
                world.start_action(bounds, me, action, true);
            });
        }
        if bounds.bounded_clocks {
            emit(("node looks", place, place), &mut |world| {
                world.poll_agent(bounds, me, true)
            });
            emit(
                ("node looks, and hears no answer", place, place),
                &mut |world| world.poll_agent(bounds, me, false),
            );
            if host.agent.pending_request.is_none() {
                emit(("node looks at the record", place, place), &mut |world| {
                    world.host_mut(me).agent.record_read_at = LONG_AGO;
                    world.poll_agent(bounds, me, true);
                });
            }
        } else {
            if host.agent.pending_request.is_none() {
                emit(("node looks", place, place), &mut |world| {
                    world.poll_agent(bounds, me, true)
                });
                emit(
                    ("node looks; it is time to ask again", place, place),
                    &mut |world| {
                        let agent = &mut world.host_mut(me).agent;
                        (agent.record_read_at, agent.confirmed_renewal_at) =
                            (LONG_AGO, NOW - agent.config.renew);
                        world.poll_agent(bounds, me, true);
                    },
                );
                emit(
                    ("node looks; it is time to read again", place, place),
                    &mut |world| {
                        world.host_mut(me).agent.record_read_at = LONG_AGO;
                        world.poll_agent(bounds, me, true);
                    },
                );
            } else if !is_recovering || host.agent_message.is_none() {
                emit(
                    ("node has waited for an answer", place, place),
                    &mut |world| {
                        if let Some(asked) = &mut world.host_mut(me).agent.pending_request {
                            asked.sent_at = LONG_AGO;
                        }
                        world.poll_agent(bounds, me, true);
                    },
                );
            }
            if host.primary && !is_recovering {
                emit(("the time of node is over", place, place), &mut |world| {
                    let agent = &mut world.host_mut(me).agent;
                    (agent.confirmed_renewal_at, agent.implied_renewal_at) = (LONG_AGO, LONG_AGO);
                    world.poll_agent(bounds, me, true);
                });
            }
        }
        if is_recovering {
            return;
        }
        let owns = host
            .agent
            .last_record
            .is_some_and(|seen| seen.record.owner == me);
        if bounds.allows_switchovers && (host.primary || owns) && self.faults_left > 0 {
            for to in host.connected.iter() {
                emit(
                    ("somebody moves the service", place, to.place()),
                    &mut |world| {
                        world.spend_faults(1);
                        world.host_mut(me).agent.hand_over(to);
                    },
                );
            }
        }
        let seen = host.agent.last_record;
        if let Some(seen) = seen
            .filter(|seen| bounds.allows_fencing && self.faults_left > 0 && seen.record.owner != me)
        {
            let owner = seen.record.owner;
            emit(
                ("node switches the owner off", place, owner.place()),
                &mut |world| {
                    world.spend_faults(1);
                    world.crash(owner);
                    let host = world.host_mut(me);
                    host.agent.proved_off(owner, seen.revision);
                    if is_rule_broken(Broken::OldProof) {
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
        let (host, place) = (self.host(me), me.place());
        match host.handler_call {
            Some(HandlerCall {
                message: Message::ToEngine(request),
                ..
            }) => {
                emit(
                    ("a question of the handler arrives", place, place),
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
                lost_peer: lost,
                message: Message::FromEngine(request, answer),
                ..
            }) => {
                emit(("the handler hears", place, lost.place()), &mut |world| {
                    world.host_mut(me).agent.handled(&request, answer);
                    world.continue_fence_handler(
                        me,
                        lost,
                        Ok((helper, helper.handle_response(&request, answer))),
                    );
                });
            }
            // DRBD calls the fence-peer handler once for each lost peer. The model allows repeated
            // calls, to check safety in more histories. It allows no call in the search for a
            // recovery, because recovery must not depend on a repeated call.
            None if self.recovery_allows_reconnects.is_none() => {
                for lost in host
                    .io_suspended_for_peers
                    .but(host.undetected_lost_peers)
                    .iter()
                {
                    emit(
                        ("DRBD calls its handler", place, lost.place()),
                        &mut |world| {
                            let good = world.host(me).disk == Disk::UpToDate;
                            world.continue_fence_handler(
                                me,
                                lost,
                                Helper::new(me, lost, good).map_err(drop),
                            );
                        },
                    );
                }
            }
            None => {}
        }
        if host.handler_call.is_some() && self.recovery_allows_reconnects.is_none() {
            emit(("the handler gives up", place, place), &mut |world| {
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
