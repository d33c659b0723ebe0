//! Decompresses data in Btrfs' on-disk formats, if the kernel does not accept
//! it compressed. This module works on bytes only.

use std::io::Read;

use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

/// Kernels write at most 128 KiB at once; this limits what a stream can
/// request.
const MOST: u64 = 1 << 20;

/// Decompresses `data` to `length` bytes. Missing bytes at the end are zero, as
/// in the kernel.
pub(crate) fn decompress(compression: u32, data: &[u8], length: u64) -> Result<Vec<u8>, String> {
    if length > MOST {
        return Err(format!("{length} bytes decompressed are more than {MOST}"));
    }
    // At most 1 MiB, by the check above.
    let length = length as usize;
    let mut out = match compression {
        1 => read(flate2::bufread::ZlibDecoder::new(data), length, "zlib")?,
        2 => read(zstd(data)?, length, "zstd")?,
        // One number for each sector size, from 4 KiB to 64 KiB.
        3..=7 => lzo(data, 4096 << (compression - 3), length)?,
        other => return Err(format!("compression {other} is unknown")),
    };
    out.resize(length, 0);
    Ok(out)
}

fn read(mut decoder: impl Read, length: usize, name: &str) -> Result<Vec<u8>, String> {
    let mut out = vec![0; length];
    let mut filled = 0;
    // Not up to the end of the data: the rest of the extent is zero.
    while filled < length {
        match decoder.read(&mut out[filled..]) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) => return Err(format!("{name}: {error}")),
        }
    }
    out.truncate(filled);
    Ok(out)
}

/// Decodes a whole frame. A streaming decoder would fill the window first, and
/// the frame may ask for one of 128 MiB.
fn zstd(mut data: &[u8]) -> Result<FrameDecoder, String> {
    let most = BlockDecodingStrategy::UptoBytes(MOST as usize + 1);
    let mut decoder = FrameDecoder::new();
    let begun = decoder.init(&mut data);
    match begun.and_then(|()| decoder.decode_blocks(data, most)) {
        Ok(true) => Ok(decoder),
        Ok(false) => Err(format!("zstd: the frame has more than {MOST} bytes")),
        Err(error) => Err(format!("zstd: {error}")),
    }
}

/// Btrfs' format for LZO: the total length, then segments of at most one sector
/// of data, each with its length, which does not cross a sector boundary.
fn lzo(data: &[u8], sector: usize, length: usize) -> Result<Vec<u8>, String> {
    let word = |at: usize| -> Option<usize> {
        let bytes = data.get(at..at.checked_add(4)?)?;
        usize::try_from(u32::from_le_bytes(bytes.try_into().ok()?)).ok()
    };
    let total = word(0).filter(|total| *total <= data.len());
    let total = total.ok_or("lzo: the length is beyond the end")?;
    let mut out = Vec::with_capacity(length);
    let mut segment = vec![0; sector];
    let mut at = 4;
    while out.len() < length && at < total {
        let left = sector - at % sector;
        if left < 4 {
            at += left;
        }
        let size = word(at).ok_or("lzo: a segment is cut off")?;
        at += 4;
        let source = at.checked_add(size).and_then(|end| data.get(at..end));
        let source = source.ok_or("lzo: a segment is cut off")?;
        let count = lzokay::decompress::decompress(source, &mut segment)
            .map_err(|error| format!("lzo: {error:?}"))?;
        out.extend_from_slice(segment.get(..count).unwrap_or_default());
        at += size;
    }
    out.truncate(length);
    Ok(out)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use std::io::Write;

    #[test]
    fn zlib_data_padded_to_a_block_decompresses_and_short_output_is_zero_filled() {
        let content: Vec<u8> = (0..9000u32).map(|i| (i / 100) as u8).collect();
        let mut encoder = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(&content).unwrap();
        let mut data = encoder.finish().unwrap();
        data.resize(data.len().next_multiple_of(4096), 0);
        assert_eq!(decompress(1, &data, 9000).unwrap(), content);
        let longer = decompress(1, &data, 12288).unwrap();
        assert_eq!(&longer[..9000], content);
        assert_eq!(longer[9000..], [0; 3288]);
        assert!(decompress(1, &data[..20], 9000).is_err());
    }

    #[test]
    fn a_zstd_frame_cannot_exhaust_memory() {
        // The largest window that ruzstd accepts, and blocks of 128 KiB of one byte each.
        let frame = |blocks: usize| {
            let mut frame = b"\x28\xb5\x2f\xfd\x00\x88".to_vec();
            frame.extend(b"\x02\x00\x10x".repeat(blocks - 1));
            frame.extend(b"\x03\x00\x10x");
            // The rest of the extent.
            frame.extend([0; 100]);
            frame
        };
        assert_eq!(decompress(2, &frame(1), 4096).unwrap(), [b'x'; 4096]);
        assert_eq!(decompress(2, &frame(8), MOST).unwrap().last(), Some(&b'x'));
        assert!(decompress(2, &frame(100), 4096).is_err());
        let mut with_window_of_1_tib = frame(1);
        with_window_of_1_tib[5] = 0xf0;
        assert!(decompress(2, &with_window_of_1_tib, 4096).is_err());
    }

    #[test]
    fn malformed_compressed_data_is_refused_without_a_panic() {
        assert!(decompress(1, b"", 4 << 20).is_err());
        assert!(decompress(9, b"", 4).is_err());
        // Every short input, and every length that an LZO header can contain.
        for kind in [1, 2, 3, 7] {
            for byte in 0..=255u8 {
                for count in 0..16 {
                    let _ = decompress(kind, &vec![byte; count], 4096);
                }
            }
        }
        let mut framed = 12u32.to_le_bytes().to_vec();
        framed.extend(u32::MAX.to_le_bytes());
        framed.extend([0; 4]);
        assert!(decompress(3, &framed, 4096).is_err());
    }
}
