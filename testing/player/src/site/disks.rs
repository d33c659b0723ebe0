//! Reads and writes the nodes' disks from outside.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use memchr::memmem;
use testkit::BOTH;

use super::{KEPT_STREAMS, Site};
use crate::observation::HOST_TEXT;

const BLOCK: usize = 4096;
/// The disks that may hold a replica.
const REPLICAS: [usize; 3] = [0, 1, 2];
const MARKER: usize = 3;
const VAULT: usize = 4;

fn marker_content() -> Vec<u8> {
    HOST_TEXT.bytes().cycle().take(1 << 20).collect()
}

impl Site {
    fn disk(&self, node: &str, number: usize) -> PathBuf {
        self.cluster.node(node).disk_path(number).to_owned()
    }

    pub(super) fn mark_disks(&self) {
        for node in BOTH {
            let disk = File::options().write(true).open(self.disk(node, MARKER));
            disk.unwrap().write_all_at(&marker_content(), 0).unwrap();
        }
    }

    /// The nodes whose marker disk has changed. It is restored.
    pub(crate) fn changed_marker_disks(&self) -> Vec<&'static str> {
        let expected = marker_content();
        let changed = |node: &&str| fs::read(self.disk(node, MARKER)).unwrap() != expected;
        let nodes = Vec::from_iter(BOTH.into_iter().filter(changed));
        if !nodes.is_empty() {
            self.mark_disks();
        }
        nodes
    }

    /// The disks and backup files of a node that have the host's marker text.
    pub(crate) fn copies_of_the_marker(&self, node: &str) -> Vec<String> {
        let disks = REPLICAS
            .into_iter()
            .chain([VAULT])
            .map(|it| self.disk(node, it));
        let streams = files_below(&self.cluster.node(node).keep_path(KEPT_STREAMS));
        let found = disks
            .chain(streams)
            .filter(|file| !find(file, HOST_TEXT).is_empty());
        found
            .map(|file| file.file_name().unwrap().to_string_lossy().into_owned())
            .collect()
    }

    /// Whether a disk of the node has a block that begins with the text.
    pub(crate) fn has_block(&self, node: &str, text: &str) -> bool {
        REPLICAS
            .iter()
            .any(|disk| !blocks(&self.disk(node, *disk), text).is_empty())
    }

    pub(super) fn damage(&self, node: &str, text: &str) {
        for disk in REPLICAS
            .iter()
            .filter(|_| BOTH.contains(&node))
            .map(|it| self.disk(node, *it))
        {
            let file = File::options().write(true).open(&disk).unwrap();
            for offset in blocks(&disk, text) {
                file.write_all_at(&[b'#'; BLOCK], offset).unwrap();
            }
        }
    }
}

fn blocks(disk: &Path, text: &str) -> Vec<u64> {
    let offsets = find(disk, &format!("{text}\n")).into_iter();
    offsets
        .filter(|offset| offset % BLOCK as u64 == 0)
        .collect()
}

/// The offsets of a text in a file, outside its holes. One that straddles a MiB boundary is missed.
fn find(path: &Path, text: &str) -> Vec<u64> {
    let Ok(file) = File::open(path) else {
        return Vec::new();
    };
    let (finder, mut buffer) = (memmem::Finder::new(text), vec![0; 1 << 20]);
    let (mut found, mut offset) = (Vec::new(), 0);
    while let Ok(data) = rustix::fs::seek(&file, rustix::fs::SeekFrom::Data(offset)) {
        offset = data - data % buffer.len() as u64;
        let length = file.read_at(&mut buffer, offset).unwrap();
        found.extend(
            finder
                .find_iter(&buffer[..length])
                .map(|at| offset + at as u64),
        );
        offset += buffer.len() as u64;
    }
    found
}

fn files_below(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    paths
        .flat_map(|path| {
            if path.is_dir() {
                files_below(&path)
            } else {
                vec![path]
            }
        })
        .collect()
}
