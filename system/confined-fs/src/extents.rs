//! Finds the extents that a file shares with others.
#![allow(unsafe_code, reason = "rustix has no wrapper for FS_IOC_FIEMAP")]

use std::fs::File;

use rustix::ioctl::{Opcode, Updater, ioctl, opcode};

const FIEMAP_EXTENT_SHARED: u32 = 0x2000;
const BATCH: usize = 64;

/// `struct fiemap`, linux/fiemap.h.
#[repr(C)]
#[derive(Default)]
struct Header {
    start: u64,
    length: u64,
    flags: u32,
    mapped: u32,
    room: u32,
    reserved: u32,
}

/// `struct fiemap_extent`.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Extent {
    /// The offset in the file.
    pub(crate) logical: u64,
    /// The address in the file system.
    pub(crate) physical: u64,
    pub(crate) length: u64,
    reserved: [u64; 2],
    flags: u32,
    unused: [u32; 3],
}

#[repr(C)]
struct Request(Header, [Extent; BATCH]);

const _: () = assert!(size_of::<Header>() == 32 && size_of::<Extent>() == 56);
const FS_IOC_FIEMAP: Opcode = opcode::read_write::<Header>(b'f', 11);

/// By offset; none if the file system does not tell.
pub(crate) fn shared(file: &File) -> Vec<Extent> {
    let (mut all, mut start) = (Vec::new(), 0);
    loop {
        let header = Header {
            start,
            length: u64::MAX,
            room: BATCH as u32,
            ..Header::default()
        };
        let mut request = Request(header, [Extent::default(); BATCH]);
        // SAFETY: the opcode reads and writes a `Header`, and writes at most `room` extents behind it; `Request` has
        // that layout, and the sizes are asserted above.
        let asked = unsafe { ioctl(file, Updater::<FS_IOC_FIEMAP, _>::new(&mut request)) };
        let mapped = asked.map_or(0, |()| request.0.mapped as usize);
        let found = request.1.get(..mapped).unwrap_or_default();
        all.extend((found.iter()).filter(|extent| extent.flags & FIEMAP_EXTENT_SHARED != 0));
        match found
            .last()
            .map(|last| last.logical.saturating_add(last.length))
        {
            Some(end) if found.len() == BATCH && end > start => start = end,
            _ => return all,
        }
    }
}
