//! The private decoders, for the targets in `testing/fuzz/`. A function panics if its property does not hold.

use std::os::unix::ffi::OsStrExt;

use crate::holders::processes;
use crate::links::wire::{self, Message};
use crate::modules::{index, modinfo};
use crate::mounts::{btrfs, table};
use crate::partitions::Table;

/// Reads a datagram with sequence number 1, and each part as a link and as an address. Returns how many were read.
pub fn route_datagram(bytes: &[u8]) -> usize {
    let messages = wire::messages(bytes, 1).unwrap_or_default();
    let is_read = |message: &&Message<'_>| match message {
        Message::Part { body, .. } => {
            wire::read_link(body).is_some() | wire::read_address(body).is_some()
        }
        _ => true,
    };
    messages.iter().filter(is_read).count()
}

/// Reads the dependencies in a module's file.
pub fn module(elf: &[u8]) -> bool {
    modinfo::values(elf, "depends").is_some()
}

/// Reads a text as `modules.dep` and as soft dependencies. Returns the number of modules.
pub fn module_index(text: &str) -> usize {
    index::SoftDependencies::default().add(text);
    index::parse(text).len()
}

/// Reads a mount table. Also escapes the bytes as the kernel does, and gets them back.
pub fn mount_table(bytes: &[u8]) -> bool {
    let escape = |byte: &u8| match byte {
        b' ' | b'\t' | b'\n' | b'\\' => format!("\\{byte:03o}").into_bytes(),
        _ => vec![*byte],
    };
    let escaped: Vec<u8> = bytes.iter().flat_map(escape).collect();
    assert_eq!(table::unescape(&escaped).as_bytes(), bytes);
    table::parse(bytes).is_ok()
}

/// Reads the superblock of a Btrfs.
pub fn btrfs_superblock(block: &[u8]) -> bool {
    btrfs::parse(block).is_some()
}

/// Reads an `msdos` table. A partition that has grown starts where it did, and has no more room.
pub fn partition_table(bytes: [u8; 512], sector: u32, size: u64) -> bool {
    let grown = (1..=4).filter_map(|number| {
        let sector = sector.into();
        let mut table = Table { sector, bytes };
        let room = table.room(number, size)?;
        table.set_size(number, room.possible);
        let after = table.room(number, size);
        let after = after.map(|r| (r.partition.start, r.in_table, r.possible));
        let start = room.partition.start;
        assert_eq!(after, Some((start, room.possible, room.possible)));
        Some(())
    });
    grown.count() > 0
}

/// Reads a line of a process's `maps`, its `cmdline`, or its `fdinfo`.
pub fn process(bytes: &[u8]) -> bool {
    let mount = table::fdinfo_mount_id(&String::from_utf8_lossy(bytes));
    mount.is_some()
        | processes::parse_map(bytes).is_some()
        | processes::lxc_monitor(bytes).is_some()
}
