//! A connect or attach that arrives while the kernel still tears down its predecessor.

use super::mainline::{changes, sockaddr};
use super::*;
use drbd_nl::NodeId;
use drbd_nl::schema::codes;

const PEER: u32 = 1;
const SAME_ADDRESS: &str = "ipv4:10.0.0.2:7788";
const NEW_ADDRESS: &str = "ipv4:10.0.0.3:7788";

/// A kernel that lists r0's connection in `state` for `readings` dumps, and refuses to connect
/// until then. Afterwards DRBD 8.4 lists no connection, and DRBD 9 a StandAlone one.
fn closing(version: u32, state: ConnectionState, readings: usize) -> (Drbd<Script>, Script) {
    let read = AtomicUsize::new(0);
    script_of(version, move |request, _| match request[16] {
        cmd::GET_CONNECTIONS => {
            let closed = read.fetch_add(1, Ordering::SeqCst) >= readings;
            let listed = match (closed, version) {
                (false, _) => Some(state),
                (true, 1) => None,
                (true, _) => Some(ConnectionState::StandAlone),
            };
            let listed = listed.map(|state| listed_connection(version, state));
            listed
                .into_iter()
                .chain([done()])
                .map(Step::Reply)
                .collect()
        }
        _ if is_dump(request) => dumps(request, 8),
        cmd::CONNECT if read.load(Ordering::SeqCst) <= readings => {
            let code = match version {
                1 => codes::ERR_LOCAL_ADDR,
                _ => codes::ERR_NET_CONFIGURED,
            };
            vec![Step::Reply(answer(cmd::CONNECT, code, &[]))]
        }
        command => vec![Step::Reply(answer(command, 101, &[]))],
    })
}

fn listed_connection(version: u32, state: ConnectionState) -> Vec<u8> {
    message(cmd::GET_CONNECTIONS, NO_MINOR, 101, |top| {
        top.nest(tla::CFG_CONTEXT, |nest| {
            nest.string(2, b"r0");
            match version {
                1 => nest.bytes(3, &sockaddr(1)).bytes(4, &sockaddr(2)),
                _ => nest.u32(6, PEER),
            };
        });
        top.nest(tla::CONNECTION_INFO, |nest| {
            nest.u32(1, state.into());
        });
    })
}

fn connect(version: u32, remote: &str) -> Operation {
    let mut connection = ConnectionRef::only(r0());
    match version {
        1 => {
            connection.addresses = Some(AddressPair {
                local: "ipv4:10.0.0.1:7788".parse().unwrap(),
                remote: remote.parse().unwrap(),
            });
        }
        _ => connection.peer_node_id = Some(NodeId(PEER)),
    }
    Operation::Connect {
        connection,
        name: None,
        options: Box::new(NetOptions::new()),
    }
}

#[test]
fn a_connect_waits_for_the_previous_connection_to_close() {
    for (version, state, readings, connects) in [
        (1, ConnectionState::StandAlone, 3, 2),
        (1, ConnectionState::Disconnecting, 3, 2),
        // Closed between the refusal and the first reading.
        (1, ConnectionState::StandAlone, 0, 2),
        (2, ConnectionState::Disconnecting, 3, 1),
    ] {
        for remote in [SAME_ADDRESS, NEW_ADDRESS] {
            let (drbd, script) = closing(version, state, readings);
            let outcome = drbd.run(&connect(version, remote), TIMEOUT).unwrap();
            assert_eq!(outcome, Outcome::Done, "version {version}, {state}");
            assert_eq!(changes(&script), vec![cmd::CONNECT; connects]);
        }
    }
}

#[test]
fn a_connection_that_never_closes_is_an_error() {
    for (version, state) in [
        (1, ConnectionState::StandAlone),
        (2, ConnectionState::Disconnecting),
    ] {
        let (drbd, _) = closing(version, state, usize::MAX);
        let outcome = drbd.run(&connect(version, SAME_ADDRESS), Duration::from_millis(200));
        assert!(
            outcome.as_ref().map_or_else(
                |e| e.kind() == ErrorKind::Timeout,
                |o| *o == Outcome::Unknown
            ),
            "version {version}: {outcome:?}"
        );
    }
}

#[test]
fn an_attach_waits_for_the_previous_disk_to_detach() {
    const DISKLESS: u32 = 0;
    // Failed on 8.4; Detaching and Failed on 9.
    for (version, disk, attaches) in [(1, 2, 2), (2, 2, 1), (2, 3, 1)] {
        let read = AtomicUsize::new(0);
        let (drbd, script) = script_of(version, move |request, _| {
            let detached = read.load(Ordering::SeqCst) > 3;
            if request[16] == cmd::GET_DEVICES {
                read.fetch_add(1, Ordering::SeqCst);
            }
            match (is_dump(request), detached) {
                (true, false) => dumps(request, disk),
                (true, true) => dumps(request, DISKLESS),
                (false, false) => {
                    let code = codes::ERR_DISK_CONFIGURED;
                    vec![Step::Reply(answer(cmd::ATTACH, code, &[]))]
                }
                (false, true) => vec![Step::Reply(answer(cmd::ATTACH, 101, &[]))],
            }
        });
        let attach = Operation::Attach {
            minor: Minor(0),
            backing_dev: "/dev/sdb".into(),
            meta_disk: drbd_nl::MetaDisk::Internal,
            options: Box::default(),
        };
        assert_eq!(drbd.run(&attach, TIMEOUT).unwrap(), Outcome::Done);
        assert_eq!(changes(&script), vec![cmd::ATTACH; attaches]);
    }
}
