//! Receives a stream: creates the subvolumes that it describes.

mod apply;
#[cfg(feature = "decompress")]
pub(crate) mod decompress;
pub(crate) mod partial;

use std::ffi::{OsStr, OsString};
use std::io::Read;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{AtFlags, Flock, RenameFlags, renameat2};
use nix::sys::stat::fstatat;

use crate::call::changed;
use crate::descriptor::{is_btrfs, target, target_in};
use crate::error::{Error, ErrorKind, Request, Result};
use crate::filesystem::{sync, wait_cleaned};
use crate::info::{Access, SubvolumeInfo};
use crate::mounts::proc_is_there;
use crate::progress::Progress;
use crate::roots::{by_uuid, open_root, path_of_id};
use crate::stream::{self, Command, Reader, check, checksum};
use crate::subvolume::{Subvolume, subvolume_id};
use crate::types::{Bytes, Generation, SubvolId, Uuid, check_name};
use crate::uapi;

use apply::{Failed, Rules, Target};
use partial::{OP, STATE, State, left_note, left_over, partial_name, remove};
pub use partial::{Partial, partial_receives, remove_partial_receives};

/// How long to wait until the space of a partial result is free again.
const CLEANED: Duration = Duration::from_secs(60);

/// How to receive. By default all content of the stream is accepted, the names
/// are those in the stream, and an incomplete result is deleted.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct ReceiveOptions {
    name: Option<OsString>,
    rules: Rules,
    resume: bool,
    is_intermediate: bool,
    onto: Option<SubvolId>,
    progress: Progress,
}

impl ReceiveOptions {
    /// The defaults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Gives the subvolume this name instead of the sender's. The stream must
    /// contain a single subvolume.
    pub fn name(mut self, name: impl AsRef<OsStr>) -> Self {
        self.name = Some(name.as_ref().to_owned());
        self
    }

    /// Refuses a stream with device nodes, for streams from untrusted sources.
    pub fn without_devices(mut self) -> Self {
        self.rules.refuse_devices = true;
        self
    }

    /// Makes holes of the blocks of zeros that an incremental stream writes to existing files. The kernel sends
    /// their new holes that way.
    pub fn sparse(mut self) -> Self {
        self.rules.sparse = true;
        self
    }

    /// Keeps a partial result if the stream ends early or is stopped, and
    /// continues an existing one: see [`receive`], "Resuming".
    pub fn resume(mut self) -> Self {
        self.resume = true;
        self
    }

    /// Makes a result that serves only as the parent for [`onto`](Self::onto), and is then deleted. It stays writable,
    /// gets no received UUID, and may be incomplete after a crash. That saves three of a stream's four commits.
    pub fn intermediate(mut self) -> Self {
        self.is_intermediate = true;
        self
    }

    /// Applies an incremental stream to this [intermediate](Self::intermediate) result, instead of searching its parent
    /// by UUID. The caller vouches that it is that parent, and unchanged.
    pub fn onto(mut self, parent: SubvolId) -> Self {
        self.onto = Some(parent);
        self
    }

    /// Counts and stops through `progress`.
    pub fn progress(mut self, progress: &Progress) -> Self {
        self.progress = progress.clone();
        self
    }

    /// Always decompresses, even if the kernel would accept compressed data.
    #[doc(hidden)]
    pub fn always_decompress(mut self) -> Self {
        self.rules.always_decompress = true;
        self
    }
}

/// The parent of an incremental stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct ReceivedOnto {
    /// The local subvolume that was used as the sender's parent.
    pub id: SubvolId,
    /// It was received with exactly the transaction in the stream, or is the
    /// sender's parent itself. If false, it has the right origin, but was
    /// received differently.
    pub exact: bool,
}

/// A subvolume that was received: complete, read-only, durable.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct ReceivedSubvolume {
    /// Its name in the directory.
    #[cfg_attr(feature = "serde", serde(with = "crate::text"))]
    pub name: OsString,
    /// Its id here.
    pub id: SubvolId,
    /// The UUID that it now has as received UUID.
    pub origin: Option<Uuid>,
    /// The sender's transaction.
    pub stransid: Generation,
    /// Its parent; `None` for a full stream.
    pub parent: Option<ReceivedOnto>,
    /// Commands that were skipped because a partial result contained them.
    pub resumed_after: u64,
}

/// The result of [`receive`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Received {
    /// The subvolumes, in the order of the stream.
    pub subvolumes: Vec<ReceivedSubvolume>,
    /// Length of the stream.
    pub bytes: Bytes,
    /// Number of its commands.
    pub commands: u64,
    /// Compressed writes that were decompressed first, because the kernel did
    /// not accept them.
    pub decompressed: u64,
    /// Commands without an effect (inode flags).
    pub ignored: u64,
}

/// Makes the subvolumes of `stream` in the directory `into`.
///
/// A subvolume is filled under the name `.receiving-UUID`. When it is complete,
/// its data is written to disk, it gets its received UUID and becomes
/// read-only, and only then it gets its own name. So a subvolume with its own
/// name is complete and durable. If anything fails, the partial result is
/// deleted; if it used the last space, this waits up to a minute until that is
/// free again. After a crash, the next receive of the same snapshot deletes the
/// partial result; see also [`partial_receives`].
///
/// # Confinement
///
/// Nothing outside of the new subvolumes is changed, whatever the stream
/// contains. Every path is resolved below the root of the subvolume that is
/// being filled (`openat2`), without `..`, symbolic links, magic links and
/// mounts. Only regular files are opened. Inside, a stream can create
/// everything that the caller is allowed to (owners, modes, devices, extended
/// attributes); [`ReceiveOptions::without_devices`] refuses device nodes.
///
/// # Incremental streams
///
/// The parent is found by its received UUID or its own UUID, on the whole file
/// system, mounted or not. Only read-only subvolumes are used that are
/// unchanged since they were made or received ([`SubvolumeInfo::is_as_made`]).
/// If you know that another one is equal, mark it by
/// [`Subvolume::make_writable`] with
/// [`ReceivedUuid::Clear`](crate::ReceivedUuid), [`Subvolume::set_received`]
/// and [`Subvolume::make_read_only`].
///
/// # Resuming
///
/// With [`ReceiveOptions::resume`], a partial result is kept if the stream ends
/// early, cannot be read or is stopped, together with the number of the last
/// command. The same stream, sent again from its beginning, then continues
/// after that command: the earlier part is compared by a checksum and not
/// applied again. This saves writing, not the transfer. A stream cannot be
/// continued in the middle, because its names depend on earlier commands. A
/// crash of the machine or the process leaves no such record, and then the
/// partial result is started again.
///
/// # Errors
///
/// [`ErrorKind::BadStream`] for a stream with a format error or with paths
/// outside of the subvolume; [`ErrorKind::MissingParent`];
/// [`ErrorKind::AlreadyExists`] if the name is taken, and [`ErrorKind::NoProc`]
/// without `/proc`, before anything is done; [`ErrorKind::Busy`] while another
/// receive of the same snapshot runs; [`ErrorKind::Cancelled`];
/// [`ErrorKind::NoSpace`], [`ErrorKind::ReadOnly`] and others of the system
/// calls, with the command. Subvolumes that were complete before the error are
/// kept.
///
/// # Privileges
///
/// Usually root, for owners, devices and trusted attributes. Otherwise it works
/// if the stream contains nothing that the caller may not do. Incremental
/// streams need `CAP_SYS_ADMIN` and `CAP_DAC_READ_SEARCH` to find the parent,
/// and deleting a partial result needs the privileges of
/// [`delete`](crate::delete).
///
/// # Kernel support
///
/// Linux 5.6 (`openat2`). `/proc` must be mounted.
///
/// # Examples
///
/// ```no_run
/// use btrfs_ops::{ReceiveOptions, Subvolume};
///
/// let backup = Subvolume::open("/srv/store1/backup")?;
/// let stream = std::fs::File::open("/var/tmp/data.1.stream")?;
/// let received = btrfs_ops::receive(&backup, stream, &ReceiveOptions::new())?;
/// println!("received {} subvolume", received.subvolumes.len());
/// # Ok::<(), std::io::Error>(())
/// ```
#[doc(alias = "btrfs receive")]
#[doc(
    alias = "BTRFS_IOC_SET_RECEIVED_SUBVOL",
    alias = "BTRFS_IOC_ENCODED_WRITE"
)]
pub fn receive(into: impl AsFd, stream: impl Read, options: &ReceiveOptions) -> Result<Received> {
    let into = into.as_fd();
    changed(OP, || target(into), receive_all(into, stream, options))
}

fn receive_all(
    into: BorrowedFd<'_>,
    stream: impl Read,
    options: &ReceiveOptions,
) -> Result<Received> {
    if let Some(name) = &options.name {
        check_name(OP, name)?;
    }
    match is_btrfs(into) {
        Some(true) => {}
        _ => {
            let text = "not on a Btrfs file system";
            return Err(Error::message(ErrorKind::NotBtrfs, OP, target(into), text));
        }
    }
    // Without it, files that are reached through it would seem to be missing in
    // the subvolume.
    proc_is_there(into)
        .map_err(|why| Error::message(ErrorKind::NoProc, OP, target(into), why.to_string()))?;
    let mut reader = Reader::new(stream);
    let mut received = Received::default();
    let mut session: Option<Session<'_>> = None;
    loop {
        let step = step(into, &mut reader, options, &mut received, &mut session);
        match step {
            Ok(true) => {}
            Ok(false) => break,
            Err(error) => {
                let error = match session.take() {
                    Some(session) => session.give_up(error, options.resume),
                    None => error,
                };
                return Err(error.after_change_if(!received.subvolumes.is_empty()));
            }
        }
    }
    received.bytes = Bytes(reader.position());
    if !options.is_intermediate {
        // The last names.
        sync(into).map_err(Error::after_change)?;
    }
    Ok(received)
}

/// One command; false at the end of the stream.
fn step<'i, R: Read>(
    into: BorrowedFd<'i>,
    reader: &mut Reader<R>,
    options: &ReceiveOptions,
    received: &mut Received,
    session: &mut Option<Session<'i>>,
) -> Result<bool> {
    if options.progress.is_cancelled() {
        let text = "stopped by the caller";
        return Err(Error::message(ErrorKind::Cancelled, OP, target(into), text));
    }
    let at = reader.position();
    options.progress.set(at, received.commands);
    // The checksum belongs to the command, which borrows from the reader.
    let (command, sum) = reader.next_with_checksum()?;
    let Some(command) = command else {
        return Ok(false);
    };
    check(&command, session.is_some() || command == Command::End)
        .map_err(|text| stream::bad(at, text))?;
    received.commands += 1;
    match command {
        Command::Subvol { .. } | Command::Snapshot { .. } | Command::End => {
            if let Some(done) = session.take() {
                received.finish(done)?;
            }
            if command == Command::End {
                return Ok(true);
            }
            if options.name.is_some() && !received.subvolumes.is_empty() {
                let text = "the stream has more than one subvolume, and one name was given";
                return Err(stream::bad(at, text));
            }
            *session = Some(Session::begin(into, &command, options, sum)?);
        }
        _ => {
            if let Some(session) = session {
                session.apply(&command, sum)?;
            }
        }
    }
    Ok(true)
}

impl Received {
    fn finish(&mut self, session: Session<'_>) -> Result<()> {
        let (decompressed, ignored) = (session.target.decompressed, session.target.ignored);
        self.subvolumes.push(session.finish()?);
        self.decompressed += decompressed;
        self.ignored += ignored;
        Ok(())
    }
}

/// One subvolume that is being received.
struct Session<'i> {
    into: BorrowedFd<'i>,
    name: OsString,
    partial: OsString,
    origin: Option<Uuid>,
    stransid: Generation,
    parent: Option<ReceivedOnto>,
    target: Target,
    /// Prevents other receives from treating the partial result as a leftover.
    _lock: Flock<OwnedFd>,
    state: State,
    /// The existing partial result, until its last command is reached.
    there: Option<State>,
    resumed_after: u64,
    is_intermediate: bool,
    /// The parent that the caller has named, with the UUID by which the stream means it.
    onto: Option<(Uuid, SubvolId)>,
}

impl<'i> Session<'i> {
    fn begin(
        into: BorrowedFd<'i>,
        command: &Command<'_>,
        options: &ReceiveOptions,
        sum: u32,
    ) -> Result<Self> {
        let (path, origin, stransid, base) = match *command {
            Command::Subvol {
                path,
                uuid,
                ctransid,
            } => (path, uuid, ctransid, None),
            Command::Snapshot {
                path,
                uuid,
                ctransid,
                clone_uuid,
                clone_ctransid,
            } => (path, uuid, ctransid, Some((clone_uuid, clone_ctransid))),
            _ => return Err(stream::bad(0, "a subvolume should begin here")),
        };
        let name = options.name.as_deref().unwrap_or(path.as_os_str());
        check_name(OP, name)?;
        let shown = || target_in(into, name);
        match fstatat(into, name, AtFlags::AT_SYMLINK_NOFOLLOW) {
            Err(Errno::ENOENT) => {}
            Ok(_) => return Err(Error::os(OP, shown(), Errno::EEXIST)),
            Err(errno) => return Err(Error::os(OP, shown(), errno)),
        }
        let partial = partial_name(origin);
        let parent = match (base, options.onto) {
            (None, _) => None,
            (Some(_), Some(id)) => {
                let parent = Subvolume::from_fd(open_root(into, id)?)?;
                Some((ReceivedOnto { id, exact: true }, parent))
            }
            (Some((uuid, transid)), None) => Some(find_parent(into, uuid, transid, &shown)?),
        };
        let left = left_over(into, &partial)?;
        let there = match &left {
            Some((fd, _)) if options.resume => uapi::xattr_of::<17>(fd.as_fd(), STATE)
                .ok()
                .and_then(|bytes| State::decode(&bytes)),
            _ => None,
        };
        let (root, lock) = match (left, there) {
            (Some(left), Some(_)) => left,
            (left, _) => {
                if left.is_some() {
                    drop(left);
                    remove(into, &partial)?;
                }
                let made = match &parent {
                    None => Subvolume::create(into, &partial)?,
                    Some((_, source)) => source.snapshot(into, &partial, Access::ReadWrite)?,
                };
                let (fd, lock) = left_over(into, &partial)
                    .map_err(Error::after_change)?
                    .ok_or_else(|| Error::os(OP, target_in(into, &partial), Errno::ENOENT))?;
                drop(made);
                (fd, lock)
            }
        };
        let source = parent.as_ref().map(|(_, source)| source.as_fd());
        let mut target = Target::new(root, origin, source, options.rules);
        let (parent, source) = parent.unzip();
        target.namesake = base
            .filter(|(uuid, transid)| *uuid == origin && *transid != stransid)
            .map(|(_, transid)| transid)
            .zip(source);
        Ok(Self {
            into,
            name: name.to_owned(),
            partial,
            origin,
            stransid,
            parent,
            target,
            _lock: lock,
            state: State {
                commands: 0,
                chain: checksum(0, sum),
            },
            there,
            resumed_after: there.map_or(0, |state| state.commands),
            is_intermediate: options.is_intermediate,
            onto: base.and_then(|(uuid, _)| uuid).zip(options.onto),
        })
    }

    fn apply(&mut self, command: &Command<'_>, sum: u32) -> Result<()> {
        let chain = checksum(self.state.chain, sum);
        if self.there.is_none_or(|there| there.commands == 0) {
            self.compare(self.state)?;
            self.do_it(command)?;
        } else {
            self.target.skip(command);
        }
        self.state = State {
            commands: self.state.commands + 1,
            chain,
        };
        if self
            .there
            .is_some_and(|there| there.commands == self.state.commands)
        {
            self.compare(self.state)?;
        }
        Ok(())
    }

    /// Checks that the stream is the same one as that of the partial result.
    fn compare(&mut self, reached: State) -> Result<()> {
        match self.there.take() {
            Some(there) if there != reached => {
                let text = "the stream is not the one that the partial result is of; it is \
                            deleted, receive again";
                Err(Error::message(
                    ErrorKind::BadStream,
                    OP,
                    target_in(self.into, &self.name),
                    text,
                ))
            }
            _ => Ok(()),
        }
    }

    fn do_it(&mut self, command: &Command<'_>) -> Result<()> {
        let (into, onto) = (self.into, self.onto);
        let mut find = |uuid: Uuid| {
            if let Some((_, id)) = onto.filter(|(parent, _)| *parent == uuid) {
                return open_root(into, id);
            }
            let none = || {
                let text = format!("content is shared with {uuid}, which is not here");
                Error::message(ErrorKind::MissingParent, OP, target(into), text)
            };
            let (id, _) = find_unchanged(into, uuid, None)?.ok_or_else(none)?;
            open_root(into, id)
        };
        self.target.apply(command, &mut find).map_err(|failed| {
            let shown = format!("{}: {command}", target_in(self.into, &self.name));
            match failed {
                Failed::Os(errno) => Error::os(OP, shown, errno).explained(),
                Failed::Refused(text) => Error::message(ErrorKind::BadStream, OP, shown, text),
            }
        })
    }

    /// Data first, so that a received UUID is never on disk without it.
    fn finish(self) -> Result<ReceivedSubvolume> {
        let Self {
            into,
            name,
            partial,
            origin,
            stransid,
            parent,
            target,
            there,
            is_intermediate,
            ..
        } = self;
        let fail = |error: Error| {
            // The record for continuing is not needed: all commands are done.
            let note = remove(into, &partial)
                .err()
                .map(|_| left_note(into, &partial));
            match note {
                Some(note) => error.after_change().noted(note),
                None => error,
            }
        };
        let _lock = self._lock;
        let root = match target.finish() {
            Ok(root) => root,
            Err(errno) => {
                drop(_lock);
                return Err(fail(Error::os(OP, target_in(into, &name), errno)));
            }
        };
        let complete = || -> Result<SubvolId> {
            if there.is_some() {
                let text = "the stream is shorter than the one that the partial result is of";
                return Err(Error::message(
                    ErrorKind::BadStream,
                    OP,
                    target_in(into, &name),
                    text,
                ));
            }
            match uapi::remove_xattr_of(root.as_fd(), STATE) {
                Ok(()) | Err(Errno::ENODATA) => {}
                Err(errno) => return Err(Error::os(OP, target_in(into, &partial), errno)),
            }
            let subvolume = Subvolume::from_fd(
                root.try_clone()
                    .map_err(|error| Error::io(OP, target_in(into, &partial), error))?,
            )?;
            if !is_intermediate {
                sync(&root)?;
                let uuid = origin.map_or([0; 16], |uuid| *uuid.as_bytes());
                let answer = uapi::set_received(root.as_fd(), uuid, stransid.0);
                Request::SetReceived.change(into, || target_in(into, &partial), answer)?;
                subvolume.make_read_only()?;
            }
            let flags = RenameFlags::RENAME_NOREPLACE;
            renameat2(into, partial.as_os_str(), into, name.as_os_str(), flags)
                .map_err(|errno| Error::os(OP, target_in(into, &name), errno))?;
            subvolume.id().map_err(Error::after_change)
        };
        let id = match complete() {
            Ok(id) => id,
            Err(error) => {
                drop(root);
                drop(_lock);
                return Err(fail(error));
            }
        };
        Ok(ReceivedSubvolume {
            name,
            id,
            origin,
            stransid,
            parent,
            resumed_after: self.resumed_after,
        })
    }

    /// Deletes the partial result, or keeps it for continuing.
    fn give_up(self, error: Error, resume: bool) -> Error {
        // If the stream only ended early, the received part is correct.
        let keep = resume && (error.kind() != ErrorKind::BadStream || error.is_early_end());
        // Until the end of the existing part is reached, its record is still
        // valid.
        let noted = keep
            && (self.there.is_some()
                || uapi::set_xattr_of(self.target.root(), STATE, &self.state.encode()).is_ok());
        let (into, partial) = (self.into, self.partial.clone());
        let id = subvolume_id(self.target.root());
        drop(self);
        if noted {
            return error
                .after_change()
                .noted(format!("kept to go on with: {}", target_in(into, &partial)));
        }
        match remove(into, &partial) {
            Ok(()) => {
                if let (ErrorKind::NoSpace, Ok(id)) = (error.kind(), id) {
                    // A smaller subvolume may fit then. A timeout here does not
                    // change the error.
                    let _ = wait_cleaned(into, id, CLEANED);
                }
                error
            }
            Err(_) => error.after_change().noted(left_note(into, &partial)),
        }
    }
}

/// The read-only subvolume that corresponds to the sender's `uuid`.
fn find_unchanged(
    fs: BorrowedFd<'_>,
    uuid: Uuid,
    transid: Option<Generation>,
) -> Result<Option<(SubvolId, bool)>> {
    let read_only = |found: Vec<SubvolumeInfo>| {
        let found = found.into_iter();
        found.filter(|info| info.access == Access::ReadOnly)
    };
    let mut received: Vec<_> = read_only(by_uuid(fs, uuid, true)?)
        .filter(SubvolumeInfo::is_as_made)
        .collect();
    // Those in the receiver's directory first: the others may be deleted meanwhile.
    let here = (
        subvolume_id(fs).ok(),
        nix::sys::stat::fstat(fs).ok().map(|dir| dir.st_ino),
    );
    received.sort_by_key(|info| (info.parent, Some(info.dir_id)) != here);
    let exact = received
        .iter()
        .find(|info| transid.is_none_or(|transid| info.stransid == Some(transid)));
    if let Some(info) = exact {
        return Ok(Some((info.id, true)));
    }
    if let Some(info) = received.first() {
        return Ok(Some((info.id, false)));
    }
    // The sender's parent itself may have been changed before it was sent; the
    // stream contains its state.
    let own = read_only(by_uuid(fs, uuid, false)?)
        .map(|info| {
            let exact = transid.is_none_or(|transid| info.ctransid == transid);
            (info, exact)
        })
        .find(|(info, exact)| info.is_as_made() || *exact);
    Ok(own.map(|(info, exact)| (info.id, exact)))
}

fn find_parent(
    into: BorrowedFd<'_>,
    uuid: Option<Uuid>,
    transid: Generation,
    shown: &dyn Fn() -> String,
) -> Result<(ReceivedOnto, Subvolume)> {
    let missing = |text: String| Error::message(ErrorKind::MissingParent, OP, shown(), text);
    let uuid = uuid.ok_or_else(|| missing("the stream's parent has no uuid".to_owned()))?;
    let Some((id, exact)) = find_unchanged(into, uuid, Some(transid))? else {
        let mut there = by_uuid(into, uuid, true)?;
        there.extend(by_uuid(into, uuid, false)?);
        return Err(missing(match there.first() {
            Some(info) => {
                let what = match info.access {
                    Access::ReadWrite => "is writable and may have changed",
                    Access::ReadOnly => "was made writable and changed, and is read-only again",
                };
                let path = path_of_id(into, info.id).ok().flatten();
                let path = path.unwrap_or_default();
                format!(
                    "the parent {uuid} is subvolume {} ({}), which {what}: send the difference to \
                     another snapshot, or send without a parent",
                    info.id,
                    path.display()
                )
            }
            None => format!("no subvolume has or was received from the parent's uuid {uuid}"),
        }));
    };
    let fd = open_root(into, id)?;
    Ok((ReceivedOnto { id, exact }, Subvolume::from_fd(fd)?))
}

/// The UUID of a subvolume on its sender's side, which later streams use to
/// name it as their parent.
#[must_use]
pub fn origin(info: &SubvolumeInfo) -> Option<Uuid> {
    info.received_uuid.or(info.uuid)
}

impl Subvolume {
    /// Opens the subvolume `id` of the file system of `fs`. It needs no path,
    /// so it can also be outside of the mounted part.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotFound`].
    ///
    /// # Privileges
    ///
    /// `CAP_SYS_ADMIN` and `CAP_DAC_READ_SEARCH`.
    #[doc(alias = "open_by_handle_at")]
    pub fn open_by_id(fs: impl AsFd, id: SubvolId) -> Result<Self> {
        Self::from_fd(open_root(fs.as_fd(), id)?)
    }

    /// Records the origin of this subvolume, as a receive does. The subvolume
    /// must be writable. For a copy that was made in another way and is known
    /// to be equal.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::ReadOnly`].
    ///
    /// # Privileges
    ///
    /// The owner of the subvolume, or `CAP_FOWNER`.
    #[doc(alias = "BTRFS_IOC_SET_RECEIVED_SUBVOL")]
    pub fn set_received(&self, origin: Uuid, stransid: Generation) -> Result<()> {
        let fd = self.as_fd();
        let answer = uapi::set_received(fd, *origin.as_bytes(), stransid.0);
        Request::SetReceived.change(fd, || target(fd), answer.map(drop))
    }
}
