//! What DRBD 9.3.5 and drbd-utils 9.36 added to the format. The packaged drbdmeta is older, so
//! these tests address the bytes by the offsets of `struct meta_data_on_disk_9`.
#![allow(clippy::unwrap_used, reason = "tests")]

mod common;

use std::fs::File;
use std::os::unix::fs::FileExt;

use drbd_md::{
    CreateOptions, Dump, ErrorKind, Features, Flags, Format, Generations, Overwrite, PeerFlags,
    Target, Uuid, apply_activity_log, convert, create, dump_to_string, forget_peer, invalidate,
    move_after_grow, outdate, read, set_generations,
};

const SIZE: u64 = 64 << 20;
const FEATURES: i64 = 0x18;
const FLAGS: i64 = 0x38;
const BOOKMARK: i64 = 0x570;

struct Disk {
    file: File,
    target: Target,
    _dir: tempfile::TempDir,
}

impl Disk {
    fn new(size: u64, options: &CreateOptions) -> Disk {
        let dir = common::scratch();
        let path = dir.path().join("disk");
        let disk = Disk {
            file: File::create_new(&path).unwrap(),
            target: Target::internal(&path),
            _dir: dir,
        };
        disk.file.set_len(size).unwrap();
        let usable = create(&disk.target, options).unwrap().usable;
        disk.put(0, &usable.0.to_be_bytes());
        disk.set_flags(Flags::CONSISTENT | Flags::AL_CLEAN);
        disk
    }

    /// Offsets count from the superblock.
    fn position(&self, offset: i64) -> u64 {
        let size = self.file.metadata().unwrap().len();
        size.checked_add_signed(offset - 4096).unwrap()
    }

    fn put(&self, offset: i64, bytes: &[u8]) {
        self.file
            .write_all_at(bytes, self.position(offset))
            .unwrap();
    }

    fn get(&self, offset: i64, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        self.file
            .read_exact_at(&mut bytes, self.position(offset))
            .unwrap();
        bytes
    }

    fn set_flags(&self, flags: Flags) {
        self.put(FLAGS, &flags.bits().to_be_bytes());
    }

    fn add_peer(&self, id: i64, slot: u32, flags: PeerFlags) {
        let entry = 0x70 + 32 * id;
        self.put(entry, &(0xb0 + id).to_be_bytes());
        self.put(entry + 16, &flags.bits().to_be_bytes());
        self.put(entry + 20, &slot.to_be_bytes());
    }

    /// Starts changed-block tracking, and returns the bookmark's bytes.
    fn track(&self, features: u64, slot: u64) -> Vec<u8> {
        let fields = [0xa1, 0xa2, 0xa3, 1_790_000_000, 5 << 32 | slot];
        let bytes = fields.map(u64::to_be_bytes).concat();
        self.put(FEATURES, &features.to_be_bytes());
        self.put(BOOKMARK, &bytes);
        bytes
    }
}

#[test]
fn every_rewrite_keeps_known_features_and_clears_unknown_ones() {
    let changes: [fn(&Disk); 7] = [
        |disk| drop(outdate(&disk.target).unwrap()),
        |disk| drop(invalidate(&disk.target).unwrap()),
        |disk| drop(forget_peer(&disk.target, 1).unwrap()),
        |disk| drop(set_generations(&disk.target, Some(1), &Generations::default()).unwrap()),
        |disk| {
            disk.set_flags(Flags::CONSISTENT | Flags::PRIMARY_IND);
            apply_activity_log(&disk.target).unwrap();
        },
        |disk| {
            disk.file.set_len(SIZE + 4096).unwrap();
            move_after_grow(&disk.target, SIZE).unwrap();
        },
        |disk| {
            let dump = Dump::parse(&dump_to_string(&disk.target).unwrap()).unwrap();
            dump.restore(&disk.target, &Overwrite::named("drbd-v09"))
                .unwrap();
        },
    ];
    for (n, change) in changes.iter().enumerate() {
        for (before, after) in [(u64::MAX, 7u64), (0b1011, 3), (0, 0)] {
            let disk = Disk::new(SIZE, &CreateOptions::v09(3));
            let bookmark = disk.track(before, 2);
            change(&disk);
            assert_eq!(disk.get(FEATURES, 8), after.to_be_bytes(), "change {n}");
            let expected = if after == 7 { bookmark } else { vec![0; 40] };
            assert_eq!(disk.get(BOOKMARK, 40), expected, "change {n}");
        }
    }
}

#[test]
fn a_dump_has_features_and_bookmark_where_drbdmeta_expects_them() {
    let disk = Disk::new(SIZE, &CreateOptions::v09(3));
    disk.track(7, 2);
    let text = dump_to_string(&disk.target).unwrap();
    let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
    for part in [
        "; features 0x0000000000000007; peer[0] {",
        "} cbt-bookmark { id 0x00000000000000A1; bitmap-uuid 0x00000000000000A2; bitmap-dagtag \
         0x00000000000000A3; since 1790000000; flags 0x00000005; bitmap-index 2; } # al-extents",
    ] {
        assert!(words.contains(part), "{text}");
    }
    let newer = text.replace("features 0x0", "members 0x0000000000000000;\nfeatures 0xF");
    assert_eq!(Dump::parse(&newer).unwrap(), Dump::parse(&text).unwrap());
}

#[test]
fn forget_peer_copies_a_free_bitmap_slot_or_sets_all_bits() {
    // Slot N is filled with the byte N + 1, and the forgotten peer has slot 1.
    for (other_peer, tracking, expected) in
        [(false, false, 1), (false, true, 3), (true, true, 0xff)]
    {
        // Large enough for the bitmap to be processed in several parts.
        let disk = Disk::new(9 << 30, &CreateOptions::v09(3));
        disk.add_peer(5, 1, PeerFlags::DEVICE_SEEN);
        if other_peer {
            disk.add_peer(6, 2, PeerFlags::DEVICE_SEEN);
        }
        if tracking {
            disk.track(7, 0);
        }
        let sb = read(&disk.target).unwrap();
        let rows = sb.effective_size.0.div_ceil(8 * 32) as usize;
        let bitmap = |second| [[1; 4], [second; 4], [3; 4]].concat().repeat(rows);
        let at = i64::from(sb.bm_offset) * 512;
        disk.put(at, &bitmap(2));
        let after = forget_peer(&disk.target, 5).unwrap();
        assert_eq!(after.peers[5].bitmap_index, None);
        assert_eq!(
            common::difference(&disk.get(at, rows * 12), &bitmap(expected)),
            None
        );
    }
}

#[test]
fn conversion_to_v09_keeps_the_crashed_primary_flag() {
    for crashed in [false, true] {
        let disk = Disk::new(SIZE, &CreateOptions::default());
        let mut flags = Flags::CONSISTENT;
        flags.set(Flags::PRIMARY_IND, crashed);
        disk.set_flags(flags);
        apply_activity_log(&disk.target).unwrap();
        convert(&disk.target, Format::V09).unwrap();
        let flags = read(&disk.target).unwrap().flags;
        assert_eq!(flags.contains(Flags::CRASHED_PRIMARY), crashed);
    }
}

#[test]
fn a_conversion_keeps_the_peers_state_whatever_its_node_id() {
    let disk = Disk::new(SIZE, &CreateOptions::v09(1));
    disk.put(FEATURES, &7u64.to_be_bytes());
    disk.add_peer(1, 0, PeerFlags::OUTDATED);
    let v08 = convert(&disk.target, Format::V08).unwrap();
    assert_eq!(v08, read(&disk.target).unwrap());
    assert_eq!(v08.features, Features::empty());
    assert!(v08.flags.contains(Flags::PEER_OUT_DATED));
    for peer in convert(&disk.target, Format::V09).unwrap().peers {
        assert_eq!(peer.bitmap_uuid, Some(Uuid(0xb1)));
        assert_eq!(peer.flags, PeerFlags::OUTDATED.bits());
    }
}

#[test]
fn conversion_to_v08_does_not_mark_the_peer_outdated_if_only_one_of_two_is() {
    let disk = Disk::new(SIZE, &CreateOptions::v09(2));
    disk.add_peer(0, 0, PeerFlags::OUTDATED);
    disk.add_peer(1, 1, PeerFlags::FULL_SYNC);
    let v08 = convert(&disk.target, Format::V08).unwrap();
    assert_eq!(
        v08.flags,
        Flags::CONSISTENT | Flags::AL_CLEAN | Flags::FULL_SYNC
    );
    assert_eq!(v08.peers[0].bitmap_uuid, None);
}

#[test]
fn a_bitmap_that_v08_would_misread_is_not_converted() {
    let disk = Disk::new(SIZE, &CreateOptions::v09(1));
    let refusal = || convert(&disk.target, Format::V08).unwrap_err().kind();
    disk.track(7, 0);
    assert_eq!(refusal(), ErrorKind::WrongState);
    disk.track(0, 0);
    disk.put(0x50, &8192u32.to_be_bytes());
    assert_eq!(refusal(), ErrorKind::Unsupported);
}
