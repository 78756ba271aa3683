//! The element types of vectors, and the metrics between them.

use crate::kernels::LANES;

/// The type of a vector's elements, which are little-endian.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are those of the formats")]
pub enum Element {
    Float32,
    Float64,
    Float16,
    BFloat16,
}

/// A distance between vectors, as Redis defines it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Metric {
    /// One minus the cosine of their angle. It is 1 if a vector is zero.
    Cosine,
    /// One minus their dot product.
    InnerProduct,
    /// The square of their Euclidean distance.
    L2,
}

/// The vectors of one field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// The type of their elements.
    pub element: Element,
    /// The number of their elements, from 1 to `DIMENSIONS_MAX`.
    pub dimensions: usize,
    /// Their distance.
    pub metric: Metric,
}

/// The smallest normal `Float16`, and its distance from the next.
const HALF_NORMAL_MIN: f64 = 1.0 / (1 << 14) as f64;
const HALF_SUBNORMAL_UNIT: f64 = HALF_NORMAL_MIN / 1024.0;

impl Element {
    /// The size of an element.
    pub fn bytes(self) -> usize {
        match self {
            Element::Float32 => 4,
            Element::Float64 => 8,
            Element::Float16 | Element::BFloat16 => 2,
        }
    }

    /// Appends the nearest element to a number.
    pub fn encode(self, number: f64, into: &mut Vec<u8>) {
        let single = number as f32;
        match self {
            Element::Float32 => into.extend(single.to_le_bytes()),
            Element::Float64 => into.extend(number.to_le_bytes()),
            Element::Float16 => into.extend(to_half(number).to_le_bytes()),
            Element::BFloat16 => {
                let rounded = single.to_bits().wrapping_add(0x7fff + (single.to_bits() >> 16 & 1));
                into.extend(((rounded >> 16) as u16).to_le_bytes());
            }
        }
    }

    fn decode(self, bytes: &[u8]) -> Vec<f64> {
        let halves = || bytes.as_chunks().0.iter().map(|it| u16::from_le_bytes(*it));
        match self {
            Element::Float32 => bytes.as_chunks().0.iter().map(|it| f32::from_le_bytes(*it).into()).collect(),
            Element::Float64 => bytes.as_chunks().0.iter().map(|it| f64::from_le_bytes(*it)).collect(),
            Element::Float16 => halves().map(of_half).collect(),
            Element::BFloat16 => halves().map(|bits| f32::from_bits(u32::from(bits) << 16).into()).collect(),
        }
    }
}

impl Space {
    /// The most dimensions, as in Redis.
    pub const DIMENSIONS_MAX: usize = 32_768;

    /// The size of a vector.
    pub fn vector_bytes(self) -> usize {
        self.dimensions * self.element.bytes()
    }

    /// The elements of a vector, scaled to length 1 for `Metric::Cosine`. `None` if it has the wrong size, or its
    /// length is not a finite number.
    pub fn decode(self, bytes: &[u8]) -> Option<Vec<f64>> {
        let mut vector = (bytes.len() == self.vector_bytes()).then(|| self.element.decode(bytes))?;
        let length = Some(dot(&vector, &vector).sqrt()).filter(|it| it.is_finite())?;
        if self.metric == Metric::Cosine {
            let factor = if length > 0.0 { length.recip() } else { 0.0 };
            vector.iter_mut().for_each(|it| *it *= factor);
        }
        Some(vector)
    }

    /// The padded widths of the first quarter of the dimensions, and of the rest.
    pub(crate) fn widths(self) -> [usize; 2] {
        let head = self.dimensions.div_ceil(4).next_multiple_of(LANES);
        [head, self.dimensions.next_multiple_of(LANES) - head]
    }
}

pub(crate) fn dot(a: &[f64], b: &[f64]) -> f64 {
    sum_of(a, b, |a, b| a * b)
}

/// The sum of `term` over the pairs of elements. Its eight partial sums let the compiler use SIMD instructions.
#[inline]
pub(crate) fn sum_of(a: &[f64], b: &[f64], term: impl Fn(f64, f64) -> f64) -> f64 {
    let (mut sums, (a, a_rest), (b, b_rest)) = ([0.0; 8], a.as_chunks::<8>(), b.as_chunks::<8>());
    for (a, b) in a.iter().zip(b) {
        sums = std::array::from_fn(|at| sums[at] + term(a[at], b[at]));
    }
    sums.iter().sum::<f64>() + a_rest.iter().zip(b_rest).map(|(a, b)| term(*a, *b)).sum::<f64>()
}

/// Rounds a vector to multiples of `scale`, of at most `steps`. Returns the multiples and the length of the error.
pub(crate) fn quantize(vector: &[f64], scale: f64, steps: f64) -> (Vec<f64>, f64) {
    /// Adding this to a small number leaves no bits for its fraction.
    const ROUNDER: f64 = (3u64 << 51) as f64;
    let factor = Some(scale.recip()).filter(|it| it.is_finite()).unwrap_or(0.0);
    let codes = Vec::from_iter(vector.iter().map(|it| ((it * factor).clamp(-steps, steps) + ROUNDER) - ROUNDER));
    let error = sum_of(vector, &codes, |exact, code| (exact - code * scale).powi(2)).sqrt();
    (codes, error)
}

pub(crate) fn largest(vector: &[f64]) -> f64 {
    vector.iter().fold(0.0, |largest, it| if it.abs() > largest { it.abs() } else { largest })
}

fn of_half(bits: u16) -> f64 {
    let (exponent, fraction) = (i32::from(bits >> 10 & 31), f64::from(bits & 1023));
    let size = match exponent {
        0 => fraction * HALF_SUBNORMAL_UNIT,
        31 => f64::INFINITY,
        _ => (1024.0 + fraction) * f64::from(1 << (exponent - 1)) * HALF_SUBNORMAL_UNIT,
    };
    if bits >> 15 == 1 { -size } else { size }
}

fn to_half(number: f64) -> u16 {
    let exponent = ((number.abs().max(HALF_NORMAL_MIN).to_bits() >> 52) as i32 - 1023 + 14).min(30);
    let units = (number.abs() / (HALF_SUBNORMAL_UNIT * f64::from(1 << exponent))).round_ties_even();
    (f64::from(exponent << 10) + units).min(f64::from(0x7c00)) as u16 | u16::from(number.is_sign_negative()) << 15
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_finite_half_survives_encoding() {
        assert_eq!([0x3c00, 0xc000, 0x7bff, 1].map(of_half), [1.0, -2.0, 65504.0, 2f64.powi(-24)]);
        (0..=u16::MAX).filter(|bits| bits >> 10 & 31 != 31).for_each(|bits| assert_eq!(to_half(of_half(bits)), bits));
        assert_eq!([1e9, 1.0004, 1.0005].map(to_half), [0x7c00, 0x3c00, 0x3c01]);
    }
}
