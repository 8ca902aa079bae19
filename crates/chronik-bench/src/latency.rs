//! Histograms of the times until a record is acknowledged, and until it is read.

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::payload::Times;

/// The precision of the histograms, in decimal digits.
const DIGITS: u8 = 3;
/// Longer times count as this one, which bounds a histogram at 260 kB. It is about 12 days.
const LATENCY_US_MAX: u64 = 1 << 40;

/// The distribution of one latency.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Percentiles {
    /// The number of records.
    pub record_count: u64,
    /// The mean.
    pub mean_ms: f64,
    /// The median.
    pub p50_ms: f64,
    /// The 99th percentile.
    pub p99_ms: f64,
    /// The 99.9th percentile.
    pub p999_ms: f64,
    /// The maximum.
    pub max_ms: f64,
}

/// The latencies of a period. Each is `None` if no record has got that far.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Latency {
    /// From the scheduled send to the acknowledgement.
    pub publish: Option<Percentiles>,
    /// From the scheduled send to the read.
    pub end_to_end: Option<Percentiles>,
    /// From the actual send, which waits for space in the producer's buffer, to the acknowledgement.
    pub publish_from_send: Option<Percentiles>,
    /// From the actual send to the read.
    pub end_to_end_from_send: Option<Percentiles>,
}

/// The microseconds until one event, from the scheduled and from the actual send.
#[derive(Clone, Debug)]
pub(crate) struct Delays([Histogram<u64>; 2]);

impl Default for Delays {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Histogram::new(DIGITS).expect("the precision is valid")))
    }
}

impl Delays {
    pub(crate) fn record(&mut self, times: Times, now_us: u64) {
        for (histogram, since_us) in self.0.iter_mut().zip([times.scheduled_us, times.sent_us]) {
            histogram
                .record(now_us.saturating_sub(since_us).min(LATENCY_US_MAX))
                .expect("the histogram grows");
        }
    }

    fn add(&mut self, other: &Self) {
        for (histogram, other) in self.0.iter_mut().zip(&other.0) {
            histogram.add(other).expect("the histogram grows");
        }
    }

    #[expect(clippy::cast_precision_loss, reason = "the values are below 2^52")]
    fn percentiles(&self) -> [Option<Percentiles>; 2] {
        self.0.each_ref().map(|histogram| {
            let at = |quantile| histogram.value_at_quantile(quantile) as f64 / 1e3;
            (!histogram.is_empty()).then(|| Percentiles {
                record_count: histogram.len(),
                mean_ms: histogram.mean().round() / 1e3,
                p50_ms: at(0.5),
                p99_ms: at(0.99),
                p999_ms: at(0.999),
                max_ms: at(1.0),
            })
        })
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Histograms {
    pub(crate) publish: Delays,
    pub(crate) end_to_end: Delays,
}

impl Histograms {
    pub(crate) fn add(&mut self, other: &Self) {
        self.publish.add(&other.publish);
        self.end_to_end.add(&other.end_to_end);
    }

    pub(crate) fn latency(&self) -> Latency {
        let [publish, publish_from_send] = self.publish.percentiles();
        let [end_to_end, end_to_end_from_send] = self.end_to_end.percentiles();
        Latency { publish, end_to_end, publish_from_send, end_to_end_from_send }
    }
}
