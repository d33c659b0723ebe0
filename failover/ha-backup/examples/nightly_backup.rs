//! Snapshots all containers, sends them to stream files, tests the restore, and then deletes local
//! snapshots beyond 14 dailies and 8 weeklies. Run it as root:
//!
//! ```text
//! nightly_backup /srv/store1/containers /srv/store1/snapshots /var/backups/store1
//! sending web/20261122T140032Z
//! ```

use std::error::Error;
use std::io::{stdin, stdout};

use ha_backup::{Event, PruneOptions, Repository, SnapshotOptions, Target, TestOptions};

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (lxcpath, snapshots, backups) = match &arguments[..] {
        [mode] if mode == "thaw" => {
            return Ok(ha_backup::run_thaw_helper(stdin(), stdout(), &mut ())?);
        }
        [lxcpath, snapshots, backups] => (lxcpath, Repository::new(snapshots), backups),
        _ => return Err("usage: nightly_backup LXCPATH SNAPSHOTS BACKUPS".into()),
    };

    let options = SnapshotOptions::default().thaw_helper(["/proc/self/exe", "thaw"]);
    let taken = snapshots.snapshot(lxcpath, &options, &mut ())?;

    let target = Target::files(backups);
    let sent = snapshots.send(&target, &mut |event: &Event| {
        if let Event::TransferStarted(transfer) = event {
            println!("sending {}", transfer.name);
        }
    })?;
    check(&sent.failures)?;

    let tested =
        Repository::new(backups).test_restore(lxcpath, &TestOptions::default(), &mut ())?;
    check(&tested.failures)?;

    let options = PruneOptions::default().keep_parent_for(target);
    check(&snapshots.prune(&"14d 8w".parse()?, &options)?.failures)?;

    check(&taken.failures)?;
    if !taken.is_complete() {
        return Err(format!("snapshot {} omits some data", taken.name).into());
    }
    Ok(())
}

fn check(failures: &[ha_backup::Error]) -> Result<(), String> {
    for failure in failures {
        eprintln!("{failure:#}");
    }
    match failures.len() {
        0 => Ok(()),
        count => Err(format!("{count} failed")),
    }
}
