//! A hash that is the same in every release, because stored names and digests contain it.

use std::hash::Hasher;

pub(crate) fn fnv1a(bytes: &[u8]) -> u64 {
    let mut hasher = fnv::FnvHasher::default();
    hasher.write(bytes);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    #[test]
    fn hash_keeps_the_value_that_stored_names_contain() {
        assert_eq!(super::fnv1a(b"app r0"), 0x2f49_3e41_ccd6_8136);
    }
}
