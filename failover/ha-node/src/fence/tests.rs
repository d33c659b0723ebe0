#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;

use super::*;
use ha_core::model::evidence::FenceEvidence;
use ha_core::placement::Placement;
use ha_core::placement::differences;

fn parse(fence: &str) -> Result<Resource> {
    let text = format!(
        "version = 1\n[[resource]]\nname = 'r0'\nmount = '/srv/a'\nlxcpath = '/srv/a/c'\nowner = 'node1'\n\
         nodes.node1.address = '10.0.0.1'\nnodes.node2.address = '10.0.0.2'\n[resource.fence]\n{fence}\n"
    );
    Ok(Placement::parse(&text, "p.toml")?.resources.remove(0))
}

/// Scripts that get the node as `$0`.
fn command(status: &str, off: &str) -> Resource {
    let argv = |script| format!("['/bin/sh', '-c', '{script}', '{{node}}']");
    parse(&format!(
        "method = 'command'\nstatus = {}\noff = {}",
        argv(status),
        argv(off)
    ))
    .unwrap()
}

fn on_node2(resource: &Resource) -> Configured {
    Configured::new(&resource.fence, Some("node2"))
}

#[test]
fn broken_fence_command_yields_no_evidence_and_fails_the_device_check() {
    const ONLY_NODE1: &str = "[ $0 = node2 ] || exit 2";
    for (status, off) in [
        ("exit 2", "exit 2"),
        ("if", "if"),
        ("exit 2", "exit 0"),
        (ONLY_NODE1, ONLY_NODE1),
        ("kill -9 $$", "exit 0"),
    ] {
        let resource = command(status, off);
        for prove in [FenceEvidence::seen, FenceEvidence::obtain] {
            assert!(
                prove(&mut on_node2(&resource), "node1").is_err(),
                "{status}"
            );
        }
        let finding = check_device(&resource, "node1").unwrap_err();
        assert_eq!(finding.code, Code::FenceDeviceUnusable, "{status}");
    }
}

#[test]
fn checking_whether_a_node_is_off_never_runs_the_power_off_command() {
    let dir = tempfile::tempdir().unwrap();
    let flag = dir.path().join("off");
    for status in ["exit 0", "exit 1", "exit 2"] {
        let resource = command(status, &format!(": >{}", flag.display()));
        assert!(FenceEvidence::seen(&mut on_node2(&resource), "node1").is_err());
        assert!(!flag.exists(), "{status}");
    }
}

#[test]
fn peer_is_proved_off_even_if_the_local_fence_device_is_unreachable() {
    for own in ["exit 0", "exit 1", "exec sleep 600"] {
        let resource = command(&format!("[ $0 = node2 ] && {own}; exit 2"), "exit 0");
        let evidence = FenceEvidence::seen(&mut on_node2(&resource), "node1").unwrap();
        assert!(!evidence.has_powered_node_off());
    }
}

#[test]
fn a_fence_agent_gets_its_parameters_and_secrets_on_standard_input() {
    let dir = tempfile::tempdir().unwrap();
    let at = dir.path().display();
    let resource = parse(&format!(
        "method = 'agent'\nagent = 'fence_x'\npassword_file = '{at}/{{node}}'\n\
         parameters = {{ lanplus = true, ipport = 623, ip = '{{node}}-bmc' }}\n\
         [resource.fence.nodes.node2]\nagent = '/opt/y'\nparameters.ipport = 624\nsecret_files.community = '{at}/node1'"
    ))
    .unwrap();
    assert_eq!(
        resource.fence.programs(),
        ["/opt/y", "/usr/sbin/fence_x"].map(Path::new)
    );
    let missing = check_device(&resource, "node1").unwrap_err().evidence;
    assert!(missing.contains(&format!("{at}/node1")), "{missing}");
    fs::write(dir.path().join("node1"), "a=b #{node}\n").unwrap();
    fs::write(dir.path().join("node2"), "\"quoted\"").unwrap();
    let input = |action, node| {
        Invocation::new(&resource.fence, action, node)
            .unwrap()
            .input()
    };
    assert_eq!(
        input(FenceAction::Status, "node1"),
        "action=status\nip=node1-bmc\nipport=623\nlanplus=1\nnodename=node1\npassword=a=b #{node}\n"
    );
    assert_eq!(
        input(FenceAction::Off, "node2"),
        "action=off\ncommunity=a=b #{node}\nip=node2-bmc\nipport=624\nlanplus=1\nnodename=node2\npassword=\"\"quoted\"\"\n"
    );
}

#[test]
fn unknown_fence_parameters_are_compared_without_showing_their_values() {
    let with = |value| {
        parse(&format!(
            "method = 'agent'\nagent = 'x'\nparameters = {{ plug = '{{node}}', pin = '{value}' }}"
        ))
        .unwrap()
    };
    let (a, b) = (with("HUSH1"), with("HUSH2"));
    let differ = differences(&a.canonical(), &b.canonical());
    assert!(
        differ[0].starts_with("fence.nodes.node1.parameters.pin"),
        "{differ:?}"
    );
    let shown = format!("{a:?} {} {differ:?}", a.canonical());
    assert!(!shown.contains("HUSH"), "{shown}");
}

#[test]
fn invalid_fence_settings_are_refused_with_the_reason_and_no_secret() {
    for (keys, expected) in [
        ("parameters.plug = '{node}'", "`agent` is missing"),
        ("agent = '/bin/x -p HUSH'", "without arguments"),
        (
            "agent = 'x'\nnodes.node1.parameters.ip = 'a'",
            "[resource.fence.nodes.node2]",
        ),
        (
            "agent = 'x'\nnodes.node1.parameters.ip = 'a'\nnodes.node2.parameters.ip = 'a'",
            "the wrong node",
        ),
        ("nodes.node3.agent = 'x'", "`node3` is not a node"),
        ("parameters.password = 'HUSH'", "`password_file`"),
        ("password = 'HUSH'", "unknown field `password`"),
        ("password_file = 'HUSH'", "absolute path"),
        (
            "parameters = 'password=HUSH'",
            "invalid type: string, expected",
        ),
        ("parameters.action = 'reboot'", "remove the parameter"),
        ("parameters.--ip = 'a'", "without leading dashes"),
        ("parameters.ip = \"a\\naction=off\"", "line break"),
        ("parameters.ip = ['HUSH']", "must be a string"),
        ("off = ['/x', 'HUSH']", "belong to method = \"command\""),
    ] {
        let error = parse(&format!("method = 'agent'\n{keys}"))
            .unwrap_err()
            .chain();
        assert!(
            error.contains(expected) && !error.contains("HUSH"),
            "{keys}: {error}"
        );
    }
    assert!(parse("method = 'operator'\nagent = 'x'").is_err());
}

#[test]
fn storage_fence_agent_is_refused_and_cloud_agents_get_a_longer_deadline() {
    let agent = |name: &str, more: &str| {
        parse(&format!(
            "method = 'agent'\nagent = '{name}'\nparameters.plug = '{{node}}'\n{more}"
        ))
        .unwrap()
    };
    let scsi = agent("fence_scsi", "");
    let error = FenceEvidence::obtain(&mut on_node2(&scsi), "node1").unwrap_err();
    assert!(error.chain().contains("does not cut the power"), "{error}");
    for (name, more, seconds) in [
        ("fence_ipmilan", "", 60),
        ("fence_azure_arm", "", 180),
        ("fence_aws", "deadline = '90s'", 90),
    ] {
        assert_eq!(
            agent(name, more).fence.deadline().as_secs(),
            seconds,
            "{name}"
        );
    }
}
