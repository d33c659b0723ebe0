//! The checksum of POSIX `cksum`, the only one that a host with basic tools can be expected to compute.

use std::io::{self, Read, Write};

use crc::{CRC_32_CKSUM, Crc, Digest};

static CRC: Crc<u32> = Crc::<u32>::new(&CRC_32_CKSUM);

/// The checksum of the bytes that were written to it.
pub(crate) struct Cksum {
    crc: Digest<'static, u32>,
    bytes: u64,
}

impl Cksum {
    pub(crate) fn new() -> Self {
        let crc = CRC.digest();
        Self { crc, bytes: 0 }
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.crc.update(bytes);
        self.bytes += bytes.len() as u64;
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The two numbers that `cksum` prints. Its checksum also covers the length, in as few bytes as possible.
    pub(crate) fn printed(&self) -> [u64; 2] {
        let mut crc = self.crc.clone();
        crc.update(&self.bytes.to_le_bytes()[..8 - self.bytes.leading_zeros() as usize / 8]);
        [crc.finalize().into(), self.bytes]
    }
}

/// Adds what is read to a checksum.
pub(crate) struct Summed<'a>(pub(crate) &'a mut dyn Read, pub(crate) &'a mut Cksum);

impl Read for Summed<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(buffer)?;
        self.1.update(&buffer[..count]);
        Ok(count)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_matches_known_values_of_posix_cksum() {
        let mut sum = Cksum::new();
        assert_eq!(sum.printed(), [4_294_967_295, 0]);
        sum.update(b"123456789");
        assert_eq!(sum.printed(), [930_766_865, 9]);
        sum.update(&vec![0; 65_527]);
        assert_eq!(sum.printed(), [1_490_170_128, 65_536]);
    }
}
