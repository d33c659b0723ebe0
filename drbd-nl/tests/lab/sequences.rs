//! Seeded sequences of operations: the simulated kernel must give the answers and reach the states of the real one.
//!
//! `SEQUENCE_SEED` and `SEQUENCE_CASES` choose the random sequences.

use super::pair::{MINORS, Pair, eventually, grow};
use super::*;
use drbd_nl::{Connector, DemotionRisk, ReplicationState};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

#[test]
fn the_fake_follows_the_kernel_and_operations_have_their_effects_on_a_node() {
    let Some((_lab, node)) = one_node("drbd-nl-sequences") else {
        return;
    };
    node.load_module("loop", [""; 0]).unwrap();
    let (seed, cases) = (count("SEQUENCE_SEED", 0), count("SEQUENCE_CASES", 12));
    for test in [
        "inner_a_resize_returns_once_the_new_part_counts_as_unsynced",
        "inner_the_source_of_a_resync_refuses_to_be_outdated",
        "inner_differences_from_a_verify_are_not_in_sync",
        "inner_the_known_sequences_pass",
        "inner_random_sequences_pass",
    ] {
        let command = |c: uml_lab::Command| {
            let c = c.env("SEQUENCE_SEED", seed.to_string());
            c.env("SEQUENCE_CASES", cases.to_string())
                .deadline(LONG * (5 + cases as u32))
        };
        node.run_test_with(&format!("sequences::{test}"), command)
            .unwrap();
    }
}

fn count(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().unwrap())
}

/// How the settings of one end differ from the usual ones.
#[derive(Clone, Copy, Debug)]
enum Net {
    Usual,
    OtherSecret,
    OtherProtocol,
    NoVerify,
}

impl Net {
    fn options(self) -> NetOptions {
        let usual = NetOptions::new()
            .cram_hmac_alg("sha1")
            .shared_secret(Secret::new("one"));
        match self {
            Net::Usual => usual.verify_alg("sha1"),
            Net::OtherSecret => usual.verify_alg("sha1").shared_secret(Secret::new("two")),
            Net::OtherProtocol => usual.verify_alg("sha1").protocol(Protocol::A),
            Net::NoVerify => usual,
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Call {
    Initialize,
    Primary,
    Secondary,
    Detach,
    Attach,
    Outdate,
    Verify,
    Resize,
    DelMinor,
    DelResource,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Link(Net, Net),
    Unlink,
    On(usize, Call),
}

const LINK: Step = Step::Link(Net::Usual, Net::Usual);

fn any_step() -> impl Strategy<Value = Step> {
    use Call::*;
    let net = || {
        select(
            &[
                Net::Usual,
                Net::OtherSecret,
                Net::OtherProtocol,
                Net::NoVerify,
            ][..],
        )
    };
    let calls = &[
        Initialize,
        Primary,
        Secondary,
        Detach,
        Attach,
        Outdate,
        Verify,
        Resize,
        DelResource,
    ][..];
    prop_oneof![
        2 => net().prop_map(|net| Step::Link(net, net)),
        1 => net().prop_map(|net| Step::Link(Net::Usual, net)),
        1 => Just(Step::Unlink),
        12 => (0..2usize, select(calls)).prop_map(|(side, call)| Step::On(side, call)),
    ]
}

impl<C: Connector<Transport: Send> + Send + Sync + 'static> Pair<C> {
    /// Carries out a step, and describes the answer.
    fn answer(&self, step: Step) -> String {
        let (side, call) = match step {
            Step::Link(a, b) => {
                return format!("linked: {}", self.link([a.options(), b.options()]));
            }
            Step::Unlink => return format!("{:?}", self.unlink()),
            Step::On(side, call) => (side, call),
        };
        let (resource, minor) = (self.names[side].clone(), MINORS[side]);
        let operation = match call {
            Call::Initialize => Operation::InitializeFromHere { resource },
            Call::Primary => Operation::Primary { resource },
            Call::Secondary => Operation::Secondary { resource },
            Call::Detach => Operation::Detach { minor },
            Call::Attach => self.attach(side),
            Call::Outdate => Operation::Outdate { minor },
            Call::Verify => Operation::Verify {
                peer_device: self.peer_device(side),
                options: VerifyOptions::new(),
            },
            Call::Resize => Operation::Resize {
                minor,
                options: ResizeOptions::new(),
            },
            Call::DelMinor => Operation::DelMinor { minor },
            Call::DelResource => Operation::DelResource { resource },
        };
        match self.run(side, &operation) {
            Ok(outcome) => outcome.to_string(),
            Err(error) => format!("{:?}", error.kind()),
        }
    }

    /// Whether a Primary of DRBD 8.4 without a disk has yet to learn of the generation that its peer begins.
    fn awaits_generation(&self) -> bool {
        let awaits = |side: usize| {
            let (own, peer) = (self.resource(side), self.resource(1 - side));
            let (device, theirs) = (&own.devices[0], &peer.devices[0]);
            let generations = device
                .statistics
                .exposed_data_uuid
                .zip(theirs.statistics.current_uuid);
            let peer_devices = peer.connections.iter().flat_map(|it| &it.peer_devices);
            let bitmap = peer_devices
                .filter_map(|it| it.statistics.bitmap_uuid)
                .next();
            own.role == drbd_nl::Role::Primary
                && own.is_connected()
                && device.backing_dev.is_none()
                && theirs.disk_state == drbd_nl::DiskState::UpToDate
                && !(bitmap.is_some() && generations.is_some_and(|(a, b)| a.same_generation(b)))
        };
        self.dialect() == drbd_nl::Dialect::V84 && (awaits(0) || awaits(1))
    }

    /// The role, disk, size and peer of each replica.
    fn view(&self) -> [String; 2] {
        [0, 1].map(|side| {
            let resource = self.resource(side);
            let device = &resource.devices[0];
            let mib = device
                .backing_dev
                .as_ref()
                .map(|_| device.statistics.size.0.div_ceil(2048));
            let peer = resource
                .connections
                .first()
                .filter(|_| resource.is_connected());
            let peer = peer.map(|it| {
                (
                    it.peer_role,
                    it.peer_devices[0].replication,
                    it.peer_devices[0].peer_disk_state,
                )
            });
            format!("{} {} {mib:?} {peer:?}", resource.role, device.disk_state)
        })
    }
}

fn play(mib: [u64; 2], steps: &[Step]) {
    let real = Pair::real(mib);
    let fake = Pair::fake(real.dialect(), mib);
    for (number, &step) in steps.iter().enumerate() {
        let before = real.view();
        let answers = (fake.answer(step), real.answer(step));
        let (expected, mut seen) = (fake.view(), real.view());
        eventually(|| {
            real.repeat_dropped_report();
            seen = real.view();
            (seen == expected && !real.awaits_generation()) || answers.0 != answers.1
        });
        let so_far = &steps[..=number];
        assert_eq!(
            (answers.0, expected),
            (answers.1, seen),
            "{step:?} from {before:?}, in {mib:?} {so_far:?}"
        );
    }
}

#[test]
#[ignore = "runs inside a node"]
fn inner_random_sequences_pass() {
    let config = Config {
        cases: count("SEQUENCE_CASES", 12) as u32,
        failure_persistence: None,
        max_shrink_time: 60_000,
        ..Config::default()
    };
    let seed = count("SEQUENCE_SEED", 0).to_le_bytes().repeat(4);
    let random = TestRng::from_seed(RngAlgorithm::ChaCha, &seed);
    let sequences = (
        select(&[[8, 8], [12, 8]][..]),
        any::<bool>(),
        vec(any_step(), 1..16),
    );
    let played =
        TestRunner::new_with_rng(config, random).run(&sequences, |(mib, is_synced, steps)| {
            let start = [LINK, Step::On(0, Call::Initialize)];
            let steps = [if is_synced { &start[..] } else { &[] }, &steps].concat();
            play(mib, &steps);
            Ok(())
        });
    // Only the end of the output is shown, so the message is one line.
    played.unwrap_or_else(|failure| panic!("{failure:?}"));
}

/// Each of these has failed once.
#[test]
#[ignore = "runs inside a node"]
fn inner_the_known_sequences_pass() {
    use Call::*;
    use Step::{Link, On};
    let start = [LINK, On(0, Initialize)];
    for rest in [
        &[On(0, Secondary), On(1, Outdate)][..],
        &[On(0, Detach), Step::Unlink, On(1, Outdate), LINK],
        &[Step::Unlink, On(1, Initialize), On(1, Secondary), LINK],
        &[
            On(0, Detach),
            Link(Net::Usual, Net::OtherSecret),
            On(0, Attach),
        ],
        &[On(1, Detach), On(1, Detach), On(0, Verify), LINK],
        &[
            On(0, Secondary),
            Step::Unlink,
            On(1, Outdate),
            On(0, Outdate),
            LINK,
        ],
    ] {
        play([12, 8], &[&start[..], rest].concat());
    }
    play(
        [8, 8],
        &[
            Link(Net::Usual, Net::OtherSecret),
            Link(Net::Usual, Net::OtherProtocol),
        ],
    );
    play(
        [8, 8],
        &[
            Link(Net::NoVerify, Net::NoVerify),
            On(0, Initialize),
            On(0, Verify),
            On(1, DelMinor),
            On(1, DelResource),
        ],
    );
    play(
        [8, 8],
        &[
            On(0, Outdate),
            LINK,
            On(0, Outdate),
            On(0, Verify),
            On(0, Resize),
        ],
    );
    play(
        [8, 8],
        &[
            LINK,
            On(0, Initialize),
            On(0, Detach),
            On(0, Verify),
            On(1, Detach),
        ],
    );
    play([12, 8], &[On(0, Initialize), LINK, On(0, Resize)]);
    play([12, 8], &[LINK, On(0, Initialize), On(0, Resize)]);
}

fn in_sync() -> Pair<drbd_nl::Kernel> {
    let pair = Pair::real([8, 8]);
    pair.answer(LINK);
    pair.answer(Step::On(0, Call::Initialize));
    assert!(eventually(|| {
        pair.repeat_dropped_report();
        (0..2).all(|side| pair.resource(side).is_in_sync())
    }));
    pair
}

#[test]
#[ignore = "runs inside a node"]
fn inner_a_resize_returns_once_the_new_part_counts_as_unsynced() {
    let pair = in_sync();
    let mut watcher = pair.nodes[0].watch().unwrap();
    for mib in [24, 40, 56] {
        grow(0, mib);
        grow(1, mib);
        assert_eq!(
            pair.answer(Step::On(0, Call::Resize)),
            Outcome::Done.to_string()
        );
        assert!(eventually(|| {
            let is_synced = watcher
                .wait_sync(&pair.names[0], Duration::from_secs(1))
                .is_ok();
            if !is_synced {
                pair.repeat_dropped_report();
            }
            is_synced
        }));
        let resource = pair.resource(0);
        let peer = &resource.connections[0].peer_devices[0];
        assert_eq!(resource.devices[0].statistics.size.0.div_ceil(2048), mib);
        assert_eq!(
            (peer.replication, peer.out_of_sync().0),
            (ReplicationState::Established, 0)
        );
    }
    // The peer has no room for more.
    grow(0, 72);
    let options = ResizeOptions::new().size(64u64 << 11);
    pair.run(
        0,
        &Operation::Resize {
            minor: MINORS[0],
            options,
        },
    )
    .unwrap_err();
}

#[test]
#[ignore = "runs inside a node"]
fn inner_the_source_of_a_resync_refuses_to_be_outdated() {
    let pair = Pair::real([8, 8]);
    pair.answer(LINK);
    let peer_device = pair.peer_device(1);
    pair.run(1, &Operation::PauseSync { peer_device })
        .unwrap()
        .done()
        .unwrap();
    pair.answer(Step::On(0, Call::Initialize));
    pair.answer(Step::On(0, Call::Secondary));
    let replication = || pair.resource(0).connections[0].peer_devices[0].replication;
    assert!(eventually(|| replication() == ReplicationState::PausedSyncS));
    let answer = pair.run(0, &Operation::Outdate { minor: MINORS[0] });
    let disk = pair.resource(0).devices[0].disk_state;
    assert_eq!(answer.is_ok(), disk == DiskState::Outdated, "{answer:?}");
}

#[test]
#[ignore = "runs inside a node"]
fn inner_differences_from_a_verify_are_not_in_sync() {
    let pair = in_sync();
    let damage = [
        "if=/dev/urandom",
        "of=/dev/loop1",
        "bs=1M",
        "count=1",
        "oflag=direct",
    ];
    assert!(
        Command::new("dd")
            .args(damage)
            .output()
            .unwrap()
            .status
            .success()
    );
    pair.answer(Step::On(0, Call::Verify));
    assert!(eventually(|| {
        let resource = pair.resource(0);
        let peer = &resource.connections[0].peer_devices[0];
        peer.replication == ReplicationState::Established && peer.out_of_sync().0 == 2048
    }));
    let resource = pair.resource(0);
    assert!(!resource.is_in_sync());
    assert!(matches!(
        resource.demotion_risks()[..],
        [DemotionRisk::OutOfSync { .. }]
    ));
}
