//! The journal, the ledger and the record in the store.
#![no_main]

use ha_core::model::records::ledger::STORE_DIR;
use ha_failover::journal::{Journal, history, open_operation};
use ha_node::state::ledger::StateDir;
use ha_node::state::owner::{self, OWNER_FILE};
use libfuzzer_sys::fuzz_target;
use std::path::Path;
use std::sync::OnceLock;

fn dir() -> &'static Path {
    static DIR: OnceLock<tempfile::TempDir> = OnceLock::new();
    let dir = DIR.get_or_init(|| {
        let dir = Some(Path::new("/dev/shm")).filter(|dir| dir.is_dir());
        let dir = dir.map_or_else(std::env::temp_dir, Path::to_owned);
        let dir = tempfile::tempdir_in(dir).unwrap();
        std::fs::create_dir(dir.path().join(STORE_DIR)).unwrap();
        dir
    });
    dir.path()
}

// First byte: which of them.
fuzz_target!(|data: &[u8]| {
    let Some((choice, bytes)) = data.split_first() else {
        return;
    };
    let dir = dir();
    match choice % 3 {
        0 => {
            std::fs::write(dir.join("journal.jsonl"), bytes).unwrap();
            let records = Journal::in_dir(dir).read().unwrap().records;
            drop(open_operation(&records));
            for past in history(&records) {
                drop(past.to_string());
            }
            // As a rotation copies them.
            let line = |record| serde_json::to_string(record).unwrap() + "\n";
            let copy: String = records.iter().map(line).collect();
            std::fs::write(dir.join("journal.jsonl"), copy).unwrap();
            assert_eq!(Journal::in_dir(dir).read().unwrap().records, records);
        }
        1 => {
            std::fs::write(dir.join("ledger.json"), bytes).unwrap();
            match StateDir::at(dir, "").ledger() {
                Ok(ledger) => {
                    let copy = serde_json::to_vec(&ledger).unwrap();
                    assert_eq!(serde_json::from_slice(&copy).ok(), Some(ledger));
                }
                Err(error) => drop(error.to_string()),
            }
        }
        _ => {
            std::fs::write(dir.join(STORE_DIR).join(OWNER_FILE), bytes).unwrap();
            match owner::read(dir) {
                Ok(record) => {
                    let copy = serde_json::to_vec(&record).unwrap();
                    assert_eq!(serde_json::from_slice(&copy).ok(), Some(record));
                }
                Err(error) => drop(error.to_string()),
            }
        }
    }
});
