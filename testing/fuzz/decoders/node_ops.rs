//! Route netlink, kernel modules, tables of mounts and of partitions, files of `/proc`, addresses.

use node_ops::fuzz;
use node_ops::links::{Cidr, MacAddress};

/// Gives `bytes` to the decoder that `choice` selects, and tells whether it accepted them.
pub fn read(choice: u8, bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    match choice % 8 {
        0 => fuzz::route_datagram(bytes) > 0,
        1 => fuzz::module(bytes),
        2 => fuzz::module_index(&text) > 0,
        3 => fuzz::mount_table(bytes),
        4 => fuzz::btrfs_superblock(bytes),
        // The size of the disk, and the end of its first sector.
        5 => bytes.split_first_chunk().is_some_and(|(size, end)| {
            let end = &end[..end.len().min(512)];
            let mut table = [0; 512];
            table[512 - end.len()..].copy_from_slice(end);
            let size = u64::from_le_bytes(*size);
            fuzz::partition_table(table, 512, size) | fuzz::partition_table(table, 4096, size)
        }),
        6 => fuzz::process(bytes),
        _ => again::<Cidr>(&text) | again::<MacAddress>(&text),
    }
}

fn again<T: std::str::FromStr + ToString + PartialEq>(text: &str) -> bool {
    text.parse::<T>().is_ok_and(|value| {
        assert!(value.to_string().parse().ok() == Some(value));
        true
    })
}
