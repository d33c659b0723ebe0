//! Collects block addresses from the kernel log, the only place where DRBD and Btrfs report them.
//!
//! The log can lose messages, so the totals always come from the kernel's counters.

use std::fs::File;
use std::io::{ErrorKind, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;

/// The unit of DRBD's bitmap.
pub(super) const BLOCK: u64 = 4096;
const MAX_MESSAGES: usize = 1 << 22;

pub(super) struct KernelLog {
    file: Option<File>,
    device: String,
    parse: fn(&str) -> Option<Range<u64>>,
    ranges: Vec<Range<u64>>,
}

impl KernelLog {
    /// Follows the messages about a DRBD device from now on.
    pub(super) fn follow(minor: u32, parse: fn(&str) -> Option<Range<u64>>) -> Self {
        let file = File::options()
            .read(true)
            .custom_flags(libc::O_NONBLOCK)
            .open("/dev/kmsg");
        let file = file.and_then(|mut file| file.seek(SeekFrom::End(0)).map(|_| file));
        KernelLog {
            file: file.ok(),
            device: format!("drbd{minor}"),
            parse,
            ranges: Vec::new(),
        }
    }

    pub(super) fn poll(&mut self) {
        let mut buffer = [0; 8192];
        while let Some(file) = &mut self.file {
            match file.read(&mut buffer) {
                Ok(length @ 1..) => self.add(&String::from_utf8_lossy(&buffer[..length])),
                // Messages were overwritten.
                Err(e) if e.kind() == ErrorKind::BrokenPipe => {}
                _ => return,
            }
        }
    }

    fn add(&mut self, message: &str) {
        let source = message.split(": ").next().unwrap_or_default();
        if source.split([' ', ')']).any(|word| word == self.device)
            && self.ranges.len() < MAX_MESSAGES
        {
            self.ranges.extend((self.parse)(message));
        }
    }

    /// What [`KernelLog::take`] has not returned yet.
    pub(super) fn ranges(&self) -> &[Range<u64>] {
        &self.ranges
    }

    /// The byte addresses of the blocks that were reported since the last call, each once and in order.
    pub(super) fn take(&mut self) -> impl Iterator<Item = u64> + use<> {
        let mut ranges = std::mem::take(&mut self.ranges);
        ranges.sort_by_key(|range| range.start);
        let mut next = 0;
        ranges.into_iter().flat_map(move |range| {
            let numbers = next.max(range.start / BLOCK)..range.end.div_ceil(BLOCK);
            next = next.max(numbers.end);
            numbers.map(|n| n * BLOCK)
        })
    }
}

/// The sequence number of the last difference that a verify of DRBD 9 has reported for `resource`, if a connection has
/// failed since and no resync has begun.
pub(super) fn difference_before_peer_loss(resource: &str) -> Option<u64> {
    let mut file = File::options()
        .read(true)
        .custom_flags(libc::O_NONBLOCK)
        .open("/dev/kmsg")
        .ok()?;
    let (mut difference, mut before_loss) = (None, None);
    let mut buffer = [0; 8192];
    loop {
        let message = match file.read(&mut buffer) {
            Ok(length @ 1..) => String::from_utf8_lossy(&buffer[..length]),
            // Messages were overwritten.
            Err(e) if e.kind() == ErrorKind::BrokenPipe => continue,
            _ => return before_loss,
        };
        let Some((header, text)) = message.split_once(";drbd ") else {
            continue;
        };
        let has_entered = |state| text.contains(&format!("conn( Connected -> {state} )"));
        if text.split([' ', '/']).next() != Some(resource) {
            continue;
        } else if out_of_sync(text).is_some() {
            difference = header.split(',').nth(1).and_then(|it| it.parse().ok());
        } else if text.contains("Began resync") {
            (difference, before_loss) = (None, None);
        } else if ["NetworkFailure", "BrokenPipe", "Timeout"]
            .into_iter()
            .any(has_entered)
        {
            before_loss = difference;
        }
    }
}

/// The device offsets in a message of an online verify.
pub(super) fn out_of_sync(message: &str) -> Option<Range<u64>> {
    let bytes = |label| number_after(message, label)?.checked_mul(512);
    let start = bytes("Out of sync: start=")?;
    Some(start..start.checked_add(bytes("size=")?)?)
}

/// The logical address in a message of a scrub.
pub(super) fn scrub_error(message: &str) -> Option<Range<u64>> {
    let start = number_after(message, "error at logical ")?;
    Some(start..start.checked_add(1)?)
}

/// The same if it is about a tree node.
pub(super) fn metadata_error(message: &str) -> Option<Range<u64>> {
    scrub_error(message).filter(|_| message.contains(": metadata ") && !message.contains("(path: "))
}

fn number_after(text: &str, label: &str) -> Option<u64> {
    let (_, rest) = text.split_once(label)?;
    rest.split(|c: char| !c.is_ascii_digit())
        .next()?
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_of_sync_blocks_are_collected_once_and_only_for_the_given_device() {
        let mut log = KernelLog {
            file: None,
            device: "drbd1".into(),
            parse: out_of_sync,
            ranges: Vec::new(),
        };
        log.add("3,1,2,-;block drbd1: Out of sync: start=8, size=16 (sectors)");
        log.add("3,2,3,-;drbd r0/0 drbd1 node2: Out of sync: start=80, size=8 (sectors)");
        log.add("3,3,4,-;block drbd10: Out of sync: start=800, size=8 (sectors)");
        log.add("3,4,5,-;block drbd1: Out of sync: start=18446744073709551615, size=8 (sectors)");
        log.add("3,5,6,-;block drbd1: Out of sync: start=16, size=16 (sectors)");
        assert_eq!(Vec::from_iter(log.take()), [4096, 8192, 12288, 40960]);
        assert_eq!(log.take().count(), 0);
    }
}
