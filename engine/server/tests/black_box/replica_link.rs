//! The replica's link: timeouts, errors, interrupted full syncs and restarts.
