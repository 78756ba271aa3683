//! A query vector: its true distance from a vector, and bounds on that from the vector's codes.
//!
//! With `q = d + f` and `x = c + e`, where `d` and `c` are the rounded vectors, `q·x = d·c + f·c + q·e`. By the
//! Cauchy-Schwarz inequality, the last two terms are at most `|f|(|x| + |e|) + |q||e|`. The same inequality bounds the
//! product of the dimensions that have not been read by the lengths of both remainders.

use crate::space::{self, Element, Metric, Space};

/// Bounds are widened by this share, which covers the rounding of distances to `f32`.
const SLACK: f64 = 1e-6;

/// A vector to search for.
#[derive(Debug)]
pub struct Probe {
    space: Space,
    vector: Vec<f64>,
    /// The rounded vector, padded to `Space::widths`.
    pub(crate) codes: Vec<i16>,
    scale: f64,
    error: f64,
    length: f64,
    tail_length: f64,
}

/// What a table knows about a vector besides its codes. Lengths are rounded up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Summary {
    pub scale: f32,
    pub error: f32,
    pub length: f32,
    /// The length without the first quarter of the dimensions.
    pub tail_length: f32,
}

impl Probe {
    /// `None` if `Space::decode` refuses the bytes.
    pub fn new(space: Space, bytes: &[u8]) -> Option<Probe> {
        let (vector, [head, tail]) = (space.decode(bytes)?, space.widths());
        // No dot product with codes of at most 127 overflows.
        let steps = (i32::MAX as usize / 127 / space.dimensions).min(i16::MAX as usize) as f64;
        let scale = space::largest(&vector) / steps;
        let (codes, error) = space::quantize(&vector, scale, steps);
        let codes = codes.iter().map(|it| *it as i16).chain(std::iter::repeat(0)).take(head + tail).collect();
        let [length, tail_length] = lengths(&vector, head);
        Some(Probe { space, vector, codes, scale, error, length, tail_length })
    }

    /// The number of its elements.
    pub fn dimensions(&self) -> usize {
        self.space.dimensions
    }

    /// The distance from a vector, with the precision of `f32` unless the elements have more. `None` if
    /// `Space::decode` refuses the bytes.
    pub fn distance(&self, bytes: &[u8]) -> Option<f64> {
        let vector = self.space.decode(bytes)?;
        let narrow =
            |number: f64| if self.space.element == Element::Float64 { number } else { f64::from(number as f32) };
        Some(narrow(match self.space.metric {
            Metric::Cosine => 1.0 - narrow(space::dot(&self.vector, &vector).min(1.0)),
            Metric::InnerProduct => 1.0 - narrow(space::dot(&self.vector, &vector)),
            Metric::L2 => space::sum_of(&self.vector, &vector, |a, b| (a - b) * (a - b)),
        }))
    }

    /// A function that equals the first of `bounds` where that is finite, in a form that is faster for many rows.
    #[inline]
    pub(crate) fn least(&self, is_whole: bool) -> impl Fn(&Summary, i32) -> f64 {
        let (factor, base, per_square, slack) = match self.space.metric {
            Metric::Cosine | Metric::InnerProduct => (1.0, 1.0 - SLACK, 0.0, SLACK * self.length),
            Metric::L2 => {
                (2.0, self.length * self.length * (1.0 - SLACK) - f64::from(f32::MIN_POSITIVE), 1.0 - SLACK, 0.0)
            }
        };
        let [per_dot, per_error, per_length, per_tail] =
            [self.scale, self.error + self.length, self.error + slack, self.tail_length].map(|it| it * factor);
        move |summary, dot| {
            let [scale, error, length] = [summary.scale, summary.error, summary.length].map(f64::from);
            let unread = if is_whole { -0.0 } else { per_tail * f64::from(summary.tail_length) };
            base + length * (per_square * length - per_length)
                - (f64::from(dot) * scale * per_dot + error * per_error + unread)
        }
    }

    /// The least and the greatest distance that a vector can have. `dot` is the product of the codes, of all dimensions
    /// or only of the first quarter.
    #[inline]
    pub(crate) fn bounds(&self, summary: &Summary, dot: i32, is_whole: bool) -> [f64; 2] {
        let [scale, error, length] = [summary.scale, summary.error, summary.length].map(f64::from);
        let unread = if is_whole { 0.0 } else { self.tail_length * f64::from(summary.tail_length) };
        let (dot, dot_error) =
            (f64::from(dot) * scale * self.scale, self.error * (length + error) + self.length * error + unread);
        let (distance, margin) = match self.space.metric {
            Metric::Cosine | Metric::InnerProduct => (1.0 - dot, dot_error + SLACK * (1.0 + self.length * length)),
            Metric::L2 => {
                let squares = self.length * self.length + length * length;
                (squares - 2.0 * dot, 2.0 * dot_error + SLACK * squares + f64::from(f32::MIN_POSITIVE))
            }
        };
        // Nothing is known about a distance that may overflow, nor after a NaN.
        match distance.abs() + margin < f64::from(f32::MAX) {
            true => [distance - margin, distance + margin],
            false => [f64::NEG_INFINITY, f64::INFINITY],
        }
    }
}

/// The length of a vector, and that of its elements from `head` on.
pub(crate) fn lengths(vector: &[f64], head: usize) -> [f64; 2] {
    [vector, vector.get(head..).unwrap_or_default()].map(|part| space::dot(part, part).sqrt())
}
