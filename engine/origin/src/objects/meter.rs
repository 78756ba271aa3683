//! Bounds and counts a template's requests and bytes.
//!
//! Invariants
//! - In any `t` seconds, at most `max-requests-per-second` times `t + 1` requests start.
//! - A request that could start only too late to be answered is refused, and costs nothing.
//! - An object's bytes are reserved before its body is read or sent.

use super::envelope::TRAILER_BYTES;
use super::store::{Cause, Error};
use crate::state::Shared;
use crate::{BucketTemplate, Stats};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};

const BURST: Duration = Duration::from_secs(1);
/// The objects in flight may take the size limit of one divided by this.
const FLIGHT_DIVISOR: usize = 4;
/// The cache stores values of up to that limit divided by this. A larger one is transferred for every read, so it is
/// refused unless `max-object-bytes` is set.
const CACHED_DIVISOR: usize = 2;
const DEFAULT_BYTES_MAX: usize = 64 << 20;

pub(super) struct Meter {
    interval: Duration,
    /// When all requests so far would have been sent at the exact rate (the generic cell rate algorithm).
    paid_until: Mutex<Instant>,
    value_bytes_max: usize,
    /// The permits of `bytes`. A larger object takes them all.
    flight_bytes_max: usize,
    bytes: Arc<Semaphore>,
    shared: Arc<Shared>,
}

impl Meter {
    pub fn new(template: &BucketTemplate, bytes_max: usize, shared: Arc<Shared>) -> Meter {
        let flight_bytes_max = (bytes_max / FLIGHT_DIVISOR).clamp(1, u32::MAX as usize);
        Meter {
            interval: Duration::from_nanos(1_000_000_000_u64.div_ceil(template.requests_per_s_max)),
            paid_until: Mutex::new(Instant::now()),
            value_bytes_max: template
                .object_bytes_max
                .unwrap_or(DEFAULT_BYTES_MAX.min(bytes_max / CACHED_DIVISOR))
                .min(bytes_max),
            flight_bytes_max,
            bytes: Arc::new(Semaphore::new(flight_bytes_max)),
            shared,
        }
    }

    /// Books a request and returns when it may start, unless it would have to wait beyond `latest`.
    fn book(&self, now: Instant, latest: Option<Instant>) -> Option<Instant> {
        let mut paid_until = self.paid_until.lock().unwrap_or_else(PoisonError::into_inner);
        let next = now.max(*paid_until) + self.interval;
        let start = now + (next - now).saturating_sub(BURST);
        (start == now || latest.is_none_or(|latest| start <= latest)).then(|| {
            *paid_until = next;
            start
        })
    }
}

/// The requests of one operation.
pub(super) struct Turn<'a> {
    meter: &'a Meter,
    /// The latest start of the next request, and of those after it.
    latest: Option<[Instant; 2]>,
}

impl<'a> Turn<'a> {
    /// For an operation that a client has been waiting for since `sent_at`.
    pub fn new(meter: &'a Meter, sent_at: Instant, timeout: Duration) -> Turn<'a> {
        Turn { meter, latest: Some([sent_at + timeout / 2, sent_at + timeout * 3 / 4]) }
    }

    /// For an operation without a deadline.
    pub fn unhurried(meter: &'a Meter) -> Turn<'a> {
        Turn { meter, latest: None }
    }

    /// Waits until a request may start, and counts it.
    pub async fn request(&mut self, counter: fn(&mut Stats) -> &mut u64) -> Result<(), Error> {
        let now = Instant::now();
        let Some(start) = self.meter.book(now, self.latest.map(|[next, _]| next)) else {
            return Err(Error::new(Cause::Limit, "too many requests (max-requests-per-second)"));
        };
        self.latest = self.latest.map(|[_, later]| [later; 2]);
        if start > now {
            sleep_until(start).await;
        }
        self.count(|stats| *counter(stats) += 1);
        Ok(())
    }

    /// True if a request that starts after this pause may still be answered in time.
    pub fn has_time_for(&self, pause: Duration) -> bool {
        self.latest.is_none_or(|[_, later]| Instant::now() + pause <= later)
    }

    pub fn count(&self, change: impl FnOnce(&mut Stats)) {
        self.meter.shared.recorder.count(change);
    }

    /// Fails if a value of this size is not allowed.
    pub fn check_size(&self, value_bytes: u64) -> Result<(), Error> {
        match self.meter.value_bytes_max as u64 {
            max if value_bytes <= max => Ok(()),
            max => {
                self.count(|stats| stats.oversized_refusals += 1);
                let fix = "raise max-object-bytes, and maxmemory to 8 times that so that it can be cached";
                Err(Error::new(Cause::Key, format!("the value has over {max} bytes; {fix}")))
            }
        }
    }

    /// Waits until an object of this size, which may include a trailer, fits among those in flight.
    pub async fn reserve(&self, object_bytes: u64) -> Result<Reservation, Error> {
        self.check_size(object_bytes.saturating_sub(TRAILER_BYTES as u64))?;
        let (bytes, shared) = (object_bytes as usize, self.meter.shared.clone());
        let permit = self.meter.bytes.clone().acquire_many_owned(bytes.min(self.meter.flight_bytes_max) as u32).await;
        shared.held_bytes.fetch_add(bytes, Relaxed);
        Ok(Reservation { _permit: permit.expect("the semaphore is never closed"), bytes, shared })
    }
}

/// The memory of an object in flight.
pub(super) struct Reservation {
    _permit: OwnedSemaphorePermit,
    bytes: usize,
    shared: Arc<Shared>,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shared.held_bytes.fetch_sub(self.bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Template, templates};

    #[test]
    fn a_second_of_requests_starts_at_once_and_the_rest_at_the_rate() {
        let text = "[[origin]]\nname = 'o'\nurl = 's3://data'\nkey = 'o:{id:text}'\nmax-requests-per-second = 10";
        let Template::Bucket(template) = templates("f", text).unwrap().remove(0) else { panic!() };
        let (meter, ms) = (Meter::new(&template, 1, Arc::default()), Duration::from_millis);
        // Neither idle time nor refused requests change what the next round gets.
        for now in [ms(0), ms(1300), ms(60_000)].map(|after| Instant::now() + after) {
            let waits = Vec::from_iter((0..100).filter_map(|_| Some(meter.book(now, Some(now + ms(250)))? - now)));
            assert_eq!(waits, [&[ms(0); 10][..], &[ms(100), ms(200)]].concat());
        }
    }
}
