//! The checksum of POSIX `cksum`, the only one that a host with basic tools can be expected to compute.

use std::io::{self, Write};

const POLYNOMIAL: u32 = 0x04c1_1db7;

const TABLE: [u32; 256] = {
    let mut table = [0; 256];
    let mut byte = 0;
    while byte < table.len() {
        let (mut crc, mut bit) = ((byte as u32) << 24, 0);
        while bit < 8 {
            crc = (crc << 1) ^ ((crc >> 31) * POLYNOMIAL);
            bit += 1;
        }
        table[byte] = crc;
        byte += 1;
    }
    table
};

/// The checksum of the bytes that were written to it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cksum {
    crc: u32,
    bytes: u64,
}

impl Cksum {
    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.crc = bytes.iter().copied().fold(self.crc, step);
        self.bytes += bytes.len() as u64;
    }

    pub(crate) fn bytes(self) -> u64 {
        self.bytes
    }

    /// The two numbers that `cksum` prints.
    pub(crate) fn printed(self) -> [u64; 2] {
        let (mut crc, mut length) = (self.crc, self.bytes);
        while length > 0 {
            crc = step(crc, length.to_le_bytes()[0]);
            length >>= 8;
        }
        [u64::from(!crc), self.bytes]
    }
}

impl Write for Cksum {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn step(crc: u32, byte: u8) -> u32 {
    (crc << 8) ^ TABLE[usize::from((crc >> 24) as u8 ^ byte)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_matches_known_values_of_posix_cksum() {
        let mut sum = Cksum::default();
        assert_eq!(sum.printed(), [4_294_967_295, 0]);
        sum.update(b"123456789");
        assert_eq!(sum.printed(), [930_766_865, 9]);
    }
}
