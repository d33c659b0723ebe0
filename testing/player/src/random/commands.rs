//! The commands of `failover` and `backup`.

use super::generator::{Command, Draw, Table};
use super::workloads::MOST_CONTAINERS;
use crate::observation::{STREAMS, VAULT};
use crate::script::Shape;

pub(super) const SINGLE: Table<Command> = &[
    (14, |d| d.from(QUERIES)),
    (12, |d| d.from(MOVES)),
    (34, |d| d.from(CONTAINERS)),
    (26, |d| d.from(BACKUPS)),
    (9, |d| d.from(UPKEEP)),
    (5, |d| d.from(DISKS)),
    (9, |d| d.from(FEATURES)),
];

const QUERIES: Table<Command> = &[
    (12, |d| {
        d.on_with(
            "any",
            "failover status",
            &["", "", "$S", "--here", "--nagios"],
        )
    }),
    (1, |d| d.on("any", "failover watch --once")),
    (2, |d| d.on_with("any", "failover containers", &["", "$S"])),
    (1, |d| d.on("any", "failover logs $S/$C")),
    (1, |d| {
        d.on(
            "any",
            "failover check-machines node1=10.0.254.1 node2=10.0.254.2",
        )
    }),
    (1, |d| d.on_with("any", "failover why $S", &["", "{$B}"])),
    (1, |d| {
        d.on_with(
            "any",
            "failover",
            &[
                "history $S",
                "explain peer-connected",
                "peer-key /run/ssh/users",
            ],
        )
    }),
    (1, |d| {
        d.on_with(
            "$A",
            "failover",
            &["snapshots $S", "space $S", "init --check", "init --print"],
        )
    }),
    (1, |d| {
        d.on(
            "any",
            "failover support-bundle --output /run/bundle$N.tar.gz",
        )
    }),
    (3, |d| {
        d.on_with(
            "any",
            "failover shell $C -- busybox",
            &["ls /data", "cat </srv/host/notes"],
        )
    }),
    (4, |d| {
        let table = d.one_of(&[MOVES, CONTAINERS, UPKEEP, DISKS, FEATURES]);
        let Command { prompt, text } = d.from(table)?;
        d.on(&prompt, &text.replacen("failover", "failover plan", 1))
    }),
];

const MOVES: Table<Command> = &[
    (14, |d| {
        d.on_with(
            "any",
            "failover switch",
            &[
                "$S",
                "$S",
                "$S --to {$B}",
                "$S --to {$A}",
                "--from {$A}",
                "--all",
            ],
        )
    }),
    (2, |d| {
        d.on_with(
            "$B",
            "failover",
            &["takeover $S", "takeover-all {$A}", "start $S"],
        )
    }),
    (2, |d| {
        d.on_with(
            "$A",
            "failover",
            &["start $S", "boot", "release $S", "down $S"],
        )
    }),
    (1, |d| {
        d.on_with(
            "$A",
            "failover",
            &["stop $S", "release $S --alone", "shutdown"],
        )
    }),
    (1, |d| {
        d.on_with(
            "$A",
            "failover drill $S",
            &["", "--with-power-off", "--clean"],
        )
    }),
];

const CONTAINERS: Table<Command> = &[
    (10, |d| d.on("$A", "failover snapshot $S $C --name s$N")),
    (10, |d| {
        let name = snapshot(d)?;
        d.on(
            "any",
            &format!("failover rollback $S $C {name} --keep-as s$N"),
        )
    }),
    (3, |d| {
        let name = snapshot(d).filter(|_| d.world.guests.len() < MOST_CONTAINERS)?;
        d.on(
            "$A",
            &format!("failover restore-snapshot $S $C {name} --into c$N"),
        )
    }),
    (2, |d| {
        let name = snapshot(d)?;
        d.on("$A", &format!("failover delete-snapshot $S $C {name}"))
    }),
    (4, |d| d.on("any", "failover restart $S $C")),
    (3, |d| {
        d.on_with(
            "any",
            "failover set-container $S $C",
            &[
                "--memory 128M",
                "--cpus 0.5 --disk 1G",
                "--memory none --cpus none --disk none",
                "--ready 'exec:/bin/busybox true'",
            ],
        )
    }),
    (6, |d| {
        let other = d.world.stores.iter().find(|it| **it != d.store)?;
        d.on(
            "any",
            &format!("failover move-container $S $C --to {other}"),
        )
    }),
    // The checks cannot follow a store that disappears, so it is only asked for one that must stay.
    (1, |d| {
        d.guest()
            .filter(|it| it.placed)
            .and_then(|_| d.on("any", "failover remove-store $S"))
    }),
    (2, |d| {
        let guest = d.any_guest(|it| !it.subvolume).or(d.guest())?;
        d.on(
            "any",
            &format!("failover convert-container $S {}", guest.id.name),
        )
    }),
    (2, |d| {
        d.on("any", "failover restore $S $C")
            .filter(|_| d.world.guests.len() < MOST_CONTAINERS)
    }),
    (2, |d| d.on("any", "failover restore $S $C --path /etc")),
    (4, |d| {
        d.on("any", "failover clone $S $C c$N")
            .filter(|_| d.world.guests.len() < MOST_CONTAINERS)
    }),
    (2, |d| d.on("any", "failover stop-container $S $C")),
    (5, |d| {
        let guest = d
            .any_guest(|it| it.placed && !it.running)
            .or(d.guest().filter(|_| d.rng.u8(..4) == 0))?;
        d.on(
            "any",
            &format!("failover start-container $S {}", guest.id.name),
        )
    }),
    (4, |d| {
        let name = &d.any_guest(|_| true)?.id.name;
        let erase = r#"--erase "Ann: unused""#;
        d.on_with(
            "any",
            &format!("failover remove-container $S {name}"),
            &[erase, erase, erase, "--keep-data", ""],
        )
    }),
];

fn snapshot(d: &mut Draw<'_>) -> Option<String> {
    let id = &d.guest()?.id;
    let names = d
        .world
        .snapshots
        .iter()
        .filter(|(of, _)| of == id)
        .map(|(_, name)| name.clone());
    d.rng.choice(Vec::from_iter(names))
}

const BACKUPS: Table<Command> = &[
    (8, |d| {
        d.on_with(
            "$A",
            "backup snapshot --lxcpath /srv/$S/containers --into /srv/$S/backups",
            &["$C", "$C", "$C --no-freeze", ""],
        )
    }),
    (6, |d| {
        d.world.backups.first()?;
        let target = target(d);
        d.on(
            "$A",
            &format!("backup send --from /srv/$S/backups {target}"),
        )
    }),
    (6, |d| {
        let source = source(d).filter(|_| d.world.guests.len() < MOST_CONTAINERS)?;
        d.on(
            "$A",
            &format!("backup restore {source} --lxcpath /srv/$S/containers --name c$N"),
        )
    }),
    (4, |d| {
        let source = source(d)?;
        d.on(
            "$A",
            &format!("backup restore-test {source} --lxcpath /srv/$S/containers"),
        )
    }),
    (2, |d| {
        let target = if d.chance(50) {
            target(d)
        } else {
            String::new()
        };
        d.on(
            "$A",
            format!("backup prune /srv/$S/backups --policy 'min no' --keep-newest {target}")
                .trim_end(),
        )
    }),
    (2, |d| {
        let kept = d.rng.choice(&d.world.backups)?;
        let query = d.one_of(&[
            "list",
            "status --max-age 1h",
            "verify",
            "prune --keep-newest --policy 'min no'",
        ]);
        d.on(kept.node, &format!("backup {query} {}", kept.dir))
    }),
    (2, |d| {
        can_be_backed_up(d, std::slice::from_ref(&d.store))?;
        d.on_with("any", "backup run", &["snapshot $S", "send $S", "prune $S"])
    }),
];

fn target(d: &mut Draw<'_>) -> String {
    match d.rng.u8(..4) {
        0 => format!("--to {STREAMS}/$S --files"),
        1 => format!("--to {STREAMS}/$S --files --via 'ssh node2'"),
        2 => format!("--to {VAULT}/$S"),
        _ => format!("--to {VAULT}/$S --via 'ssh node2 backup'"),
    }
}

/// The container and the options that select one of its backups.
fn source(d: &mut Draw<'_>) -> Option<String> {
    let of_store = d
        .world
        .backups
        .iter()
        .filter(|it| it.dir.contains(&format!("/{}", d.store)));
    let kept = d.rng.choice(Vec::from_iter(of_store))?;
    let via = match &kept.dir {
        dir if dir.starts_with("/srv") || d.world.is_active(&d.store, kept.node) => String::new(),
        dir if dir.starts_with(STREAMS) => format!(" --files --via 'ssh {}'", kept.node),
        _ => format!(" --via 'ssh {} backup'", kept.node),
    };
    let time = d.rng.choice(&kept.times).filter(|_| d.chance(40));
    let time = time
        .map(|time| format!(" --snapshot {time}"))
        .unwrap_or_default();
    Some(format!("{} --from {}{via}{time}", kept.container, kept.dir))
}

const UPKEEP: Table<Command> = &[
    (4, |d| {
        d.on_with(
            "any",
            "failover",
            &[
                "apply",
                "apply",
                "reload $S",
                "up $S",
                "wait-sync $S --deadline 20s",
            ],
        )
    }),
    (3, |d| {
        d.on_with(
            "$A",
            "failover",
            &[
                "verify $S --rate 0",
                "scrub $S --rate 0",
                "scrub $S --rate 0 --repair",
            ],
        )
    }),
    (1, |d| {
        d.on_with(
            "any",
            "failover",
            &[
                "verify $S --last",
                "verify $S --cancel",
                "scrub --if-older 1h --rate 0",
            ],
        )
    }),
    (1, |d| {
        d.on_with(
            "any",
            "failover",
            &[
                "grow $S",
                r#"resync $S --accept "Ann: verified""#,
                "resume $S",
                "arm",
                "adopt $S",
            ],
        )
    }),
    (1, |d| d.on("$B", "failover down $S")),
];

const FEATURES: Table<Command> = &[
    (1, |d| {
        d.on_with(
            "any",
            "failover checklist",
            &["", "--tick capacity --by Ann"],
        )
    }),
    (3, |d| {
        d.on_with(
            "any",
            "failover enable fencing --command",
            &["/run/lab/power", "/run/lab/power", "/bin/false"],
        )
    }),
    (1, |d| d.on("any", "failover disable fencing")),
    (2, |d| {
        d.on_with(
            "any",
            "failover enable monitoring",
            &["--notify run=/bin/true", "--notify run=/bin/false", ""],
        )
    }),
    (2, |d| d.on("any", "failover disable monitoring")),
    (2, |d| {
        can_be_backed_up(d, &d.world.stores)?;
        d.on(
            "any",
            &format!("failover enable backups --own-login --to node2:{STREAMS}"),
        )
    }),
    (1, |d| d.on("any", "failover disable backups")),
    (2, |d| {
        d.on("any", "failover disable automatic")
            .filter(|_| d.world.has_agents)
    }),
    (8, |d| {
        let engine = match d.world.shape {
            Shape::Etcd => d.one_of(&[
                "--endpoints http://10.0.254.3:2379 --single-witness",
                "--witness witness=10.0.254.3",
            ]),
            Shape::Quorum => "--tiebreaker node3=10.0.254.3",
            _ => return None,
        };
        let is_due = !d.world.has_agents || d.chance(15);
        d.on(
            "any",
            &format!("failover enable automatic {engine} --watchdog off --timing relaxed"),
        )
        .filter(|_| is_due)
    }),
];

/// Containers in plain directories cannot be backed up, and a store with only those rightly fails.
fn can_be_backed_up(d: &Draw<'_>, stores: &[String]) -> Option<()> {
    let is_possible = |store: &String| {
        let guests = || d.world.guests.iter().filter(|it| it.id.store == *store);
        guests().any(|it| it.subvolume) || guests().next().is_none()
    };
    stores.iter().all(is_possible).then_some(())
}

/// Mostly mistakes, which must be refused.
const DISKS: Table<Command> = &[
    (4, |d| {
        let (spare, same) = (
            r#"--disk /dev/ubdc --erase "Ann: new""#,
            r#"--erase "Ann: worn""#,
        );
        let node = d.one_of(&["{$B}", "{$B}", "{$B}", "{$A}"]);
        d.on_with(
            "any",
            &format!("failover replace-disk $S {node}"),
            &[
                spare,
                same,
                "--disk /dev/ubdd",
                "--disk /dev/ubde",
                "--disk /dev/ubdb",
            ],
        )
    }),
    (2, |d| {
        let node = d.one_of(&["{$B}", "{$B}", "{$A}"]);
        d.on("$A", &format!("failover replace-node {node}"))
    }),
    (2, |d| {
        d.on_with(
            "any",
            "failover",
            &["prepare $S", "partition $S", "initialize $S", "init"],
        )
    }),
    (1, |d| {
        d.on("any", r#"failover resolve-split-brain $S --victim {$B} --keep /run/victim$N --accept "Ann: unsure""#).filter(|_| !d.world.needs_repair)
    }),
    (3, |d| {
        let create = "failover create r1 node2=10.0.254.2 node1=10.0.254.1 --fence-command /run/lab/power \
                      --drbd-option net.ping-int=2 --drbd-option net.ping-timeout=50 --drbd-option net.connect-int=2 --disk";
        let disks = [
            "/dev/ubdb",
            "/dev/ubdb --mount /srv/r0/r1",
            "/dev/ubda",
            "/dev/ubdd",
        ];
        d.on_with("any", create, &disks)
    }),
];

/// Several commands that belong together.
pub(super) const PROCEDURES: Table<String> = &[
    (3, |d| {
        can_be_backed_up(d, &d.world.stores)?;
        let host = if d.world.shape == Shape::Etcd {
            "node3"
        } else {
            "node2"
        };
        let enable = format!("$A? failover enable backups --own-login --to {host}:{STREAMS}\n");
        let first = d.one_of(&["", &enable]);
        d.text(&format!("{first}check backups"))
    }),
    (20, |d| {
        d.guest()
            .filter(|it| it.subvolume && !d.world.needs_repair)?;
        let back = d.one_of(&[
            "rollback $S $C s$N --keep-as k$N",
            "restore $S $C --snapshot s$N",
        ]);
        let lines = d.rng.u8(8..20);
        d.text(&format!(
            "$A? failover snapshot $S $C --name s$N\n$S/$C? echo $N >/data/after$N\n\
             $A? failover --verbose {back}\n  at {lines} kill $A\ncheck advice"
        ))
    }),
    (3, |d| {
        d.text("$B? failover handover $S\n  at 3 $A? failover release $S")
    }),
    (1, |d| {
        d.text("$B? failover evacuate {$A}\n  at 3 $A? failover evacuate {$A}")
    }),
    (1, |d| {
        d.text("$B? failover balance --take\n  at 3 $A? failover balance --give")
    }),
    (2, |d| d.text("$A? failover stop $S\n$A? failover start $S")),
    (2, |d| d.text("$B? failover down $S\n$B? failover up $S")),
    (1, |d| d.text("$B? failover shutdown\n$B? failover boot")),
    (2, |d| {
        let node = d.one_of(&testkit::BOTH);
        let between = d.from(SINGLE)?;
        let between = d.vary(between);
        let off = format!("failover maintenance {node} off");
        d.text(&format!(
            "$A? failover maintenance {node} on --reason 'Ann: kernel'\n  repair {off}\n{between}\n$A? {off}"
        ))
    }),
    (2, |d| {
        let (mode, between) = (d.one_of(&["freeze", "ignore"]), d.from(SINGLE)?);
        let steps = format!(
            "$A? failover disarm {mode} --reason 'Ann: cables'\n{}\n$B? failover arm",
            d.vary(between)
        );
        d.text(&steps).filter(|_| d.world.has_agents)
    }),
    (1, |d| {
        let steps = "$A? failover hand-back $S\n$B? failover hand-back $S\n$A? failover adopt $S\n$B? failover adopt $S";
        d.text(steps).filter(|_| !d.world.needs_repair)
    }),
    (1, |d| {
        let steps = "$B? failover down $S\n$B? failover wipe-metadata $S --erase 'Ann: anew'\n$B? failover prepare $S";
        d.text(steps).filter(|_| !d.world.needs_repair)
    }),
];
