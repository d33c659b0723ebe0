#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;

use serde_json::{Value, json};

use super::file::PASSWORD_FILE;
use super::*;
use crate::placement::Placement;
use crate::placement::{Resource, differences, digest_of};

const PLACEMENT: &str = r#"
version = 1
[[resource]]
name = "r0"
mount = "/srv/a"
lxcpath = "/srv/a/c"
owner = "node1"
nodes.node1.address = "10.0.0.1"
nodes.node2.address = "10.0.0.2"
[resource.fence]
method = "command"
status = ["/power", "status", "{node}", "--password=HUSH"]
off = ["/power", "off", "{node}", "-p", "HUSH"]
[resource.automatic]
engine = "etcd"
endpoints = ["http://ann:HUSH@127.0.0.1:2379"]
[[resource.container]]
name = "db"
ready.exec = ["mysqladmin", "-pHUSH", "ping"]
"#;
/// The digest and the canonical form that release 0.2.0 gives for [`PLACEMENT`].
const DIGEST: &str = "678bfbde76a68508";
const RECORD: &str = include_str!("owner-0.2.0.json");

fn resource(text: &str) -> Resource {
    Placement::parse(text, "p.toml")
        .unwrap()
        .resources
        .remove(0)
}

#[track_caller]
fn assert_hidden(value: impl fmt::Debug) {
    let text = format!("{value:?}");
    assert!(!text.contains("HUSH"), "{text}");
}

#[test]
fn placement_with_masked_secrets_keeps_the_digest_and_differences_of_release_0_2_0() {
    let r0 = resource(PLACEMENT);
    let old = serde_json::from_str::<Value>(RECORD).unwrap()["placement"].take();
    assert_eq!(r0.canonical_with_secrets(), old);
    assert_eq!(
        [r0.digest(), digest_of(&r0.canonical()), digest_of(&old)],
        [DIGEST; 3]
    );
    assert_eq!(differences(&r0.canonical(), &old), [""; 0]);
    let record: crate::model::records::ledger::OwnerRecord = serde_json::from_str(RECORD).unwrap();
    assert_eq!(record.placement, r0.canonical());
    assert_hidden((Placement::parse(PLACEMENT, "p"), r0.canonical(), json!(r0)));
    for (at, _) in PLACEMENT.match_indices("HUSH") {
        let changed = resource(&format!("{}2{}", &PLACEMENT[..at], &PLACEMENT[at..]));
        let differ = differences(&changed.canonical(), &old);
        assert_eq!(differ.len(), 1);
        assert_hidden(differ);
    }
}

#[test]
fn placement_differences_are_described_in_words_instead_of_json() {
    let table = "[[resource.container]]";
    let more = PLACEMENT.replace(table, &format!("{table}\nname = 'web'\n{table}"));
    let differ = |a: &str, b: &str| differences(&resource(a).canonical(), &resource(b).canonical());
    assert_eq!(
        differ(PLACEMENT, &more),
        ["containers.web: absent here, present there"]
    );
    assert_eq!(
        differ(&format!("{PLACEMENT}{table}\nname = 'web'"), &more),
        [r#"start order of the containers: "db" "web" here, "web" "db" there"#]
    );
}

#[test]
fn parse_error_for_a_typo_anywhere_in_the_placement_shows_no_secret() {
    for at in 0..PLACEMENT.len() {
        for typed in ["", "\"", "\n", "]", "="] {
            let text = format!("{}{typed}{}", &PLACEMENT[..at], &PLACEMENT[at + 1..]);
            assert_hidden(Placement::parse(&text, "p").err());
        }
    }
}

#[test]
fn password_file_may_have_a_bom_or_surrounding_whitespace_but_no_second_line() {
    let dir = tempfile::tempdir().unwrap();
    let read = |bytes: &[u8]| {
        let file = dir.path().join("password");
        fs::write(&file, bytes).unwrap();
        Secret::read(&file)
    };
    for text in ["a b", "a b\n", "a b\r\n", "\u{feff}a b", "\n a b \n\n"] {
        assert_eq!(read(text.as_bytes()).unwrap().expose(), "a b");
    }
    for bytes in [
        &b"\n"[..],
        b"HUSH\naction=off",
        b"HUSH\raction=off",
        b"HUSH\xff",
        b"a\0b\0",
        &[b'a'; PASSWORD_FILE.bytes() as usize + 1],
    ] {
        assert_hidden(read(bytes).unwrap_err());
    }
    assert!(Secret::read(dir.path()).is_err());
}

#[test]
fn secret_arguments_that_a_command_echoes_are_masked_in_its_output() {
    let redactor =
        Redactor::for_command(&["/x", "off", "--password=one\ttwo", "-pthree", "y -P 'four'"]);
    assert_eq!(
        redactor.redact(r"...ree off: one\ttwo, three, four"),
        "...*** off: ***, ***, ***"
    );
}
