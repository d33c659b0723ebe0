//! Batched requests under one lease. The session's clock only moves when a test moves it.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use ha_arbiter::etcd::{Call, Client, Event, InMemory, Lifetime, Reply, Session, SessionConfig};
use ha_arbiter::{Action, Agent, Answer, Config, Drbd, Request, Ticket};

use super::*;

type Backend = Rc<dyn Fn(Call) -> Reply>;

fn config() -> Config {
    let seconds = Duration::from_secs;
    Config {
        nodes: members().all(),
        lease: LEASE,
        margin: seconds(2),
        stop: seconds(3),
        renew: seconds(2),
        patience: seconds(3),
        grace: Duration::ZERO,
        notices_loss: None,
    }
}

fn client(options: EtcdOptions) -> Backend {
    let client = Client::new(options).unwrap();
    Rc::new(move |call| client.call(call))
}

fn rewrite(seen: VersionedRecord) -> Swap {
    Swap {
        expect: seen.revision,
        record: seen.record,
    }
}

pub(super) struct Driver {
    session: Session<Option<(usize, Ticket)>>,
    backend: Backend,
    now: Duration,
    calls: usize,
}

impl Driver {
    pub(super) fn real(options: EtcdOptions, node: &str, resources: usize) -> Self {
        Self::new(&client(options), node, node, resources)
    }

    pub(super) fn of_client(client: Client) -> Self {
        let backend: Backend = Rc::new(move |call| client.call(call));
        Self::new(&backend, "node1", "node1", 1)
    }

    fn new(backend: &Backend, node: &str, machine: &str, resources: usize) -> Self {
        let config = SessionConfig::new("/ha-failover", node, &config());
        let mut session = Session::new(config.machine(Some(machine.to_owned())));
        for number in 0..resources {
            session.add(&format!("r{number}"), members(), None).unwrap();
        }
        let mut driver = Driver {
            session,
            backend: Rc::clone(backend),
            now: LEASE,
            calls: 0,
        };
        driver.pass(0);
        driver
    }

    /// Advances the clock, and makes all calls that are due.
    fn pass(&mut self, seconds: u64) {
        self.now += Duration::from_secs(seconds);
        while let Some(call) = self.session.poll(self.now) {
            self.calls += 1;
            self.session.handle_reply(self.now, (self.backend)(call));
        }
    }

    fn event(&mut self, resource: &str, request: Request) -> Event<Option<(usize, Ticket)>> {
        self.session.ask(self.now, resource, None, request);
        self.pass(0);
        self.session.next_event().unwrap()
    }

    pub(super) fn ask(&mut self, resource: &str, request: Request) -> Answer {
        let event = self.event(resource, request);
        assert_ne!(event.answer, Answer::Silent, "{event:?}");
        event.answer
    }

    pub(super) fn acquire(&mut self, resource: &str) -> (VersionedRecord, Lease) {
        match self.ask(resource, Request::Acquire(first())) {
            Answer::Acquired(seen, lease) => (seen, lease),
            other => panic!("{other:?}"),
        }
    }

    fn is_held(&mut self, resource: &str) -> bool {
        matches!(self.ask(resource, Request::Observe), Answer::Seen(Some(seen)) if seen.held)
    }

    fn refusal(&mut self, resource: &str) -> Option<ErrorKind> {
        self.event(resource, Request::Observe)
            .error
            .map(|error| error.kind())
    }
}

/// Runs a test on etcd and on its model. The second argument ends all leases.
fn on_both(test: impl Fn(&Backend, &dyn Fn())) {
    let model = Rc::new(RefCell::new(InMemory::default()));
    let shared = Rc::clone(&model);
    let backend: Backend = Rc::new(move |call| shared.borrow_mut().call(Duration::ZERO, call));
    test(&backend, &|| model.borrow_mut().expire(Duration::MAX));
    let server = Server::start(1, &[]);
    test(&client(options(&server)), &|| {
        for lease in server.post("lease/leases", &json!({}))["leases"]
            .as_array()
            .unwrap()
        {
            server.post("lease/revoke", lease);
        }
    });
}

#[test]
fn renewing_a_hundred_resources_takes_only_two_etcd_requests_a_second() {
    on_both(|backend, _| {
        let mut node = Driver::new(backend, "node1", "m1", 100);
        node.calls = 0;
        for number in 0..100 {
            node.session.ask(
                node.now,
                &format!("r{number}"),
                None,
                Request::Acquire(first()),
            );
        }
        node.pass(0);
        let events = std::iter::from_fn(|| node.session.next_event());
        assert_eq!(events.filter(|event| event.error.is_none()).count(), 100);
        assert_eq!(node.calls, 4);

        let (me, all) = (first().record.owner, members().all());
        let drbd = Drbd {
            primary: true,
            serving: true,
            connected: all.without(me),
            clean: all,
            ..Drbd::default()
        };
        let mut agents = vec![Agent::new(me, Arc::new(config()), node.now).aligned(); 100];
        // The agents start 20 ms apart, and are measured for the last 10 s.
        for step in 0..750 {
            if step == 250 {
                node.calls = 0;
            }
            node.now += Duration::from_millis(20);
            for (number, agent) in agents.iter_mut().enumerate().take(step) {
                if let Action::Ask(ticket, request) = agent.poll(node.now, &drbd) {
                    node.session.ask(
                        node.now,
                        &format!("r{number}"),
                        Some((number, ticket)),
                        request,
                    );
                }
            }
            node.pass(0);
            while let Some(event) = node.session.next_event() {
                let (number, ticket) = event.tag.unwrap();
                agents[number].handle_response(node.now, ticket, event.answer);
            }
        }
        assert_eq!(node.calls, 20);
        assert!(
            agents
                .iter()
                .all(|agent| node.now - agent.renewed() <= config().renew)
        );
    });
}

#[test]
fn releasing_one_resource_of_a_shared_lease_keeps_the_others_held() {
    on_both(|backend, _| {
        let mut node = Driver::new(backend, "node1", "m1", 6);
        let mut peer = Driver::new(backend, "node2", "m2", 6);
        let names = ["r0", "r1", "r2", "r3", "r4", "r5"];
        let owned = names.map(|name| node.acquire(name));
        node.ask("r1", Request::Release(rewrite(owned[1].0)));
        node.session.vacate("r2");
        node.session.remove("r3");
        node.session.forget(node.now, "r4", None);
        node.pass(0);
        assert_eq!(
            node.session.next_event().unwrap().answer,
            Answer::Seen(None)
        );
        node.pass(59);
        assert_eq!(
            names.map(|name| peer.is_held(name)),
            [true, false, false, false, false, true]
        );
        assert!(peer.session.notes("r4").contains_key(FORGOTTEN));
        assert_eq!(node.ask("r0", Request::Renew(owned[0].1)), Answer::Renewed);
        node.pass(1);
        assert_eq!(["r0", "r5"].map(|name| peer.is_held(name)), [true, false]);
        assert_eq!(node.ask("r5", Request::Renew(owned[5].1)), Answer::Lost);
        assert_eq!(node.refusal("r3"), Some(ErrorKind::Config));
    });
}

#[test]
fn acquisitions_batched_into_one_request_succeed_or_fail_separately() {
    on_both(|backend, _| {
        let mut node = Driver::new(backend, "node1", "m1", 3);
        node.acquire("r1");
        for name in ["r0", "r1", "r2", "r0"] {
            node.session
                .ask(node.now, name, None, Request::Acquire(first()));
        }
        node.pass(0);
        let errors = [(); 4].map(|()| node.session.next_event().unwrap().error.map(|e| e.kind()));
        assert_eq!(
            errors,
            [None, Some(ErrorKind::Lost), None, Some(ErrorKind::Lost)]
        );
    });
}

#[test]
fn lost_lease_is_replaced_and_the_notes_of_the_node_are_rewritten() {
    on_both(|backend, end_leases| {
        let mut node = Driver::new(backend, "node1", "m1", 2);
        let (_, lease) = node.acquire("r0");
        for (name, lifetime) in [
            ("kept", Lifetime::Permanent),
            ("own", Lifetime::Node),
            ("timed", Lifetime::For(LEASE)),
        ] {
            node.session.set_note("r0", name, Some("text"), lifetime);
        }
        node.pass(2);
        assert_eq!(node.session.notes("r0").len(), 3);
        let version = node.session.notes_version("r0");
        node.session
            .set_note("r0", "own", Some("text"), Lifetime::Node);
        node.pass(2);
        assert_eq!(node.session.notes_version("r0"), version);
        end_leases();
        node.acquire("r1");
        assert_eq!(node.ask("r0", Request::Renew(lease)), Answer::Lost);
        node.pass(2);
        assert!(node.session.notes("r0").keys().eq(["kept", "own"]));
    });
}

#[test]
fn fence_lock_has_one_holder_and_a_silent_node_is_noticed() {
    on_both(|backend, _| {
        let mut nodes = ["node1", "node2"].map(|name| Driver::new(backend, name, name, 1));
        for (wanted, held) in [
            ([true, true], [true, false]),
            ([false, true], [false, true]),
            ([true, true], [false, true]),
        ] {
            for (node, wanted) in nodes.iter_mut().zip(wanted) {
                node.session.want_fence_lock(wanted);
                node.pass(2);
            }
            assert_eq!(
                nodes.each_ref().map(|node| node.session.holds_fence_lock()),
                held
            );
        }
        let last = nodes[1].now;
        nodes[1].pass(2);
        assert_eq!(nodes[1].session.heard("node1"), Some(last));
        nodes[0].acquire("r0");
        assert_eq!(
            Driver::new(backend, "node1", "another", 1).refusal("r0"),
            Some(ErrorKind::Unfit)
        );
    });
}

/// `Etcd` is the client of version 0.2.0.
#[test]
fn session_interoperates_with_the_unbatched_client_of_0_2_0() {
    let server = Server::start(1, &[]);
    let mut node = Driver::real(options(&server), "node1", 2);
    let mut old = Etcd::connect(options(&server), "r0", members(), "node2").unwrap();
    let ((seen, lease), (_, other_lease)) = (node.acquire("r0"), node.acquire("r1"));
    node.session
        .set_note("r0", "node-node1", Some("new"), Lifetime::Node);
    node.pass(0);
    assert_eq!(old.observe().unwrap(), Some(seen));
    assert_eq!(old.notes()["node-node1"].text, "new");

    old.leave("node-node2", Some("old"), Some(LEASE)).unwrap();
    let (seen, old_lease) = old.acquire(&rewrite(seen)).unwrap();
    assert_eq!(node.ask("r0", Request::Renew(lease)), Answer::Lost);
    assert_eq!(node.session.heard("node2"), Some(node.now));
    node.session.vacate("r0");
    node.pass(2);
    old.renew(old_lease).unwrap();

    let seen = old.release(&rewrite(seen)).unwrap();
    assert_eq!(node.ask("r0", Request::Observe), Answer::Seen(Some(seen)));
    assert_eq!(node.ask("r1", Request::Renew(other_lease)), Answer::Renewed);
}

#[test]
fn etcd_restored_from_a_backup_is_refused_and_other_clients_are_told() {
    // Other writes may have moved the revision past the known one.
    for other_writes in [0, 10] {
        let mut server = Server::start(1, &[]);
        let mut node = Driver::real(options(&server), "node1", 1);
        let (seen, _) = node.acquire("r0");
        server.hang(0);
        server.back_up();
        server.go_on(0);
        node.ask("r0", Request::MarkOutdated(rewrite(seen)));
        assert!(node.is_held("r0"));
        server.kill(0);
        assert_eq!(node.refusal("r0"), Some(ErrorKind::Silent));
        server.restore();
        server.restart(0);
        for _ in 0..other_writes {
            until("a write", || {
                server.post("kv/put", &json!({"key": "AAAA"}))["header"].is_object()
            });
        }
        until("etcd is back", || {
            node.refusal("r0") != Some(ErrorKind::Silent)
        });
        assert_eq!(node.refusal("r0"), Some(ErrorKind::Unfit));
        assert!(node.session.known("r0").unwrap().restored);
        refused(
            connect(&server).observe(),
            ErrorKind::Unfit,
            "restored from a backup",
        );
    }
}
