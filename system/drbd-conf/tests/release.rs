//! Options and statements of each release, every one compared with `drbdadm` of
//! 8.4 and of 9.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

mod common;

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use drbd_conf::{Config, Document, Drbdadm, Section, every_option};

/// Both versions, each with its reference program. The one for 9 is Debian's.
fn readers() -> Option<[(Drbdadm, PathBuf); 2]> {
    Some([
        (
            Drbdadm::V84,
            testkit::drbd_utils::find("DRBDADM84", "drbdadm-84")?,
        ),
        (
            Drbdadm::V9 { utils: 22 },
            testkit::drbd_utils::find("DRBDADM", "drbdadm")?,
        ),
    ])
}

/// Whether it accepts a text, and its message.
fn reads(program: &PathBuf, text: &str) -> (bool, String) {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("drbd.conf");
    fs::write(&file, text).unwrap();
    fs::write(dir.path().join("template"), "common { }\n").unwrap();
    let mut command = Command::new(program);
    command.env("__DRBD_NODE__", "alpha");
    command.env("DRBD_DRIVER_VERSION_OVERRIDE", "9.2.18");
    command.arg("-c").arg(&file).args(["-d", "dump", "all"]);
    let out = testkit::drbd_utils::output(&mut command);
    let said = String::from_utf8_lossy(&out.stderr).into_owned();
    (out.status.success(), said)
}

fn with(resource: &str, host: &str) -> String {
    format!(
        "global {{ usage-count no; disable-ip-verification; }}
resource r0 {{
  {resource}
  device /dev/drbd1; disk /dev/x; meta-disk internal;
  on alpha {{ address 10.0.0.1:7788; {host} }}
  on beta {{ address 10.0.0.2:7788; }}
}}
"
    )
}

/// One option in its section.
fn one(section: Section, name: &str, value: &str) -> String {
    let gap = if value.is_empty() { "" } else { " " };
    let text = format!("{} {{ {name}{gap}{value}; }}", section.keyword());
    with(&text, "")
}

#[test]
fn every_option_is_predicted_readable_exactly_if_that_drbdadm_release_accepts_it() {
    let Some(readers) = readers() else { return };
    let (mut tried, mut refused) = (0, [0, 0]);
    for (section, name, values) in every_option() {
        for value in values {
            let text = one(section, &name, &value);
            let config = Config::parse(&text, "drbd.conf").unwrap();
            for (n, (reader, program)) in readers.iter().enumerate() {
                let (read, said) = reads(program, &text);
                let of = format!("{reader}: {} {name} {value}: {said}", section.keyword());
                assert_eq!(config.is_read_by(*reader), read, "{of}");
                let found = config.findings_for(*reader);
                let codes = found.iter().filter(|d| d.code == "not-of-release");
                assert_eq!(codes.count() > 0, !read, "{of}");
                refused[n] += usize::from(!read);
                tried += 1;
            }
        }
    }
    println!("{tried} tried, {refused:?} refused");
    assert!(tried > 500 && refused.iter().all(|n| *n > 20));
}

#[test]
fn every_option_rewritten_for_a_drbdadm_release_is_accepted_by_that_release() {
    let Some(readers) = readers() else { return };
    for (section, name, values) in every_option() {
        for value in values {
            let text = one(section, &name, &value);
            for (reader, program) in &readers {
                let mut file = Document::parse(text.as_str(), "drbd.conf").unwrap();
                let done = file.fit(*reader).unwrap();
                let (read, said) = reads(program, file.text());
                let of = format!("{reader}: {} {name} {value}", section.keyword());
                assert!(read, "{of}: {said}\n{}", file.text());
                // A text that it accepts, in current syntax, stays as it is.
                let before = Config::parse(&text, "drbd.conf").unwrap();
                let after = Config::parse(file.text(), "drbd.conf").unwrap();
                assert!(after.is_read_by(*reader), "{of}");
                let old = before.warnings().iter();
                let old = old.filter(|w| w.code == "deprecated-option").count();
                if before.is_read_by(*reader) && old == 0 {
                    assert_eq!(file.text(), text, "{of}");
                } else {
                    assert!(!done.is_empty(), "{of}");
                }
            }
        }
    }
}

#[test]
fn sections_that_a_drbdadm_release_refuses_are_detected_and_rewritten_where_possible() {
    let Some(readers) = readers() else { return };
    let node_id = with("", "node-id 0;").replace("7788; }\n}", "7788; node-id 1; }\n}");
    let connection = "connection { host alpha; host beta; net { timeout 60; } }";
    let connected = node_id.replace("device", &format!("{connection}\n  device"));
    for text in [
        with("", ""),
        node_id,
        connected,
        with("connection-mesh { hosts alpha beta; }", ""),
        with("template-file template;", ""),
        with("ignore-on gamma;", ""),
        with("", "alternate-link-address 10.0.0.9:7788;"),
        format!("require-drbd-module-version-ge 9.0.0;\n{}", with("", "")),
        with(
            "net { allow-two-primaries; } startup { become-primary-on both; }",
            "",
        ),
        with("startup { become-primary-on alpha; }", ""),
        with("syncer { rate 10M; }", ""),
        with("syncer { use-rle; }", ""),
        with("net { use-rle \"yes\"; }", ""),
        with("net { shared-secret net; }", ""),
        with("net { shared-secret 10.0.0.1; }", ""),
        with("handlers { split-brain yes; }", ""),
        with("", "").replace("alpha", "disk"),
        with("", "").replace("alpha", "10.9.8.1"),
        with("", "").replace("alpha", "12"),
        with("", "").replace("r0", "net"),
        with(
            "",
            "volume 0 { device /dev/drbd1; disk /dev/x; meta-disk internal; tiebreaker no; }",
        )
        .replace("device /dev/drbd1; disk /dev/x; meta-disk internal;\n", "")
        .replace(
            "7788; }\n}",
            "7788; volume 0 { device /dev/drbd1; disk /dev/x; meta-disk internal; } }\n}",
        ),
        format!("skip {{ junk = ; }}\n{}", with("", "")),
        format!("skip word {{ junk = ; }}\n{}", with("", "")),
        format!("skip resource r1 {{ junk; }}\n{}", with("", "")),
        format!("skip common {{ junk; }}\n{}", with("", "")),
        format!("common {{ skip {{ junk; }} }}\n{}", with("", "")),
        with("skip { junk = ; }", ""),
        with("skip net { junk; }", ""),
        with("", "skip { junk; }"),
        with("connection-mesh { hosts alpha beta; skip { junk; } }", ""),
    ] {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("template"), "common { }\n").unwrap();
        let config = Config::parse(&text, dir.path().join("drbd.conf")).unwrap();
        for (reader, program) in &readers {
            let (read, said) = reads(program, &text);
            assert_eq!(config.is_read_by(*reader), read, "{reader}: {said}\n{text}");
            let mut file = Document::parse(text.as_str(), "drbd.conf").unwrap();
            file.modernize().unwrap();
            file.fit(*reader).unwrap();
            let left = ["connection", "connection-mesh", "template-file"];
            let needs_decision = *reader == Drbdadm::V84 && left.iter().any(|w| text.contains(w));
            let (read, said) = reads(program, file.text());
            assert_eq!(read, !needs_decision, "{reader}: {said}\n{}", file.text());
        }
    }
}

#[test]
fn an_option_given_twice_is_refused_by_drbdadm_9_and_accepted_after_the_rewrite() {
    let Some(readers) = readers() else { return };
    let no_ids = with("", "").replace("device", "connection { host alpha; host beta; } device");
    let same_ids = with("", "node-id 1;").replace("7788; }\n}", "7788; node-id 1; }\n}");
    let alike = with("", "node-id 0;")
        .replace("7788; }\n}", "7788; node-id 1; }\n}")
        .replace("beta", "ALPHA.lab");
    for (text, mended) in [
        (with("net { timeout 50; timeout 60; }", ""), "timeout 60"),
        (with("net { timeout 50; timeout 50; }", ""), "timeout 50"),
        (with("net { no-tcp-cork; tcp-cork; }", ""), "tcp-cork"),
        (
            with("disk { resync-rate 1M; resync-rate 2M; }", ""),
            "resync-rate 2M",
        ),
        (
            with("protocol A; net { protocol C; }", ""),
            "net { protocol C; }",
        ),
        (with("net { protocol C; } protocol A;", ""), "protocol A;"),
        (with("protocol C; net { protocol C; }", ""), "protocol C;"),
        (
            with("handlers { fence-peer a; fence-peer b; }", ""),
            "fence-peer b",
        ),
        (
            with("startup { wfc-timeout 5; wfc-timeout 6; }", ""),
            "wfc-timeout 6",
        ),
        (
            with("options { cpu-mask f; cpu-mask 3; }", ""),
            "cpu-mask 3",
        ),
        (no_ids, ""),
        (same_ids, ""),
        (alike, ""),
    ] {
        let config = Config::parse(&text, "drbd.conf").unwrap();
        for (reader, program) in &readers {
            let (read, said) = reads(program, &text);
            let found = config.findings_for(*reader);
            let errors = found
                .iter()
                .filter(|d| d.severity == drbd_conf::Severity::Error);
            let errors: Vec<_> = errors.map(ToString::to_string).collect();
            assert_eq!(
                errors.is_empty(),
                read,
                "{reader}: {said}\n{errors:#?}\n{text}"
            );
            if mended.is_empty() {
                continue;
            }
            let mut file = Document::parse(text.as_str(), "drbd.conf").unwrap();
            file.fit(*reader).unwrap();
            let (read, said) = reads(program, file.text());
            assert!(read, "{reader}: {said}\n{}", file.text());
            assert!(file.text().contains(mended), "{reader}: {}", file.text());
            // It means the same.
            let after = Config::parse(file.text(), "drbd.conf").unwrap();
            let of = |c: &Config| {
                let s = &c.resources[0].sections;
                let all = [&s.net, &s.disk, &s.handlers, &s.startup, &s.options];
                all.map(|s| s.iter().map(ToString::to_string).collect::<Vec<_>>())
            };
            assert_eq!(of(&after), of(&config), "{reader}: {}", file.text());
        }
    }
}

/// Each option of drbd.conf(5) with each value that is a heading below it, or is in a list like `{yes | no}`.
fn documented_values(release: &str) -> Vec<(String, String)> {
    let root = uml_lab::unpack_packages(["drbd-utils"]).unwrap();
    let page = root.join(format!("usr/share/man/man5/drbd.conf-{release}.5.gz"));
    let page = testkit::drbd_utils::output(Command::new("zcat").arg(page));
    let fonts = ["\\fB", "\\fI", "\\fR", "\\"];
    let page = fonts
        .iter()
        .fold(String::from_utf8(page.stdout).unwrap(), |page, code| {
            page.replace(code, "")
        });
    let lines: Vec<&str> = page.lines().collect();
    let (mut depth, mut option, mut found) = (0, "", Vec::new());
    for pair in lines.windows(2) {
        depth += i32::from(pair[0].starts_with(".RS")) - i32::from(pair[0] == ".RE");
        let mut words = pair[1]
            .split([' ', ',', '{', '|', '}'])
            .filter(|word| !word.is_empty());
        if ![".PP", ".br"].contains(&pair[0]) {
            continue;
        }
        if depth == 0 {
            option = words.next().unwrap_or_default();
        }
        if depth > 0 || pair[1].contains('{') {
            found.extend(words.map(|value| (option.to_owned(), value.to_owned())));
        }
    }
    found
}

#[test]
fn every_value_in_the_manual_page_is_read_exactly_if_its_drbdadm_accepts_it() {
    let Some(readers) = readers() else { return };
    for ((reader, program), release) in readers.iter().zip(["8.4", "9.0"]) {
        let (documented, mut tried) = (documented_values(release), 0);
        for (section, name, _) in every_option() {
            for (_, value) in documented.iter().filter(|(option, _)| *option == name) {
                let text = one(section, &name, value);
                let (read, said) = reads(program, &text);
                let ours = Config::parse(&text, "drbd.conf").is_ok_and(|it| it.is_read_by(*reader));
                assert_eq!(ours, read, "{reader}: {name} {value}: {said}");
                tried += 1;
            }
        }
        assert!(tried > 25, "{tried}");
    }
}

#[test]
fn a_volume_without_meta_disk_is_read_only_by_drbdadm_9() {
    let Some(readers) = readers() else { return };
    let text = with("volume 0 { device minor 1; disk /dev/y; }", "")
        .replace("device /dev/drbd1; disk /dev/x; meta-disk internal;", "");
    let config = Config::parse(&text, "drbd.conf").unwrap();
    for (reader, program) in &readers {
        let (read, said) = reads(program, &text);
        assert_eq!(read, *reader != Drbdadm::V84, "{said}");
        assert_eq!(config.is_read_by(*reader), read, "{said}");
    }
}
