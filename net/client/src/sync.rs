//! What the readers that send `PINION SYNC WITHCLASSES` have in common.

use crate::Value;

/// The time between two requests. It lets a reply arrive before the last proof ends, with a third of the bound left for
/// delays.
pub fn sync_interval_ns(bound_ns: u64, round_trip_ns: u64) -> u64 {
    (bound_ns / 3 * 2).saturating_sub(round_trip_ns).max(bound_ns / 10)
}

/// The key prefixes in a reply, each with its bound in milliseconds; `None` if it is malformed.
pub fn parse_classes(reply: &Value) -> Option<Vec<(Vec<u8>, u64)>> {
    let Value::Map(classes) = reply else { return None };
    classes.iter().map(|(prefix, ms)| Some((prefix.as_bytes()?.to_vec(), ms.as_integer()?.try_into().ok()?))).collect()
}
