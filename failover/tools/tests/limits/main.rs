//! Huge, endless, deeply linked and oddly saved input.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

mod growth;
mod site;

use std::fs::{self, File};
use std::io::ErrorKind;
use std::process::Command;
use std::time::Duration;

use bounded_read::Limit;
use ha_failover::Placement;
use serde_json::json;
use site::*;

const DOCTOR: &str = "doctor --tree node1=tree";

#[track_caller]
fn assert_has(output: &str, part: &str) {
    assert!(
        output.contains(part),
        "no {part:?} in: {}",
        bounded_read::excerpt(output)
    );
}

#[test]
fn the_manual_states_each_limit() {
    let page = include_str!("../../../../docs/reference/input-limits.md");
    for limit in [
        Limit::CONFIG,
        Limit::CREDENTIAL,
        Limit::STATE,
        Limit::LOG,
        Limit::KERNEL,
        Limit::OUTPUT,
        Limit::REQUEST,
        Limit::MESSAGE,
    ] {
        assert_has(page, &format!("| {} | {limit} |", limit.subject()));
    }
}

#[test]
fn an_oversized_file_is_refused_with_its_path_and_the_size_limit() {
    for (file, command, limit) in [
        (PLACEMENT, "failover status", Limit::CONFIG),
        (JOURNAL, "failover history r0", Limit::LOG),
        ("state/r0/ledger.json", "failover status", Limit::STATE),
        ("key.pub", "failover peer-key key.pub", Limit::CREDENTIAL),
        (DRBD_CONF, DOCTOR, Limit::CONFIG),
        (CONTAINER, DOCTOR, Limit::CONFIG),
        ("tree/etc/network/interfaces", DOCTOR, Limit::CONFIG),
    ] {
        let site = Site::new();
        File::create(site.write(file, ""))
            .unwrap()
            .set_len(3 << 30)
            .unwrap();
        let output = site.fails(command);
        assert_has(&output, file);
        assert_has(&output, &limit.to_string());
    }
}

#[test]
fn endless_input_is_refused() {
    let site = Site::new();
    assert_has(&site.fails("failover serve-peer </dev/zero"), "64 MiB");
    let greets = "failover serve-peer >hello; cat hello /dev/zero | failover serve-peer";
    assert_has(&site.fails(greets), "64 MiB");
    assert_has(&site.fails("failover watch --replay /dev/zero"), "256 MiB");

    let text = fs::read_to_string(site.path(PLACEMENT)).unwrap();
    site.write(
        PLACEMENT,
        text.replace("'node2',", "'node2', ssh = 'node2',"),
    );
    site.write("ssh", "#!/bin/sh\nexec cat /dev/zero 2>/dev/null\n");
    assert_has(
        &site.fails("install ssh /run; PATH=/run:$PATH; failover status"),
        "64 MiB",
    );

    let ran = node_ops::program::run_for_output(&mut Command::new("yes"), Duration::from_secs(600));
    assert_eq!(ran.err().unwrap().kind(), ErrorKind::FileTooLarge);
}

#[test]
fn a_message_quotes_only_part_of_a_long_line() {
    let long = "a".repeat(1_000_000);
    for (file, command, text) in [
        (PLACEMENT, "failover status", format!("{long} = 1")),
        (DRBD_CONF, DOCTOR, long.clone()),
        (CONTAINER, DOCTOR, format!("lxc.{long} = 1")),
    ] {
        let site = Site::new();
        site.write(file, text);
        assert!(site.fails(command).len() < 10_000, "{file}");
    }
}

#[test]
fn status_with_10000_containers_and_20000_operations_neither_crashes_nor_hangs() {
    let site = Site::new();
    site.write(PLACEMENT, site.placement(1) + &containers(10_000));
    site.write(JOURNAL, operations(20_000, "Ann"));
    assert_has(&site.fails("failover status"), "r0");
}

#[test]
fn glob_pattern_with_many_stars_does_not_hang_doctor() {
    let site = Site::new();
    site.write(&format!("tree/etc/network/{}", "a".repeat(200)), "");
    let expected = site.run(DOCTOR);
    site.write(
        "tree/etc/network/interfaces",
        format!("source {}b", "*a".repeat(100)),
    );
    assert_eq!(site.run(DOCTOR), expected);
}

#[test]
fn backup_verify_checks_each_file_once_despite_symlink_loops() {
    let script = "mkdir d; ln -s . d/a; ln -s . d/b; echo >d/x.stream; backup --json verify d";
    assert_eq!(
        Site::new().fails(script).matches(r#""ok":false"#).count(),
        1
    );
}

#[test]
fn cyclic_overlong_or_exponential_lxc_includes_are_reported_once() {
    let include = |n: usize| format!("lxc.include = /{n}.conf\n");
    let shapes: [(usize, &dyn Fn(usize) -> String); 3] = [
        (12, &|_| "lxc.include = /\n".into()),
        (100, &|n| include(n + 1)),
        (30, &|n| include(n + 1).repeat(if n < 29 { 2 } else { 0 })),
    ];
    for (files, text) in shapes {
        let site = Site::new();
        site.write(CONTAINER, include(0));
        for n in 0..files {
            site.write(&format!("tree/{n}.conf"), text(n));
        }
        assert_eq!(site.fails(DOCTOR).matches("lxc-include-loop").count(), 1);
    }
}

#[test]
fn newline_in_a_reason_cannot_forge_an_output_line() {
    let (site, reason) = (Site::new(), "Ann\nFORGED");
    site.write(JOURNAL, operations(1, reason));
    assert_has(&site.run("failover history r0").1, "Ann FORGED");
    site.write(
        "state/maintenance.json",
        json!({"reason": reason, "since": "today"}).to_string(),
    );
    assert_has(&site.fails("failover --json status"), "Ann FORGED");
    let attestation = ha_failover::Attestation::new(reason).unwrap();
    assert_has(&attestation.to_string(), "Ann FORGED");
    site.write(PLACEMENT, format!("{reason:?} = 1"));
    assert_has(&site.fails("failover status"), r"Ann\nFORGED");
}

#[test]
fn watch_creates_a_socket_with_a_relative_path_below_the_current_directory() {
    let script = "mkdir run; failover watch --socket run/w &
                  until test -e run/w -o -e /run/w; do kill -0 $! || exit; sleep 0.1; done; test -e run/w";
    assert_eq!(Site::new().run(script).0, 0);
}

#[test]
fn crlf_bom_and_utf16_files_parse_the_same_or_the_encoding_is_named() {
    let forms = |text: &str| -> [Vec<u8>; 4] {
        let marked = format!("\u{feff}{text}");
        [
            text.replace('\n', "\r\n").into(),
            text.replace('\n', "\r").into(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.into(),
        ]
    };
    let site = Site::new();
    let digest = |path| Placement::load(path).unwrap().resources[0].digest();
    let expected = digest(site.path(PLACEMENT));
    let [crlf, cr, utf16, marked] = forms(&format!("# A comment.\n{}", site.placement(1)));
    for form in [crlf, utf16, marked] {
        assert_eq!(digest(site.write(PLACEMENT, form)), expected);
    }
    let error = Placement::load(site.write(PLACEMENT, cr)).unwrap_err();
    assert_has(&error.chain(), "carriage return");
    for (file, text, lone_cr) in [
        (
            DRBD_CONF,
            format!("# r0\n{}", resources(1)),
            Some("carriage return"),
        ),
        (
            CONTAINER,
            "lxc.uts.name = a\nlxc.tty.max = 1\n".into(),
            None,
        ),
    ] {
        let site = Site::new();
        site.write(file, &text);
        let expected = site.run(DOCTOR);
        let causes = [None, lone_cr, Some("UTF-8"), Some("byte order mark")];
        for (form, cause) in forms(&text).into_iter().zip(causes) {
            site.write(file, form);
            match cause {
                Some(cause) => assert_has(&site.run(DOCTOR).1, cause),
                None => assert_eq!(site.run(DOCTOR), expected),
            }
        }
    }
}

#[test]
fn key_file_or_command_list_with_bare_cr_line_ends_is_refused() {
    let site = Site::new();
    site.write("key.pub", "ssh-ed25519 AAAA one\rssh-ed25519 BBBB two\r");
    assert_has(
        &site.fails("failover peer-key key.pub"),
        "is not a public key",
    );
    site.write("list", "# A comment.\rnode1: drbdadm up r0\r");
    assert_has(&site.fails(&format!("{DOCTOR} --commands list")), "list:1");
}
