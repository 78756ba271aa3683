//! Time as an argument: the server reads its clocks once per tick. Also the units of expiry times in commands.

/// The time of a tick, on the wall clock and on the monotonic clock. The millisecond boundaries of the two coincide, so
/// `unix_us` can take its microseconds from `mono_us`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Milliseconds since 1970, for everything that clients see. May jump.
    pub unix_ms: u64,
    /// Microseconds since the process started. Monotonic.
    pub mono_us: u64,
}

impl Now {
    /// Microseconds since 1970. May differ from the host's clock by up to half a millisecond.
    pub fn unix_us(&self) -> u64 {
        self.unix_ms * 1000 + self.mono_us % 1000
    }
}

/// The unit of an expiry argument, either relative or absolute.
#[derive(Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names say it all")]
pub enum Unit {
    Seconds,
    Milliseconds,
    UnixSeconds,
    UnixMilliseconds,
}

impl Unit {
    /// The unit of the option EX, PX, EXAT or PXAT.
    pub fn of_option(option: &[u8]) -> Option<Unit> {
        let units: [(&[u8], Unit); 4] = [
            (b"ex", Unit::Seconds),
            (b"px", Unit::Milliseconds),
            (b"exat", Unit::UnixSeconds),
            (b"pxat", Unit::UnixMilliseconds),
        ];
        units.iter().find(|(name, _)| option.eq_ignore_ascii_case(name)).map(|(_, unit)| *unit)
    }

    /// Converts `number` to Unix milliseconds, which may be negative. Returns `None` on overflow.
    pub fn expiry_ms(self, number: i64, now_ms: u64) -> Option<i64> {
        let now_ms = i64::try_from(now_ms).expect("the clock is before the year 292278994");
        match self {
            Unit::Seconds => number.checked_mul(1000)?.checked_add(now_ms),
            Unit::Milliseconds => number.checked_add(now_ms),
            Unit::UnixSeconds => number.checked_mul(1000),
            Unit::UnixMilliseconds => Some(number),
        }
    }
}

/// Converts SET's expiry argument to Unix milliseconds. Returns `None` if it is not positive or overflows.
pub fn positive_expiry_ms(number: i64, unit: Unit, now_ms: u64) -> Option<u64> {
    if number <= 0 {
        return None;
    }
    u64::try_from(unit.expiry_ms(number, now_ms)?).ok()
}
