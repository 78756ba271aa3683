//! Judges a replica's lag: whether writes wait for it, and whether it is disconnected.
//!
//! Lag that is not the replica's fault is *excused*: as much as its snapshot has taken of the link, and one large
//! write. Writes wait while the rest is large and the replica makes progress. During a full sync they can therefore go
//! as fast as the link, and afterwards half as fast, until the replica has caught up.
//!
//! Invariant: writes wait for a replica without progress for at most `SYNC_PATIENCE_US`.

/// Writes wait while the lag that is not excused exceeds `maxmemory` divided by this.
const WAIT_DIVISOR: u64 = 8;
/// A stalled replica may lag by `maxmemory` divided by this.
const STALLED_DIVISOR: u64 = 4;
/// One that stalls again and again, and so does not hold writes for long, may lag by `maxmemory` divided by this.
const FALTERING_DIVISOR: u64 = 2;
/// A replica has stalled after this long without progress, in microseconds.
const PATIENCE_US: u64 = 1_000_000;
/// The same during a full sync. It is also how long any stall is tolerated if the lag is on disk.
const SYNC_PATIENCE_US: u64 = 5_000_000;

/// What bounds the lag.
#[derive(Clone, Copy, Debug)]
pub struct LagLimits {
    /// `maxmemory`.
    pub memory_bytes: u64,
    /// `client-output-buffer-limit replica`: the hard limit, the soft limit and its seconds. 0 disables a limit.
    pub output: [u64; 3],
    /// The lag that fits the memory, if the disk cannot take the rest.
    pub room_bytes: Option<u64>,
}

/// What a replica's lag calls for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Nothing.
    Fine,
    /// Writes wait.
    HoldWrites,
    /// It is disconnected, because it makes no progress.
    Stalled,
    /// It is disconnected by `client-output-buffer-limit`.
    OverLimit,
}

/// The state of one replica. Times are monotonic microseconds.
#[derive(Debug, Default)]
pub struct Lag {
    excused_bytes: u64,
    progress_us: u64,
    /// Set from the start of a full sync until the replica has caught up.
    sync: Option<FullSync>,
    over_soft_limit_since_us: Option<u64>,
}

#[derive(Debug)]
struct FullSync {
    began_us: u64,
    /// The snapshot's size so far, and when that last grew.
    sent: (u64, u64),
    is_loaded: bool,
}

impl Lag {
    /// For a replica that starts to receive the stream, or with `is_full_sync` a snapshot.
    pub fn new(now_us: u64, is_full_sync: bool) -> Lag {
        let sync = is_full_sync.then_some(FullSync { began_us: now_us, sent: (0, now_us), is_loaded: false });
        Lag { progress_us: now_us, sync, ..Lag::default() }
    }

    /// Records that the replica has taken more of its snapshot.
    pub fn note_snapshot(&mut self, bytes: u64, now_us: u64) {
        if let Some(sync) = self.sync.as_mut().filter(|_| bytes > 0) {
            (sync.sent, self.progress_us) = ((sync.sent.0 + bytes, now_us), now_us);
            self.excused_bytes += bytes;
        }
    }

    /// Records that the replica is loading its snapshot, and was last heard at `heard_us`. Writes keep their pace
    /// meanwhile, for up to as long as the transfer took.
    pub fn note_loading(&mut self, heard_us: u64, now_us: u64) {
        if let Some(FullSync { began_us, sent: (bytes, sent_us), .. }) = self.sync {
            let took_us = (sent_us - began_us).max(1);
            let more = u128::from(bytes) * u128::from((now_us - sent_us).min(took_us)) / u128::from(took_us);
            self.excused_bytes = self.excused_bytes.max(bytes + more as u64);
        }
        self.progress_us = self.progress_us.max(heard_us);
    }

    /// Records that `sent_bytes` of the stream were sent, which leaves `lag_bytes`.
    pub fn note_stream(&mut self, sent_bytes: u64, lag_bytes: u64, now_us: u64) {
        self.excused_bytes = self.excused_bytes.saturating_sub(sent_bytes / 2).min(lag_bytes);
        let has_loaded = self.sync.as_mut().is_some_and(|sync| !std::mem::replace(&mut sync.is_loaded, true));
        if sent_bytes > 0 || lag_bytes == 0 || has_loaded {
            self.progress_us = now_us;
        }
        self.sync.take_if(|_| lag_bytes == 0);
    }

    /// Records that one write has added `bytes` to the stream.
    pub fn note_write(&mut self, bytes: u64) {
        self.excused_bytes = self.excused_bytes.max(bytes);
    }

    /// Judges a lag of `lag_bytes`.
    pub fn judge(&mut self, lag_bytes: u64, limits: &LagLimits, now_us: u64) -> Verdict {
        let LagLimits { memory_bytes, output: [hard, soft, soft_seconds], room_bytes } = *limits;
        let (behind, silent_us) =
            (lag_bytes.saturating_sub(self.excused_bytes), now_us.saturating_sub(self.progress_us));
        let (hard, is_syncing) = (if hard == 0 { u64::MAX } else { hard }, self.sync.is_some());
        let is_over_soft = soft > 0 && behind > soft && !is_syncing;
        let since_us = is_over_soft.then(|| self.over_soft_limit_since_us.unwrap_or(now_us));
        self.over_soft_limit_since_us = since_us;
        let has_stalled = silent_us >= if is_syncing { SYNC_PATIENCE_US } else { PATIENCE_US };
        let lacks_room = room_bytes.is_some_and(|bytes| lag_bytes > bytes);
        let wait_bytes = (memory_bytes / WAIT_DIVISOR).min(if is_syncing { hard / 2 } else { u64::MAX });
        if behind > hard || since_us.is_some_and(|since_us| now_us - since_us > soft_seconds * 1_000_000) {
            Verdict::OverLimit
        } else if has_stalled && (lacks_room || behind > memory_bytes / FALTERING_DIVISOR)
            || silent_us >= SYNC_PATIENCE_US && behind > memory_bytes / STALLED_DIVISOR
        {
            Verdict::Stalled
        } else if !has_stalled && (lacks_room || behind > wait_bytes) {
            Verdict::HoldWrites
        } else {
            Verdict::Fine
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;
    const SECOND: u64 = 1_000_000;
    const LIMITS: LagLimits = LagLimits { memory_bytes: 2048 * MB, output: [256 * MB, 64 * MB, 60], room_bytes: None };

    #[test]
    fn writes_keep_flowing_through_a_slow_full_sync_and_the_replica_catches_up() {
        let (mut lag, mut lag_bytes) = (Lag::new(0, true), 0);
        for second in 1..3000 {
            let now_us = second * SECOND;
            match second {
                ..=400 => lag.note_snapshot(5 * MB, now_us),
                401..=420 => lag.note_loading(now_us, now_us),
                _ => {
                    lag_bytes -= 5 * MB;
                    lag.note_stream(5 * MB, lag_bytes, now_us);
                }
            }
            let before = lag_bytes;
            while lag.judge(lag_bytes, &LIMITS, now_us) == Verdict::Fine {
                lag_bytes += MB / 4;
            }
            assert_eq!(lag.judge(lag_bytes, &LIMITS, now_us), Verdict::HoldWrites, "at {second} s");
            assert!(lag_bytes - before >= 2 * MB, "at {second} s");
        }
        assert!(lag_bytes <= 129 * MB);
    }

    #[test]
    fn a_stalled_replica_holds_writes_briefly_and_is_dropped() {
        let limits = LagLimits { memory_bytes: 128 * MB, ..LIMITS };
        for (lag_mb, silent_us, room_bytes, verdict) in [
            (15, 0, None, Verdict::Fine),
            (17, 0, None, Verdict::HoldWrites),
            (9, 0, Some(8 * MB), Verdict::HoldWrites),
            (9, SECOND, Some(8 * MB), Verdict::Stalled),
            (40, SECOND, None, Verdict::Fine),
            (65, SECOND, None, Verdict::Stalled),
            (30, 5 * SECOND, None, Verdict::Fine),
            (40, 5 * SECOND, None, Verdict::Stalled),
            (257, 0, None, Verdict::OverLimit),
        ] {
            let judged = Lag::new(0, false).judge(lag_mb * MB, &LagLimits { room_bytes, ..limits }, silent_us);
            assert_eq!(judged, verdict, "{lag_mb} {silent_us}");
        }
    }

    #[test]
    fn one_large_write_is_excused_and_a_second_is_not() {
        let mut lag = Lag::new(0, false);
        lag.note_write(300 * MB);
        assert_eq!(lag.judge(300 * MB, &LIMITS, 0), Verdict::Fine);
        lag.note_write(300 * MB);
        assert_eq!(lag.judge(600 * MB, &LIMITS, 0), Verdict::OverLimit);
    }
}
