//! Templates: which keys one query serves, and how long its results are valid.
//!
//! ```text
//! read                 fresh until                usable until
//!  |--- ttl minus jitter ---|-- stale-while-revalidate --|
//!              early refresh|-------- stale-if-error --------|   while the database fails
//! and never more than max-lag after the last time at which the change feed was up to date
//! ```

use std::sync::Arc;

use item::Fill;

/// The lead time, which scales how early a value is refreshed, is normally the duration of its last query. It is at
/// least the TTL divided by this (up to `LEAD_MS_MAX`), so that one unusually slow query does not make a hot key miss.
const LEAD_DIVISOR: u64 = 100;
const LEAD_MS_MAX: u64 = 100;
/// No early refresh is attempted more than this many lead times before expiry, where its probability is below 10^-10.
const LEADS_MAX: f64 = 24.0;

type IdCheck = dyn Fn(&[u8]) -> bool + Send + Sync;

/// Which commands write through to an origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writes {
    /// None.
    Nothing,
    /// SET and MSET. Deletes and TTLs affect only the cached copy.
    Rows,
    /// SET with its TTL, and DEL.
    Objects,
    /// None, and deletes and TTLs are refused too.
    Refused,
}

/// A key pattern and its caching policy.
#[derive(Clone)]
pub struct Template {
    /// The name shown in INFO and in errors.
    pub name: String,
    /// The part of a key before the id.
    pub prefix: Vec<u8>,
    /// The part of a key after the id.
    pub suffix: Vec<u8>,
    /// Validates the id.
    pub is_id: Arc<IdCheck>,
    /// A hash of the configuration that determines the values.
    pub fingerprint: u64,
    /// The maximum time for which a value is fresh.
    pub ttl_ms: u64,
    /// The maximum fraction by which the TTL is randomly shortened.
    pub jitter: f64,
    /// The XFetch factor (see `is_due`): the larger it is, the earlier a value is refreshed before it expires; 0:
    /// never.
    pub beta: f64,
    /// How long an expired value is still served while it is being refreshed.
    pub stale_while_revalidate_ms: u64,
    /// How long an expired value is still served while queries fail.
    pub stale_if_error_ms: u64,
    /// How long an expired value is kept, though not served, so that a query can revalidate it.
    pub keep_ms: u64,
    /// A random number, if items are valid only on the server that read them, and only until its role changes.
    /// Replication is asynchronous, so a copy may have missed a write that the origin has.
    pub private_stamp: Option<u64>,
    /// How long a missing row is cached.
    pub negative_ttl_ms: u64,
    /// The allowed lag of the change feed; `None` if there is no feed.
    pub lag_ms_max: Option<u64>,
    /// Tags of all its items.
    pub tags: Vec<String>,
    /// What writes through to the origin.
    pub writes: Writes,
    /// A hot key is read again as soon as its row changes.
    pub refetches: bool,
    /// The database can name keys to load after a start or a failover.
    pub is_warmed: bool,
    /// The origin is another cache, the *home*.
    pub is_edge: bool,
}

impl Template {
    #[inline]
    pub(crate) fn matches(&self, key: &[u8]) -> bool {
        key.first() == self.prefix.first()
            && key
                .strip_prefix(&self.prefix[..])
                // Comparing an empty vector passes a dangling pointer to memcmp, which is slow with AVX-512.
                .and_then(|rest| if self.suffix.is_empty() { Some(rest) } else { rest.strip_suffix(&self.suffix[..]) })
                .is_some_and(&*self.is_id)
    }

    /// Until when a value is fresh. The jitter depends on the slot, so keys that were read together expire at different
    /// times.
    pub(crate) fn fresh_until_ms(&self, read_ms: u64, slot: u16) -> u64 {
        const SPREAD: u64 = 0x9E37_79B9_7F4A_7C15;
        let share = ((read_ms << 14 | u64::from(slot)).wrapping_mul(SPREAD) >> 32) as f64 / f64::from(u32::MAX);
        read_ms.saturating_add(self.ttl_ms - (self.ttl_ms as f64 * self.jitter * share) as u64)
    }

    /// The expiry time of the stored item.
    pub(crate) fn deadline_ms(&self, read_ms: u64, slot: u16) -> u64 {
        let after_ms = self.stale_while_revalidate_ms.max(self.stale_if_error_ms).max(self.keep_ms);
        self.fresh_until_ms(read_ms, slot).saturating_add(after_ms)
    }

    /// Whether this read should refresh a value that stays fresh for another `left_ms`. `draw` is uniform in (0, 1].
    ///
    /// XFetch: Vattani, Chierichetti and Lowenstein, "Optimal Probabilistic Cache Stampede Prevention", VLDB 2015.
    pub(crate) fn is_due(&self, fill: Fill, left_ms: u64, draw: impl FnOnce() -> f64) -> bool {
        let lead_ms_min = (self.ttl_ms / LEAD_DIVISOR).min(LEAD_MS_MAX) as f64;
        let lead_ms = (f64::from(fill.took_us) / 1000.0).max(lead_ms_min) * self.beta;
        // Limit refreshes to the second half of the TTL, so that a slow database is not queried constantly.
        let is_near = left_ms <= self.ttl_ms / 2 && (left_ms as f64) < lead_ms * LEADS_MAX;
        left_ms == 0 || is_near && lead_ms * -draw().ln() >= left_ms as f64
    }
}
