#![allow(unsafe_code, reason = "nix does not wrap the bpf system call")]
//! The commands of bpf(2) that gates need. The structures are the leading parts of `union bpf_attr` in linux/bpf.h.

use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use nix::errno::Errno;

use super::program::{Entry, Instruction};
use crate::sys::descriptor;

const MAP_CREATE: libc::c_int = 0;
const MAP_LOOKUP_ELEM: libc::c_int = 1;
const MAP_UPDATE_ELEM: libc::c_int = 2;
const MAP_DELETE_ELEM: libc::c_int = 3;
const PROG_LOAD: libc::c_int = 5;
const MAP_GET_NEXT_ID: libc::c_int = 12;
const MAP_GET_FD_BY_ID: libc::c_int = 14;
const OBJ_GET_INFO_BY_FD: libc::c_int = 15;
/// Unlike an array, a hash map replaces an entry atomically.
const MAP_TYPE_HASH: u32 = 1;
const PROG_TYPE_SCHED_CLS: u32 = 3;

/// The type of the table, and the sizes of its keys and values.
const SHAPE: [u32; 3] = [MAP_TYPE_HASH, u64::BITS / 8, size_of::<Entry>() as u32];

type ObjectName = [u8; 16];

/// # Safety
///
/// `attributes` has the layout that `command` expects, without padding, and its addresses are valid for that command.
unsafe fn bpf<T>(command: libc::c_int, attributes: &mut T) -> libc::c_long {
    // SAFETY: the kernel accesses at most `size_of::<T>()` bytes of the structure. The caller promises the rest.
    unsafe { libc::syscall(libc::SYS_bpf, command, &raw mut *attributes, size_of::<T>()) }
}

fn address<T: ?Sized>(pointer: *const T) -> u64 {
    pointer.expose_provenance() as u64
}

fn object_name(name: &str) -> ObjectName {
    std::array::from_fn(|at| name.as_bytes().get(at).copied().unwrap_or(0))
}

/// Creates a map from `u64` to [`Entry`]. Its memory is allocated now, so that updates need none.
pub(super) fn create_map(name: &str, capacity: u32) -> Result<OwnedFd, Errno> {
    #[repr(C)]
    struct Create([u32; 7], ObjectName);
    let [kind, key_size, value_size] = SHAPE;
    let shape = [kind, key_size, value_size, capacity, 0, 0, 0];
    // SAFETY: the structure has no addresses, and the command returns a new descriptor.
    unsafe { descriptor(bpf(MAP_CREATE, &mut Create(shape, object_name(name)))) }
}

pub(super) fn find_map(name: &str) -> Result<Option<OwnedFd>, Errno> {
    let mut id = 0_u32;
    loop {
        let mut this_and_next = [id, 0];
        // SAFETY: the command takes an ID, and writes the next one after it.
        match Errno::result(unsafe { bpf(MAP_GET_NEXT_ID, &mut this_and_next) }) {
            Err(Errno::ENOENT) => return Ok(None),
            result => result?,
        };
        id = this_and_next[1];
        // SAFETY: the command takes an ID, and returns a new descriptor.
        match unsafe { descriptor(bpf(MAP_GET_FD_BY_ID, &mut [id, 0])) } {
            Ok(map) if is_table(map.as_fd(), name)? => return Ok(Some(map)),
            // Another program's map may have gone, or be protected.
            Ok(_) | Err(Errno::ENOENT | Errno::EACCES) => {}
            Err(errno) => return Err(errno),
        }
    }
}

fn is_table(map: BorrowedFd<'_>, name: &str) -> Result<bool, Errno> {
    /// The beginning of `struct bpf_map_info`.
    #[repr(C)]
    struct Info([u32; 6], ObjectName);
    #[repr(C)]
    struct Query(i32, u32, u64);
    let mut info = Info([0; 6], [0; 16]);
    let length = size_of::<Info>() as u32;
    let mut query = Query(map.as_raw_fd(), length, address(&raw mut info));
    // SAFETY: the kernel writes at most `length` bytes to `info`, for which any bytes are valid.
    Errno::result(unsafe { bpf(OBJ_GET_INFO_BY_FD, &mut query) })?;
    let [kind, _, key_size, value_size, ..] = info.0;
    Ok(info.1 == object_name(name) && [kind, key_size, value_size] == SHAPE)
}

#[repr(C)]
struct Element {
    map: i32,
    padding: u32,
    key: u64,
    value: u64,
}

/// `map` must come from [`create_map`], in this or another process.
pub(super) fn update(map: BorrowedFd<'_>, key: u64, entry: &Entry) -> Result<(), Errno> {
    let mut element = Element {
        map: map.as_raw_fd(),
        padding: 0,
        key: address(&raw const key),
        value: address(entry),
    };
    // SAFETY: the kernel only reads the key and the entry, which outlive the call.
    Errno::result(unsafe { bpf(MAP_UPDATE_ELEM, &mut element) }).map(drop)
}

/// `map` must come from [`create_map`], in this or another process.
pub(super) fn look_up(map: BorrowedFd<'_>, key: u64) -> Result<Entry, Errno> {
    let mut entry = [0; size_of::<Entry>()];
    let mut element = Element {
        map: map.as_raw_fd(),
        padding: 0,
        key: address(&raw const key),
        value: address(&raw mut entry),
    };
    // SAFETY: the kernel reads the key and writes one entry, both of which outlive the call.
    Errno::result(unsafe { bpf(MAP_LOOKUP_ELEM, &mut element) })?;
    Ok(entry)
}

pub(super) fn delete(map: BorrowedFd<'_>, key: u64) -> Result<(), Errno> {
    let mut element = Element {
        map: map.as_raw_fd(),
        padding: 0,
        key: address(&raw const key),
        value: 0,
    };
    // SAFETY: the kernel only reads the key, which outlives the call.
    Errno::result(unsafe { bpf(MAP_DELETE_ELEM, &mut element) }).map(drop)
}

pub(super) fn load_classifier(code: &[Instruction]) -> Result<OwnedFd, Errno> {
    #[repr(C)]
    struct Load {
        kind: u32,
        count: u32,
        code: u64,
        license: u64,
    }
    let mut load = Load {
        kind: PROG_TYPE_SCHED_CLS,
        count: code.len() as u32,
        code: address(code),
        license: address(c"Dual MIT/Apache-2.0".as_ptr()),
    };
    loop {
        // SAFETY: the kernel only reads the instructions and the string, and returns a new descriptor.
        match unsafe { descriptor(bpf(PROG_LOAD, &mut load)) } {
            // A signal has interrupted the verifier.
            Err(Errno::EAGAIN) => {}
            result => return result,
        }
    }
}
