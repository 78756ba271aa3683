//! Interleaved rounds, in which `compare`, `scale`, `costs` and `large-values` measure their servers.
//!
//! A shared machine's speed drifts. Within a round the subjects run back to back, so the drift affects all of them
//! equally, and cancels out of their ratios.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use harness::stats::median;
use serde::{Deserialize, Serialize};

/// The runner of rounds.
pub struct Rounds<'a> {
    /// How often each subject is measured.
    pub count: u32,
    /// Called with the completed fraction.
    pub on_progress: &'a dyn Fn(f64),
    /// Ends the rounds early.
    pub stop: &'a AtomicBool,
}

/// The measurements of one subject, in the order of the rounds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Series<T>(pub Vec<T>);

impl Rounds<'_> {
    /// Calls `measure` with each subject and the number of each round. Returns a series per subject.
    pub fn run<S, T>(
        &self,
        subjects: &mut [S],
        measure: impl FnMut(&mut S, u64) -> io::Result<T>,
    ) -> io::Result<Vec<Series<T>>> {
        let (series, outcome) = self.run_groups(subjects, subjects.len(), measure);
        outcome.map(|()| series)
    }

    /// Like [`Rounds::run`], for subjects that are compared only within consecutive groups of `group_size`. The order
    /// within a group rotates, so that no subject always has the same turn. After a failure, the series have the
    /// measurements that were completed.
    pub fn run_groups<S, T>(
        &self,
        subjects: &mut [S],
        group_size: usize,
        mut measure: impl FnMut(&mut S, u64) -> io::Result<T>,
    ) -> (Vec<Series<T>>, io::Result<()>) {
        let mut series: Vec<Series<T>> = subjects.iter().map(|_| Series(Vec::new())).collect();
        let steps = self.count as usize * subjects.len();
        let outcome = (0..steps).try_for_each(|step| {
            (self.on_progress)(step as f64 / steps as f64);
            let (round, turn) = (step / subjects.len(), step % subjects.len());
            let at = turn - turn % group_size + (turn + round) % group_size;
            let measured = measure(&mut subjects[at], round as u64);
            // A signal cuts a measurement short, and may also kill the servers, so it takes precedence.
            check_stop(self.stop)?;
            measured.map(|measured| series[at].0.push(measured))
        });
        (series, outcome)
    }
}

impl<T> Series<T> {
    /// The median of a figure; NaN without a round.
    pub fn median(&self, figure: impl Fn(&T) -> f64) -> f64 {
        median(&self.0.iter().map(figure).collect::<Vec<f64>>()).unwrap_or(f64::NAN)
    }

    /// The lowest and the highest value of a figure.
    pub fn range(&self, figure: impl Fn(&T) -> f64) -> (f64, f64) {
        self.0.iter().map(figure).fold((f64::INFINITY, 0.0), |(low, high), it| (low.min(it), high.max(it)))
    }

    /// A figure divided by that of `other`, round by round.
    pub fn ratios(&self, other: &Series<T>, figure: impl Fn(&T) -> f64) -> Vec<f64> {
        self.0.iter().zip(&other.0).map(|(own, other)| figure(own) / figure(other)).collect()
    }
}

/// Fails once `stop` is set.
pub fn check_stop(stop: &AtomicBool) -> io::Result<()> {
    if stop.load(Ordering::Relaxed) {
        return Err(io::Error::new(io::ErrorKind::Interrupted, "interrupted; the servers were stopped"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_rotate_within_groups_and_an_interrupted_measurement_is_dropped() {
        let (stop, mut order) = (AtomicBool::new(false), String::new());
        let rounds = Rounds { count: 3, on_progress: &|_| {}, stop: &stop };
        let (series, outcome) = rounds.run_groups(&mut ['a', 'b', 'c', 'x', 'y', 'z'], 3, |name, round| {
            order.push(*name);
            stop.store((*name, round) == ('a', 2), Ordering::Relaxed);
            Ok(round)
        });
        assert_eq!((order.as_str(), outcome.unwrap_err().kind()), ("abcxyzbcayzxca", io::ErrorKind::Interrupted));
        assert_eq!([&series[0].0[..], &series[2].0], [&[0, 1][..], &[0, 1, 2]]);
    }
}
