//! DRBD 9 as proposed for mainline Linux: behind the 8.4 dialect, or with only `drbd2`.

use super::*;
use drbd_nl::{Core, Dialect, InvalidateOptions};

const ADVERTISED: Release = Release::new(8, 4, 11);
const CORE: Release = Release::new(9, 3, 5);

/// A kernel that lists a connection of r0 in this state, and accepts every change.
fn emulated(state: ConnectionState, has_addresses: bool) -> (Drbd<Script>, Script) {
    let (_, mut script) = script(move |request, _| match request[16] {
        command @ (cmd::GET_CONNECTIONS | cmd::GET_PEER_DEVICES) => {
            let object = message(command, NO_MINOR, 101, |top| {
                top.nest(tla::CFG_CONTEXT, |nest| {
                    nest.string(2, b"r0").u32(1, 0);
                    if has_addresses {
                        nest.bytes(3, &sockaddr(1)).bytes(4, &sockaddr(2));
                    }
                });
                top.nest(tla::CONNECTION_INFO, |nest| {
                    nest.u32(1, state.into());
                });
            });
            vec![Step::Reply(object), Step::Reply(done())]
        }
        _ if is_dump(request) => dumps(request, 8),
        command => vec![Step::Reply(answer(command, 101, &[]))],
    });
    script.releases = Some((ADVERTISED, CORE));
    (Drbd::with_connector(script.clone()).unwrap(), script)
}

pub(super) fn sockaddr(host: u8) -> Vec<u8> {
    [
        &2u16.to_ne_bytes()[..],
        &7788u16.to_be_bytes(),
        &[10, 0, 0, host],
        &[0; 8],
    ]
    .concat()
}

pub(super) fn changes(script: &Script) -> Vec<u8> {
    let requests = script.requests.lock().unwrap();
    requests
        .iter()
        .filter(|r| !is_dump(r))
        .map(|r| r[16])
        .collect()
}

#[test]
fn core_version_and_netlink_dialect_are_detected_separately() {
    for (version, releases, expected) in [
        (1, None, (Dialect::V84, Core::V84)),
        (1, Some((ADVERTISED, ADVERTISED)), (Dialect::V84, Core::V84)),
        (1, Some((ADVERTISED, CORE)), (Dialect::V84, Core::V9)),
        (2, None, (Dialect::V9, Core::V9)),
    ] {
        let script = Script {
            version,
            releases,
            ..family_script(Vec::new())
        };
        let drbd = Drbd::with_connector(script).unwrap();
        let family = drbd.family();
        assert_eq!((family.dialect, family.core), expected);
        assert_eq!(family.release.zip(family.core_release), releases);
    }
}

#[test]
fn open_fails_as_unsupported_if_the_module_has_only_the_drbd2_netlink_family() {
    let open = |still_loading: bool| {
        Drbd::with_connector(Script {
            behaviour: Arc::new(move |request, asked| {
                let exists = request[24..].starts_with(b"drbd2\0") || (still_loading && asked > 0);
                vec![Step::Reply(if exists {
                    family(2)
                } else {
                    netlink_error(2)
                })]
            }),
            releases: Some((CORE, CORE)),
            ..family_script(Vec::new())
        })
    };
    let error = open(false).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported);
    assert!(error.to_string().contains("drbd2"), "{error}");
    assert_eq!(open(true).unwrap().family().dialect, Dialect::V9);
}

#[test]
fn a_standalone_connection_left_by_a_disconnect_is_not_in_the_snapshot() {
    let (drbd, _) = emulated(ConnectionState::StandAlone, false);
    let state = drbd.snapshot(TIMEOUT).unwrap();
    assert!(state.consistent);
    assert_eq!(state.resource("r0").unwrap().connections, []);
}

#[test]
fn connect_first_removes_a_standalone_connection_that_still_has_addresses() {
    let connect = Operation::Connect {
        connection: ConnectionRef::only(r0()).addresses(AddressPair {
            local: "ipv4:10.0.0.1:7788".parse().unwrap(),
            remote: "ipv4:10.0.0.2:7788".parse().unwrap(),
        }),
        name: None,
        options: Box::new(NetOptions::new()),
    };
    for (state, has_addresses, expected) in [
        (
            ConnectionState::StandAlone,
            true,
            &[cmd::DISCONNECT, cmd::CONNECT][..],
        ),
        (ConnectionState::StandAlone, false, &[cmd::CONNECT]),
        (ConnectionState::Connected, true, &[]),
    ] {
        let (drbd, script) = emulated(state, has_addresses);
        let outcome = drbd.run(&connect, TIMEOUT).unwrap();
        assert_eq!(outcome == Outcome::AlreadyThere, expected.is_empty());
        assert_eq!(changes(&script), expected);
    }
}

/// A repair after an online verify relies on this to fall back to a full resync.
#[test]
fn a_drbd_9_option_is_refused_on_a_9_core_with_the_84_dialect() {
    let (drbd, script) = emulated(ConnectionState::Connected, true);
    let partial = Operation::Invalidate {
        minor: Minor(0),
        options: InvalidateOptions::new().reset_bitmap(false),
    };
    assert_eq!(
        drbd.run(&partial, TIMEOUT).unwrap_err().kind(),
        ErrorKind::Unsupported
    );
    assert!(changes(&script).is_empty());
}
