//! Tests that the agent makes progress when the engine's responses and the reads of DRBD's state
//! are slow. The agent is polled only at the times that it requests.

#![allow(clippy::unwrap_used, reason = "tests")]

use super::*;
use crate::{Engine, Memory};

const ME: Node = Node::new(0).unwrap();
const PEER: Node = Node::new(1).unwrap();
const BOTH: Nodes = Nodes::only(ME).with(PEER);
const LEASE: Duration = Duration::from_secs(20);
const START: Duration = Duration::from_secs(100);

/// One agent with an in-memory engine, a fixed DRBD state and a simulated clock.
struct Simulation {
    agent: Agent,
    engine: Memory,
    drbd: Drbd,
    now: Duration,
    response_time: Duration,
    drbd_read_time: Duration,
}

impl Simulation {
    /// The peer is disconnected, and the lease of `owner` has expired.
    fn new(owner: Node) -> Self {
        let config = Config {
            lease: LEASE,
            patience: Duration::from_secs(3),
            ..tests::test_config()
        };
        let mut engine = Memory::new();
        engine.acquire(&Swap::first(owner, BOTH, LEASE)).unwrap();
        engine.expire();
        Simulation {
            agent: Agent::new(ME, Arc::new(config), Duration::ZERO),
            engine,
            drbd: Drbd {
                clean: Nodes::only(ME),
                ..Drbd::default()
            },
            now: START,
            response_time: Duration::ZERO,
            drbd_read_time: Duration::ZERO,
        }
    }

    fn already_serving(owner: Node) -> Self {
        let mut run = Simulation::new(owner);
        (run.drbd.primary, run.drbd.serving) = (true, true);
        run.agent.confirm_first(START);
        run
    }

    fn next_action(&mut self) -> Option<Action> {
        self.next_action_by(Agent::poll)
    }

    /// Polls until the agent returns an action for the node itself. Gives up after two leases.
    fn next_action_by(
        &mut self,
        poll: fn(&mut Agent, Duration, &Drbd) -> Action,
    ) -> Option<Action> {
        let end = self.now + 2 * LEASE;
        while self.now < end {
            self.now += self.drbd_read_time;
            match poll(&mut self.agent, self.now, &self.drbd) {
                Action::Ask(ticket, request) if self.response_time < LEASE => {
                    self.now += self.response_time;
                    self.agent.handle_response(
                        self.now,
                        ticket,
                        request.put_to(&mut self.engine).0,
                    );
                }
                Action::Ask(..) | Action::Wait(_) => self.now = self.agent.next_poll(self.now),
                action => return Some(action),
            }
        }
        None
    }
}

#[test]
fn takeover_and_record_updates_complete_with_slow_etcd_and_drbd_responses() {
    for response in (0..3000).step_by(110) {
        for (reading, aligned) in [(0, false), (0, true), (600, false), (600, true)] {
            let case = format!("responses {response} ms, readings {reading} ms, aligned {aligned}");
            let mut run = Simulation::new(PEER);
            run.agent.aligns_periodic_requests = aligned;
            run.response_time = Duration::from_millis(response);
            run.drbd_read_time = Duration::from_millis(reading);
            assert_eq!(run.next_action(), Some(Action::Promote), "{case}");
            run.drbd.primary = true;
            assert_eq!(run.next_action(), Some(Action::Serve), "{case}");
            (run.drbd.serving, run.drbd.frozen) = (true, true);
            assert_eq!(run.next_action(), Some(Action::ResumeIo), "{case}");
            (run.drbd.frozen, run.drbd.connected) = (false, Nodes::only(PEER));
            for clean in [BOTH, Nodes::only(PEER)] {
                run.drbd.clean = clean;
                assert_eq!(run.next_action(), None, "{case}");
                assert_eq!(run.engine.record.unwrap().current, clean, "{case}");
            }
        }
    }
}

#[test]
fn takeover_promotes_exactly_after_the_grace_period_plus_the_lease() {
    let mut run = Simulation::new(PEER);
    run.agent.aligns_periodic_requests = true;
    run.now += Duration::from_millis(123);
    let earliest = run.now + run.agent.config.grace + LEASE;
    assert_eq!(
        (run.next_action(), run.now),
        (Some(Action::Promote), earliest)
    );
}

#[test]
fn agent_with_an_overdue_lease_asks_etcd_before_stepping_down() {
    assert_eq!(Simulation::already_serving(ME).next_action(), None);
    assert_eq!(
        Simulation::already_serving(PEER).next_action(),
        Some(Action::LetGo(Refused::NotOwner))
    );
    let mut isolated = Simulation::already_serving(ME);
    isolated.response_time = LEASE;
    assert_eq!(
        isolated.next_action(),
        Some(Action::LetGo(Refused::EvidenceOver))
    );
    assert_eq!(isolated.now, START + 2 * isolated.agent.config.patience);
}

#[test]
fn lease_is_renewed_while_drbd_state_cannot_be_read() {
    let mut run = Simulation::already_serving(ME);
    run.response_time = Duration::from_millis(2500);
    assert_eq!(
        run.next_action_by(|agent, now, _| agent.poll_without_drbd(now, true)),
        None
    );
    assert_eq!(run.engine.record.unwrap().current, BOTH);
}

#[test]
fn diskless_owner_hands_the_record_over_to_its_peer() {
    let mut run = Simulation::already_serving(ME);
    (run.drbd.connected, run.drbd.clean) = (Nodes::only(PEER), Nodes::only(PEER));
    run.agent.hand_over(PEER);
    assert_eq!(run.next_action(), Some(Action::LetGo(Refused::NotOwner)));
    assert_eq!(run.engine.record.unwrap().current, Nodes::only(PEER));
    (run.drbd.primary, run.drbd.serving) = (false, false);
    assert_eq!(run.next_action(), None);
    assert_eq!(run.engine.record.unwrap().owner, PEER);
}

#[test]
fn owner_outlasts_etcd_after_the_fence_peer_handler_has_outdated_its_peer() {
    let mut run = Simulation::already_serving(ME);
    Arc::make_mut(&mut run.agent.config).notices_loss = Some(Duration::from_secs(4));
    (run.drbd.connected, run.drbd.clean) = (Nodes::only(PEER), BOTH);
    assert_eq!(run.next_action(), None);

    let record = run.agent.last_record.unwrap();
    let swap = record.swap_to_outdate(ME, Nodes::only(PEER)).unwrap();
    let _ = Request::MarkOutdated(swap).put_to(&mut run.engine);
    // The peer has reconnected, and is resynced.
    run.drbd.clean = Nodes::only(ME);
    assert_eq!(run.next_action(), None);

    (run.drbd.connected, run.response_time) = (Nodes::NONE, LEASE);
    assert_eq!(run.next_action(), None);
}
