//! The history checker: which values a read may return, given the writes to its key.
//!
//! ```text
//!   write 1   sent |------| acknowledged
//!   write 2                   sent |------| acknowledged
//!   value 1        |======================|               a read that overlaps this span may return value 1
//!   value 2                        |===============>
//! ```
//!
//! Time is any number that only grows: nanoseconds, or a count of writes. A write is *acknowledged* when the server has
//! made the promise under test, which may be a reply, a WAIT or a save.
//!
//! Invariants
//! - The writes to a key take effect in the order in which they are recorded.
//! - Every doubt counts in the server's favour. A write may be visible from when it is sent, even if it is never
//!   acknowledged, and until a later one is acknowledged.
//!
//! Absent on purpose: clocks and connections, and what a violation is called. The scenario supplies them.

use std::ops::Range;

/// A moment.
pub type Time = u64;
/// The end of a span that has not ended.
const NEVER: Time = Time::MAX;

/// What the writes to a key say about a read. The times say since when the result had been out of date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The key may have been in this state during the read.
    Current,
    /// The value had been overwritten.
    Stale(Time),
    /// The key was missing, although a value had been acknowledged.
    Lost(Time),
    /// The value had been replaced, and the last write is a delete.
    Resurrected(Time),
    /// No write that had been sent explains the result.
    Unwritten,
}

impl Verdict {
    /// For how long the result of a read that was sent at `sent` had been out of date; `None` if it never was right.
    pub fn age(self, sent: Time) -> Option<Time> {
        match self {
            Verdict::Current => Some(0),
            Verdict::Stale(since) | Verdict::Lost(since) | Verdict::Resurrected(since) => Some(sent - since),
            Verdict::Unwritten => None,
        }
    }
}

/// The writes to one key, which is missing at first. A value of `None` is a delete.
#[derive(Clone, Debug)]
pub struct Timeline<V> {
    /// Each value with the span in which it may be visible. Never empty.
    writes: Vec<(Option<V>, Range<Time>)>,
}

impl<V> Default for Timeline<V> {
    fn default() -> Timeline<V> {
        Timeline { writes: vec![(None, 0..NEVER)] }
    }
}

impl<V> Timeline<V> {
    /// Records that a write is sent.
    pub fn send(&mut self, value: Option<V>, at: Time) {
        debug_assert!(self.writes.last().is_some_and(|(_, span)| span.start <= at));
        self.writes.push((value, at..NEVER));
    }

    /// Records the acknowledgement of the last write that was sent by `sent`, which replaces all earlier ones.
    pub fn acknowledge(&mut self, sent: Time, at: Time) {
        let index = self.writes.partition_point(|(_, span)| span.start <= sent).saturating_sub(1);
        let open = self.writes[..index].iter_mut().rev().take_while(|(_, span)| span.end == NEVER);
        open.for_each(|(_, span)| span.end = at);
    }

    /// Records a write together with its acknowledgement.
    pub fn write(&mut self, value: Option<V>, sent: Time, acknowledged: Time) {
        self.send(value, sent);
        self.acknowledge(sent, acknowledged);
    }

    /// Drops the writes that have been replaced. Reads of their values count as [`Verdict::Unwritten`] from now on.
    pub fn forget_replaced(&mut self) {
        self.writes.retain(|(_, span)| span.end == NEVER);
    }

    /// The value of the last write.
    pub fn newest(&self) -> Option<&V> {
        self.writes.last()?.0.as_ref()
    }

    /// The spans of the writes whose value `matches`, oldest first.
    pub fn spans(&self, matches: impl Fn(Option<&V>) -> bool) -> impl Iterator<Item = Range<Time>> {
        self.writes.iter().filter(move |(value, _)| matches(value.as_ref())).map(|(_, span)| span.clone())
    }

    /// Judges a read by the newest write that `matches` its result. The cost grows with the writes since that one.
    pub fn judge(&self, sent: Time, received: Time, matches: impl Fn(Option<&V>) -> bool) -> Verdict {
        match self.writes.iter().rfind(|(value, span)| span.start <= received && matches(value.as_ref())) {
            None => Verdict::Unwritten,
            Some((_, span)) if sent < span.end => Verdict::Current,
            Some((None, span)) => Verdict::Lost(span.end),
            Some((Some(_), span)) if self.newest().is_none() => Verdict::Resurrected(span.end),
            Some((Some(_), span)) => Verdict::Stale(span.end),
        }
    }
}

/// True if there is one moment from `floor` on that lies in a span of every key, as for the keys of a snapshot.
pub fn share_a_moment(spans_by_key: &[Vec<Range<Time>>], floor: Time) -> bool {
    let mut moment = floor;
    loop {
        // Each key rules out the time until its next span begins.
        let next = |spans: &Vec<Range<Time>>| spans.iter().find(|span| span.end > moment).map(|span| span.start);
        match spans_by_key.iter().try_fold(moment, |latest, spans| Some(latest.max(next(spans)?))) {
            None => return false,
            Some(latest) if latest == moment => return true,
            Some(latest) => moment = latest,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Current, Lost, Resurrected, Stale, Unwritten};
    use super::*;

    /// Has the value 1 from 10..20 on, and 2 from 30..40 on.
    fn written_twice() -> Timeline<u8> {
        let mut timeline = Timeline::default();
        timeline.write(Some(1), 10, 20);
        timeline.write(Some(2), 30, 40);
        timeline
    }

    /// Each read is its result, when it was sent and received, and the verdict.
    #[track_caller]
    fn check(timeline: &Timeline<u8>, reads: &[(Option<u8>, Time, Time, Verdict)]) {
        for &(found, sent, received, expected) in reads {
            let verdict = timeline.judge(sent, received, |value| value == found.as_ref());
            assert_eq!(verdict, expected, "{found:?} from {sent} to {received}");
        }
    }

    #[test]
    fn a_read_during_a_write_may_return_either_value() {
        check(&written_twice(), &[(Some(1), 39, 50, Current), (Some(2), 25, 30, Current), (None, 19, 21, Current)]);
    }

    #[test]
    fn an_overwritten_value_is_stale() {
        check(&written_twice(), &[(Some(1), 40, 41, Stale(40))]);
        assert_eq!([Current, Stale(40), Unwritten].map(|verdict| verdict.age(45)), [Some(0), Some(5), None]);
    }

    #[test]
    fn a_missing_key_is_lost_since_its_first_acknowledgement() {
        check(&written_twice(), &[(None, 50, 51, Lost(20))]);
    }

    #[test]
    fn a_value_after_its_delete_is_resurrected() {
        let mut timeline = written_twice();
        timeline.write(None, 50, 60);
        check(&timeline, &[(Some(2), 59, 70, Current), (Some(2), 60, 70, Resurrected(60)), (None, 70, 71, Current)]);
    }

    #[test]
    fn a_value_that_had_not_been_sent_is_unwritten() {
        check(&written_twice(), &[(Some(3), 50, 51, Unwritten), (Some(2), 25, 29, Unwritten)]);
    }

    #[test]
    fn a_write_is_in_doubt_until_a_later_one_is_acknowledged() {
        let mut timeline = written_twice();
        (3..=5).for_each(|value| timeline.send(Some(value), Time::from(value) + 50));
        check(&timeline, &[(Some(2), 90, 91, Current), (Some(3), 90, 91, Current)]);
        timeline.acknowledge(54, 100);
        check(&timeline, &[(Some(2), 100, 101, Stale(100)), (Some(3), 100, 101, Stale(100))]);
        timeline.forget_replaced();
        check(&timeline, &[(Some(3), 100, 101, Unwritten), (Some(4), 100, 101, Current), (Some(5), 100, 101, Current)]);
    }

    #[test]
    fn a_snapshot_has_all_keys_from_one_moment() {
        let spans = [vec![0..2, 5..8], vec![1..3, 7..NEVER]];
        assert_eq!([0, 2, 7, 8].map(|floor| share_a_moment(&spans, floor)), [true, true, true, false]);
        assert!(!share_a_moment(&[vec![0..2, 5..7], vec![2..5, 7..9]], 0));
    }
}
