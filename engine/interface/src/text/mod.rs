//! The text that clients send: parsers for numbers, glob patterns and event classes, and its escaping in reports.

pub mod classes;
pub mod extended;
pub mod field;
pub mod glob;
pub mod number;
