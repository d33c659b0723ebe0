//! The placement keys for timing, client networks and HTTP checks.
#![allow(clippy::unwrap_used, reason = "tests")]

use ha_failover::placement::{ClientNetwork, HttpUrl, differences};
use ha_failover::{Placement, Resource, Result};

fn parse(resource: &str, automatic: &str, container: &str) -> Result<Resource> {
    let text = format!(
        "version = 2\n[[resource]]\nname = 'r0'\nmount = '/srv/s'\nlxcpath = '/srv/s/c'\n{resource}
         node = [{{ name = 'a', address = '10.0.0.1' }}, {{ name = 'b', address = '10.0.0.2' }}]
         [resource.automatic]\nengine = 'etcd'\nendpoints = ['http://c']\n{automatic}
         [[resource.container]]\nname = 'web'\n{container}
         address = [{{ ip = '10.1.0.20', mac = '00:16:3e:00:00:14', bridge = 'br0' }}]"
    );
    Ok(Placement::parse(&text, "test")?.resources.remove(0))
}

#[test]
fn timing_profile_sets_lease_and_grace_unless_they_are_given_explicitly() {
    for (keys, times) in [
        ("", (30, 1)),
        ("timing = 'relaxed'", (30, 1)),
        ("timing = 'balanced'", (20, 1)),
        ("timing = 'fast'", (16, 0)),
        ("timing = 'fast'\nlease = '30s'", (30, 0)),
        ("timing = 'fast'\ngrace = '1s'", (16, 1)),
    ] {
        let automatic = parse("", keys, "").unwrap().automatic.unwrap();
        assert_eq!(
            (automatic.lease.as_secs(), automatic.grace.as_secs()),
            times,
            "{keys}"
        );
    }
}

#[test]
fn omitted_monitoring_keys_are_not_part_of_the_placement_digest() {
    let canonical = parse("", "", "").unwrap().canonical().to_string();
    for key in ["timing", "heartbeat", "client_network"] {
        assert!(!canonical.contains(key), "{canonical}");
    }
}

#[test]
fn client_networks_default_to_the_bridges() {
    let networks = |key| parse(key, "", "").unwrap().client_networks();
    assert_eq!(networks(""), [ClientNetwork::new("br0", None)]);
    assert_eq!(networks("client_network = []"), []);
    assert_eq!(
        networks("client_network = [{ interface = 'bond0.7', gateway = 'fe80::1' }]"),
        [ClientNetwork::new("bond0.7", "fe80::1".parse().ok())]
    );
}

#[test]
fn health_check_url_gets_a_default_port_and_path_and_its_query_is_masked() {
    for (written, full) in [
        ("http://10.1.0.20", "http://10.1.0.20:80/"),
        ("http://[fd00::1]?a#b", "http://[fd00::1]:80/?a"),
        ("http://10.1.0.20:81/up", "http://10.1.0.20:81/up"),
    ] {
        assert_eq!(written.parse::<HttpUrl>().unwrap().expose(), full);
    }
    let [one, other] = [1, 2].map(|n| {
        parse(
            "",
            "",
            &format!("ready.http = 'http://10.1.0.20/?sesame{n}'"),
        )
        .unwrap()
    });
    let found = differences(&one.canonical(), &other.canonical());
    assert_eq!(found.len(), 1);
    assert!(!format!("{one:?} {} {found:?}", one.canonical()).contains("sesame"));
}

#[test]
fn invalid_monitoring_keys_are_refused_with_the_reason() {
    for (result, names) in [
        (
            parse("client_network = [{ interface = '' }]", "", ""),
            "interface",
        ),
        (
            parse(
                "client_network = [{ interface = 'a', gateway = '::' }]",
                "",
                "",
            ),
            "gateway",
        ),
        (parse("", "timing = 'quick'", ""), "balanced"),
        (parse("", "heartbeat = { port = 0 }", ""), "port"),
        (
            parse("", "heartbeat = { port = 1, timeout = '60ms' }", ""),
            "timeout",
        ),
        (
            parse("", "", "ready.http = 'https://10.1.0.20'"),
            "ready.exec",
        ),
        (parse("", "", "ready.http = 'http://web/'"), "IP address"),
        (
            parse("", "", "ready.http = 'http://0.0.0.0/'"),
            "IP address",
        ),
        (parse("", "", "ready.http = 'http://10.1.0.20:0/'"), "port"),
        (
            parse("", "", "ready.http = 'http://[fd00::1]:80800/'"),
            "port",
        ),
        (
            parse("", "", "ready.http = 'http://u:p@10.1.0.20/'"),
            "login",
        ),
        (
            parse(
                "client_network = [{ interface = 'br0', gateway = '255.255.255.0' }]",
                "",
                "",
            ),
            "neighbour",
        ),
        (
            parse("", "", "ready.http = \"http://10.1.0.20/\\r\\nA: b\""),
            "percent",
        ),
        (
            parse(
                "",
                "",
                "ready = { http = 'http://10.1.0.20', exec = ['a'] }",
            ),
            "exactly one",
        ),
    ] {
        let error = result.unwrap_err().to_string();
        assert!(error.contains(names), "{error}");
    }
}
