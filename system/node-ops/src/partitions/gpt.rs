//! GUID partition tables. Unknown fields and other partitions are preserved.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

const SIGNATURE: &[u8; 8] = b"EFI PART";
/// 0FC63DAF-8483-4772-8E79-3D69D8477DE4, the type of Linux data.
const LINUX: [u8; 16] = [
    0xaf, 0x3d, 0xc6, 0x0f, 0x83, 0x84, 0x72, 0x47, 0x8e, 0x79, 0x3d, 0x69, 0xd8, 0x47, 0x7d, 0xe4,
];
const MAX_ENTRY_BYTES: u64 = 1 << 20;

// The fields of a header.
const REVISION: Range<usize> = 8..12;
const HEADER_SIZE: Range<usize> = 12..16;
const HEADER_CRC: Range<usize> = 16..20;
const OWN_LBA: Range<usize> = 24..32;
const OTHER_LBA: Range<usize> = 32..40;
const FIRST_USABLE: Range<usize> = 40..48;
const LAST_USABLE: Range<usize> = 48..56;
const DISK_GUID: Range<usize> = 56..72;
const ENTRIES_LBA: Range<usize> = 72..80;
const ENTRY_COUNT: Range<usize> = 80..84;
const ENTRY_SIZE: Range<usize> = 84..88;
const ENTRIES_CRC: Range<usize> = 88..92;

// The fields of an entry.
const TYPE: Range<usize> = 0..16;
const GUID: Range<usize> = 16..32;
const FIRST_LBA: Range<usize> = 32..40;
const LAST_LBA: Range<usize> = 40..48;

fn get(bytes: &[u8], field: Range<usize>) -> u64 {
    bytes[field]
        .iter()
        .rev()
        .fold(0, |value, byte| (value << 8) | u64::from(*byte))
}

fn set(bytes: &mut [u8], field: Range<usize>, value: u64) {
    let length = field.len();
    bytes[field].copy_from_slice(&value.to_le_bytes()[..length]);
}

fn header_crc(header: &[u8]) -> Option<u64> {
    let mut covered = header
        .get(..get(header, HEADER_SIZE) as usize)
        .filter(|h| h.len() >= ENTRIES_CRC.end)?
        .to_vec();
    set(&mut covered, HEADER_CRC, 0);
    Some(crc32fast::hash(&covered).into())
}

pub(super) struct Gpt {
    sector: u64,
    /// The disk's size in sectors.
    sectors: u64,
    /// The sector of the primary header.
    header: Vec<u8>,
    entries: Vec<u8>,
}

impl Gpt {
    /// A table with one partition at these bytes. `random` is the source of its two GUIDs.
    pub(super) fn new(size: u64, sector: u32, partition: Range<u64>, mut random: [u8; 32]) -> Self {
        for guid in random.chunks_mut(16) {
            (guid[7], guid[8]) = ((guid[7] & 0x0f) | 0x40, (guid[8] & 0x3f) | 0x80);
        }
        let (mut header, mut entries, sector) = (
            vec![0; sector as usize],
            vec![0; 128 * 128],
            u64::from(sector),
        );
        header[..8].copy_from_slice(SIGNATURE);
        header[DISK_GUID].copy_from_slice(&random[..16]);
        for (field, value) in [
            (REVISION, 0x1_0000),
            (HEADER_SIZE, 92),
            (FIRST_USABLE, partition.start / sector),
            (ENTRIES_LBA, 2),
            (ENTRY_COUNT, 128),
            (ENTRY_SIZE, 128),
        ] {
            set(&mut header, field, value);
        }
        entries[TYPE].copy_from_slice(&LINUX);
        entries[GUID].copy_from_slice(&random[16..]);
        set(&mut entries, FIRST_LBA, partition.start / sector);
        set(&mut entries, LAST_LBA, partition.end / sector - 1);
        Gpt {
            sector,
            sectors: size / sector,
            header,
            entries,
        }
    }

    /// Reads the primary table. If an interrupted [`Gpt::write`] has left its entries newer than its
    /// header, the backup at the end of the disk vouches for them. `None` if it is invalid.
    pub(super) fn read(file: &File, size: u64, sector: u32) -> io::Result<Option<Self>> {
        let sector = u64::from(sector.max(512));
        let sectors = size / sector;
        let read = |lba: u64, bytes: u64| {
            let mut buffer = vec![0; bytes as usize];
            file.read_exact_at(&mut buffer, lba * sector)
                .map(|()| buffer)
        };
        let is_valid = |header: &[u8]| {
            header.starts_with(SIGNATURE) && header_crc(header) == Some(get(header, HEADER_CRC))
        };
        let header = read(1, sector)?;
        let (lba, bytes) = (
            get(&header, ENTRIES_LBA),
            get(&header, ENTRY_COUNT) * get(&header, ENTRY_SIZE),
        );
        let fits = lba >= 2 && lba.saturating_add(2 * bytes.div_ceil(sector)) < sectors;
        if !is_valid(&header) || get(&header, ENTRY_SIZE) < 128 || bytes > MAX_ENTRY_BYTES || !fits
        {
            return Ok(None);
        }
        let gpt = Gpt {
            sector,
            sectors,
            entries: read(lba, bytes)?,
            header,
        };
        let vouches = |header: &[u8]| {
            is_valid(header) && get(header, ENTRIES_CRC) == u64::from(crc32fast::hash(&gpt.entries))
        };
        let inside = gpt
            .used()
            .all(|(_, first, last)| first <= last && last < gpt.backup_entries());
        Ok(
            (inside && (vouches(&gpt.header) || vouches(&read(sectors - 1, sector)?)))
                .then_some(gpt),
        )
    }

    /// The number, first sector and last sector of each partition.
    fn used(&self) -> impl Iterator<Item = (u32, u64, u64)> {
        let all = self
            .entries
            .chunks_exact(get(&self.header, ENTRY_SIZE) as usize)
            .zip(1..);
        all.filter(|(entry, _)| entry[TYPE] != [0; 16])
            .map(|(entry, number)| (number, get(entry, FIRST_LBA), get(entry, LAST_LBA)))
    }

    fn backup_entries(&self) -> u64 {
        self.sectors - 1 - (self.entries.len() as u64).div_ceil(self.sector)
    }

    /// A partition's start, size and largest possible size, in bytes.
    pub(super) fn extent(&self, number: u32, alignment: u64) -> Option<(u64, u64, u64)> {
        let (_, first, last) = self.used().find(|(n, ..)| *n == number)?;
        let next = self
            .used()
            .map(|(_, other, _)| other)
            .filter(|other| *other > first)
            .min();
        let end = next.map_or(
            self.backup_entries() * self.sector / alignment * alignment,
            |next| next * self.sector,
        );
        let (start, size) = (first * self.sector, (last + 1 - first) * self.sector);
        Some((start, size, end.saturating_sub(start).max(size)))
    }

    pub(super) fn set_size(&mut self, number: u32, bytes: u64) {
        let mut all = self
            .entries
            .chunks_exact_mut(get(&self.header, ENTRY_SIZE) as usize)
            .zip(1..);
        if let Some((entry, _)) = all.find(|(_, n)| *n == number) {
            let last = get(entry, FIRST_LBA) + bytes / self.sector - 1;
            set(entry, LAST_LBA, last);
        }
    }

    /// Writes the backup at the end of the disk, flushes it, and only then writes the primary table.
    pub(super) fn write(&self, file: &File) -> io::Result<()> {
        let (last, mut header) = (self.sectors - 1, self.header.clone());
        set(&mut header, LAST_USABLE, self.backup_entries() - 1);
        set(
            &mut header,
            ENTRIES_CRC,
            crc32fast::hash(&self.entries).into(),
        );
        for (own, other, entries) in [
            (last, 1, self.backup_entries()),
            (1, last, get(&self.header, ENTRIES_LBA)),
        ] {
            set(&mut header, OWN_LBA, own);
            set(&mut header, OTHER_LBA, other);
            set(&mut header, ENTRIES_LBA, entries);
            let crc = header_crc(&header).unwrap_or_default();
            set(&mut header, HEADER_CRC, crc);
            file.write_all_at(&self.entries, entries * self.sector)?;
            file.write_all_at(&header, own * self.sector)?;
            file.sync_all()?;
        }
        self.protect(file)
    }

    /// Makes the protective msdos entry cover the disk. Boot code and hybrid tables are kept.
    fn protect(&self, file: &File) -> io::Result<()> {
        let mut mbr = [0; 512];
        file.read_exact_at(&mut mbr, 0)?;
        if mbr[462..510] == [0; 48] {
            mbr[447..458].copy_from_slice(&[0, 2, 0, 0xee, 0xff, 0xff, 0xff, 1, 0, 0, 0]);
            set(&mut mbr, 458..462, (self.sectors - 1).min(u32::MAX.into()));
            set(&mut mbr, 510..512, 0xaa55);
            file.write_all_at(&mbr, 0)?;
        }
        file.sync_all()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_gpt_partition_grows_with_its_disk_and_the_table_survives_an_interrupted_write() {
        for sector in [512, 4096] {
            let file = tempfile::tempfile().unwrap();
            file.set_len(100 * MIB).unwrap();
            let read = |size| Gpt::read(&file, size * MIB, sector).unwrap();
            assert!(read(100).is_none());
            Gpt::new(64 * MIB, sector, MIB..63 * MIB, [7; 32])
                .write(&file)
                .unwrap();
            assert!(read(32).is_none(), "the disk has shrunk");
            let mut gpt = read(100).unwrap();
            assert_eq!(gpt.extent(1, MIB), Some((MIB, 62 * MIB, 98 * MIB)));
            assert_eq!(gpt.extent(2, MIB), None);
            gpt.set_size(1, 98 * MIB);
            gpt.write(&file).unwrap();
            file.write_all_at(&gpt.header, sector.into()).unwrap();
            assert_eq!(
                read(100).unwrap().extent(1, MIB),
                Some((MIB, 98 * MIB, 98 * MIB))
            );
            file.write_all_at(b"damage", u64::from(sector) * 2 + 60)
                .unwrap();
            assert!(read(100).is_none());
        }
    }
}
