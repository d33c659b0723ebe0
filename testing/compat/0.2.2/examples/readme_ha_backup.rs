use ha_backup::{Repository, Target};

fn main() -> ha_backup::Result<()> {
    let snapshots = Repository::new("/srv/store1/snapshots");
    let taken = snapshots.snapshot("/srv/store1/containers", &Default::default(), &mut ())?;
    let sent = snapshots.send(&Target::files("/var/backups/store1"), &mut ())?;
    assert!(taken.is_complete() && sent.failures.is_empty());
    Ok(())
}
