//! Tests the etcd engine with real etcd: processes on the loopback interface,
//! separate ones for each test.

#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

mod members;
mod server;
mod session;

use std::time::Duration;

use ha_arbiter::etcd::{Etcd, EtcdOptions, FORGOTTEN, Known};
use ha_arbiter::{
    Engine, Error, ErrorKind, Lease, Members, Memory, Nodes, Record, Revision, Swap,
    VersionedRecord,
};
use serde_json::json;
use server::{Server, until};

const LEASE: Duration = Duration::from_secs(60);

fn members() -> Members {
    Members::new(["node1", "node2", "node3"]).unwrap()
}

fn options(server: &Server) -> EtcdOptions {
    EtcdOptions::new(server.endpoints())
        .deadline(Duration::from_secs(10))
        .single_witness()
}

fn connect(server: &Server) -> Etcd {
    Etcd::connect(options(server), "r0", members(), "node1").unwrap()
}

fn first() -> Swap {
    Swap::first(members().node("node1").unwrap(), members().all(), LEASE)
}

fn refused(result: Result<impl std::fmt::Debug, Error>, kind: ErrorKind, says: &str) {
    let error = result.unwrap_err();
    assert_eq!(error.kind(), kind, "{error}");
    assert!(error.to_string().contains(says), "{error}");
}

/// Random requests in random order: etcd gives the same answers as the engine
/// of the model check.
#[test]
fn etcd_answers_random_requests_like_the_in_memory_engine() {
    let server = Server::start(1, &[]);
    let mut real = connect(&server);
    let mut model = Memory::new();
    // The revisions of both, in the order in which they were created; only
    // their positions can be compared.
    let mut revisions = vec![(Revision::NONE, Revision::NONE)];
    let mut leases: Vec<(Lease, Lease)> = Vec::new();
    let mut seed: u64 = 0x9e37_79b9_7f4a_7c15;
    let mut below = |n: usize| {
        seed ^= seed << 13;
        seed ^= seed >> 7;
        seed ^= seed << 17;
        (seed % n as u64) as usize
    };
    let nodes: Vec<_> = members().all().iter().collect();
    let shape = |seen: &VersionedRecord| (seen.record, seen.held);
    for step in 0..300 {
        // Most are the newest one.
        let newest = revisions.len() - 1;
        let at = if below(4) == 0 {
            below(revisions.len())
        } else {
            newest
        };
        let record = Record {
            epoch: step,
            owner: nodes[below(3)],
            current: nodes
                .iter()
                .copied()
                .filter(|_| below(2) == 0)
                .collect::<Nodes>(),
            lease: LEASE,
        };
        let swap = |expect| Swap { expect, record };
        let (one, two) = (swap(revisions[at].0), swap(revisions[at].1));
        let both = match below(6) {
            0 => {
                let (one, two) = (real.observe().unwrap(), model.observe().unwrap());
                assert_eq!(
                    one.as_ref().map(shape),
                    two.as_ref().map(shape),
                    "step {step}"
                );
                continue;
            }
            1 => {
                let Some(&(one, two)) = leases.get(below(leases.len().max(1))) else {
                    continue;
                };
                let (one, two) = (real.renew(one), model.renew(two));
                assert_eq!(
                    one.map_err(|e| e.kind()),
                    two.map_err(|e| e.kind()),
                    "step {step}"
                );
                continue;
            }
            2 => match (real.acquire(&one), model.acquire(&two)) {
                (Ok(one), Ok(two)) => {
                    leases.push((one.1, two.1));
                    (Ok(one.0), Ok(two.0))
                }
                (one, two) => (one.map(|one| one.0), two.map(|two| two.0)),
            },
            3 => (real.release(&one), model.release(&two)),
            4 => (real.mark_outdated(&one), model.mark_outdated(&two)),
            _ => (real.mark_current(&one), model.mark_current(&two)),
        };
        match both {
            (Ok(one), Ok(two)) => {
                assert_eq!(shape(&one), shape(&two), "step {step}");
                revisions.push((one.revision, two.revision));
            }
            (Err(one), Err(two)) => assert_eq!(one.kind(), two.kind(), "step {step}: {one}"),
            (one, two) => panic!("step {step}: {one:?}, and the model {two:?}"),
        }
    }
    assert!(revisions.len() > 50 && leases.len() > 10);
}

/// Older etcd can answer a read from an outdated state, but not a request that is in its log.
#[test]
fn lease_renewal_passes_through_the_raft_log() {
    let server = Server::start(1, &[]);
    let log_index = || {
        let status = server.post("maintenance/status", &json!({}));
        let index = status["raftIndex"].as_str().unwrap();
        index.parse::<u64>().unwrap()
    };
    let mut etcd = connect(&server);
    let (_, lease) = etcd.acquire(&first()).unwrap();
    let before = log_index();
    for _ in 0..10 {
        etcd.renew(lease).unwrap();
    }
    assert!(log_index() >= before + 10);
}

#[test]
fn renewing_an_expired_or_superseded_lease_fails_as_lost() {
    let server = Server::start(1, &[]);
    let mut etcd = connect(&server);
    let mut swap = first();
    swap.record.lease = Duration::from_secs(1);
    let (seen, lease) = etcd.acquire(&swap).unwrap();
    assert!(seen.held);
    // It ends none before one and a half times the time after which its members elect a new leader.
    let cost = etcd.cost().unwrap();
    assert!(cost.contains("no lease before 2 s"), "{cost}");
    until("the lease ends", || !etcd.observe().unwrap().unwrap().held);
    refused(etcd.renew(lease), ErrorKind::Lost, "it has expired");
    // The record is kept.
    let seen = etcd.observe().unwrap().unwrap();
    assert_eq!(seen.record, swap.record);
    // Another process of the node takes it again, and the first one notices.
    let again = Swap {
        expect: seen.revision,
        record: Record {
            lease: LEASE,
            ..seen.record
        },
    };
    let (_, lease) = etcd.acquire(&again).unwrap();
    let mut other = connect(&server);
    let seen = other.observe().unwrap().unwrap();
    other
        .acquire(&Swap {
            expect: seen.revision,
            record: seen.record,
        })
        .unwrap();
    refused(
        etcd.renew(lease),
        ErrorKind::Lost,
        "another process has taken it",
    );
}

#[test]
fn fewer_than_three_members_are_refused() {
    let server = Server::start(1, &[]);
    let options = EtcdOptions::new(server.endpoints()).deadline(Duration::from_secs(10));
    let alone = Etcd::connect(options.clone(), "r0", members(), "node1");
    refused(alone, ErrorKind::Unfit, "1 voting members");
    let accepted = Etcd::connect(options.single_witness(), "r0", members(), "node1").unwrap();
    assert!(accepted.cost().unwrap().contains("no failover"));
}

/// One of three members hangs, then another one is lost: the remaining ones
/// answer as long as they are a majority.
#[test]
fn requests_succeed_only_while_a_majority_of_members_answers() {
    let mut server = Server::start(3, &[]);
    let options = EtcdOptions::new(server.endpoints()).deadline(Duration::from_secs(3));
    let mut etcd = Etcd::connect(options, "r0", members(), "node1").unwrap();
    assert_eq!(etcd.cost(), None);
    let (_, lease) = etcd.acquire(&first()).unwrap();
    server.hang(0);
    until("a renewal without the first member", || {
        etcd.renew(lease).is_ok()
    });
    let seen = etcd.observe().unwrap().unwrap();
    let swap = Swap {
        expect: seen.revision,
        record: Record {
            current: Nodes::only(seen.record.owner),
            ..seen.record
        },
    };
    etcd.mark_outdated(&swap).unwrap();
    server.kill(1);
    // Without a majority the record can be neither changed nor read.
    refused(
        etcd.observe(),
        ErrorKind::Silent,
        "etcd at http://127.0.0.1:",
    );
    server.go_on(0);
    until("the record is read again", || etcd.observe().is_ok());
    assert_eq!(etcd.observe().unwrap().unwrap().record, swap.record);
}

#[test]
fn after_one_client_timed_out_on_a_silent_member_later_clients_skip_that_member() {
    let server = Server::start(1, &[]);
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut endpoints = vec![format!("http://{}", silent.local_addr().unwrap())];
    endpoints.extend(server.endpoints());
    let options = EtcdOptions::new(endpoints)
        .deadline(Duration::from_secs(10))
        .single_witness();
    for _ in 0..3 {
        Etcd::connect(options.clone(), "r0", members(), "node1").unwrap();
    }
    silent.set_nonblocking(true).unwrap();
    assert_eq!(silent.incoming().map_while(Result::ok).count(), 1);
}

#[test]
fn raft_leadership_is_transferred_only_by_the_leader_and_to_a_member_that_answers() {
    // A busy machine must cause no election.
    let server = Server::start(3, &["--election-timeout=10000"]);
    let (endpoints, leader, foreign) = (server.endpoints(), server.leader(), Server::start(1, &[]));
    let [witness, follower] = [1, 2].map(|n| (leader + n) % 3);
    let hand_over = |from: usize, to: &str| {
        let options = EtcdOptions::new([&endpoints[from]]).deadline(Duration::from_secs(3));
        let client = ha_arbiter::etcd::Client::new(options.preferred_leader(to));
        client.unwrap().hand_over_leadership()
    };
    assert!(!hand_over(follower, &endpoints[witness]).unwrap());
    assert!(!hand_over(leader, &endpoints[leader]).unwrap());
    assert!(!hand_over(leader, &foreign.endpoints()[0]).unwrap());
    server.hang(witness);
    assert!(hand_over(leader, &endpoints[witness]).is_err());
    server.go_on(witness);
    until("a hand-over", || {
        hand_over(server.leader(), &endpoints[witness]).is_ok_and(|moved| moved)
    });
    assert_eq!(server.leader(), witness);
}

/// A leader that has just lost its followers still answers keep-alives. This
/// does not count as a renewal.
#[test]
fn lease_renewal_fails_at_a_leader_that_has_lost_its_followers() {
    let server = Server::start(3, &[]);
    let leader = server.leader();
    let options =
        EtcdOptions::new([server.endpoints()[leader].clone()]).deadline(Duration::from_secs(3));
    let mut etcd = Etcd::connect(options, "r0", members(), "node1").unwrap();
    let (_, lease) = etcd.acquire(&first()).unwrap();
    etcd.renew(lease).unwrap();
    let others = (0..3).filter(|&member| member != leader);
    others.clone().for_each(|member| server.hang(member));
    refused(
        etcd.renew(lease),
        ErrorKind::Silent,
        "etcd at http://127.0.0.1:",
    );
    others.for_each(|member| server.go_on(member));
    until("a renewal with followers", || etcd.renew(lease).is_ok());
}

#[test]
fn foreign_etcd_cluster_or_one_restored_from_a_backup_is_refused() {
    let (mut server, other) = (Server::start(1, &[]), Server::start(1, &[]));
    let mut etcd = connect(&server);
    let (seen, _) = etcd.acquire(&first()).unwrap();
    let known = etcd.known().unwrap();
    let elsewhere = Etcd::connect(options(&other).known(known), "r0", members(), "node1");
    refused(elsewhere, ErrorKind::Unfit, "not to");

    server.kill(0);
    server.back_up();
    server.restart(0);
    until("etcd is back", || etcd.observe().is_ok());
    let swap = Swap {
        expect: seen.revision,
        record: Record {
            epoch: 2,
            ..seen.record
        },
    };
    etcd.mark_current(&swap).unwrap();
    let known: Known = etcd.known().unwrap();
    server.kill(0);
    server.restore();
    server.restart(0);
    until(
        "etcd is back",
        || !matches!(etcd.observe(), Err(error) if error.kind() == ErrorKind::Silent),
    );
    refused(etcd.observe(), ErrorKind::Unfit, "restored from a backup");
    // A new process with the stored state of the previous one.
    let mut next = Etcd::connect(options(&server).known(known), "r0", members(), "node1").unwrap();
    refused(next.observe(), ErrorKind::Unfit, "restored from a backup");

    // A node that was off meanwhile cannot tell, and is told.
    let mut ignorant = connect(&server);
    refused(
        ignorant.observe(),
        ErrorKind::Unfit,
        "restored from a backup",
    );
    ignorant.discard().unwrap();
    assert_eq!(ignorant.observe().unwrap(), None);

    // The refusal stays whatever the revisions become, also for the next process.
    ignorant.acquire(&first()).unwrap();
    assert!(ignorant.known().unwrap().record > known.revision);
    refused(etcd.observe(), ErrorKind::Unfit, "restored from a backup");
    let stored = options(&server).known(etcd.known().unwrap());
    let last = Etcd::connect(stored, "r0", members(), "node1");
    refused(last, ErrorKind::Unfit, "restored from a backup");

    // Other keys have moved the revision on before anybody looked. The record, or what is kept of it, is as old as it was.
    for forgotten in [false, true] {
        ignorant.discard().unwrap();
        ignorant.acquire(&first()).unwrap();
        if forgotten {
            ignorant.forget().unwrap();
        }
        ignorant.leave("other", Some("text"), None).unwrap();
        let mut known = ignorant.known().unwrap();
        known.record = known.revision;
        let mut late =
            Etcd::connect(options(&server).known(known), "r0", members(), "node1").unwrap();
        refused(late.observe(), ErrorKind::Unfit, "restored from a backup");
    }
}

#[test]
fn write_to_a_full_etcd_fails_with_the_remedy_and_reads_still_work() {
    let server = Server::start(1, &["--quota-backend-bytes=300000"]);
    let mut etcd = connect(&server);
    let (seen, _) = etcd.acquire(&first()).unwrap();
    let value = "A".repeat(100_000);
    until("etcd is full", || {
        server
            .post("kv/put", &json!({"key": "AAAA", "value": value}))
            .to_string()
            .contains("space exceeded")
    });
    let swap = Swap {
        expect: seen.revision,
        record: seen.record,
    };
    refused(etcd.mark_outdated(&swap), ErrorKind::Full, "alarm disarm");
    assert_eq!(etcd.observe().unwrap().unwrap().record, seen.record);
}

#[test]
fn wrong_password_is_denied_and_a_lost_auth_token_is_renewed() {
    let mut server = Server::start(1, &[]);
    server.enable_auth();
    let stranger = Etcd::connect(options(&server), "r0", members(), "node1")
        .and_then(|mut etcd| etcd.observe());
    refused(stranger, ErrorKind::Denied, "user name is empty");
    let liar = Etcd::connect(
        options(&server).user("root", "wrong"),
        "r0",
        members(),
        "node1",
    );
    refused(liar, ErrorKind::Denied, "authentication failed");
    let mut etcd = Etcd::connect(
        options(&server).user("root", "secret"),
        "r0",
        members(),
        "node1",
    )
    .unwrap();
    let (seen, _) = etcd.acquire(&first()).unwrap();
    // etcd loses its tokens.
    server.kill(0);
    server.restart(0);
    until("etcd is back", || etcd.observe().is_ok());
    server.kill(0);
    server.restart(0);
    until("etcd listens", || {
        // Since 3.6 even its status is only for users.
        let user = json!({"name": "root", "password": "secret"});
        server.post("auth/authenticate", &user)["token"].is_string()
    });
    let swap = Swap {
        expect: seen.revision,
        record: seen.record,
    };
    etcd.mark_outdated(&swap).unwrap();
}

#[test]
fn tls_connects_only_with_the_right_ca_and_client_certificate() {
    let (ours, theirs) = (server::authority(), server::authority());
    let server = Server::start_with_tls(&ours);
    let good = options(&server).ca(ours.pem.clone());
    let (certificate, key) = server::certificate(&ours);
    let connect = |options| Etcd::connect(options, "r0", members(), "node1");
    let mut etcd = connect(
        good.clone()
            .client_certificate(certificate.clone(), key.clone()),
    )
    .unwrap();
    etcd.acquire(&first()).unwrap();
    // etcd closes the connection, and the reason may come too late to be read.
    let (foreign, foreign_key) = server::certificate(&theirs);
    for client in [good.clone(), good.client_certificate(foreign, foreign_key)] {
        let error = connect(client).unwrap_err();
        assert!(
            matches!(error.kind(), ErrorKind::Denied | ErrorKind::Silent),
            "{error:?}"
        );
        assert!(error.to_string().contains("certificate"), "{error}");
    }
    let misled = options(&server)
        .ca(theirs.pem.clone())
        .client_certificate(certificate, key);
    refused(connect(misled), ErrorKind::Denied, "certificate");
    refused(
        connect(options(&server)),
        ErrorKind::Config,
        "CA certificate",
    );
    refused(
        connect(options(&server).ca("no PEM")),
        ErrorKind::Config,
        "no certificate",
    );
}

/// For when people decide from then on, without the record. They are told which nodes had all of the data.
#[test]
fn forget_deletes_the_record_and_returns_the_nodes_with_current_data() {
    let server = Server::start(1, &[]);
    let mut etcd = connect(&server);
    assert_eq!(etcd.forget().unwrap(), None);
    let (seen, lease) = etcd.acquire(&first()).unwrap();
    let node1 = Nodes::only(seen.record.owner);
    let alone = Swap {
        expect: seen.revision,
        record: Record {
            current: node1,
            ..seen.record
        },
    };
    let seen = etcd.mark_outdated(&alone).unwrap();
    assert_eq!(connect(&server).forget().unwrap(), Some(node1));
    assert_eq!(etcd.observe().unwrap(), None);
    let text = &etcd.notes()[FORGOTTEN].text;
    let text: serde_json::Value = serde_json::from_str(text).unwrap();
    assert_eq!(text["current"], json!(["node1"]));
    refused(etcd.renew(lease), ErrorKind::Lost, "another process");
    // Nobody can have a node recorded as outdated from then on.
    let late = Swap {
        expect: seen.revision,
        ..alone
    };
    refused(etcd.mark_outdated(&late), ErrorKind::Lost, "has changed");
    // The next node that forgets hears the same.
    assert_eq!(connect(&server).forget().unwrap(), Some(node1));
    // And it can be made anew.
    etcd.acquire(&first()).unwrap();
    assert_eq!(etcd.forget().unwrap(), Some(members().all()));
    // The name of a node has changed since, so only the store's identity shows whose record it is.
    let of_store = || options(&server).store("s1");
    let mut etcd = Etcd::connect(of_store(), "r0", members(), "node1").unwrap();
    etcd.acquire(&first()).unwrap();
    let renamed = || Members::new(["node4", "node2", "node3"]).unwrap();
    let mut stranger = Etcd::connect(options(&server), "r0", renamed(), "node2").unwrap();
    refused(stranger.forget(), ErrorKind::Config, "another store");
    let mut etcd = Etcd::connect(of_store(), "r0", renamed(), "node2").unwrap();
    assert_eq!(etcd.forget().unwrap(), None);
    assert_eq!(etcd.observe().unwrap(), None);
}

#[test]
fn notes_reach_other_clients_and_expire_without_changing_the_record() {
    let server = Server::start(1, &[]);
    let (mut etcd, mut other) = (connect(&server), connect(&server));
    etcd.leave("disarmed", Some("Ann: a new switch"), None)
        .unwrap();
    etcd.leave("short", Some(""), Some(Duration::from_secs(1)))
        .unwrap();
    assert_eq!(other.observe().unwrap(), None);
    let note = &other.notes()["disarmed"];
    assert_eq!(note.text, "Ann: a new switch");
    let written = note.revision;
    // They change nothing about the record.
    let (seen, lease) = etcd.acquire(&first()).unwrap();
    etcd.leave("disarmed", Some("Ann: two new switches"), None)
        .unwrap();
    etcd.renew(lease).unwrap();
    assert_eq!(other.observe().unwrap(), Some(seen));
    assert!(other.notes()["disarmed"].revision > written);
    until("a note ends", || {
        other.observe().unwrap();
        !other.notes().contains_key("short")
    });
    etcd.leave("disarmed", None, None).unwrap();
    other.observe().unwrap();
    assert!(other.notes().is_empty());
}

/// Their nodes have the same names, as those of many clusters.
#[test]
fn second_cluster_that_uses_the_same_key_prefix_is_refused() {
    let server = Server::start(1, &[]);
    let connect = |node: &str, machine: &str, prefix: &str| {
        let options = options(&server).machine(machine).prefix(prefix);
        Etcd::connect(options, "r0", members(), node).unwrap()
    };
    let mut ours = connect("node1", "m1", "/a");
    ours.acquire(&first()).unwrap();
    refused(
        connect("node1", "m3", "/a").observe(),
        ErrorKind::Unfit,
        "two clusters of nodes use the same keys",
    );
    let note = json!({"node": "node2", "machine": "m2"}).to_string();
    connect("node2", "m2", "/a")
        .leave("standby-node2", Some(&note), None)
        .unwrap();
    refused(
        connect("node2", "m4", "/a").observe(),
        ErrorKind::Unfit,
        "`prefix`",
    );
    // The same machine after a restart, and another prefix.
    assert!(connect("node1", "m1", "/a").observe().unwrap().is_some());
    assert_eq!(connect("node1", "m3", "/b").observe().unwrap(), None);
    // Other names are no nodes here.
    let theirs = Members::new(["alpha", "beta"]).unwrap();
    let mut other = Etcd::connect(options(&server).prefix("/a"), "r0", theirs, "beta").unwrap();
    refused(other.observe(), ErrorKind::Config, "another store");
}
