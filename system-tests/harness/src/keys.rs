//! Chooses the key of each request, from a configurable distribution.
//!
//! ```text
//! uniform            all keys equally likely               (memtier's key pattern R:R)
//! zipf:0.99          the n-th key in proportion to 1/n^a    (Z:Z)
//! gaussian:0.1       around the middle key, as a share      (G:G)
//! sequential         one after the other                   (S:S)
//! hotspot:0.01:0.9   a hundredth of the keys gets nine tenths of the requests
//! hotspot:0.01:0.9:50    and shifts by one key every 50 requests
//! file:pop.json      popularity buckets, as CacheBench reads them
//! ```

use std::fmt;
use std::fs;
use std::str::FromStr;
use std::sync::Arc;

use rand::RngExt;
use rand::rngs::Xoshiro256PlusPlus;
use rand_distr::Distribution as _;
use serde::Deserialize;

use crate::weights::Weights;

/// memtier's default standard deviation for its Gaussian pattern, as a share of all keys.
const SPREAD_DEFAULT: f64 = 1.0 / 6.0;

/// The popularity of keys, as given on the command line.
#[derive(Clone, Debug, PartialEq)]
pub enum Popularity {
    /// All keys are equally likely.
    Uniform,
    /// The n-th key has a probability proportional to 1 / n^alpha.
    Zipf {
        /// The skew.
        alpha: f64,
    },
    /// Normally distributed around the middle key; the standard deviation is a share of all keys.
    Gaussian {
        /// The standard deviation.
        spread: f64,
    },
    /// A share of the keys gets a share of the requests.
    Hotspot {
        /// Share of the keys.
        keys: f64,
        /// Share of the requests.
        requests: f64,
        /// The hot range shifts by one key after this many requests; 0 means never.
        every: u64,
    },
    /// One key after the other.
    Sequential,
    /// A measured distribution, read from a file.
    Buckets(Arc<Buckets>),
}

/// Groups of keys that are equally popular.
#[derive(Debug, PartialEq)]
pub struct Buckets {
    path: String,
    weights: Weights,
    /// The first key of each bucket, followed by the total number of keys.
    firsts: Vec<u64>,
}

impl Buckets {
    fn read(path: &str) -> Result<Buckets, String> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Content {
            popularity_buckets: Vec<u64>,
            popularity_weights: Vec<f64>,
        }
        let text = fs::read_to_string(path).map_err(|error| format!("{path}: {error}"))?;
        let content: Content = serde_json::from_str(&text).map_err(|error| format!("{path}: {error}"))?;
        let (buckets, weights) = (content.popularity_buckets, content.popularity_weights);
        let is_whole = buckets.len() == weights.len() && !buckets.contains(&0);
        let weights = Weights::new(weights).filter(|_| is_whole).ok_or_else(|| {
            format!("{path}: popularityBuckets and popularityWeights must be positive, and equal in number")
        })?;
        let mut firsts = vec![0];
        firsts.extend(buckets.iter().scan(0_u64, |sum, keys| {
            *sum = sum.saturating_add(*keys);
            Some(*sum)
        }));
        Ok(Buckets { path: path.to_owned(), weights, firsts })
    }
}

impl Popularity {
    /// The number of keys, if the distribution fixes it.
    pub fn key_count(&self) -> Option<u64> {
        match self {
            Popularity::Buckets(buckets) => buckets.firsts.last().copied(),
            Popularity::Uniform
            | Popularity::Zipf { .. }
            | Popularity::Gaussian { .. }
            | Popularity::Hotspot { .. }
            | Popularity::Sequential => None,
        }
    }
}

impl FromStr for Popularity {
    type Err = String;

    fn from_str(text: &str) -> Result<Popularity, String> {
        let (name, rest) = text.split_once(':').unwrap_or((text, ""));
        let number = |text: &str| text.parse::<f64>().ok().filter(|number| number.is_finite() && *number > 0.0);
        let share = |text: &str| number(text).filter(|share| *share <= 1.0);
        let numbers: Vec<&str> = rest.split(':').collect();
        let popularity = match (name, numbers.as_slice()) {
            ("uniform", [""]) | ("R", ["R"]) => Some(Popularity::Uniform),
            ("sequential", [""]) | ("S", ["S"]) => Some(Popularity::Sequential),
            ("zipf", [alpha]) => number(alpha).map(|alpha| Popularity::Zipf { alpha }),
            ("Z", ["Z"]) => Some(Popularity::Zipf { alpha: 1.0 }),
            ("gaussian", [""]) | ("G", ["G"]) => Some(Popularity::Gaussian { spread: SPREAD_DEFAULT }),
            ("gaussian", [spread]) => share(spread).map(|spread| Popularity::Gaussian { spread }),
            ("hotspot", [keys, requests, rest @ ..]) => {
                let every = match rest {
                    [] => Some(0),
                    [every] => every.parse().ok(),
                    _ => None,
                };
                let parts = share(keys).zip(share(requests)).zip(every);
                parts.map(|((keys, requests), every)| Popularity::Hotspot { keys, requests, every })
            }
            ("file", _) => return Buckets::read(rest).map(|buckets| Popularity::Buckets(Arc::new(buckets))),
            _ => None,
        };
        popularity.ok_or_else(|| {
            "expected uniform, zipf:ALPHA, gaussian[:SHARE], sequential, hotspot:KEYS:REQUESTS[:EVERY] with shares \
             from 0 to 1, or file:PATH"
                .into()
        })
    }
}

impl fmt::Display for Popularity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Popularity::Uniform => f.write_str("uniform"),
            Popularity::Zipf { alpha } => write!(f, "zipf:{alpha}"),
            Popularity::Gaussian { spread } => write!(f, "gaussian:{spread}"),
            Popularity::Hotspot { keys, requests, every: 0 } => write!(f, "hotspot:{keys}:{requests}"),
            Popularity::Hotspot { keys, requests, every } => write!(f, "hotspot:{keys}:{requests}:{every}"),
            Popularity::Sequential => f.write_str("sequential"),
            Popularity::Buckets(buckets) => write!(f, "file:{}", buckets.path),
        }
    }
}

/// Draws key numbers from `0..count`.
#[derive(Clone)]
pub struct KeyDraw {
    count: u64,
    popularity: Popularity,
    ranks: Option<rand_distr::Zipf<f64>>,
    /// Keys drawn so far.
    drawn: u64,
}

impl KeyDraw {
    /// `count` is at least 1.
    pub fn new(popularity: Popularity, count: u64) -> KeyDraw {
        assert!(count >= 1);
        let ranks = match popularity {
            Popularity::Zipf { alpha } => Some(
                rand_distr::Zipf::new(count as f64, alpha)
                    .expect("count is at least 1 and alpha was checked when it was parsed"),
            ),
            _ => None,
        };
        KeyDraw { count, popularity, ranks, drawn: 0 }
    }

    /// The next key number.
    #[inline]
    pub fn draw(&mut self, rng: &mut Xoshiro256PlusPlus) -> u64 {
        self.drawn += 1;
        match &self.popularity {
            Popularity::Uniform => rng.random_range(0..self.count),
            Popularity::Zipf { .. } => {
                let ranks = self.ranks.as_ref().expect("a Zipf distribution has ranks");
                // Ranks are 1..=count; the minimum guards against rounding at the far end.
                (ranks.sample(rng) as u64 - 1).min(self.count - 1)
            }
            Popularity::Gaussian { spread } => {
                let normal: f64 = rand_distr::StandardNormal.sample(rng);
                let at = (0.5 + normal * spread) * self.count as f64;
                // Samples outside the key range are spread over all keys.
                if (0.0..self.count as f64).contains(&at) { at as u64 } else { rng.random_range(0..self.count) }
            }
            Popularity::Hotspot { keys, requests, every } => {
                let hot = ((self.count as f64 * keys) as u64).clamp(1, self.count);
                let first = self.drawn.checked_div(*every).unwrap_or(0);
                let is_hot = hot == self.count || rng.random::<f64>() < *requests;
                let offset = if is_hot { rng.random_range(0..hot) } else { rng.random_range(hot..self.count) };
                (first + offset) % self.count
            }
            Popularity::Sequential => (self.drawn - 1) % self.count,
            Popularity::Buckets(buckets) => {
                let bucket = buckets.weights.at(rng.random::<f64>());
                rng.random_range(buckets.firsts[bucket]..buckets.firsts[bucket + 1]) % self.count
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    const DRAWS: u64 = 400_000;

    fn counts(popularity: Popularity, keys: u64) -> Vec<u64> {
        let mut draw = KeyDraw::new(popularity, keys);
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(7);
        let mut counts = vec![0; keys as usize];
        for _ in 0..DRAWS {
            counts[draw.draw(&mut rng) as usize] += 1;
        }
        counts
    }

    #[test]
    fn uniform_keys_are_equally_likely() {
        let expected = DRAWS as f64 / 100.0;
        for (key, count) in counts(Popularity::Uniform, 100).into_iter().enumerate() {
            // Six standard deviations of a binomial count.
            assert!((count as f64 - expected).abs() < 6.0 * expected.sqrt(), "key {key}: {count}");
        }
    }

    #[test]
    fn zipf_keys_follow_the_power_law() {
        for alpha in [0.6, 0.99, 1.0, 1.3] {
            let keys = 1000;
            let counts = counts(Popularity::Zipf { alpha }, keys);
            let norm: f64 = (1..=keys).map(|rank| (rank as f64).powf(-alpha)).sum();
            for rank in [1_u64, 2, 3, 10, 100] {
                let expected = DRAWS as f64 * (rank as f64).powf(-alpha) / norm;
                let count = counts[rank as usize - 1] as f64;
                assert!(
                    (count - expected).abs() < 6.0 * expected.sqrt(),
                    "alpha {alpha} rank {rank}: {count} {expected}"
                );
            }
        }
    }

    #[test]
    fn a_single_key_is_always_drawn() {
        assert_eq!(counts(Popularity::Uniform, 1), [DRAWS]);
        assert_eq!(counts(Popularity::Zipf { alpha: 0.99 }, 1), [DRAWS]);
    }

    #[test]
    fn gaussian_keys_lie_around_the_middle() {
        let counts = counts(Popularity::Gaussian { spread: 0.1 }, 1000);
        let within = counts[400..600].iter().sum::<u64>() as f64 / DRAWS as f64;
        // 68.3 % lie within one standard deviation.
        assert!((0.675..0.69).contains(&within), "{within}");
    }

    #[test]
    fn a_hotspot_gets_its_share_and_moves_on() {
        let still = counts(Popularity::Hotspot { keys: 0.01, requests: 0.9, every: 0 }, 1000);
        let hot = still[..10].iter().sum::<u64>() as f64 / DRAWS as f64;
        assert!((0.895..0.905).contains(&hot), "{hot}");
        // The hot range wraps around exactly once, so no key is hotter than another.
        let moving = counts(Popularity::Hotspot { keys: 0.01, requests: 0.9, every: DRAWS / 1000 }, 1000);
        assert!(moving.iter().all(|count| (200..700).contains(count)), "{moving:?}");
    }

    #[test]
    fn sequential_keys_start_over() {
        assert_eq!(counts(Popularity::Sequential, 1000), [DRAWS / 1000; 1000]);
    }

    #[test]
    fn buckets_have_their_weights() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pop.json");
        fs::write(&path, r#"{"popularityBuckets":[1,99],"popularityWeights":[3,1],"oneHits":0}"#).unwrap();
        let popularity: Popularity = format!("file:{}", path.display()).parse().unwrap();
        assert_eq!(popularity.key_count(), Some(100));
        let counts = counts(popularity, 100);
        let first = counts[0] as f64 / DRAWS as f64;
        assert!((0.745..0.755).contains(&first) && counts[1..].iter().all(|count| *count > 700), "{counts:?}");
        assert!("file:/no/such/file".parse::<Popularity>().is_err());
        fs::write(&path, r#"{"popularityBuckets":[1],"popularityWeights":[3,1]}"#).unwrap();
        assert!(format!("file:{}", path.display()).parse::<Popularity>().is_err());
    }

    #[test]
    fn popularity_reads_back_what_it_prints() {
        for text in ["uniform", "zipf:0.99", "gaussian:0.1", "sequential", "hotspot:0.1:0.9", "hotspot:0.1:0.9:7"] {
            assert_eq!(text.parse::<Popularity>().map(|p| p.to_string()), Ok(text.to_string()));
        }
        for text in ["", "zipf", "zipf:", "zipf:-1", "zipf:nan", "gauss", "hotspot:2:1", "hotspot:0.1", "uniform:1"] {
            assert!(text.parse::<Popularity>().is_err(), "{text}");
        }
    }
}
