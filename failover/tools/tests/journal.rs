//! Where systemd runs the programs, the end of what they do is in its journal, with fields.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::Duration;

use uml_lab::Lab;

#[test]
fn programs_log_their_actions_to_the_systemd_journal() {
    let lab = Lab::builder().name("journal").node("node1", |n| n);
    let Some(lab) = lab.start_for_test() else {
        return;
    };
    lab.node("node1")
        .run_test("inner_each_program_sends_a_record_to_the_journal_socket")
        .unwrap();
}

#[test]
#[ignore = "runs inside a node"]
fn inner_each_program_sends_a_record_to_the_journal_socket() {
    const PLACEMENT: &str = "version = 1\n[[resource]]\nname = \"r0\"\nmount = \"/srv/s\"\n\
        lxcpath = \"/srv/s/c\"\nowner = \"node1\"\nnodes.node1.address = \"10.0.254.1\"\n\
        nodes.node2.address = \"10.0.254.2\"\n[resource.fence]\nmethod = \"operator\"\n";
    std::fs::create_dir_all("/run/systemd/journal").unwrap();
    std::fs::create_dir_all("/run/empty").unwrap();
    std::fs::write("/run/placement.toml", PLACEMENT).unwrap();
    // In the place of systemd's.
    let journal = UnixDatagram::bind("/run/systemd/journal/socket").unwrap();
    journal
        .set_read_timeout(Some(Duration::from_secs(60)))
        .unwrap();
    let runs = [
        (
            env!("CARGO_BIN_EXE_failover"),
            &["--placement", "/run/placement.toml", "start", "r0"][..],
            &[
                "FAILOVER_OUTCOME\n",
                "refused",
                "FAILOVER_EXIT\n",
                "FAILOVER_RESOURCE\n",
                "\nMESSAGE_ID\n",
                "7c1e52b09a6d4f38b4e7d2a5c8630103\n",
            ][..],
        ),
        (
            env!("CARGO_BIN_EXE_backup"),
            &["list", "/run/empty"],
            &[
                "BACKUP_COMMAND\n",
                "list: done",
                "BACKUP_EXIT\n",
                "7c1e52b09a6d4f38b4e7d2a5c8630200\n",
            ],
        ),
        (
            env!("CARGO_BIN_EXE_doctor"),
            &["--tree", "node1=/run/empty"],
            &[
                "DOCTOR_ERRORS\n",
                "node1",
                "DOCTOR_EXIT\n",
                "7c1e52b09a6d4f38b4e7d2a5c8630303\n",
            ],
        ),
    ];
    for (program, arguments, expected) in runs {
        let mut command = Command::new(program);
        let run = command.args(arguments).env("JOURNAL_STREAM", "1:1");
        let run = run.output().unwrap();
        let mut record = [0; 65536];
        let next = || {
            let received = journal.recv(&mut record);
            received.unwrap_or_else(|e| panic!("{program}: {e}: {run:?}"))
        };
        // An empty one only shows that there is a journal.
        let n = std::iter::repeat_with(next).find(|n| *n > 0).unwrap();
        let record = String::from_utf8_lossy(&record[..n]);
        for part in expected {
            assert!(record.contains(part), "{program}: {part}: {record}");
        }
    }
}
