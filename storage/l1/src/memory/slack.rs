//! The slack: the share of the log that is left for dead records, which follows the cost of compaction.
//!
//! Eviction and expiry empty whole segments, and need hardly any. Overwrites and deletes scatter dead records, and with
//! little slack each segment that is written would make compaction copy many.

/// The slack is counted in parts of this, and is between 1/32 and 1/10.
const WHOLE: u64 = 1280;
const PARTS: [u64; 2] = [WHOLE / 32, WHOLE / 10];
/// The slack does not shrink below this. It also absorbs a sudden growth of the core's buffers.
const CUSHION_BYTES: u64 = 8 << 20;
/// The average cost covers about this many written segments, and the slack shrinks only once in so many.
const WINDOW: usize = 8;

#[derive(Default)]
pub(crate) struct Slack {
    parts: u64,
    is_adaptive: bool,
    /// A moving sum of the bytes that compaction has copied.
    pub copied_bytes: usize,
    /// Segments were short, and none was worth compacting.
    pub lacks_victim: bool,
    segment_count: usize,
}

impl Slack {
    /// Where keys cannot be evicted, the slack is fixed: to widen it, writes would have to be refused.
    pub fn new(is_adaptive: bool) -> Slack {
        Slack { parts: PARTS[usize::from(!is_adaptive)], is_adaptive, ..Slack::default() }
    }

    pub fn set_adaptive(&mut self, is_adaptive: bool) {
        if is_adaptive != self.is_adaptive {
            *self = Slack::new(is_adaptive);
        }
    }

    /// The slack of a log of this size.
    #[inline]
    pub fn within(&self, log_bytes: u64) -> u64 {
        (log_bytes / WHOLE * self.parts).max(CUSHION_BYTES).min(log_bytes / 10)
    }

    /// The slack of a log that these records fill.
    pub fn beside(&self, live_bytes: u64) -> u64 {
        (live_bytes * self.parts / (WHOLE - self.parts)).max(CUSHION_BYTES).min(live_bytes / 9)
    }

    /// Call when writes take a segment. Aims for a quarter to half a byte copied per byte written.
    pub fn adapt(&mut self, segment_bytes: usize) {
        let cost_bytes = self.copied_bytes / WINDOW;
        self.copied_bytes -= cost_bytes;
        self.segment_count += 1;
        if std::mem::take(&mut self.lacks_victim) || cost_bytes > segment_bytes / 2 {
            (self.parts, self.segment_count) = (PARTS[1].min(self.parts + 1), 0);
        } else if self.is_adaptive && cost_bytes < segment_bytes / 4 && self.segment_count.is_multiple_of(WINDOW) {
            self.parts = PARTS[0].max(self.parts - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slack_follows_the_cost_of_compaction_unless_it_is_fixed() {
        for (is_adaptive, least) in [(true, 40), (false, 128)] {
            let mut slack = Slack::new(is_adaptive);
            for (copied_bytes, expected) in [(0, least), (1000, 128), (0, least)] {
                for _ in 0..1000 {
                    slack.copied_bytes += copied_bytes;
                    slack.adapt(1000);
                }
                assert_eq!([slack.within(WHOLE << 20), slack.beside((WHOLE - expected) << 20)], [expected << 20; 2]);
                assert_eq!([slack.within(10 << 20), slack.beside(9 << 20)], [1 << 20; 2]);
            }
        }
    }
}
