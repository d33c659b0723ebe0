//! Members that cannot serve, stale reads, and authentication.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};

use ha_arbiter::etcd::{Client, server_versions};
use ha_arbiter::{Answer, Request};
use serde_json::Value;

use super::session::Driver;
use super::*;

/// An endpoint in front of `server`. `respond` gets the path, the request and a way to forward it.
fn proxy(
    server: &Server,
    mut respond: impl FnMut(&str, &str, &dyn Fn() -> String) -> (u16, String) + Send + 'static,
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let target = server.endpoints().remove(0);
    std::thread::spawn(move || {
        let agent = ureq::Agent::config_builder()
            .proxy(None)
            .build()
            .new_agent();
        for stream in listener.incoming() {
            let mut stream = BufReader::new(stream.unwrap());
            let lines = stream
                .by_ref()
                .lines()
                .map(|line| line.unwrap().to_lowercase());
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            let length = head
                .iter()
                .find_map(|line| line.strip_prefix("content-length: "));
            let mut body = String::new();
            stream
                .by_ref()
                .take(length.unwrap().parse().unwrap())
                .read_to_string(&mut body)
                .unwrap();
            let path = head[0].split(' ').nth(1).unwrap();
            let forward = || {
                let response = agent.post(format!("{target}{path}")).send(&body);
                response.unwrap().body_mut().read_to_string().unwrap()
            };
            let (status, text) = respond(path, &body, &forward);
            let head = format!(
                "HTTP/1.1 {status} -\r\nconnection: close\r\ncontent-length: {}",
                text.len()
            );
            write!(stream.get_mut(), "{head}\r\n\r\n{text}").unwrap();
        }
    });
    endpoint
}

fn via(endpoints: impl IntoIterator<Item = String>) -> EtcdOptions {
    EtcdOptions::new(endpoints)
        .deadline(Duration::from_secs(30))
        .single_witness()
}

fn open(options: EtcdOptions) -> Result<Etcd, Error> {
    Etcd::connect(options, "r0", members(), "node1")
}

#[test]
fn client_skips_an_endpoint_that_is_an_etcd_learner() {
    let mut server = Server::start(1, &[]);
    server.add_learner();
    let learner_first = via(server.endpoints().into_iter().rev());
    open(learner_first).unwrap().acquire(&first()).unwrap();
    for (endpoint, version) in server_versions(&options(&server)).unwrap() {
        assert!(version.unwrap().starts_with("3."), "{endpoint}");
    }
}

#[test]
fn transaction_rejected_by_a_learner_or_overloaded_member_is_sent_to_the_next_member() {
    let server = Server::start(1, &[]);
    for (status, code, message) in [
        (503, 14, "etcdserver: rpc not supported for learner"),
        (400, 9, "etcdserver: rpc not supported for learner"),
        (429, 8, "etcdserver: too many requests"),
    ] {
        let unable = proxy(&server, move |path, _, forward| match path {
            "/v3/kv/txn" => (
                status,
                json!({"code": code, "message": message}).to_string(),
            ),
            _ => (200, forward()),
        });
        refused(
            open(via([unable.clone()])).unwrap().observe(),
            ErrorKind::Silent,
            message,
        );
        let mut etcd = open(via([unable, server.endpoints().remove(0)])).unwrap();
        etcd.acquire(&first()).unwrap();
        etcd.discard().unwrap();
    }
}

#[test]
fn client_returns_to_the_first_member_once_that_member_is_healthy() {
    #[derive(Clone, Copy)]
    enum Member {
        Starting,
        Foreign,
        Healthy,
    }
    let server = Server::start(1, &[]);
    let state = Arc::new(Mutex::new((Member::Starting, 0)));
    let shared = Arc::clone(&state);
    let local = proxy(&server, move |path, _, forward| {
        let (member, transactions) = &mut *shared.lock().unwrap();
        *transactions += usize::from(path == "/v3/kv/txn");
        match member {
            Member::Starting => (
                503,
                json!({"code": 14, "message": "etcdserver: no leader"}).to_string(),
            ),
            Member::Foreign => (200, json!({"header": {"cluster_id": "7"}}).to_string()),
            Member::Healthy => (200, forward()),
        }
    });
    let client = Client::new(via([local, server.endpoints().remove(0)])).unwrap();
    let mut node = Driver::of_client(client.clone());
    for (member, returns) in [
        (Member::Starting, false),
        (Member::Foreign, false),
        (Member::Healthy, true),
    ] {
        *state.lock().unwrap() = (member, 0);
        assert_eq!(client.return_to_first().is_ok(), returns);
        assert_eq!(node.ask("r0", Request::Observe), Answer::Seen(None));
        assert_eq!(state.lock().unwrap().1 > 0, returns);
    }
}

#[test]
fn stale_read_responses_are_not_mistaken_for_a_restored_backup() {
    let server = Server::start(1, &[]);
    // Repeats its first response to every read-only transaction.
    let stale = || {
        let mut old = None;
        via([proxy(&server, move |path, request, forward| {
            let request = request.to_lowercase().replace('_', "");
            let writes = request.contains("requestput") || request.contains("requestdelete");
            match path {
                "/v3/kv/txn" if !writes => (200, old.get_or_insert_with(forward).clone()),
                _ => (200, forward()),
            }
        })])
    };
    let mut etcd = open(stale()).unwrap();
    assert_eq!(etcd.observe().unwrap(), None);
    let (seen, lease) = etcd.acquire(&first()).unwrap();
    assert_eq!(etcd.observe().unwrap(), Some(seen));
    etcd.renew(lease).unwrap();
    etcd.discard().unwrap();

    let mut node = Driver::real(stale(), "node1", 1);
    let (seen, lease) = node.acquire("r0");
    assert_eq!(node.ask("r0", Request::Observe), Answer::Seen(Some(seen)));
    assert_eq!(node.ask("r0", Request::Renew(lease)), Answer::Renewed);
}

#[test]
fn client_works_when_etcd_denies_the_member_list() {
    let server = Server::start(1, &[]);
    let denial: Value = json!({"code": 7, "message": "etcdserver: permission denied"});
    let denied = Arc::new(Mutex::new(0));
    let count = Arc::clone(&denied);
    let endpoint = proxy(&server, move |path, _, forward| match path {
        "/v3/cluster/member/list" => {
            *count.lock().unwrap() += 1;
            (403, denial.to_string())
        }
        _ => (200, forward()),
    });
    let mut etcd = open(via([endpoint.clone()])).unwrap();
    etcd.acquire(&first()).unwrap();
    assert!(etcd.cost().unwrap().contains("etcdctl member list"));
    Driver::real(via([endpoint]), "node1", 2).acquire("r1");
    assert_eq!(*denied.lock().unwrap(), 2, "each client asks once");
}

#[test]
fn running_clients_keep_working_when_authentication_is_enabled() {
    let server = Server::start(1, &["--bcrypt-cost=4"]);
    let as_agent = |server: &Server| options(server).user("agent", "secret");
    let mut etcd = open(as_agent(&server)).unwrap();
    let (_, lease) = etcd.acquire(&first()).unwrap();
    let mut node = Driver::real(as_agent(&server), "node1", 3);
    server.enable_auth();
    etcd.renew(lease).unwrap();
    node.acquire("r1");
    Driver::real(as_agent(&server), "node1", 3).acquire("r2");

    let authority = server::authority();
    let server = server.into_tls(&authority);
    let with = |(certificate, key): (String, String)| {
        open(
            as_agent(&server)
                .ca(authority.pem.clone())
                .client_certificate(certificate, key),
        )
    };
    until("a certificate without a name is accepted", || {
        with(server::certificate(&authority)).is_ok()
    });
    let mut name = rcgen::DistinguishedName::new();
    name.push(rcgen::DnType::CommonName, "node1");
    let named = server::certificate_named(&authority, name);
    refused(with(named), ErrorKind::Denied, "without a common name");
}
