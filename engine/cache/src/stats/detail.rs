//! Counters by key prefix, for memcached's `stats detail`. The prefix is the part before the first colon.

use std::collections::BTreeMap;

/// The maximum number of prefixes; further ones are not counted. Clients choose the prefixes, so their number must be
/// bounded.
const PREFIXES_MAX: usize = 4096;

/// An operation on a key.
#[derive(Clone, Copy, Debug)]
pub enum Event {
    Get { is_hit: bool },
    Set,
    Delete,
}

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    gets: u64,
    hits: u64,
    sets: u64,
    deletes: u64,
}

/// Counters by prefix.
#[derive(Clone, Debug, Default)]
pub(crate) struct Detail {
    prefixes: BTreeMap<Vec<u8>, Counts>,
}

impl Detail {
    /// Sums the counters of all cores.
    pub fn merged(details: Vec<Detail>) -> Detail {
        let mut merged = Detail::default();
        for (prefix, Counts { gets, hits, sets, deletes }) in details.into_iter().flat_map(|detail| detail.prefixes) {
            let sum = merged.prefixes.entry(prefix).or_default();
            sum.gets += gets;
            sum.hits += hits;
            sum.sets += sets;
            sum.deletes += deletes;
        }
        merged
    }

    /// Counts an event. Keys without a prefix are not counted.
    pub fn note(&mut self, key: &[u8], event: Event) {
        let Some(colon) = key.iter().position(|&byte| byte == b':') else { return };
        let prefix = &key[..colon];
        let is_full = self.prefixes.len() >= PREFIXES_MAX;
        if is_full && !self.prefixes.contains_key(prefix) {
            return;
        }
        let counts = self.prefixes.entry(prefix.to_vec()).or_default();
        match event {
            Event::Get { is_hit } => {
                counts.gets += 1;
                counts.hits += u64::from(is_hit);
            }
            Event::Set => counts.sets += 1,
            Event::Delete => counts.deletes += 1,
        }
    }

    /// Calls `each` with the output line of every prefix.
    pub fn for_each_line(&self, mut each: impl FnMut(&[u8])) {
        for (prefix, Counts { gets, hits, sets, deletes }) in &self.prefixes {
            // A key of the binary protocol may have any bytes.
            let prefix = interface::text::field::until(&[' '], String::from_utf8_lossy(prefix));
            each(format!("PREFIX {prefix} get {gets} hit {hits} set {sets} del {deletes}").as_bytes());
        }
    }

    /// Forgets all prefixes.
    pub fn clear(&mut self) {
        self.prefixes.clear();
    }
}
