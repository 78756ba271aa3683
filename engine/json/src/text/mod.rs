//! The normal form of JSON text.
//!
//! It has no whitespace and no duplicate names. Strings escape only what they must, in the shortest way. Integers of 64
//! bits are exact, and any other number has the fewest digits that give the same `f64`. So equal strings have equal
//! bytes, and the text is what Redis would return.

mod compare;
mod members;
mod number;
mod parse;
pub mod string;
mod value;

pub use self::compare::{Numbers, are_equal, order};
pub use self::members::{Members, merge};
pub use self::number::{FloatType, Number};
pub use self::parse::{Parsed, parse};
pub use self::value::{Kind, Place, Value};

/// The deepest nesting of arrays and objects, as in Redis.
pub const DEPTH_MAX: u32 = 127;
