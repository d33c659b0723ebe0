//! Seeded sequences of calls on a real Btrfs, judged by a model. A failing sequence is cut down.
//!
//! `SEQUENCE_SEED` and `SEQUENCE_CASES` select other sequences than those of CI.

mod observe;
mod step;
mod world;

use proptest::collection::vec;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

use crate::common::{count, in_node};
use step::{Call, Cut, Features, How, Step};
use world::World;

#[test]
fn sequences_of_calls_have_the_effects_of_the_model_on_a_node() {
    let tests = [
        "sequences::inner_the_known_sequences_pass",
        "sequences::inner_random_sequences_pass",
    ];
    in_node(&tests, &[("SEQUENCE_SEED", "0"), ("SEQUENCE_CASES", "12")]);
}

fn play(steps: &[Step]) {
    let mut world = World::new();
    for step in steps {
        world.play(step);
    }
    world.clear();
}

#[test]
#[ignore = "runs inside a node"]
fn inner_random_sequences_pass() {
    let config = Config {
        cases: count("SEQUENCE_CASES", 12).try_into().unwrap(),
        max_shrink_time: 60_000,
        failure_persistence: None,
        ..Config::default()
    };
    let seed = count("SEQUENCE_SEED", 0).to_le_bytes().repeat(4);
    let random = TestRng::from_seed(RngAlgorithm::ChaCha, &seed);
    let sequences = (step::create(), vec(step::any_step(), 1..20));
    let played = TestRunner::new_with_rng(config, random).run(&sequences, |(first, rest)| {
        play(&[&[first], &rest[..]].concat());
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
    use Features as F;
    let whole = |call| Step::Call(call, Cut::Never);
    let new = |features| Step::Create(0, features);
    let [snapshot, restore] = [Snapshot(0), Restore(0)].map(whole);
    let [clone, copy, overlay] =
        [How::Default, How::Copy, How::Overlay].map(|how| Clone(0, 1, how));
    let rename = |from, to| whole(Rename(from, to));
    let sequences: [(&str, &[Step]); 11] = [
        (
            "a clone at its deadline",
            &[new(F::HOOK), Step::Call(clone, Cut::InHook)],
        ),
        (
            "a link to the host",
            &[new(F::LINK), whole(clone), snapshot, whole(RestoreAs(0, 2))],
        ),
        (
            "nested subvolumes",
            &[
                new(F::NESTED),
                whole(copy),
                whole(Clone(0, 2, How::Default)),
            ],
        ),
        (
            "nested subvolumes in a snapshot",
            &[
                new(F::NESTED),
                snapshot,
                Step::Write(0),
                whole(RestoreAs(0, 1)),
                restore,
            ],
        ),
        (
            "a quota",
            &[new(F::empty()), snapshot, Step::Limit(0, 10), restore],
        ),
        (
            "ACLs",
            &[new(F::DIRECTORY | F::ACL), snapshot, restore, whole(clone)],
        ),
        (
            "a renamed base",
            &[
                new(F::DIRECTORY),
                whole(overlay),
                rename(0, 2),
                rename(1, 2),
                whole(Destroy(2)),
            ],
        ),
        (
            "a renamed include",
            &[
                new(F::INCLUDE),
                rename(0, 1),
                whole(Clone(0, 0, How::Default)),
                whole(Destroy(1)),
            ],
        ),
        (
            "cleared items",
            &[
                new(F::INCLUDE),
                Step::Clear(0, 0),
                Step::Clear(0, 1),
                Step::Clear(0, 2),
                Step::Clear(0, 3),
                Step::Clear(0, 4),
            ],
        ),
        (
            "no root file system",
            &[new(F::empty()), Step::LoseRootfs(0)],
        ),
        ("a hung monitor", &[Step::AskHungMonitor]),
    ];
    let fails = |(_, steps): &&(&str, &[Step])| std::panic::catch_unwind(|| play(steps)).is_err();
    let failed = Vec::from_iter(sequences.iter().filter(fails).map(|(name, _)| name));
    assert!(failed.is_empty(), "{failed:?}");
}
