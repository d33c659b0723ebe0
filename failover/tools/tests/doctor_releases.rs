//! `doctor` for both releases of DRBD: options of the other release are found, and corrected files
//! are accepted by its `drbdadm`.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Command;

use drbd_conf::{Config, Section, every_option};
use serde_json::Value;
use testkit::drbd_utils;

fn conf(sections: &str) -> String {
    format!(
        "global {{ usage-count no; disable-ip-verification; }}
resource r0 {{
{sections}  device /dev/drbd1; disk /dev/sdb1; meta-disk internal;
  on alpha {{ address 10.0.0.1:7788; }}
  on beta {{ address 10.0.0.2:7788; }}
}}
"
    )
}

/// Runs it on the files of two nodes: returns its exit status, its report, and the directory of the
/// files.
fn doctor(text: &str, arguments: &[&str]) -> (i32, Value, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_doctor"));
    command.arg("--json");
    for node in ["alpha", "beta"] {
        let root = dir.path().join(node);
        fs::create_dir_all(root.join("etc")).unwrap();
        fs::write(root.join("etc/drbd.conf"), text).unwrap();
        command.arg("--tree");
        command.arg(format!("{node}={}", root.display()));
    }
    command.arg("--fix-into").arg(dir.path().join("fixed"));
    let out = command.args(arguments).output().unwrap();
    let report = serde_json::from_slice(&out.stdout)
        .unwrap_or_else(|e| panic!("{e}: {}", String::from_utf8_lossy(&out.stderr)));
    (out.status.code().unwrap(), report, dir)
}

/// Like [`doctor`], without corrections: the codes of the errors, with their lines.
fn errors(text: &str, arguments: &[&str]) -> (String, Vec<(String, u64)>) {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir_all(dir.path().join("etc")).unwrap();
    fs::write(dir.path().join("etc/drbd.conf"), text).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_doctor"));
    command.arg("--json").arg("--tree");
    command.arg(format!("alpha={}", dir.path().display()));
    let out = command.args(arguments).output().unwrap();
    let report: Value = serde_json::from_slice(&out.stdout).unwrap();
    let findings = report["findings"].as_array().unwrap().iter();
    let errors = findings.filter(|f| f["severity"] == "error").map(|f| {
        let line = f["evidence"][0]["line"].as_u64().unwrap();
        (f["code"].as_str().unwrap().to_owned(), line)
    });
    (
        report["drbd"].as_str().unwrap().to_owned(),
        errors.collect(),
    )
}

const QUORUM: &str = "  options {
    quorum majority;
    on-no-quorum io-error;
    auto-promote no;
  }
  net { protocol C; cram-hmac-alg sha256; shared-secret \"abc\"; }
";

#[test]
fn quorum_options_on_drbd_8_4_are_errors_and_do_not_replace_fencing() {
    let foreign = |line| ("not-of-release".to_owned(), line);
    let (drbd, found) = errors(&conf(QUORUM), &["--drbd", "8.4"]);
    assert_eq!(drbd, "8.4");
    let no_fencing = ("no-fencing".to_owned(), 2);
    assert_eq!(found, [no_fencing, foreign(4), foreign(5), foreign(6)]);
    // With 9 it is one; and without a selected release these are files for 9.
    for arguments in [&["--drbd", "9"][..], &[]] {
        assert_eq!(errors(&conf(QUORUM), arguments), ("9".into(), Vec::new()));
    }
}

#[test]
fn options_that_drbd_9_or_its_utils_lack_are_reported() {
    let text = conf("  net { unplug-watermark 16; }\n  disk { fencing resource-only; }\n");
    let found = errors(&text, &["--drbd", "9"]).1;
    let lines: Vec<u64> = found
        .iter()
        .filter(|(code, _)| code == "not-of-release")
        .map(|(_, line)| *line)
        .collect();
    assert_eq!(lines, [3, 4]);
    assert_eq!(errors(&text, &[]), ("8.4".into(), Vec::new()));
    // Newer than the tools.
    let tls = conf("  net { tls yes; fencing resource-only; }\n");
    let refused = |utils| {
        let found = errors(&tls, &["--drbd", "9", "--drbd-utils", utils]).1;
        found.iter().any(|(code, _)| code == "not-of-release")
    };
    assert!(refused("25") && !refused("26"));
}

/// Whether `drbdadm` reads a file.
fn reads(program: &Path, file: &Path) -> Result<(), String> {
    let mut command = Command::new(program);
    command.env("__DRBD_NODE__", "alpha");
    command.env("DRBD_DRIVER_VERSION_OVERRIDE", "9.2.18");
    command.arg("-c").arg(file).args(["-d", "dump", "all"]);
    let out = drbd_utils::output(&mut command);
    match out.status.success() {
        true => Ok(()),
        false => Err(String::from_utf8_lossy(&out.stderr).into_owned()),
    }
}

/// All options, each with one of its values, in their sections.
fn all_options(which: usize) -> String {
    let mut out = String::new();
    let sections = [
        Section::Options,
        Section::Net,
        Section::Disk,
        Section::Startup,
        Section::Handlers,
    ];
    for section in sections {
        let _ = writeln!(out, "  {} {{", section.keyword());
        for (of, name, values) in every_option() {
            let old = ["no-", "rate", "after", "outdate-peer"];
            // An option that occurs twice, even under a former name, is refused.
            if of != section
                || old
                    .iter()
                    .any(|o| name == *o || o.len() == 3 && name.starts_with(o))
            {
                continue;
            }
            let value = &values[which % values.len()];
            let gap = if value.is_empty() { "" } else { " " };
            let _ = writeln!(out, "    {name}{gap}{value};");
        }
        out.push_str("  }\n");
    }
    out
}

#[test]
fn fixed_drbd_conf_is_accepted_by_drbdadm_of_the_selected_release() {
    let (Some(v84), Some(v9)) = (
        drbd_utils::find("DRBDADM84", "drbdadm-84"),
        drbd_utils::find("DRBDADM", "drbdadm"),
    ) else {
        return;
    };
    // The number of values of the option that has most.
    for which in 0..11 {
        let text = conf(&all_options(which));
        for (release, program) in [("8.4", &v84), ("9", &v9)] {
            let (_, report, dir) = doctor(&text, &["--drbd", release]);
            let file = dir.path().join("fixed/alpha/etc/drbd.conf");
            let corrected = fs::read_to_string(&file).unwrap();
            let read = reads(program, &file);
            assert_eq!(read, Ok(()), "{release}, values {which}\n{corrected}");
            assert!(Config::load(&file).is_ok(), "{release}\n{corrected}");
            let findings = report["findings"].as_array().unwrap();
            let left = findings.iter().find(|f| f["code"] == "not-of-release");
            assert_eq!(left, None, "{release}, values {which}");
            // An option of the right release stays.
            let kept = ["verify-alg", "use-rle"];
            assert!(kept.iter().all(|k| corrected.contains(k)), "{corrected}");
        }
    }
}

#[test]
fn fix_replaces_quorum_with_fencing_on_drbd_8_4() {
    let Some(program) = drbd_utils::find("DRBDADM84", "drbdadm-84") else {
        return;
    };
    let (status, report, dir) = doctor(&conf(QUORUM), &["--drbd", "8.4"]);
    let file = dir.path().join("fixed/alpha/etc/drbd.conf");
    assert_eq!(reads(&program, &file), Ok(()));
    assert_eq!(status, 0, "{report:#}");
    let config = Config::load(&file).unwrap();
    let disk = &config.resources[0].sections.disk;
    assert_eq!(disk.text("fencing"), Some("resource-and-stonith"));
    let said = report["fixed"].to_string();
    for option in ["quorum", "on-no-quorum", "auto-promote"] {
        assert!(said.contains(&format!("{option} is gone: only DRBD 9 has it")));
    }
}

#[test]
fn fix_corrects_unsafe_disk_options_in_host_and_volume_sections() {
    let text = "global { usage-count no; }
resource r0 {
  disk { disk-drain no; fencing resource-and-stonith; }
  handlers { fence-peer /bin/true; }
  on alpha {
    address 10.0.0.1:7788;
    volume 0 { device /dev/drbd1; disk /dev/sdb1; disk { md-flushes no; disk-barrier; } }
  }
  on beta {
    address 10.0.0.2:7788;
    volume 0 { device /dev/drbd1; disk /dev/sdb1; disk { no-disk-flushes; al-updates no; } }
  }
}
";
    let (_, report, dir) = doctor(text, &["--drbd", "8.4"]);
    let corrected = fs::read_to_string(dir.path().join("fixed/alpha/etc/drbd.conf")).unwrap();
    let codes: Vec<&str> = report["findings"]
        .as_array()
        .unwrap()
        .iter()
        .map(|f| f["code"].as_str().unwrap())
        .collect();
    assert!(!codes.contains(&"unsafe-disk"), "{codes:?}\n{corrected}");
    for line in [
        "disk-drain yes;",
        "md-flushes yes;",
        "disk-barrier no;",
        "disk-flushes yes;",
        "al-updates yes;",
    ] {
        assert!(corrected.contains(line), "{line}\n{corrected}");
    }
}
