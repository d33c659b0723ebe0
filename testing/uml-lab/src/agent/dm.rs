//! Tables of the device mapper, by which disks get faults.

#![allow(unsafe_code, reason = "ioctl structures")]

use std::ffi::c_ulong;
use std::fs::File;
use std::io::{Error, ErrorKind, Result};
use std::os::fd::AsFd;

use super::sys::{self, Request};

const CONTROL: &str = "/dev/mapper/control";

// <linux/dm-ioctl.h>
const DM_DEV_CREATE: Request<Message> = request(3);
const DM_DEV_REMOVE: Request<Message> = request(4);
const DM_DEV_SUSPEND: Request<Message> = request(6);
const DM_TABLE_LOAD: Request<Message> = request(9);
const DM_SKIP_LOCKFS_FLAG: u32 = 1 << 10;
const DM_NOFLUSH_FLAG: u32 = 1 << 11;

/// Longest table for [`load`], in bytes in the kernel's format.
const MOST: usize = 64 * 1024;
const HEADER: usize = 312;
const SPEC: usize = 40;

/// `struct dm_ioctl`, <linux/dm-ioctl.h>, followed by room for targets.
#[repr(C)]
struct Message {
    version: [u32; 3],
    data_size: u32,
    data_start: u32,
    target_count: u32,
    open_count: i32,
    flags: u32,
    event_nr: u32,
    padding: u32,
    dev: u64,
    name: [u8; 128],
    uuid: [u8; 129],
    data: [u8; 7],
    targets: [u8; MOST],
}

const _: () = assert!(std::mem::offset_of!(Message, targets) == HEADER);

const fn request(number: c_ulong) -> Request<Message> {
    Request::new(3 << 30 | (HEADER as c_ulong) << 16 | 0xfd << 8 | number)
}

impl Message {
    fn new(name: &str) -> Result<Box<Self>> {
        let mut request = Box::new(Message {
            version: [4, 0, 0],
            data_size: size_of::<Message>() as u32,
            data_start: HEADER as u32,
            target_count: 0,
            open_count: 0,
            flags: 0,
            event_nr: 0,
            padding: 0,
            dev: 0,
            name: [0; 128],
            uuid: [0; 129],
            data: [0; 7],
            targets: [0; MOST],
        });
        if name.len() >= request.name.len() {
            return Err(Error::from_raw_os_error(sys::EINVAL));
        }
        request.name[..name.len()].copy_from_slice(name.as_bytes());
        Ok(request)
    }

    fn send(&mut self, request: Request<Message>) -> Result<()> {
        let control = File::options().read(true).write(true).open(CONTROL)?;
        // SAFETY: a request of this type reads and writes a `struct dm_ioctl`
        // with `data_size` bytes altogether, the size of this structure.
        unsafe { sys::ioctl_with(control.as_fd(), request, self) }
    }

    /// Appends a table to the header: lines with first sector, number of
    /// sectors, target and its parameters, where `@` is `device`.
    fn put_table(&mut self, table: &str, device: &str) -> Result<()> {
        let invalid = |line: &str| Error::new(ErrorKind::InvalidInput, format!("table: {line:?}"));
        let mut at = 0;
        for line in table.lines() {
            let mut words = line.splitn(4, ' ');
            let number = |word: Option<&str>| word.and_then(|word| word.parse::<u64>().ok());
            let (Some(start), Some(length)) = (number(words.next()), number(words.next())) else {
                return Err(invalid(line));
            };
            let kind = words.next().unwrap_or_default();
            let parameters = words.next().unwrap_or_default().replace('@', device);
            // Each begins at a multiple of 8 and ends with at least one NUL.
            let size = (SPEC + parameters.len() + 8) & !7;
            let Some(spec) = self.targets.get_mut(at..at + size) else {
                return Err(Error::new(ErrorKind::InvalidInput, "table: too long"));
            };
            if kind.is_empty() || kind.len() > 15 {
                return Err(invalid(line));
            }
            // `struct dm_target_spec`: start, length, status, next, type.
            spec[..8].copy_from_slice(&start.to_ne_bytes());
            spec[8..16].copy_from_slice(&length.to_ne_bytes());
            spec[20..24].copy_from_slice(&(size as u32).to_ne_bytes());
            spec[24..24 + kind.len()].copy_from_slice(kind.as_bytes());
            spec[SPEC..SPEC + parameters.len()].copy_from_slice(parameters.as_bytes());
            at += size;
            self.target_count += 1;
        }
        Ok(())
    }
}

/// Makes a device with this table; returns its number in /dev/dm-N.
pub(crate) fn create(name: &str, table: &str, device: &str) -> Result<u64> {
    let mut request = Message::new(name)?;
    request.send(DM_DEV_CREATE)?;
    // The kernel splits a minor over two parts of a 32-bit device number.
    let minor = request.dev & 0xff | request.dev >> 12 & 0xfff00;
    load(name, table, device).inspect_err(|_| {
        // Only the first error is reported.
        let _ = Message::new(name).and_then(|mut request| request.send(DM_DEV_REMOVE));
    })?;
    Ok(minor)
}

/// Changes the table of a device that may be in use: running requests use the
/// old table, later ones wait for the new one. Nothing is flushed and file
/// systems are not notified, as with a real fault.
pub(crate) fn load(name: &str, table: &str, device: &str) -> Result<()> {
    let mut request = Message::new(name)?;
    request.put_table(table, device)?;
    request.send(DM_TABLE_LOAD)?;
    let mut resume = Message::new(name)?;
    resume.flags = DM_SKIP_LOCKFS_FLAG | DM_NOFLUSH_FLAG;
    resume.send(DM_DEV_SUSPEND)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

    use super::*;

    #[test]
    fn device_mapper_ioctl_numbers_and_offsets_have_the_values_of_the_kernel_header() {
        assert_eq!(DM_DEV_CREATE.number(), 0xc138_fd03);
        assert_eq!(DM_TABLE_LOAD.number(), 0xc138_fd09);
        assert_eq!(std::mem::offset_of!(Message, dev), 40);
        assert_eq!(std::mem::offset_of!(Message, uuid), 176);
    }

    #[test]
    fn a_table_is_encoded_as_dm_target_specs_and_bad_lines_are_refused() {
        let mut request = Message::new("ubda").unwrap();
        let table = "0 8 linear @ 0\n8 16 error\n";
        request.put_table(table, "/dev/lab/ubda").unwrap();
        assert_eq!(request.target_count, 2);
        let next = u32::from_ne_bytes(request.targets[20..24].try_into().unwrap()) as usize;
        assert_eq!(next % 8, 0);
        assert_eq!(&request.targets[24..31], b"linear\0");
        assert_eq!(&request.targets[40..56], b"/dev/lab/ubda 0\0");
        assert_eq!(request.targets[next..next + 8], 8_u64.to_ne_bytes());
        assert_eq!(&request.targets[next + 24..next + 30], b"error\0");
        for bad in ["x 8 linear", "0 linear", "0 8", "0 8 a-name-of-sixteen"] {
            assert!(request.put_table(bad, "").is_err(), "{bad}");
        }
        assert!(request.put_table(&"0 8 error\n".repeat(2000), "").is_err());
    }
}
