//! Table tests of `enable`, `disable` and the distribution of files, on surveys without nodes.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::path::Path;

use ha_core::secret::Secret;

use super::*;
use crate::Apply;
use crate::model::named::{NamedFile, Version, digest};
use crate::planners::survey::Survey;
use crate::protocol::{Call, call};
use crate::tests::{check, healthy, outline};

const FILE: &str = "/etc/ha-failover/password";

/// A node's content of a file, `-` if it is missing, and the version that it last had in common.
type Held = (&'static str, Option<(&'static str, u64)>);

#[test]
fn apply_overwrites_a_file_on_the_peer_only_if_it_is_an_unedited_earlier_version() {
    #[rustfmt::skip]
    let table: [(Held, Held, &str); 10] = [
        (("new", None), ("-", None), "new"),
        (("new", Some(("old", 1))), ("old", Some(("old", 1))), "new"),
        (("new", Some(("new", 2))), ("old", Some(("old", 1))), "new"),
        (("-", Some(("old", 1))), ("old", Some(("old", 1))), "a gets old"),
        (("-", None), ("own", None), "unchanged"),
        (("new", Some(("old", 1))), ("link", Some(("link", 1))), "unchanged"),
        (("new", None), ("own", None), "warning"),
        (("old", Some(("old", 1))), ("edited", Some(("old", 1))), "warning"),
        (("old", Some(("old", 1))), ("new", Some(("new", 2))), "warning"),
        (("old", Some(("old", 1))), ("-", Some(("-", 2))), "warning"),
    ];
    let file = |text: &str| {
        (text != "-").then(|| NamedFile {
            is_link: text == "link",
            ..NamedFile::private(text)
        })
    };
    for (source, peer, expected) in table {
        let mut survey = healthy();
        for (node, (text, common)) in survey.nodes.iter_mut().zip([source, peer]) {
            node.named.contents.insert(FILE.into(), file(text));
            let version = common.map(|(text, serial)| Version {
                digest: digest(file(text).as_ref()),
                serial,
            });
            node.named
                .common
                .extend(version.map(|version| (FILE.into(), version)));
        }
        let plan = Apply::default().plan_from(&survey).unwrap();
        let written = plan.calls().find_map(|(node, call)| match call {
            Call::WriteNamedFiles(call::WriteNamedFiles(files)) => Some((
                node,
                files[Path::new(FILE)]
                    .as_ref()
                    .map_or("-".into(), NamedFile::text),
            )),
            _ => None,
        });
        let otherwise = if plan.summary().findings.is_empty() {
            "unchanged"
        } else {
            "warning"
        };
        let seen = match written {
            Some(("b", text)) => text,
            Some((node, text)) => format!("{node} gets {text}"),
            None => otherwise.into(),
        };
        assert_eq!(seen, expected, "{source:?} {peer:?}");
    }
}

#[test]
fn a_fence_device_is_tested_before_it_is_used() {
    let mut agent = FenceAgent::new("fence_ipmilan");
    agent.password = Some(Secret::new("hunter2"));
    agent
        .nodes
        .insert("a".into(), [("ip".into(), "10.0.1.1".into())].into());
    let plan =
        |agent: &FenceAgent, survey: &Survey| EnableFencing::Agent(agent.clone()).plan_from(survey);
    check(
        |survey| plan(&agent, survey),
        &[(|_| {}, "error: b has no fence device")],
    );
    agent
        .nodes
        .insert("b".into(), [("ip".into(), "10.0.1.2".into())].into());
    check(
        |survey| plan(&agent, survey),
        &[
            (
                |_| {},
                "install-config@b test-fence-device@a test-fence-device@b reload@a",
            ),
            (|_| {}, "fencing resource-and-stonith"),
            (|_| {}, "lanplus = true"),
            (|s| _ = s.lose_peer(), "refused: node-not-reached b"),
            (
                |s| _ = s.edit(1, "20s", "25s"),
                "refused: placement-differs b",
            ),
        ],
    );
    let shown = plan(&agent, &healthy()).unwrap().summary().to_string();
    assert!(
        shown.contains("fence-password") && !shown.contains("hunter2"),
        "{shown}"
    );
    agent.parameters.insert("password".into(), "hunter2".into());
    let refusal = outline(plan(&agent, &healthy()));
    assert!(
        refusal.contains("is a secret") && !refusal.contains("hunter2"),
        "{refusal}"
    );
}

#[test]
fn an_existing_etcd_is_tested_before_the_agents_start() {
    let etcd = ExistingEtcd {
        endpoints: vec!["http://10.0.0.3:2379".into()],
        ..ExistingEtcd::default()
    };
    let enable = EnableAutomatic {
        engine: Some(Engine::Existing(etcd)),
        ..EnableAutomatic::default()
    };
    fn install(survey: &mut Survey) -> &mut Survey {
        survey
            .nodes
            .iter_mut()
            .for_each(|node| node.inventory.has_agent = true);
        survey
    }
    check(
        |survey| enable.plan_from(survey, None),
        &[
            (|_| {}, "refused: program-missing a"),
            (|s| _ = install(s), "enroll@a enroll@b reload@a"),
            (
                |s| _ = install(s),
                "heartbeat = { port = 7700, timeout = \"750ms\" }",
            ),
            (|s| _ = install(s), "client_lease = \"7s\""),
            (|s| _ = install(s), "ping-int 1;"),
            (
                |s| _ = install(s),
                "enable-units@b arm@a await-agent@a await-agent@b",
            ),
            (
                |s| install(s).facts(0).drbd.as_mut().unwrap().peers.clear(),
                "refused: peer-disk-not-up-to-date r0",
            ),
            (
                |s| {
                    _ = install(s).edit(0, "old;", "old; ping-int 20;").edit(
                        1,
                        "old;",
                        "old; ping-int 20;",
                    )
                },
                "lease = \"50s\"",
            ),
        ],
    );
    check(
        |survey| EnableAutomatic::default().plan_from(survey, None),
        &[(|_| {}, "error: automatic failover needs a third machine")],
    );
}

#[test]
fn a_malformed_backup_target_or_one_that_would_need_quoting_is_refused() {
    for good in ["/srv/backups", "nas:/volume1/backups/", "ann@[fd00::1]:/b"] {
        assert!(good.parse::<BackupTarget>().is_ok(), "{good}");
    }
    for bad in [
        "",
        "nas",
        "nas:backups",
        ":/b",
        "-oProxyCommand=x:/b",
        "/a b",
        "/a'b",
        "/$HOME",
        "ssh://nas/b",
        "/a%i",
    ] {
        assert!(bad.parse::<BackupTarget>().is_err(), "{bad}");
    }
}
