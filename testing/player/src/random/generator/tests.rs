use std::collections::BTreeSet;
use std::path::Path;
use std::process;

use super::*;
use crate::checks::command::CommandLine;
use crate::random::world::Kept;
use crate::script::{Action, Meanwhile, Script};

/// The commands that are not generated, each with the reason.
const EXCLUDED: [(&str, &str); 5] = [
    (
        "failover power",
        "a node that it switches on runs nothing until the player boots it",
    ),
    ("failover help", "prints a fixed text"),
    ("backup help", "prints a fixed text"),
    (
        "backup receive",
        "`backup send --via` runs it on the other host",
    ),
    ("backup serve", "`--via` runs it on the other host"),
];

fn world(has_agents: bool) -> World {
    let id = |name: &str| Id {
        store: "r0".into(),
        name: name.into(),
    };
    let guest = |name, placed| Guest {
        id: id(name),
        placed,
        running: placed,
        unprivileged: false,
        subvolume: true,
        mounts: true,
    };
    World {
        has_agents,
        nodes: &["node1", "node2", "node3"],
        silent: Vec::from_iter(has_agents.then_some("node3")),
        stores: vec!["r0".into(), "r1".into()],
        guests: vec![guest("web", true), guest("db", true), guest("copy", false)],
        snapshots: vec![(id("web"), "s1".into())],
        backups: vec![Kept {
            node: "node2",
            dir: "/var/backups/r0".into(),
            container: "web".into(),
            times: vec!["20270101T000000Z".into()],
        }],
        ..World::default()
    }
}

fn draw(seed: u64, count: usize) -> String {
    let (mut generator, worlds) = (
        Generator::new(Rng::with_seed(seed)),
        [world(false), world(true)],
    );
    (0..count)
        .map(|n| generator.next(&worlds[n % 2]) + "\n")
        .collect()
}

/// The subcommands that a program's help lists.
fn listed(program: &str, help: &[&str]) -> BTreeSet<String> {
    let path = Path::new(testkit::PROGRAM_DIR).join(program);
    let output = process::Command::new(&path).args(help).output();
    let output =
        output.unwrap_or_else(|e| panic!("{}: {e}; run `cargo build -p tools`", path.display()));
    let text = String::from_utf8(output.stdout).unwrap();
    let commands = text.split("\nOptions:").next().unwrap().lines();
    let names = commands.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let names = names.filter(|name| name.starts_with(|it: char| it.is_ascii_lowercase()));
    names.map(|name| format!("{program} {name}")).collect()
}

#[test]
fn each_command_is_generated_and_modelled_or_excluded_with_a_reason() {
    let text = format!("cluster etcd\nchecked created r0\n{}", draw(1, 30_000));
    let script: Script = text.parse().unwrap();
    let mut generated = BTreeSet::new();
    for step in &script.steps {
        let Action::Attempt(attempt) = &step.action else {
            continue;
        };
        let second = match &attempt.meanwhile {
            Some((_, Meanwhile::Command(_, second))) => Some(second),
            _ => None,
        };
        let lines = [&attempt.script]
            .into_iter()
            .chain(second)
            .filter_map(|it| CommandLine::parse(it));
        generated.extend(
            lines
                .filter(|line| line.request().is_some())
                .map(|line| line.name),
        );
    }
    let mut all = listed("failover", &["help", "all"]);
    all.append(&mut listed("backup", &["--help"]));
    assert!(
        all.contains("failover switch") && all.contains("backup send"),
        "{all:?}"
    );
    all.retain(|name| !EXCLUDED.iter().any(|(excluded, _)| excluded == name));
    let missing = Vec::from_iter(all.difference(&generated));
    assert!(
        missing.is_empty(),
        "add {missing:?} to src/random/commands.rs and src/checks/command.rs, or to EXCLUDED"
    );
    assert_eq!(generated, all);
}

#[test]
fn same_seed_generates_the_same_operations() {
    assert_eq!(draw(7, 200), draw(7, 200));
    assert_ne!(draw(7, 200), draw(8, 200));
}
