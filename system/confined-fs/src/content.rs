//! Copies the content of a file, with its holes and shared extents.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::rc::Rc;

use rustix::fs::{self, SeekFrom};
use rustix::io::Errno;

use crate::dir::Dir;
use crate::extents;

const CHUNK: u64 = 1 << 20;

type Reserve<'a> = &'a mut dyn FnMut(u64) -> io::Result<()>;

/// Copies into an empty file: by a reflink if possible, and else everything but the holes.
///
/// `reserve` is called with the size of each write before it happens, and stops the copy by failing.
pub fn copy_content(from: &File, to: &File, reserve: Reserve<'_>) -> io::Result<()> {
    if fs::ioctl_ficlone(to, from).is_ok() {
        return Ok(());
    }
    each_chunk(from, to, &[], |offset, data| {
        reserve(data.len() as u64)?;
        to.write_all_at(data, offset)
    })
}

/// Remembers where shared extents were copied to, so that their copies are shared too.
pub(crate) struct Reflinks<'a> {
    root: &'a Dir,
    /// By the address in the source: the file below `root`, the offset and the length.
    written: BTreeMap<u64, (Rc<Path>, u64, u64)>,
}

impl<'a> Reflinks<'a> {
    pub(crate) fn new(root: &'a Dir) -> Self {
        let written = BTreeMap::new();
        Self { root, written }
    }

    /// Like [`copy_content`], for the file at `path` below the root.
    pub(crate) fn copy(
        &mut self,
        (from, to): (&File, &File),
        path: &Path,
        reserve: Reserve<'_>,
    ) -> io::Result<()> {
        if fs::ioctl_ficlone(to, from).is_ok() {
            return Ok(());
        }
        let (path, shared) = (Rc::<Path>::from(path), extents::shared(from));
        let ends = |extent: &extents::Extent| [extent.logical, extent.logical + extent.length];
        let borders: Vec<_> = shared.iter().flat_map(ends).collect();
        each_chunk(from, to, &borders, |offset, data| {
            let length = data.len() as u64;
            let extent = shared.get(shared.partition_point(|extent| ends(extent)[1] <= offset));
            let extent = extent.filter(|extent| extent.logical <= offset);
            let address = extent.map(|extent| extent.physical + (offset - extent.logical));
            if address.is_some_and(|address| self.reflink(address, data, to, offset).is_some()) {
                return reserve(0);
            }
            reserve(length)?;
            self.written
                .extend(address.map(|address| (address, (Rc::clone(&path), offset, length))));
            to.write_all_at(data, offset)
        })
    }

    /// An address is only a hint, since it is inexact for compressed extents, so the bytes are compared.
    fn reflink(&self, address: u64, data: &[u8], to: &File, mut offset: u64) -> Option<()> {
        let (start, (path, at, length)) = self.written.range(..=address).next_back()?;
        let skipped = Some(address - start).filter(|skipped| skipped < length)?;
        let (earlier, mut at) = (self.root.inode(path).ok()?.open().ok()?, at + skipped);
        let mut there = vec![0; data.len()];
        earlier.read_exact_at(&mut there, at).ok()?;
        (there == data).then_some(())?;
        let copied =
            fs::copy_file_range(&earlier, Some(&mut at), to, Some(&mut offset), data.len());
        (copied == Ok(data.len())).then_some(())
    }
}

/// Reads the data of `from` in chunks that cross none of the sorted `borders`, and gives `to` the same size.
fn each_chunk(
    from: &File,
    to: &File,
    borders: &[u64],
    mut write: impl FnMut(u64, &[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let size = from.metadata()?.len();
    let mut buffer = vec![0; size.min(CHUNK) as usize];
    let (mut offset, mut hole) = (0, 0);
    while offset < size {
        if offset >= hole {
            (offset, hole) = match fs::seek(from, SeekFrom::Data(offset)) {
                Ok(data) => (data, fs::seek(from, SeekFrom::Hole(data))?),
                Err(Errno::NXIO) => break,
                // The file system does not know holes.
                Err(Errno::INVAL) => (offset, size),
                Err(errno) => return Err(errno.into()),
            };
        }
        let border = borders.get(borders.partition_point(|border| *border <= offset));
        let end = hole.min(size).min(border.copied().unwrap_or(size));
        let chunk = &mut buffer[..end.saturating_sub(offset).min(CHUNK) as usize];
        let read = from.read_at(chunk, offset)?;
        if read == 0 {
            break;
        }
        write(offset, &chunk[..read])?;
        offset += read as u64;
    }
    to.set_len(size)
}
