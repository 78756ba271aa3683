//! Encodes the metric families in the Prometheus text format.

use cache::Report;
use prometheus::TextEncoder;
use prometheus::proto::{Bucket, Counter, Gauge, Histogram, LabelPair, Metric, MetricFamily, MetricType};

use super::origins::by_origin;
use super::{Family, Labeled, Times, Values, families, only, seconds};
use crate::admin::process::Process;
use crate::admin::status::Sample;

/// Renders all families in the Prometheus text format.
pub fn render(report: &Report, sample: Option<&Sample>, process: &Process) -> String {
    let families: Vec<MetricFamily> =
        families().iter().map(|family| encode_family(family, report, sample, process)).collect();
    // The encoder rejects a family without samples.
    let families: Vec<MetricFamily> = families.into_iter().filter(|family| !family.get_metric().is_empty()).collect();
    TextEncoder::new().encode_to_string(&families).unwrap_or_else(|error| {
        tracing::error!("cannot encode the metrics: {error}");
        String::new()
    })
}

fn encode_family(family: &Family, report: &Report, sample: Option<&Sample>, process: &Process) -> MetricFamily {
    let mut encode_family = MetricFamily::default();
    encode_family.set_name(family.name.to_owned());
    encode_family.set_help(family.help.to_owned());
    let (kind, metrics) = match family.values {
        Values::Scalar(metric) => numbers(family, only(metric.value(report))),
        Values::Numbers(values) => numbers(family, values(report)),
        Values::OfSample(values) => numbers(family, sample.map(values).unwrap_or_default()),
        Values::OfCluster(values) => numbers(family, process.clustering.as_ref().map(values).unwrap_or_default()),
        Values::OfOrigins(names) => {
            numbers(family, process.origins.iter().flat_map(|it| by_origin(it, names)).collect())
        }
        Values::Histogram(values) => (
            MetricType::HISTOGRAM,
            metrics(family, values(report), |metric, times| {
                metric.set_histogram(encode_histogram(&times));
            }),
        ),
    };
    encode_family.set_field_type(kind);
    encode_family.set_metric(metrics);
    encode_family
}

fn numbers(family: &Family, values: Labeled<f64>) -> (MetricType, Vec<Metric>) {
    let is_counter = family.kind() == "counter";
    let set = |metric: &mut Metric, value| {
        if is_counter {
            let mut counter = Counter::default();
            counter.set_value(value);
            metric.set_counter(counter);
        } else {
            let mut gauge = Gauge::default();
            gauge.set_value(value);
            metric.set_gauge(gauge);
        }
    };
    (if is_counter { MetricType::COUNTER } else { MetricType::GAUGE }, metrics(family, values, set))
}

fn metrics<T>(family: &Family, values: Labeled<T>, set: impl Fn(&mut Metric, T)) -> Vec<Metric> {
    let metric = |(labels, value): (Vec<String>, T)| {
        let pairs = family.labels.split(',').zip(labels).map(|(name, value)| {
            let mut pair = LabelPair::default();
            pair.set_name(name.to_owned());
            pair.set_value(value);
            pair
        });
        let mut metric = Metric::from_label(pairs.collect());
        set(&mut metric, value);
        metric
    };
    values.into_iter().map(metric).collect()
}

fn encode_histogram(times: &Times) -> Histogram {
    let mut sum = 0;
    let buckets = Vec::from_iter(times.buckets.iter().map(|&(bound_ns, count)| {
        sum += count;
        let mut bucket = Bucket::default();
        bucket.set_cumulative_count(sum);
        bucket.set_upper_bound(seconds(bound_ns));
        bucket
    }));
    let mut histogram = Histogram::default();
    histogram.set_sample_count(times.count);
    histogram.set_sample_sum(seconds(times.spent_ns));
    histogram.set_bucket(buckets);
    histogram
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histograms_are_cumulative() {
        let mut buckets = [0; cache::DURATION_BUCKETS];
        (buckets[0], buckets[8], buckets[30]) = (1, 2, 3);
        let histogram = encode_histogram(&Times::by_power(buckets, 4_000_000_000));
        assert_eq!((histogram.get_sample_count(), histogram.get_sample_sum()), (6, 4.0));
        let counts: Vec<u64> = histogram.get_bucket().iter().map(|bucket| bucket.cumulative_count()).collect();
        assert_eq!((counts[0], counts[1], counts.len()), (1, 3, 23));
        assert_eq!(counts.last(), Some(&3), "durations of a second or more count only in +Inf");
        assert_eq!(histogram.get_bucket()[3].upper_bound(), 1.024e-6);
    }
}
