#![allow(clippy::unwrap_used, reason = "tests")]
use super::parse::fence_deadline;
use super::*;

const GOOD: &str = r#"
version = 1

[[resource]]
name = "r0"
mount = "/srv/store1/"
lxcpath = "/srv/store1/containers"
owner = "node1"
nodes.node1.address = "10.0.254.1"
nodes.node2.address = "10.0.254.2"

[resource.fence]
method = "command"
status = ["/run/lab/power", "status", "{node}"]
off = ["/run/lab/power", "off", "{node}"]

[[resource.container]]
name = "app"
stop_deadline = "10s"
address = [{ ip = "10.1.0.20", mac = "00:16:3e:00:00:14", bridge = "br0" }]
ready.tcp = "10.1.0.20:7000"
"#;

fn refusal(text: &str) -> String {
    Placement::parse(text, "p.toml").unwrap_err().to_string()
}

#[test]
fn valid_placement_parses_and_unknown_resources_or_nodes_are_errors() {
    let placement = Placement::parse(GOOD, "p.toml").unwrap();
    let r0 = placement.resource("r0").unwrap();
    assert_eq!(r0.mount, Path::new("/srv/store1"));
    assert_eq!(r0.others("node2"), ["node1"]);
    assert_eq!(
        r0.containers[0].addresses[0].mac.to_string(),
        "00:16:3e:00:00:14"
    );
    assert_eq!(placement.local.drbd_conf, Path::new("/etc/drbd.conf"));
    let unknown = placement.resource("r7").unwrap_err();
    assert_eq!(unknown.kind(), ErrorKind::UnknownResource);
    assert_eq!(unknown.hint(), Some("it has: r0"));
    let nobody = r0.has("node9").unwrap_err();
    assert_eq!(nobody.kind(), ErrorKind::Placement);
}

#[test]
fn example_placement_has_the_default_values() {
    let text = include_str!("../../../ha-failover/examples/placement.toml");
    let placement = Placement::parse(text, "examples/placement.toml").unwrap();
    let r0 = placement.resource("r0").unwrap();
    assert_eq!(placement.local, Local::default());
    assert_eq!(r0.deadlines, Deadlines::default());
    assert!(matches!(&r0.fence, Fence::Command { deadline, .. } if *deadline == fence_deadline()));
    assert_eq!(r0.containers.len(), 2);
}

#[test]
fn placement_errors_name_the_file_line_and_column() {
    let at = refusal(&GOOD.replace("owner = \"node1\"", "onwer = \"node1\""));
    assert!(
        at.starts_with("placement p.toml:8:1: unknown field `onwer`"),
        "{at}"
    );
    let at = refusal(&GOOD.replace("owner = \"node1\"", "owner = \"node3\""));
    assert!(
        at.starts_with("placement p.toml:8:9: owner `node3` is not one of the nodes"),
        "{at}"
    );
    let at = refusal(&GOOD.replace("version = 1", "version = 3"));
    assert!(at.contains("p.toml:2:11"), "{at}");
    let at = refusal(&GOOD.replace("version = 1", "version = 2"));
    assert!(
        at.contains("p.toml:9:1: in version 2 each node has"),
        "{at}"
    );
    let at = refusal(&GOOD.replace("\"10s\"", "\"10 sec\""));
    assert!(
        at.contains("p.toml:19:") && at.contains("not a duration"),
        "{at}"
    );
    let at = refusal("version = 1\n[[resource]\n");
    assert!(at.contains("p.toml:2:"), "{at}");
    let at = refusal("version = 1\n");
    assert_eq!(at, "placement p.toml: it has no [[resource]]");
}

#[test]
fn invalid_paths_names_addresses_and_options_are_refused_with_the_reason() {
    for (from, to, what) in [
        (
            "/srv/store1/containers",
            "/srv/store2/containers",
            "must be the mount point",
        ),
        ("lxcpath = \"/srv", "lxcpath = \"srv", "absolute path"),
        (
            "name = \"app\"",
            "name = \"../app\"",
            "cannot be the name of a container",
        ),
        ("\"status\", \"{node}\"", "\"status\"", "{node}"),
        (
            "nodes.node2.address = \"10.0.254.2\"",
            "",
            "exactly two nodes",
        ),
        (
            "ready.tcp = \"10.1.0.20:7000\"",
            "ready = {}",
            "exactly one",
        ),
        (
            "00:16:3e:00:00:14",
            "00:16:3e:00:00",
            "not a hardware address",
        ),
        (
            "owner =",
            "mount_options = [\"degraded\"]\nowner =",
            "mount option `degraded`",
        ),
        (
            "version = 1",
            "version = 1\nlocal.state_dir = \"/srv/store1/state\"",
            "lies in the store",
        ),
    ] {
        assert!(GOOD.contains(from), "{from}");
        let said = refusal(&GOOD.replace(from, to));
        assert!(said.contains(what), "{to}: {said}");
    }
}

/// As described in docs/getting-started/upgrade.md.
#[test]
fn equivalent_placements_of_version_1_and_2_have_the_same_digest() {
    let digest = |version, nodes: &str| {
        let text = format!(
            "version = {version}\n[[resource]]\nname = 'r0'\nmount = '/srv/a'\nlxcpath = '/srv/a/c'\n{nodes}"
        );
        Placement::parse(&text, "a").unwrap().resources[0].digest()
    };
    let old =
        "owner = 'node2'\nnodes.node1.address = '10.0.254.1'\nnodes.node2.address = '10.0.254.2'";
    let new = "[[resource.node]]\nname = 'node1'\naddress = '10.0.254.1'\n[[resource.node]]\nname = 'node2'\naddress = '10.0.254.2'";
    assert_eq!(digest(1, old), digest(2, &format!("{new}\npreference = 1")));
    assert_ne!(digest(1, old), digest(2, new));
}

#[test]
fn digest_covers_shared_settings_and_ignores_the_local_section() {
    let one = Placement::parse(GOOD, "a").unwrap();
    let local = format!("local.state_dir = \"/elsewhere\"\n{GOOD}");
    let two = Placement::parse(&local, "b").unwrap();
    assert_eq!(one.resources[0].digest(), two.resources[0].digest());
    let other = Placement::parse(&GOOD.replace("\"10s\"", "\"20s\""), "c").unwrap();
    assert_ne!(one.resources[0].digest(), other.resources[0].digest());
    assert_eq!(
        differences(
            &one.resources[0].canonical(),
            &other.resources[0].canonical()
        ),
        ["containers.app.stop_deadline: \"10s\" here, \"20s\" there"]
    );
}

#[test]
fn containers_are_sorted_by_after_and_priority_and_cycles_are_refused() {
    let parse = |containers: &str| {
        let text = format!(
            r#"
version = 1
[[resource]]
name = "r0"
mount = "/srv/store1"
lxcpath = "/srv/store1/containers"
owner = "node1"
nodes.node1.address = "10.0.254.1"
nodes.node2.address = "10.0.254.2"
{containers}"#
        );
        Placement::parse(&text, "test").map(|p| {
            let names: Vec<_> = p.resources[0]
                .containers
                .iter()
                .map(|c| c.name.clone())
                .collect();
            names.join(" ")
        })
    };
    let container =
        |name: &str, rest: &str| format!("[[resource.container]]\nname = \"{name}\"\n{rest}\n");
    let order = parse(
        &[
            container("web", "after = [\"app\", \"db\"]\npriority = 9"),
            container("log", ""),
            container("app", "after = [\"db\"]"),
            container("db", "priority = 5"),
            container("last", "priority = -1"),
        ]
        .concat(),
    );
    assert_eq!(order.unwrap(), "db log app web last");
    let circle = [
        container("a", "after = [\"b\"]"),
        container("b", "after = [\"a\"]"),
        container("c", ""),
    ]
    .concat();
    let error = parse(&circle).unwrap_err().to_string();
    assert!(error.contains("wait for each other: a, b"), "{error}");
    for (wrong, says) in [("nobody", "not a container"), ("a", "itself")] {
        let text = container("a", &format!("after = [\"{wrong}\"]"));
        let error = parse(&text).unwrap_err().to_string();
        assert!(
            error.contains(says) && error.contains("test:12:"),
            "{error}"
        );
    }
}

/// What is commented out in the example is right, and its values are the defaults.
#[test]
fn automatic_section_of_the_example_parses_and_shows_the_defaults() {
    let example = include_str!("../../../ha-failover/examples/placement.toml");
    let begins = example.find("# [resource.automatic]").unwrap();
    let table = example[begins..]
        .lines()
        .take_while(|line| !line.is_empty());
    let table: Vec<_> = table.map(|line| line.trim_start_matches("# ")).collect();
    let parse = |table: &str| {
        let text = example.replacen(
            "[resource.deadlines]",
            &format!("{table}\n[resource.deadlines]"),
            1,
        );
        let mut placement = Placement::parse(&text, "test")?;
        Ok::<_, Error>(placement.resources.remove(0).automatic.unwrap())
    };
    let all = parse(&table.join("\n")).unwrap();
    let least: Vec<_> = table.iter().take(4).copied().collect();
    let least = parse(&least.join("\n")).unwrap();
    assert_eq!(all.user.as_deref(), Some("failover"));
    assert_eq!(
        (
            &all.prefix,
            all.lease,
            all.grace,
            all.engine_lost,
            all.single_witness,
            (all.watchdog, all.failback)
        ),
        (
            &least.prefix,
            least.lease,
            least.grace,
            least.engine_lost,
            least.single_witness,
            (least.watchdog, least.failback)
        )
    );
    let error = parse("[resource.automatic]\nengine = \"etcd\"\nendpoints = []").unwrap_err();
    assert!(error.to_string().contains("names no member"), "{error}");
    for (more, says) in [
        ("", "three nodes"),
        ("endpoints = [\"http://a\"]", "applies only to"),
    ] {
        let quorum = format!("[resource.automatic]\nengine = \"quorum\"\n{more}");
        let error = parse(&quorum).unwrap_err();
        assert!(error.to_string().contains(says), "{error}");
    }
}

#[test]
fn error_names_pasted_non_breaking_spaces_curly_quotes_and_markdown() {
    for (line, cause) in [
        ("version =\u{a0}1", "non-breaking"),
        ("a = \u{201c}b\u{201d}", "typographic"),
        ("```toml", "Markdown"),
    ] {
        let error = refusal(&GOOD.replace("version = 1", line));
        assert!(error.contains(cause), "{error}");
    }
}
