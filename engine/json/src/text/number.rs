//! Numbers, and the floating-point types that arrays can be rounded to.

use std::cmp::Ordering;

/// A finite number.
#[derive(Clone, Copy, Debug)]
pub enum Number {
    /// One that fits `i64` or `u64`.
    Integer(i128),
    Float(f64),
}

impl Number {
    /// The value of a number in JSON's syntax, or `None` if it is too large.
    pub fn parse(text: &[u8]) -> Option<Number> {
        let text = std::str::from_utf8(text).ok()?;
        let integer = text.parse::<i64>().map(i128::from).or_else(|_| text.parse::<u64>().map(i128::from));
        match integer {
            Ok(integer) if text != "-0" => Some(Number::Integer(integer)),
            _ => text.parse().ok().filter(|float: &f64| float.is_finite()).map(Number::Float),
        }
    }

    pub fn as_i64(self) -> Option<i64> {
        match self {
            Number::Integer(integer) => integer.try_into().ok(),
            Number::Float(_) => None,
        }
    }

    pub fn as_f64(self) -> f64 {
        match self {
            Number::Integer(integer) => integer as f64,
            Number::Float(float) => float,
        }
    }

    pub fn compare(self, other: Number) -> Option<Ordering> {
        match (self, other) {
            (Number::Integer(own), Number::Integer(other)) => Some(own.cmp(&other)),
            _ => self.as_f64().partial_cmp(&other.as_f64()),
        }
    }

    /// Passes its normal form to `then`.
    pub fn with_text<T>(self, then: impl FnOnce(&[u8]) -> T) -> T {
        match self {
            Number::Integer(integer) => then(itoa::Buffer::new().format(integer).as_bytes()),
            Number::Float(float) => then(ryu::Buffer::new().format_finite(float).as_bytes()),
        }
    }
}

/// A floating-point type, named as in Redis's messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FloatType {
    BF16,
    F16,
    F32,
    F64,
}

impl FloatType {
    /// The nearest number of this type, in as few digits as Redis shows. `None` if the type has no such number.
    pub fn narrow(self, number: f64) -> Option<Number> {
        let exact = Some(self.round(number)).filter(|it| it.is_finite())?;
        // A tie is rounded away from zero.
        let with_decimals = |decimals: usize| format!("{:.decimals$e}", exact * (1.0 + 1e-12)).parse().ok();
        let short = match self {
            FloatType::F32 => ryu::Buffer::new().format_finite(exact as f32).parse().ok(),
            FloatType::BF16 | FloatType::F16 if exact.fract() != 0.0 => {
                (0..5).filter_map(with_decimals).find(|it| self.round(*it) == exact)
            }
            FloatType::BF16 | FloatType::F16 | FloatType::F64 => None,
        };
        Some(Number::Float(short.unwrap_or(exact)))
    }

    fn round(self, number: f64) -> f64 {
        let (fraction_bits, exponent_max) = match self {
            FloatType::BF16 => (7, 127),
            FloatType::F16 => (10, 15),
            FloatType::F32 => (23, 127),
            FloatType::F64 => return number,
        };
        let exponent = (number.to_bits() >> 52 & 0x7FF) as i32 - 1023;
        let unit = 2f64.powi(exponent.max(1 - exponent_max) - fraction_bits);
        let rounded = (number / unit).round_ties_even() * unit;
        if rounded.abs() < 2f64.powi(exponent_max + 1) { rounded } else { f64::INFINITY }
    }

    /// The number with these bits.
    pub fn of_bits(self, bits: u64) -> f64 {
        match self {
            FloatType::F16 if bits & 0x7C00 == 0x7C00 => f64::NAN,
            // Move the fields to those of an `f64`, and then correct the bias of the exponent.
            FloatType::F16 => f64::from_bits((bits & 0x8000) << 48 | (bits & 0x7FFF) << 42) * 2f64.powi(1023 - 15),
            FloatType::BF16 => f32::from_bits((bits as u32) << 16).into(),
            FloatType::F32 => f32::from_bits(bits as u32).into(),
            FloatType::F64 => f64::from_bits(bits),
        }
    }
}
