//! MurmurHash2, in the two widths that Redis's filters use.

/// The multiplier of MurmurHash64A, which Redis also uses as the first seed.
pub const MULTIPLIER: u64 = 0xc6a4_a793_5bd1_e995;

/// MurmurHash64A.
#[inline]
pub fn wide(bytes: &[u8], seed: u64) -> u64 {
    let scramble = |word: u64| word ^ word >> 47;
    let (words, tail) = bytes.as_chunks::<8>();
    let mut hash = words.iter().fold(seed ^ (bytes.len() as u64).wrapping_mul(MULTIPLIER), |hash, word| {
        let mixed = scramble(u64::from_le_bytes(*word).wrapping_mul(MULTIPLIER)).wrapping_mul(MULTIPLIER);
        (hash ^ mixed).wrapping_mul(MULTIPLIER)
    });
    if !tail.is_empty() {
        hash = (hash ^ little_endian(tail)).wrapping_mul(MULTIPLIER);
    }
    scramble(scramble(hash).wrapping_mul(MULTIPLIER))
}

/// The 32-bit hash of filters from before RedisBloom 2.
pub fn narrow(bytes: &[u8], seed: u32) -> u32 {
    let multiply = |word: u32| word.wrapping_mul(MULTIPLIER as u32);
    let (words, tail) = bytes.as_chunks::<4>();
    let mut hash = words.iter().fold(seed ^ bytes.len() as u32, |hash, word| {
        let word = multiply(u32::from_le_bytes(*word));
        multiply(hash) ^ multiply(word ^ word >> 24)
    });
    if !tail.is_empty() {
        hash = multiply(hash ^ little_endian(tail) as u32);
    }
    hash = multiply(hash ^ hash >> 13);
    hash ^ hash >> 15
}

/// Up to eight bytes as a number.
#[inline]
pub fn little_endian(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// SMHasher's check: the hash of the hashes of the prefixes of 0, 1, 2 and so on.
    fn verification(hash: impl Fn(&[u8], u32) -> Vec<u8>) -> u64 {
        let key = Vec::from_iter(0..=255);
        little_endian(&hash(&Vec::from_iter((0..256).flat_map(|at| hash(&key[..at], 256 - at as u32))), 0)[..4])
    }

    #[test]
    fn both_hashes_have_their_published_verification_values() {
        assert_eq!(verification(|bytes, seed| wide(bytes, seed.into()).to_le_bytes().into()), 0x1F0D_3804);
        assert_eq!(verification(|bytes, seed| narrow(bytes, seed).to_le_bytes().into()), 0x2786_4C1E);
    }
}
