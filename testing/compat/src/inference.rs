//! Code whose types the compiler infers. A new `From` for one of these errors would make it ambiguous.
#![allow(clippy::unwrap_used, reason = "nothing here runs")]

use std::thread::spawn;
use std::time::Duration;

fn promote_in_thread(drbd: drbd_nl::Drbd, name: drbd_nl::ResourceName) -> drbd_nl::Result<()> {
    let promote = move || {
        drbd.primary(&name, Duration::ZERO)?.done()?;
        Ok(())
    };
    spawn(promote).join().unwrap()?;
    Ok(())
}

fn open_in_thread() -> btrfs_ops::Result<()> {
    let open = || Ok(btrfs_ops::Subvolume::open("/")?);
    spawn(open).join().unwrap()?;
    Ok(())
}

fn load_in_thread() -> ha_failover::Result<()> {
    let load = || Ok(ha_failover::Placement::load("/")?);
    spawn(load).join().unwrap()?;
    Ok(())
}
