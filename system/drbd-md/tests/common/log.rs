//! Writes activity logs as the driver does.

use std::sync::OnceLock;

/// The checksum of the log, implemented independently of the library.
pub(crate) fn crc32c_raw(bytes: &[u8]) -> u32 {
    static TABLE: OnceLock<[u32; 256]> = OnceLock::new();
    let table = TABLE.get_or_init(|| {
        std::array::from_fn(|i| {
            (0..8).fold(i as u32, |c, _| {
                if c & 1 == 1 {
                    (c >> 1) ^ 0x82f6_3b78
                } else {
                    c >> 1
                }
            })
        })
    });
    bytes.iter().fold(0, |c, b| {
        table[((c ^ u32::from(*b)) & 0xff) as usize] ^ (c >> 8)
    })
}

/// The driver's activity log in memory, which writes its transactions into an image.
pub(crate) struct Log {
    pub(crate) slots: Vec<u32>,
    pub(crate) number: u32,
    pub(crate) context_at: usize,
    pub(crate) blocks: usize,
    pub(crate) stripes: usize,
    pub(crate) stripe_blocks: usize,
    pub(crate) offset: usize,
}

impl Log {
    /// A log of `extents` slots at byte `offset`.
    pub(crate) fn new(extents: usize, stripes: usize, stripe_blocks: usize, offset: usize) -> Log {
        Log {
            slots: vec![u32::MAX; extents],
            number: 0,
            context_at: 0,
            blocks: stripes * stripe_blocks,
            stripes,
            stripe_blocks,
            offset,
        }
    }

    /// Where the block of transaction `number` is in the image.
    pub(crate) fn place(&self, number: u32) -> usize {
        let t = number as usize % self.blocks;
        self.offset + ((t % self.stripes) * self.stripe_blocks + t / self.stripes) * 4096
    }

    /// Assigns extents to slots and writes the transaction, as al_write_transaction does.
    pub(crate) fn transaction(&mut self, image: &mut [u8], updates: &[(usize, u32)]) {
        let mut b = vec![0u8; 4096];
        b[0..4].copy_from_slice(&0x69cb_65a2u32.to_be_bytes());
        b[4..8].copy_from_slice(&self.number.to_be_bytes());
        b[14..16].copy_from_slice(&(updates.len() as u16).to_be_bytes());
        for (slot, extent) in updates {
            self.slots[*slot] = *extent;
        }
        for i in 0..64 {
            let (slot, extent) = updates
                .get(i)
                .map_or((0xffff, u32::MAX), |(s, e)| (*s as u16, *e));
            b[36 + 2 * i..38 + 2 * i].copy_from_slice(&slot.to_be_bytes());
            b[164 + 4 * i..168 + 4 * i].copy_from_slice(&extent.to_be_bytes());
        }
        b[16..18].copy_from_slice(&(self.slots.len() as u16).to_be_bytes());
        b[18..20].copy_from_slice(&(self.context_at as u16).to_be_bytes());
        for i in 0..919 {
            let extent = self
                .slots
                .get(self.context_at + i)
                .copied()
                .unwrap_or(u32::MAX);
            b[420 + 4 * i..424 + 4 * i].copy_from_slice(&extent.to_be_bytes());
        }
        self.context_at += 919;
        if self.context_at >= self.slots.len() {
            self.context_at = 0;
        }
        let sum = crc32c_raw(&b);
        b[8..12].copy_from_slice(&sum.to_be_bytes());
        let at = self.place(self.number);
        image[at..at + 4096].copy_from_slice(&b);
        self.number = self.number.wrapping_add(1);
    }
}
