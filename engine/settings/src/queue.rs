//! The `l2-queue-us` setting: how long a read may be queued for the SSD.

use cache::config::{InvalidValue, Kind, Unsigned};

/// The valid range, in microseconds.
const US: Unsigned<u32> = Unsigned(0..=10_000_000);

/// Microseconds, or `None` for `auto`.
pub(super) struct QueueTime;

impl Kind for QueueTime {
    type Value = Option<u32>;

    fn parse(&self, text: &str) -> Result<Option<u32>, InvalidValue> {
        match text.eq_ignore_ascii_case("auto") {
            true => Ok(None),
            false => US.parse(text).map(Some),
        }
    }

    fn show(&self, value: &Option<u32>) -> String {
        match value {
            None => "auto".into(),
            Some(us) => us.to_string(),
        }
    }

    fn placeholder(&self) -> &'static str {
        "auto|MICROSECONDS"
    }

    fn example(&self) -> String {
        "2000".into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_auto_or_microseconds() {
        for (text, limit) in [("auto", None), ("2000", Some(2000)), ("0", Some(0))] {
            assert_eq!(QueueTime.parse(text), Ok(limit));
            assert_eq!(QueueTime.show(&limit), text);
        }
        assert!(QueueTime.parse("10000001").is_err() && QueueTime.parse("2ms").is_err());
    }
}
