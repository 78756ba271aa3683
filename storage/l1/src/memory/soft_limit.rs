//! A limit that compaction and defragmentation aim for, but that neither evicts nor refuses anything.
//!
//! A replica must store whatever its primary sends, so its limit is the host's memory. Without a lower soft limit, it
//! would fill the host with dead records before it compacts any.
//!
//! Invariant: the target leaves the log as much room for dead records as a full primary has, so compaction can reach it
//! at the same cost, however far the data exceeds the soft limit.

use super::{Memory, SLACK_SEGMENTS_MIN};

#[derive(Clone, Copy)]
pub(super) struct SoftLimit {
    /// For the whole process.
    bytes: u64,
    /// This core's part: what its data needs, and an even share of what no core needs.
    quota_bytes: u64,
}

impl Memory {
    /// Sets or removes the soft limit of the whole process.
    pub fn set_soft_limit(&mut self, bytes: Option<u64>) {
        self.soft_limit = bytes.map(|bytes| SoftLimit { bytes, quota_bytes: 0 });
        self.refresh_soft_quota();
    }

    /// The resident memory that the process aims to stay within.
    pub(super) fn target_bytes(&self) -> u64 {
        self.soft_limit.map_or(self.limit_bytes, |soft| soft.bytes)
    }

    /// This core's part of `target_bytes`.
    pub(super) fn target_quota_bytes(&self) -> u64 {
        self.soft_limit.map_or(self.quota.bytes, |soft| soft.quota_bytes)
    }

    /// The segments that compaction and trimming aim for, of `allowed` that may be in use.
    #[inline]
    pub(super) fn target_segments(&self, allowed: u64) -> u64 {
        let Some(soft) = self.soft_limit else { return allowed };
        let (live, shift) = (self.account.live_bytes(), self.pool.segment_shift());
        let within_quota = soft.quota_bytes.saturating_sub(self.account.charged() - live) >> shift;
        within_quota.max((live + self.slack.beside(live).max(SLACK_SEGMENTS_MIN << shift)) >> shift).min(allowed)
    }

    pub(super) fn refresh_soft_quota(&mut self) {
        let Some(SoftLimit { bytes, .. }) = self.soft_limit else { return };
        let own = self.needed_bytes();
        let needed = own + self.quota.others().map(|(_, report)| report.needed_bytes).sum::<u64>();
        let spare = self.usable_part(bytes).saturating_sub(needed) / self.quota.core_count() as u64;
        self.soft_limit = Some(SoftLimit { bytes, quota_bytes: own + spare });
    }
}
