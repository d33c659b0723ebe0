//! The messages between the library and its helper process, as bytes.
//!
//! Both sides are built from this file at the same time, so there is no
//! version. A frame is a `u32` length and that many bytes; numbers are
//! little-endian.
#![allow(dead_code, reason = "each side writes what the other reads")]

use std::io::{self, Read, Write};

/// Longest frame either side accepts.
const LIMIT: usize = 64 << 20;

/// A type that can be sent.
trait Wire: Sized {
    fn put(&self, to: &mut Vec<u8>);
    fn take(from: &mut &[u8]) -> Option<Self>;
}

macro_rules! numbers {
    ($($number:ty),*) => {$(
        impl Wire for $number {
            fn put(&self, to: &mut Vec<u8>) {
                to.extend_from_slice(&self.to_le_bytes());
            }

            fn take(from: &mut &[u8]) -> Option<Self> {
                let (first, rest) = from.split_first_chunk()?;
                *from = rest;
                Some(Self::from_le_bytes(*first))
            }
        }
    )*};
}

numbers!(u8, u32, i32, u64, i64);

impl Wire for bool {
    fn put(&self, to: &mut Vec<u8>) {
        u8::from(*self).put(to);
    }

    fn take(from: &mut &[u8]) -> Option<Self> {
        u8::take(from).map(|byte| byte != 0)
    }
}

impl<T: Wire> Wire for Option<T> {
    fn put(&self, to: &mut Vec<u8>) {
        self.is_some().put(to);
        if let Some(value) = self {
            value.put(to);
        }
    }

    fn take(from: &mut &[u8]) -> Option<Self> {
        Some(match bool::take(from)? {
            true => Some(T::take(from)?),
            false => None,
        })
    }
}

/// Bytes of a path, a name or a text.
pub(crate) type Bytes = Vec<u8>;

impl<T: Wire> Wire for Vec<T> {
    fn put(&self, to: &mut Vec<u8>) {
        u32::try_from(self.len()).unwrap_or(u32::MAX).put(to);
        self.iter().for_each(|item| item.put(to));
    }

    fn take(from: &mut &[u8]) -> Option<Self> {
        let items = u32::take(from)?;
        (0..items).map(|_| T::take(from)).collect()
    }
}

macro_rules! wire_struct {
    ($(#[$meta:meta])* $name:ident { $($(#[$doc:meta])* $field:ident: $type:ty,)* }) => {
        $(#[$meta])*
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub(crate) struct $name {
            $($(#[$doc])* pub(crate) $field: $type,)*
        }

        impl Wire for $name {
            fn put(&self, to: &mut Vec<u8>) {
                $(self.$field.put(to);)*
            }

            fn take(from: &mut &[u8]) -> Option<Self> {
                Some(Self { $($field: Wire::take(from)?,)* })
            }
        }
    };
}

/// An enum that is encoded as one byte for the variant, followed by its fields.
macro_rules! wire_enum {
    ($(#[$meta:meta])* $name:ident {
        $($(#[$doc:meta])* $tag:literal $variant:ident $({ $($field:ident: $type:ty),* $(,)? })?,)*
    }) => {
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub(crate) enum $name {
            $($(#[$doc])* $variant $({ $($field: $type),* })?,)*
        }

        impl Wire for $name {
            fn put(&self, to: &mut Vec<u8>) {
                match self {
                    $(Self::$variant $({ $($field),* })? => {
                        let tag: u8 = $tag;
                        tag.put(to);
                        $($($field.put(to);)*)?
                    })*
                }
            }

            fn take(from: &mut &[u8]) -> Option<Self> {
                Some(match u8::take(from)? {
                    $($tag => Self::$variant $({ $($field: Wire::take(from)?),* })?,)*
                    _ => return None,
                })
            }
        }
    };
}

wire_struct! {
    /// One call into liblxc.
    Request {
        /// File of the liblxc to load.
        library: Bytes,
        lxcpath: Bytes,
        name: Bytes,
        /// The helper's own deadline for waiting, in milliseconds.
        millis: u64,
        /// Changes to the configuration in memory, applied before the call.
        edits: Vec<Edit>,
        verb: Verb,
    }
}

wire_enum! {
    /// A change to a container's configuration in memory.
    Edit {
        0 Set { key: Bytes, value: Bytes },
        1 Clear { key: Bytes },
        /// Everything in another file.
        2 Load { file: Bytes },
    }
}

wire_enum! {
    /// What the helper does with the container.
    #[derive(Default)]
    Verb {
        /// Nothing: only tests whether the configuration loads.
        #[default]
        0 Check,
        1 State,
        /// Start in the background; without arguments the configured init.
        2 Start { launch: Launch },
        /// Halt signal, then wait until the container has ended.
        3 Shutdown,
        /// Kill, then wait until the container has ended.
        4 Stop,
        5 Freeze,
        6 Unfreeze,
        7 Wait { state: Bytes },
        /// Wait until the container is stopped, without monitor and processes.
        8 WaitGone,
        9 Attach { attach: Attach },
        /// Makes a container on a new Btrfs subvolume.
        10 Create,
        11 Destroy,
        12 Hooks { hooks: Hooks },
        /// Reboot signal, then wait until another init runs.
        13 Reboot,
        /// Start in the foreground: the helper is the monitor until the
        /// container ends.
        14 Foreground { launch: Launch },
        15 Clone { clone: Clone },
        16 Template { template: Template },
        17 CgroupSet { key: Bytes, value: Bytes },
        18 Interfaces,
        19 Addresses { interface: Option<Bytes>, family: Option<Bytes>, scope: i32 },
        20 AttachInterface { device: Bytes, inside: Option<Bytes> },
        21 DetachInterface { device: Bytes, outside: Option<Bytes> },
        22 AddDevice { device: Bytes },
        23 RemoveDevice { device: Bytes },
        24 Mount { mount: Mount, attributes: u64 },
        25 Umount { target: Bytes, flags: u64 },
        26 Checkpoint { dir: Bytes, stop: bool, verbose: bool },
        27 Resume { dir: Bytes, verbose: bool },
        /// Only loads liblxc; the call itself is another request.
        28 Load,
    }
}

impl Verb {
    /// Whether it changes anything.
    pub(crate) fn changes(&self) -> bool {
        !matches!(
            self,
            Self::Check
                | Self::State
                | Self::Wait { .. }
                | Self::WaitGone
                | Self::Interfaces
                | Self::Addresses { .. }
                | Self::Load
        )
    }
}

wire_struct! {
    /// How a container is started.
    Launch {
        /// Without arguments, the configured command.
        argv: Vec<Bytes>,
        /// Under liblxc's own small init, instead of as the init.
        lxc_init: bool,
        /// Whether it may run on this machine's root file system.
        host_rootfs: bool,
        /// Whether it gets fixed limits and priorities instead of the caller's.
        process_defaults: bool,
    }
}

wire_struct! {
    /// A command to run inside a container; its stdio are the helper's
    /// [`STDIO`] descriptors.
    Attach {
        argv: Vec<Bytes>,
        env: Vec<Bytes>,
        keep_env: bool,
        /// Variables of the helper's environment to keep, unless all are kept.
        keep: Vec<Bytes>,
        cwd: Bytes,
        /// The library has a handle that dissolves the command's cgroup.
        has_handle: bool,
        uid: Option<u32>,
        gid: Option<u32>,
        groups: Option<Vec<u32>>,
        /// Bits of `CLONE_NEW*`; `None` means all namespaces of the container.
        namespaces: Option<i32>,
        personality: Option<i64>,
        /// Removed from and added to `LXC_ATTACH_DEFAULT`.
        flags_off: i32,
        flags_on: i32,
        label: Option<Bytes>,
    }
}

wire_struct! {
    /// Scripts to run.
    Hooks {
        /// Command lines for the shell, to which the arguments are added.
        scripts: Vec<Bytes>,
        arguments: Vec<Bytes>,
        /// Each is `NAME=value`.
        env: Vec<Bytes>,
        /// What is mounted for them, in a mount namespace of their own.
        mount: Option<Mount>,
    }
}

wire_struct! {
    /// Makes a copy of this container.
    Clone {
        name: Bytes,
        lxcpath: Bytes,
        flags: i32,
        backing: Option<Bytes>,
        data: Option<Bytes>,
        size: u64,
        hook_arguments: Vec<Bytes>,
    }
}

wire_struct! {
    /// Creates a container by a template of liblxc.
    Template {
        template: Option<Bytes>,
        backing: Bytes,
        dir: Option<Bytes>,
        filesystem: Option<Bytes>,
        size: u64,
        lvm_group: Option<Bytes>,
        lvm_volume: Option<Bytes>,
        lvm_pool: Option<Bytes>,
        zfs_root: Option<Bytes>,
        argv: Vec<Bytes>,
    }
}

wire_struct! {
    /// The library's answer to [`Event::Populate`].
    Filled {
        /// Whether to continue; otherwise everything is undone.
        go_on: bool,
        /// Files with other owners than the container's root; used if liblxc
        /// runs the template with the container's ids.
        owners: Vec<Owner>,
    }
}

wire_struct! {
    /// The owner of a file in a new root file system, as ids in the container.
    Owner {
        /// Below the root file system.
        path: Bytes,
        user: u32,
        group: u32,
    }
}

wire_struct! {
    /// The arguments of mount(2).
    Mount {
        source: Option<Bytes>,
        target: Bytes,
        kind: Option<Bytes>,
        flags: u64,
        data: Option<Bytes>,
    }
}

/// The helper's end of the socket.
pub(crate) const SOCKET: i32 = 3;
/// The file liblxc logs to.
pub(crate) const LOG: i32 = 4;
/// The number of SIGKILL. The helper sends it to all processes of an attached command.
pub(crate) const KILL: u8 = 9;
/// Standard input, output and error of an attached command.
pub(crate) const STDIO: [i32; 3] = [5, 6, 7];
/// `argv[0]` of the helper; function, lxcpath and name follow, to be readable
/// in a process list.
pub(crate) const PROGRAM: &str = "lxc-rs-helper";

/// The first argument of a helper that announces addresses. It gets no request, only the descriptors [`STDIO`].
pub(crate) const ANNOUNCE: &str = "announce";

wire_enum! {
    /// The helper's message.
    Event {
        /// liblxc and the container are loaded: from now on only the call
        /// itself takes time.
        0 Ready,
        /// `create` made the (empty) root file system; the helper waits for a
        /// [`Filled`].
        1 Populate { rootfs: Bytes },
        /// The attached command runs; from now on each byte is a signal for it.
        2 Attached { pid: i32, cgroup: Option<Bytes> },
        /// The result; the last message.
        3 Done { reply: Reply },
    }
}

wire_enum! {
    /// How a call went.
    Reply {
        0 Done,
        /// A state, as liblxc names it.
        1 State { state: Bytes },
        /// Wait status of an attached command, or of a container's init.
        2 Exited { status: i32 },
        /// The attached command could not be executed; errno.
        3 ExecFailed { errno: i32 },
        /// The helper's own deadline passed, with the last known state.
        4 TimedOut { state: Bytes },
        5 Failed { failure: Failure },
        /// The list that liblxc returned.
        6 List { list: Vec<Bytes> },
    }
}

wire_enum! {
    /// The failed action.
    Failure {
        /// liblxc could not be loaded, or is too old.
        0 Library { text: Bytes },
        /// `lxc_container_new` returned null.
        1 NotLoaded,
        /// The edit with this index was rejected.
        2 Edit { index: u32 },
        /// The container does not exist.
        3 NotDefined,
        /// It runs but must be stopped; its state.
        4 Running { state: Bytes },
        /// It is stopped but must run.
        5 NotRunning,
        /// The call failed, with this return value.
        6 Call { code: i32 },
        /// An error in the helper itself.
        7 Internal { text: Bytes },
        /// A system call on a file failed; errno.
        8 File { what: Bytes, errno: i32 },
        /// It would use this machine's root file system.
        9 HostRootfs { path: Bytes },
        /// A hook failed, with this wait status.
        10 Hook { script: Bytes, status: i32 },
    }
}

impl Request {
    pub(crate) fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        decode(bytes)
    }
}

impl Filled {
    pub(crate) fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        decode(bytes)
    }
}

impl Event {
    pub(crate) fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        decode(bytes)
    }
}

fn encode(value: &impl Wire) -> Vec<u8> {
    let mut bytes = Vec::new();
    value.put(&mut bytes);
    bytes
}

fn decode<T: Wire>(mut bytes: &[u8]) -> Option<T> {
    let value = T::take(&mut bytes)?;
    bytes.is_empty().then_some(value)
}

/// Writes one frame.
pub(crate) fn send(to: &mut impl Write, payload: &[u8]) -> io::Result<()> {
    let length = u32::try_from(payload.len()).map_err(io::Error::other)?;
    let mut frame = Vec::with_capacity(payload.len() + 4);
    frame.extend_from_slice(&length.to_le_bytes());
    frame.extend_from_slice(payload);
    to.write_all(&frame)
}

/// Reads one frame.
pub(crate) fn receive(from: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut head = [0; 4];
    from.read_exact(&mut head)?;
    let length = u32::from_le_bytes(head) as usize;
    if length > LIMIT {
        return Err(io::Error::from(io::ErrorKind::InvalidData));
    }
    let mut payload = vec![0; length];
    from.read_exact(&mut payload)?;
    Ok(payload)
}

/// Takes the first complete frame from `buffer`; `Ok(None)` if there is none
/// yet.
pub(crate) fn split(buffer: &mut Vec<u8>) -> io::Result<Option<Vec<u8>>> {
    let Some((head, rest)) = buffer.split_first_chunk::<4>() else {
        return Ok(None);
    };
    let length = u32::from_le_bytes(*head) as usize;
    if length > LIMIT {
        return Err(io::Error::from(io::ErrorKind::InvalidData));
    }
    let Some(payload) = rest.get(..length) else {
        return Ok(None);
    };
    let payload = payload.to_vec();
    buffer.drain(..length + 4);
    Ok(Some(payload))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic, reason = "tests")]
mod tests {
    use super::*;

    fn request(verb: Verb) -> Request {
        Request {
            library: b"/usr/lib/liblxc.so.1".to_vec(),
            lxcpath: b"/srv/lxc".to_vec(),
            name: b"m1".to_vec(),
            millis: 1500,
            edits: vec![
                Edit::Set {
                    key: b"lxc.uts.name".to_vec(),
                    value: b"m1".to_vec(),
                },
                Edit::Clear {
                    key: b"lxc.net".to_vec(),
                },
            ],
            verb,
        }
    }

    /// All variants of the enum, by decoding each tag with zero fields.
    fn all<T: Wire>() -> Vec<T> {
        let each = |tag: u8| decode_prefix(&[&[tag][..], &[0; 256]].concat());
        (0..=u8::MAX).map_while(each).collect()
    }

    fn decode_prefix<T: Wire>(mut bytes: &[u8]) -> Option<T> {
        T::take(&mut bytes)
    }

    fn survives<T: Wire + PartialEq + std::fmt::Debug>(value: &T) {
        let bytes = encode(value);
        assert_eq!(decode(&bytes).as_ref(), Some(value));
        for cut in 0..bytes.len() {
            assert_eq!(
                decode::<T>(&bytes[..cut]),
                None,
                "accepted {cut} of {value:?}"
            );
        }
        let longer = [&bytes[..], &[0]].concat();
        assert_eq!(decode::<T>(&longer), None);
    }

    #[test]
    fn every_request_round_trips_and_is_refused_when_truncated() {
        let attach = Attach {
            argv: vec![b"/bin/sh".to_vec(), b"-c".to_vec()],
            keep_env: true,
            uid: Some(7),
            groups: Some(vec![1, 2]),
            personality: Some(-1),
            ..Attach::default()
        };
        let verbs = all::<Verb>();
        assert_eq!(verbs.len(), 29);
        for verb in verbs.into_iter().chain([
            Verb::Attach { attach },
            Verb::Start {
                launch: Launch {
                    argv: vec![b"/init".to_vec()],
                    lxc_init: false,
                    host_rootfs: true,
                    process_defaults: true,
                },
            },
        ]) {
            survives(&request(verb));
        }
    }

    #[test]
    fn every_event_and_reply_round_trips_and_is_refused_when_truncated() {
        all::<Event>().iter().for_each(survives);
        all::<Reply>().iter().for_each(survives);
        all::<Failure>().iter().for_each(survives);
        survives(&Reply::List {
            list: vec![b"eth0".to_vec(), Vec::new()],
        });
        survives(&Failure::Call { code: -1 });
        survives(&Filled {
            go_on: true,
            owners: vec![Owner {
                path: b"etc/shadow".to_vec(),
                user: 0,
                group: 42,
            }],
        });
    }

    #[test]
    fn frames_are_reassembled_from_single_bytes_and_oversized_ones_refused() {
        let mut stream = Vec::new();
        send(&mut stream, b"one").unwrap();
        send(&mut stream, b"").unwrap();
        assert_eq!(receive(&mut &stream[..]).unwrap(), b"one");
        let mut buffer = Vec::new();
        let mut frames = Vec::new();
        for byte in stream {
            buffer.push(byte);
            frames.extend(split(&mut buffer).unwrap());
        }
        assert_eq!(frames, [b"one".to_vec(), Vec::new()]);
        let mut much = u32::MAX.to_le_bytes().to_vec();
        assert!(split(&mut much).is_err());
        assert!(receive(&mut &much[..]).is_err());
    }
}
