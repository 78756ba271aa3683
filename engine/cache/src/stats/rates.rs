//! Growth rates of counters over the last 1.6 seconds, for INFO's `instantaneous_` fields.
//!
//! This module reads no clock: the caller passes the time.

/// The number of samples in a rate, as in Redis: 1.6 s at ten per second.
const SAMPLES: usize = 16;
const SAMPLE_US: u64 = 100_000;

/// The growth rate of one counter.
#[derive(Debug, Default)]
pub(crate) struct Rate {
    last: u64,
    samples: [u64; SAMPLES],
    next: usize,
}

impl Rate {
    /// The mean growth per second.
    pub fn per_second(&self) -> u64 {
        self.samples.iter().sum::<u64>() / SAMPLES as u64
    }

    fn sample(&mut self, counter: u64, elapsed_us: u64) {
        // A counter that was reset has grown from zero.
        let grown = counter.checked_sub(self.last).unwrap_or(counter);
        self.last = counter;
        // A quiet core samples less often.
        for _ in 0..(elapsed_us / SAMPLE_US).clamp(1, SAMPLES as u64) {
            self.samples[self.next] = grown.saturating_mul(1_000_000) / elapsed_us;
            self.next = (self.next + 1) % SAMPLES;
        }
    }
}

/// The rates that INFO prints.
#[derive(Debug, Default)]
pub(crate) struct Rates {
    /// Commands executed.
    pub commands: Rate,
    /// Bytes received.
    pub input_bytes: Rate,
    /// Bytes sent.
    pub output_bytes: Rate,
    /// Bytes that the process received from its primary.
    pub replication_input_bytes: Rate,
    /// Bytes that the process sent to replicas.
    pub replication_output_bytes: Rate,
    sampled_us: u64,
    /// The number of calls of `sample`.
    pub sample_count: usize,
}

impl Rates {
    /// Takes a sample; `mono_us` is the time now, `replication_bytes` are the input and the output.
    pub fn sample(
        &mut self,
        mono_us: u64,
        commands: u64,
        input_bytes: u64,
        output_bytes: u64,
        replication_bytes: [u64; 2],
    ) {
        let elapsed_us = mono_us.saturating_sub(self.sampled_us);
        if elapsed_us == 0 {
            return;
        }
        (self.sampled_us, self.sample_count) = (mono_us, self.sample_count + 1);
        self.commands.sample(commands, elapsed_us);
        self.input_bytes.sample(input_bytes, elapsed_us);
        self.output_bytes.sample(output_bytes, elapsed_us);
        self.replication_input_bytes.sample(replication_bytes[0], elapsed_us);
        self.replication_output_bytes.sample(replication_bytes[1], elapsed_us);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_the_mean_of_the_last_samples() {
        let mut rates = Rates::default();
        for i in 1..=100 {
            rates.sample(i * 100_000, i * 50, i * 1024, 0, [i, i * 2]);
        }
        assert_eq!((rates.commands.per_second(), rates.input_bytes.per_second()), (500, 10_240));
        assert_eq!((rates.replication_input_bytes.per_second(), rates.replication_output_bytes.per_second()), (10, 20));
        rates.sample(10_100_000, 10, 0, 0, [0, 0]);
        assert_eq!(rates.commands.per_second(), (500 * 15 + 100) / 16, "a reset counter has grown from zero");
        rates.sample(10_100_000, 1_000_000, 0, 0, [0, 0]);
        assert_eq!(rates.commands.per_second(), (500 * 15 + 100) / 16, "no time has passed");
        rates.sample(11_700_000, 10, 0, 0, [0, 0]);
        assert_eq!(rates.commands.per_second(), 0, "one long interval replaces all samples");
    }
}
