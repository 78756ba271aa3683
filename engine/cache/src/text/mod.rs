//! The text that clients send: parsers for numbers, glob patterns and event classes, and its escaping in reports.

pub(crate) mod classes;
pub(crate) mod extended;
pub(crate) mod field;
pub(crate) mod glob;
pub(crate) mod number;
