//! A connect that arrives while the kernel still closes the previous connection.

use super::mainline::{changes, sockaddr};
use super::*;
use drbd_nl::NodeId;
use drbd_nl::schema::codes;

const PEER: u32 = 1;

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

fn connect(version: u32) -> Operation {
    let mut connection = ConnectionRef::only(r0());
    match version {
        1 => {
            connection.addresses = Some(AddressPair {
                local: "ipv4:10.0.0.1:7788".parse().unwrap(),
                remote: "ipv4:10.0.0.2:7788".parse().unwrap(),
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
        let (drbd, script) = closing(version, state, readings);
        let outcome = drbd.run(&connect(version), TIMEOUT).unwrap();
        assert_eq!(outcome, Outcome::Done, "version {version}, {state}");
        assert_eq!(changes(&script), vec![cmd::CONNECT; connects]);
    }
}

#[test]
fn a_connection_that_never_closes_is_an_error() {
    for (version, state) in [
        (1, ConnectionState::StandAlone),
        (2, ConnectionState::Disconnecting),
    ] {
        let (drbd, _) = closing(version, state, usize::MAX);
        let outcome = drbd.run(&connect(version), Duration::from_millis(200));
        assert!(
            matches!(outcome, Err(_) | Ok(Outcome::Unknown)),
            "version {version}: {outcome:?}"
        );
    }
}
