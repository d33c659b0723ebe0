//! The steps of a sequence. A container is named by an index into those that exist, and a new one by a number.

use proptest::prelude::*;

bitflags::bitflags! {
    /// What a new container has.
    #[derive(Clone, Copy, Debug)]
    pub(super) struct Features: u8 {
        /// The driver `dir` instead of `btrfs`.
        const DIRECTORY = 1;
        const NESTED = 2;
        /// `/etc/hostname` is an absolute link to a file that the host has.
        const LINK = 4;
        const ACL = 8;
        /// An include and an fstab in its directory.
        const INCLUDE = 16;
        /// A clone hook.
        const HOOK = 32;
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Create(usize, Features),
    Write(usize),
    /// Sets a quota in MiB, and puts it into a quota group.
    Limit(usize, u64),
    /// Clears one of [`KEYS`] and saves.
    Clear(usize, usize),
    /// Deletes the root file system behind the library's back, and then destroys the container.
    LoseRootfs(usize),
    AskHungMonitor,
    Call(Call, Cut),
}

/// The calls that can be cut off. Restores take the newest snapshot.
#[derive(Clone, Copy, Debug)]
pub(super) enum Call {
    Clone(usize, usize, How),
    Snapshot(usize),
    Restore(usize),
    RestoreAs(usize, usize),
    Rename(usize, usize),
    Destroy(usize),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum How {
    Default,
    Copy,
    Overlay,
}

/// How the first attempt of a call ends.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Cut {
    Never,
    /// Its deadline passes in a clone hook.
    InHook,
    /// Its deadline passes while the file system is frozen.
    Frozen,
    /// Its process is killed after so many milliseconds.
    Killed(u64),
    /// It is async, and is dropped after so many milliseconds. It is repeated at once.
    Dropped(u64),
}

pub(super) const KEYS: [&str; 5] = [
    "lxc.mount.entry",
    "lxc.start.auto",
    "lxc.cgroup",
    "lxc.net.1",
    "lxc.prlimit",
];

fn name() -> impl Strategy<Value = usize> + Clone {
    0..4_usize
}

pub(super) fn create() -> impl Strategy<Value = Step> {
    (name(), any::<u8>())
        .prop_map(|(name, bits)| Step::Create(name, Features::from_bits_truncate(bits)))
}

pub(super) fn any_step() -> impl Strategy<Value = Step> {
    let how = prop::sample::select(&[How::Default, How::Copy, How::Overlay][..]);
    let call = prop_oneof![
        3 => (name(), name(), how).prop_map(|(from, to, how)| Call::Clone(from, to, how)),
        3 => name().prop_map(Call::Snapshot),
        3 => name().prop_map(Call::Restore),
        1 => (name(), name()).prop_map(|(from, to)| Call::RestoreAs(from, to)),
        2 => (name(), name()).prop_map(|(from, to)| Call::Rename(from, to)),
        1 => name().prop_map(Call::Destroy),
    ];
    let cut = prop_oneof![
        20 => Just(Cut::Never),
        15 => (0..60_u64).prop_map(Cut::Killed),
        10 => (0..30_u64).prop_map(Cut::Dropped),
        2 => Just(Cut::InHook),
        1 => Just(Cut::Frozen),
    ];
    prop_oneof![
        24 => (call, cut).prop_map(|(call, cut)| Step::Call(call, cut)),
        3 => create(),
        5 => name().prop_map(Step::Write),
        4 => (name(), 10..20_u64).prop_map(|(name, limit)| Step::Limit(name, limit)),
        3 => (name(), 0..KEYS.len()).prop_map(|(name, key)| Step::Clear(name, key)),
        1 => name().prop_map(Step::LoseRootfs),
        1 => Just(Step::AskHungMonitor),
    ]
}
