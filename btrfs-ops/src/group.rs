//! Snapshots of several subvolumes while the processes that write to them are frozen.

use std::ffi::OsString;
use std::os::fd::BorrowedFd;
use std::thread;
use std::time::{Duration, Instant};

use crate::descriptor::target_in;
use crate::error::{Error, ErrorKind, Result};
use crate::filesystem::sync;
use crate::info::Access;
use crate::subvolume::Subvolume;
use crate::types::{Generation, SubvolId};
use crate::uapi;

/// Freezes and thaws the writing processes: a container's cgroup, or a database in backup mode. Do
/// not use `fsfreeze`: on a frozen file system a snapshot waits until it is thawed.
pub trait Freeze {
    /// Returns when no process writes any more.
    ///
    /// # Errors
    ///
    /// Any error; [`thaw`](Self::thaw) is called anyway, because some processes may be frozen.
    fn freeze(&mut self) -> Result<(), Box<dyn std::error::Error + Send + Sync>>;

    /// Thaws all processes. Called exactly once after each [`freeze`](Self::freeze).
    ///
    /// # Errors
    ///
    /// Whatever went wrong.
    fn thaw(&mut self) -> Result<(), Box<dyn std::error::Error + Send + Sync>>;
}

/// Freezes nothing: each snapshot is consistent by itself.
impl Freeze for () {
    fn freeze(&mut self) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        Ok(())
    }

    fn thaw(&mut self) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        Ok(())
    }
}

/// One snapshot of a group: its source and its destination.
#[derive(Clone, Debug)]
pub struct Member<'a> {
    /// The subvolume.
    pub source: &'a Subvolume,
    /// The directory for the snapshot. Snapshots in different directories share commits; in the
    /// same directory they wait for each other.
    pub parent: BorrowedFd<'a>,
    /// The name of the snapshot.
    pub name: OsString,
}

/// The result of [`snapshot_group`].
#[derive(Debug)]
#[non_exhaustive]
pub struct GroupSnapshot {
    /// The snapshots, in the order of the members.
    pub snapshots: Vec<Subvolume>,
    /// The transaction of each snapshot.
    pub transactions: Vec<Generation>,
    /// How long it took to write dirty data before the freeze.
    pub prepared: Duration,
    /// From before the freeze to after the thaw.
    pub frozen: Duration,
}

impl GroupSnapshot {
    /// All were made in one transaction: they are consistent with each other, even without a
    /// freeze.
    #[must_use]
    pub fn single_transaction(&self) -> bool {
        self.transactions.windows(2).all(|pair| pair[0] == pair[1])
    }
}

/// Thaws when dropped, unless that was already done.
struct Thaw<'f>(Option<&'f mut dyn Freeze>);

impl Drop for Thaw<'_> {
    fn drop(&mut self) {
        if let Some(freezer) = self.0.take() {
            let _ = freezer.thaw();
        }
    }
}

/// Writes dirty data, freezes, snapshots all members at once, and thaws. Either all snapshots are
/// made or none: after an error, the completed ones are deleted. The processes are thawed in any
/// case, even after a panic.
///
/// The snapshots are durable when this returns. The processes are frozen for about one commit
/// (milliseconds), plus the time to write the data that became dirty since the beginning.
///
/// # Errors
///
/// [`ErrorKind::Freeze`] with the error of the freezer; if thawing failed, the snapshots exist and
/// the error says so. Otherwise as [`Subvolume::snapshot`].
///
/// # Privileges
///
/// As [`Subvolume::snapshot`]; deleting after an error as
/// [`delete`](crate::delete).
///
/// # Examples
///
/// ```no_run
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use std::os::fd::AsFd;
/// use btrfs_ops::{Access, Member, Subvolume, snapshot_group};
///
/// let (data, log) = (Subvolume::open("/srv/db/data")?, Subvolume::open("/srv/db/log")?);
/// let (to_data, to_log) = (std::fs::File::open("/srv/snap/data")?, std::fs::File::open("/srv/snap/log")?);
/// let members = [
///     Member { source: &data, parent: to_data.as_fd(), name: "now".into() },
///     Member { source: &log, parent: to_log.as_fd(), name: "now".into() },
/// ];
/// let group = snapshot_group(&members, Access::ReadOnly, &mut ())?;
/// println!("frozen for {:?}, one transaction: {}", group.frozen, group.single_transaction());
/// # Ok(())
/// # }
/// ```
pub fn snapshot_group(
    members: &[Member<'_>],
    access: Access,
    freezer: &mut dyn Freeze,
) -> Result<GroupSnapshot> {
    const OP: &str = "snapshot group";
    let names = || {
        let name = |member: &Member<'_>| target_in(member.parent, &member.name);
        let names: Vec<_> = members.iter().map(name).collect();
        format!("[{}]", names.join(", "))
    };
    let failed = |what: &str, error: Box<dyn std::error::Error + Send + Sync>| {
        Error::message(ErrorKind::Freeze, OP, names(), format!("{what}: {error}"))
    };
    let began = Instant::now();
    for member in members {
        sync(member.source)?;
    }
    let prepared = began.elapsed();
    let began = Instant::now();
    let frozen = freezer.freeze();
    let mut thaw = Thaw(Some(freezer));
    if let Err(error) = frozen {
        let thawed = thaw.0.take().map_or(Ok(()), |freezer| freezer.thaw());
        return Err(failed("freeze", error).after_change_if(thawed.is_err()));
    }
    let results: Vec<Result<Subvolume>> = thread::scope(|scope| {
        let threads: Vec<_> = members
            .iter()
            .map(|member| {
                scope.spawn(|| member.source.snapshot(member.parent, &member.name, access))
            })
            .collect();
        let lost =
            || Error::message(ErrorKind::Other, OP, names(), "a thread panicked").after_change();
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|_| Err(lost())))
            .collect()
    });
    let thawed = thaw.0.take().map_or(Ok(()), |freezer| freezer.thaw());
    let frozen = began.elapsed();
    let mut snapshots = Vec::new();
    let mut first_error = None;
    for (member, result) in members.iter().zip(results) {
        match result {
            Ok(snapshot) => snapshots.push((member, snapshot)),
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    if let Some(mut error) = first_error {
        for (member, snapshot) in snapshots {
            let destroy = |id: SubvolId| uapi::snap_destroy_by_id(member.parent, id.get());
            error = error.after_change_if(!snapshot.id().is_ok_and(|id| destroy(id).is_ok()));
        }
        if let Err(thaw) = thawed {
            error = error
                .after_change()
                .noted(format!("and thawing failed: {thaw}"));
        }
        return Err(error);
    }
    if let Err(error) = thawed {
        return Err(failed("thaw", error)
            .after_change()
            .noted("the snapshots were taken"));
    }
    let snapshots: Vec<_> = snapshots
        .into_iter()
        .map(|(_, snapshot)| snapshot)
        .collect();
    let transactions = snapshots
        .iter()
        .map(|snapshot| Ok(snapshot.info()?.otransid))
        .collect::<Result<_>>()
        .map_err(|error| {
            error
                .after_change()
                .noted(format!("of {} snapshots", members.len()))
        })?;
    Ok(GroupSnapshot {
        snapshots,
        transactions,
        prepared,
        frozen,
    })
}
