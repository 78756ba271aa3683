//! Weighted random choice of an index.

/// Cumulative weights, for binary search.
#[derive(Clone, Debug, PartialEq)]
pub struct Weights {
    sums: Vec<f64>,
}

impl Weights {
    /// `None` if the weights are empty, all zero, or include a negative one.
    pub fn new(weights: impl IntoIterator<Item = f64>) -> Option<Weights> {
        let mut sum = 0.0;
        let mut sums = Vec::new();
        for weight in weights {
            if !weight.is_finite() || weight < 0.0 {
                return None;
            }
            sum += weight;
            sums.push(sum);
        }
        (sum > 0.0).then_some(Weights { sums })
    }

    /// The index at fraction `part` of the total weight, in `[0, 1)`.
    pub fn at(&self, part: f64) -> usize {
        let wanted = part * self.sums.last().copied().unwrap_or(0.0);
        self.sums.partition_point(|sum| *sum <= wanted).min(self.sums.len() - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_has_its_share() {
        let weights = Weights::new([1.0, 0.0, 3.0]).unwrap();
        for (part, index) in [(0.0, 0), (0.249, 0), (0.25, 2), (0.999_999, 2), (1.0, 2)] {
            assert_eq!(weights.at(part), index, "{part}");
        }
        assert!(Weights::new([]).is_none() && Weights::new([0.0]).is_none() && Weights::new([1.0, -1.0]).is_none());
    }
}
