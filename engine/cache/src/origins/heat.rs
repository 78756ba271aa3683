//! Which origin keys one core has served often in the last second or two. A change to such a key is fetched at once.
//!
//! It is an estimate of fixed size: keys that share an entry take reads from each other, and the busiest one keeps it.

const ENTRY_COUNT: usize = 4096;
/// How many recent reads make a key hot.
const HOT_READS: u8 = 4;

#[derive(Clone, Copy, Default)]
struct Entry {
    /// The upper half of the key's hash.
    tag: u32,
    /// When it was last read, in units of about a second. It wraps around.
    second: u16,
    read_count: u8,
}

/// Allocated at the first read.
#[derive(Default)]
pub(crate) struct Heat(Vec<Entry>);

impl Heat {
    #[inline]
    pub fn note_read(&mut self, hash: u64, now_ms: u64) {
        let (entry, tag) = (self.entry(hash, now_ms), (hash >> 32) as u32);
        match entry.tag == tag || entry.read_count == 0 {
            true => (entry.tag, entry.read_count) = (tag, entry.read_count.saturating_add(1)),
            false => entry.read_count -= 1,
        }
    }

    /// Whether a key that has changed is worth a query. Each query uses up half of its reads, so a key that changes
    /// more often than it is read stops being fetched.
    pub fn take_if_hot(&mut self, hash: u64, now_ms: u64) -> bool {
        let entry = self.entry(hash, now_ms);
        let is_hot = entry.tag == (hash >> 32) as u32 && entry.read_count >= HOT_READS;
        entry.read_count >>= u8::from(is_hot);
        is_hot
    }

    /// The key's entry. Its count is halved for each second that has passed.
    #[inline]
    fn entry(&mut self, hash: u64, now_ms: u64) -> &mut Entry {
        if self.0.is_empty() {
            self.0 = vec![Entry::default(); ENTRY_COUNT];
        }
        let (entry, second) = (&mut self.0[hash as usize % ENTRY_COUNT], (now_ms >> 10) as u16);
        entry.read_count = entry.read_count.checked_shr(second.wrapping_sub(entry.second).into()).unwrap_or(0);
        entry.second = second;
        entry
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_hot_while_its_reads_outnumber_its_changes() {
        let (mut heat, key, rival) = (Heat::default(), 1 << 32, 2 << 32);
        (0..10).for_each(|_| heat.note_read(key, 0));
        heat.note_read(rival, 0);
        assert_eq!([rival, key, key, key].map(|hash| heat.take_if_hot(hash, 0)), [false, true, true, false]);
        (0..1000).for_each(|_| heat.note_read(key, 0));
        assert!(!heat.take_if_hot(key, 8000));
    }
}
