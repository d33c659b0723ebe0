//! Bugs of earlier releases that a test can put back, to show that the simulation finds them.

use std::cell::Cell;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Regression {
    /// The fencing policy comes from drbd.conf instead of the kernel.
    PolicyFromFile,
    /// No container is killed while a host process uses the store.
    HolderBlocksStepDown,
    /// An owner that restarts its store fences every disconnected peer.
    FencesAnyPeer,
    /// A peer counts as out of sync during an online verify.
    VerifyIsResync,
    /// A hung disk is not detached.
    HungDiskIgnored,
    /// The lease is not renewed while DRBD cannot be read.
    RenewalNeedsReading,
    /// A renewal that is due comes before every other step.
    RenewalsFirst,
    /// A new agent does not reopen the watchdog that a killed one has left armed.
    WatchdogNotInherited,
    /// I/O is resumed during a handshake, which the standby must then reset.
    ResumesInHandshake,
    /// A standby that has left in order counts as able to take over.
    DepartedPeerIsRival,
    /// A fenced node is never switched on.
    StaysFenced,
    /// The standby ignores the owner's client lease, and waits for two whole leases.
    TwoLeases,
    /// Containers leave the network only while the agent runs.
    LeaseFailsOpen,
}

thread_local! {
    static ACTIVE: Cell<Option<Regression>> = const { Cell::new(None) };
}

impl Regression {
    pub(crate) fn is_active(self) -> bool {
        ACTIVE.get() == Some(self)
    }

    pub(super) fn during<T>(self, work: impl FnOnce() -> T) -> T {
        ACTIVE.set(Some(self));
        let result = work();
        ACTIVE.set(None);
        result
    }
}
