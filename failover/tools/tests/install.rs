//! What is installed beside the programs: systemd units, manual pages.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::path::Path;
use std::process::Command;

#[test]
fn systemd_analyze_verify_accepts_all_units() {
    let analyze = Path::new("/usr/bin/systemd-analyze");
    if !analyze.exists() {
        testkit::skip_unless_required("no systemd-analyze on this host");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let crates = testkit::workspace_root();
    let units = ["failover/tools/systemd", "failover/statusd/systemd"].map(|dir| crates.join(dir));
    let mut seen = 0;
    for entry in units.iter().flat_map(|dir| std::fs::read_dir(dir).unwrap()) {
        let path = entry.unwrap().path();
        // What several units have in common, and the script that they call.
        if path.is_dir() || path.extension().is_none() {
            continue;
        }
        let text = std::fs::read_to_string(&path).unwrap();
        // It looks whether the program is there; here it is where cargo put it.
        let text = text.replace(
            "/usr/lib/ha-failover/failover",
            env!("CARGO_BIN_EXE_failover"),
        );
        let text = text.replace("/usr/lib/ha-failover/backup", env!("CARGO_BIN_EXE_backup"));
        let hook = concat!(env!("CARGO_MANIFEST_DIR"), "/systemd/unit-hook");
        let text = text.replace("/usr/lib/ha-failover/unit-hook", hook);
        let copy = dir.path().join(path.file_name().unwrap());
        std::fs::write(&copy, text).unwrap();
        let output = Command::new(analyze)
            .args(["verify", "--man=no"])
            .arg(&copy)
            .output()
            .unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success() && !said.contains(copy.to_str().unwrap()),
            "{said}"
        );
        seen += 1;
    }
    assert_eq!(seen, 18);
}

#[test]
fn verify_and_scrub_units_have_the_commands_that_their_scenario_runs() {
    let scenario = include_str!("../../../testing/scenarios/verify-and-scrub-find-damage.txt");
    for unit in [
        include_str!("../systemd/ha-failover-verify.service"),
        include_str!("../systemd/ha-failover-scrub.service"),
    ] {
        let [environment, command] = ["Environment=", "ExecStart=/usr/lib/ha-failover/"]
            .map(|key| unit.lines().find_map(|l| l.strip_prefix(key)).unwrap());
        let line = format!("{environment}; {command}\n");
        assert!(scenario.contains(&line), "the scenario lacks {line}");
    }
}

/// Whether a program is here; in `./check` it has to be.
fn is_here(program: &str) -> bool {
    let found = Command::new("sh")
        .args(["-c", &format!("command -v {program}")])
        .output();
    let found = found.unwrap().status.success();
    if !found {
        testkit::skip_unless_required(format!("no {program} on this host"));
    }
    found
}

#[test]
fn every_command_has_its_manual_page() {
    let lint = is_here("mandoc");
    for (name, program, pages) in [
        (
            "failover",
            env!("CARGO_BIN_EXE_failover"),
            &[
                "failover-takeover.8",
                "failover-create-container.8",
                "ha-failover-placement.5",
                "ha-failover-backup.5",
                "failover-statusd.8",
                "ha-failover.7",
            ][..],
        ),
        (
            "backup",
            env!("CARGO_BIN_EXE_backup"),
            &["backup-send.8", "backup-restore-test.8"],
        ),
        ("doctor", env!("CARGO_BIN_EXE_doctor"), &[]),
        (
            "failover-agent",
            env!("CARGO_BIN_EXE_failover-agent"),
            &["failover-agent-switch.8", "failover-agent-forget.8"],
        ),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let output = Command::new(program)
            .arg("--man-pages")
            .arg(dir.path())
            .env("SOURCE_DATE_EPOCH", "1700000000")
            .output()
            .unwrap();
        assert!(output.status.success(), "{name}: {output:?}");
        let page = std::fs::read_to_string(dir.path().join(format!("{name}.8"))).unwrap();
        assert!(
            page.contains(".SH SYNOPSIS") && page.contains("2023-11-14"),
            "{page}"
        );
        for page in pages {
            assert!(dir.path().join(page).exists(), "{page}");
        }
        assert!(
            !dir.path().join("failover-plan-takeover.8").exists(),
            "it is that of takeover"
        );
        let all = std::fs::read_dir(dir.path()).unwrap();
        let all: Vec<_> = all.map(|entry| entry.unwrap().path()).collect();
        let lacks = |page: &&std::path::PathBuf| {
            let text = std::fs::read_to_string(page).unwrap();
            // Only another `backup` calls these.
            let remote = ["backup-receive.8", "backup-serve.8"];
            let example = text.contains("EXAMPLES") || remote.iter().any(|p| page.ends_with(p));
            page.extension().unwrap() == "8" && !(example && text.contains("EXIT STATUS"))
        };
        let lacking: Vec<_> = all.iter().filter(lacks).collect();
        assert!(lacking.is_empty(), "{lacking:?}");
        if lint {
            let output = Command::new("mandoc")
                .args(["-T", "lint", "-W", "warning"])
                .args(&all)
                .output()
                .unwrap();
            assert!(
                output.status.success(),
                "{}",
                String::from_utf8_lossy(&output.stdout)
            );
        }
        let refused = Command::new(program).arg("--man-pages").output().unwrap();
        assert_eq!(refused.status.code(), Some(2), "{name}: {refused:?}");
    }
}

#[test]
fn completion_in_each_shell_proposes_the_expected_words() {
    let programs = Path::new(env!("CARGO_BIN_EXE_failover")).parent().unwrap();
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
    let dir = tempfile::tempdir().unwrap();
    let at = dir.path().display();
    let placement = format!(
        "version = 1\n[[resource]]\nname = 'r0'\nmount = '{at}'\nlxcpath = '{at}/c'\nowner = 'node1'\n\
         nodes.node1.address = '10.0.254.1'\nnodes.node2.address = '10.0.254.2'\ncontainer = [{{ name = 'app' }}]\n"
    );
    std::fs::write(dir.path().join("placement.toml"), placement).unwrap();
    std::fs::create_dir_all(dir.path().join(".ha-failover/snapshots/app/before")).unwrap();
    let placed = format!("--placement {at}/placement.toml");
    for (shell, script) in [
        (
            "bash",
            "compopt() { echo FILES; }; source ./ha-failover.bash
             COMP_WORDS=(failover $WORDS \"$TYPED\"); COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
             _ha_failover failover; printf '%s\\n' \"${COMPREPLY[@]}\"",
        ),
        (
            "zsh",
            "compadd() { print -l -- ${(P)2} }; _files() { print FILES }
             words=(failover ${=WORDS} \"$TYPED\"); CURRENT=$#words; source ./ha-failover.zsh",
        ),
        (
            "fish",
            "function __fish_complete_path; echo FILES; end; source ./ha-failover.fish
             complete -C \"failover $WORDS $TYPED\" | string replace -r '\\t.*' ''",
        ),
    ] {
        if !is_here(shell) {
            continue;
        }
        for (words, typed, expected) in [
            ("", "sta", "start start-container status"),
            ("explain", "data-may", "data-may-be-stale"),
            ("status", "--her", "--here"),
            ("peer-key", "", "FILES"),
            (&format!("{placed} switch"), "r", "r0"),
            (&format!("{placed} switch r0 --to"), "n", "node1 node2"),
            (&format!("{placed} delete-snapshot r0 app"), "b", "before"),
        ] {
            let output = Command::new(shell)
                .args(["-c", script])
                .envs([("PATH", path.as_str()), ("WORDS", words), ("TYPED", typed)])
                .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("completion"))
                .output()
                .unwrap();
            let text = String::from_utf8_lossy(&output.stdout);
            let mut found: Vec<_> = text.split_whitespace().collect();
            found.sort_unstable();
            assert_eq!(
                found.join(" "),
                expected,
                "{shell}, {words} {typed}: {output:?}"
            );
        }
    }
}

#[test]
fn version_output_names_the_drbd_module_and_liblxc() {
    let output = Command::new(env!("CARGO_BIN_EXE_failover"))
        .arg("--version")
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success()
            && text.starts_with(concat!("failover ", env!("CARGO_PKG_VERSION"))),
        "{text}"
    );
    assert!(
        text.contains("\nDRBD module ") && text.contains("\nliblxc "),
        "{text}"
    );
}

/// Those that need no cluster. The tests in the lab compare each document that they read.
#[test]
fn json_output_of_failover_and_backup_matches_the_schemas() {
    let dir = tempfile::tempdir().unwrap();
    let told = dir.path().join("told");
    let states = include_str!("../src/bin/failover/watch/states.jsonl").lines();
    let states: Vec<serde_json::Value> = states.map(|l| serde_json::from_str(l).unwrap()).collect();
    let (failover, backup) = (env!("CARGO_BIN_EXE_failover"), env!("CARGO_BIN_EXE_backup"));
    let fits = |program: &str, schema: &str, arguments: &[&str]| {
        let output = Command::new(program).arg("--json").args(arguments).output();
        let output = output.unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        let all = text.lines().map(|line| serde_json::from_str(line).unwrap());
        let all: Vec<_> = all.collect();
        assert!(!all.is_empty(), "{arguments:?}: {output:?}");
        testkit::schema::assert_fit(schema, &all);
    };
    let path = dir.path().to_str().unwrap();
    let schema = include_str!("../schema/failover.json");
    for state in states {
        std::fs::write(&told, state["picture"].to_string()).unwrap();
        let replay = ["watch", "--once", "--replay", told.to_str().unwrap()];
        fits(failover, schema, &replay);
    }
    fits(failover, schema, &["explain", "no-fence-method"]);
    fits(failover, schema, &["--placement", path, "status"]);
    let schema = include_str!("../schema/backup.json");
    fits(backup, schema, &["list", path]);
    fits(backup, schema, &["verify", told.to_str().unwrap()]);
    fits(
        backup,
        schema,
        &["restore-test", "--from", "/nonexistent", "--lxcpath", path],
    );
}

#[test]
#[ignore = "needs what `./package` makes; `./package --install` runs it"]
fn packages_are_installed_with_working_programs_and_purge_cleanly() {
    let lab = uml_lab::Lab::builder().name("install");
    let Some(lab) = lab.node("node1", |n| n.memory("768M")).start_for_test() else {
        return;
    };
    let script = "export PATH=/usr/sbin:/usr/bin:/sbin:/bin; exec 2>&1
        cat /etc/debian_version
        apt-get install -qy --no-install-recommends $0/*.deb
        for program in failover doctor backup failover-agent /usr/lib/ha-failover/failover-statusd; do $program --version; done
        failover --version | grep 'liblxc:* [0-9]'
        for package in ha-failover ha-failover-backup; do dpkg -s $package | grep '^Depends:.*liblxc-common'; done
        test -e /usr/lib/systemd/system/multi-user.target.wants/ha-failover-shutdown.service
        apt-get purge -qy 'ha-failover*'
        test ! -e /usr/lib/ha-failover";
    let command = uml_lab::Command::new("/bin/sh")
        .args(["-ec", script, &std::env::var("PACKAGES").unwrap()])
        .deadline(std::time::Duration::from_secs(900));
    let output = lab.node("node1").run(command).unwrap();
    println!("{}", output.stdout_text());
    assert!(output.status.success());
}

#[test]
fn the_helper_explains_itself_when_it_is_called_by_hand() {
    let helper = || std::process::Command::new(env!("CARGO_BIN_EXE_drbd-helper"));
    let help = helper().arg("--help").output().unwrap();
    assert_eq!(help.status.code(), Some(0));
    assert!(String::from_utf8_lossy(&help.stdout).contains("handlers.toml"));
    let bare = helper().output().unwrap();
    assert_eq!((bare.status.code(), bare.stdout.len()), (Some(2), 0));
    assert!(String::from_utf8_lossy(&bare.stderr).contains("drbd-helper EVENT OBJECT"));
}
