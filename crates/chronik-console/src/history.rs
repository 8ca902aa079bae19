//! The time series behind the plots. They cover the last hour.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use chronik_admin::{Progress, Snapshot};
use serde_json::{Value, json};

use crate::schedule::Interest;
use crate::trend::Trend;

/// The number of samples kept at full resolution: five minutes at one sample every 2 s.
const FINE_MAX: usize = 150;
/// The target interval between older samples.
const COARSE_MS: i64 = 15_000;
/// The maximum age of a sample.
const AGE_MS_MAX: i64 = 3_600_000;
/// The number of topics and of groups per sample; those with the highest values are kept. 390 samples take about 8 MB.
const SERIES_MAX: usize = 100;
/// The number of recently opened topics and groups that are kept too.
const FOLLOWED_MAX: usize = 32;
/// The maximum number of lines in a plot.
const LINES_MAX: usize = 5;
/// The window for record rates. It smooths bursts between two samples.
const RATE_MS: i64 = 10_000;

pub(crate) type Values = BTreeMap<Arc<str>, f64>;

/// The values at one point in time.
#[derive(Clone, Debug)]
struct Sample {
    at: i64,
    records_in: Values,
    lag: Values,
    /// For the groups in `lag`.
    progress: BTreeMap<Arc<str>, Progress>,
    log_bytes: Values,
    topic_bytes: Values,
    produce_p99_ms: Option<f64>,
}

/// The samples of the last hour.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    samples: VecDeque<Arc<Sample>>,
    /// The recently opened pages of topics and groups, newest first.
    followed: Vec<Interest>,
    /// The sum of each topic's end offsets at recent samples.
    ends: VecDeque<(i64, BTreeMap<Arc<str>, i64>)>,
}

/// The samples up to one refresh, for the plots of a single topic or group.
#[derive(Debug)]
pub(crate) struct Recording {
    samples: VecDeque<Arc<Sample>>,
    /// The time between background samples.
    interval: Duration,
}

impl Recording {
    /// Returns the lag of a group, and its trend.
    pub(crate) fn of_group(&self, id: &str) -> (Value, Option<Trend>) {
        let lags = self
            .samples
            .iter()
            .filter_map(|sample| Some((sample.at, *sample.lag.get(id)?, *sample.progress.get(id)?)));
        let is_current = self.samples.back().is_some_and(|sample| sample.lag.contains_key(id));
        let trend = Trend::of(&lags.collect::<Vec<_>>()).filter(|_| is_current);
        let lag: Field = |sample| &sample.lag;
        (self.plots(id, &[("lag", lag)]), trend)
    }

    /// Returns the rate and the size of a topic.
    pub(crate) fn of_topic(&self, name: &str) -> Value {
        let rate: Field = |sample| &sample.records_in;
        let size: Field = |sample| &sample.topic_bytes;
        self.plots(name, &[("records_in", rate), ("size_bytes", size)])
    }

    /// Returns the series of one name, from its first value on.
    fn plots(&self, name: &str, plots: &[(&str, Field)]) -> Value {
        let is_missing = |sample: &&Arc<Sample>| plots.iter().all(|(_, of)| !of(sample).contains_key(name));
        let samples: Vec<&Arc<Sample>> = self.samples.iter().skip_while(is_missing).collect();
        let series = plots.iter().map(|(key, of)| {
            (
                *key,
                samples
                    .iter()
                    .map(|sample| json!(of(sample).get(name).copied().map(rounded)))
                    .collect::<Value>(),
            )
        });
        let times = samples.iter().map(|sample| sample.at).collect::<Value>();
        series.chain([("at", times), ("gap_ms", json!(gap_ms(self.interval)))]).collect()
    }
}

/// Selects the values of one plot.
type Field = fn(&Sample) -> &Values;

/// Returns the time between two samples beyond which a plot does not connect them.
fn gap_ms(interval: Duration) -> u128 {
    interval.saturating_mul(3).as_millis()
}

impl History {
    /// Keeps the values of a page's topic or group from now on, even if they are not among the highest.
    pub(crate) fn follow(&mut self, interest: &Interest) {
        if matches!(interest, Interest::Topic(_) | Interest::Group(_)) {
            self.followed.retain(|other| other != interest);
            self.followed.insert(0, interest.clone());
            self.followed.truncate(FOLLOWED_MAX);
        }
    }

    /// Returns the highest values, and those of the followed pages. `page` builds the interest of a name.
    fn kept(&self, values: Values, page: fn(String) -> Interest) -> Values {
        let followed = values.iter().filter(|(name, _)| self.followed.contains(&page(name.to_string())));
        let mut kept: Values = followed.map(|(name, value)| (Arc::clone(name), *value)).collect();
        kept.extend(largest(values, SERIES_MAX));
        kept
    }

    /// Returns the current samples. `interval` is the time between background samples.
    pub(crate) fn recording(&self, interval: Duration) -> Recording {
        Recording { samples: self.samples.clone(), interval }
    }

    /// Adds a sample and returns each topic's records per second.
    pub(crate) fn add(&mut self, at: i64, snapshot: &Snapshot, produce_p99_ms: Option<f64>) -> Values {
        let mut sums: Vec<(Arc<str>, i64, usize)> = Vec::new();
        for (id, end) in &snapshot.ends {
            match sums.last_mut() {
                Some((topic, sum, count)) if *topic == id.topic => {
                    (*sum, *count) = (sum.saturating_add(end.offset), *count + 1);
                }
                _ => sums.push((Arc::clone(&id.topic), end.offset, 1)),
            }
        }
        // The whole log of a partition whose leader returns would otherwise count as new records.
        sums.retain(|(name, _, count)| {
            snapshot.layout.topics.get(name).is_some_and(|it| it.partitions.len() <= *count)
        });
        let ends: BTreeMap<Arc<str>, i64> = sums.into_iter().map(|(name, sum, _)| (name, sum)).collect();
        while self.ends.len() > 1 && self.ends.get(1).is_some_and(|(then, _)| at - then >= RATE_MS) {
            self.ends.pop_front();
        }
        let rates = self.ends.front().map_or_default(|(then, before)| rates(before, &ends, at - then));
        self.ends.push_back((at, ends));

        let lags = snapshot.groups.groups.iter().filter_map(|group| {
            let lag = snapshot.lag_of(group)?.records;
            Some((Arc::from(group.id.as_str()), float(lag)))
        });
        let disks = snapshot.disks.iter().filter(|_| snapshot.operations.may_describe()).filter_map(
            |(node, disks)| Some((Arc::from(format!("node {node}")), float(disks.as_ref().ok()?.log_bytes))),
        );
        let own = rates
            .iter()
            .filter(|(name, _)| snapshot.layout.topics.get(*name).is_some_and(|topic| !topic.is_internal));
        let sizes = snapshot
            .layout
            .topics
            .keys()
            .filter_map(|name| Some((Arc::clone(name), float(snapshot.bytes_of(name)?))));
        let lag = self.kept(lags.collect(), Interest::Group);
        let progress = lag.keys().filter_map(|id| {
            Some((Arc::clone(id), snapshot.groups.get(id)?.progress(&snapshot.layout, &snapshot.starts)))
        });
        let sample = Sample {
            at,
            records_in: self
                .kept(own.map(|(name, rate)| (Arc::clone(name), *rate)).collect(), Interest::Topic),
            progress: progress.collect(),
            lag,
            topic_bytes: self.kept(sizes.collect(), Interest::Topic),
            log_bytes: disks.collect(),
            produce_p99_ms,
        };
        self.samples.push_back(Arc::new(sample));
        self.downsample(at);
        rates
    }

    /// Appends the samples of `other` that are newer than all of this history's, without the values that the user of
    /// `snapshot` may not see.
    pub(crate) fn catch_up(&mut self, other: &Self, snapshot: &Snapshot) {
        let is_visible = |topic: &Arc<str>| snapshot.layout.topics.contains_key(topic);
        // A group's lag is a sum over topics, so it could reveal activity in those that the user may not see.
        let sees_all_topics = other.ends.back().is_some_and(|(_, ends)| ends.keys().all(is_visible));
        let may_describe = snapshot.operations.may_describe();
        let newest = self.samples.back().map(|sample| sample.at);
        for sample in other.samples.iter().filter(|sample| Some(sample.at) > newest) {
            let mut sample = Sample::clone(sample);
            sample.records_in.retain(|topic, _| is_visible(topic));
            sample.lag.retain(|group, _| sees_all_topics && snapshot.groups.get(group).is_some());
            sample.topic_bytes.retain(|topic, _| may_describe && is_visible(topic));
            sample.log_bytes.retain(|_, _| may_describe);
            sample.produce_p99_ms = sample.produce_p99_ms.filter(|_| may_describe);
            self.samples.push_back(Arc::new(sample));
        }
        // With these offsets, the next sample has rates and continues the lines.
        if let Some((at, ends)) = other.ends.back().filter(|(at, _)| Some(*at) > newest) {
            let mut ends = ends.clone();
            ends.retain(|topic, _| is_visible(topic));
            self.ends = VecDeque::from([(*at, ends)]);
        }
    }

    /// Drops expired samples and downsamples older ones to one every 15 s.
    fn downsample(&mut self, now: i64) {
        while self.samples.front().is_some_and(|sample| now - sample.at > AGE_MS_MAX) {
            self.samples.pop_front();
        }
        if let Some(index) = self.samples.len().checked_sub(FINE_MAX).filter(|index| *index > 0) {
            let at = |index: usize| self.samples.get(index).map(|sample| sample.at);
            if let (Some(before), Some(after)) = (at(index - 1), at(index))
                && after - before < COARSE_MS
            {
                self.samples.remove(index);
            }
        }
    }

    /// Returns the series of the four plots. Each series has a value or null for every sample time. `interval` is the
    /// time between background samples.
    pub(crate) fn plots(&self, interval: Duration) -> Value {
        let lines = |of: Field| {
            let newest = self.samples.back().map_or_default(|sample| largest(of(sample).clone(), LINES_MAX));
            let line = |name: &Arc<str>| {
                let values =
                    self.samples.iter().map(|sample| of(sample).get(name).map(|value| rounded(*value)));
                json!({ "name": name, "values": values.collect::<Vec<_>>() })
            };
            newest.keys().map(line).collect::<Vec<_>>()
        };
        let latencies: Vec<Option<f64>> =
            self.samples.iter().map(|sample| sample.produce_p99_ms.map(rounded)).collect();
        let has_latency = latencies.iter().any(Option::is_some);
        json!({
            "at": self.samples.iter().map(|sample| sample.at).collect::<Vec<_>>(),
            "gap_ms": gap_ms(interval),
            "records_in": lines(|sample| &sample.records_in),
            "lag": lines(|sample| &sample.lag),
            "log_bytes": lines(|sample| &sample.log_bytes),
            "produce_p99_ms": has_latency.then_some(latencies),
        })
    }
}

/// Computes records per second. A recreated topic's offsets restart at 0, which gives a rate of 0.
fn rates(before: &BTreeMap<Arc<str>, i64>, now: &BTreeMap<Arc<str>, i64>, passed_ms: i64) -> Values {
    let rate = |(name, end): (&Arc<str>, &i64)| {
        let records = end.saturating_sub(*before.get(name)?).max(0);
        Some((Arc::clone(name), float(records.unsigned_abs()) * 1e3 / float(passed_ms.max(1).unsigned_abs())))
    };
    now.iter().filter_map(rate).collect()
}

/// Returns the `count` entries with the highest values.
fn largest(values: impl IntoIterator<Item = (Arc<str>, f64)>, count: usize) -> Values {
    let mut values: Vec<_> = values.into_iter().collect();
    values.sort_by(|one, other| other.1.total_cmp(&one.1).then_with(|| one.0.cmp(&other.0)));
    values.truncate(count);
    values.into_iter().collect()
}

fn rounded(value: f64) -> f64 {
    if value < 100.0 { (value * 100.0).round() / 100.0 } else { value.round() }
}

#[expect(clippy::cast_precision_loss, reason = "a plot is only a few hundred pixels high")]
fn float(value: u64) -> f64 {
    value as f64
}

#[cfg(test)]
mod tests {
    use chronik_admin::{OffsetAndTimestamp, Partition, Topic};
    use chronik_types::{TimestampMs, TopicPartition};

    use super::*;

    fn snapshot(ends: &[(&str, i64)]) -> Snapshot {
        let mut snapshot = Snapshot::default();
        for (name, offset) in ends {
            snapshot.layout.topics.insert(Arc::from(*name), Topic::default());
            let end = OffsetAndTimestamp { offset: *offset, timestamp: TimestampMs::NONE };
            snapshot.ends.insert(TopicPartition::new(*name, 0), end);
        }
        snapshot
    }

    #[test]
    fn rates_use_a_ten_second_window() {
        let mut history = History::default();
        assert!(history.add(0, &snapshot(&[("a", 0)]), None).is_empty());
        assert_eq!(history.add(2_000, &snapshot(&[("a", 100)]), None).get("a"), Some(&50.0));
        for second in 2..10 {
            history.add(second * 2_000, &snapshot(&[("a", 100)]), None);
        }
        assert_eq!(history.add(20_000, &snapshot(&[("a", 200)]), None).get("a"), Some(&10.0));
        assert_eq!(
            history.add(22_000, &snapshot(&[("a", 0)]), None).get("a"),
            Some(&0.0),
            "the topic was recreated"
        );
    }

    #[test]
    fn topic_has_no_rate_across_a_sample_that_lacks_a_partition() {
        let mut partial = snapshot(&[("a", 0)]);
        partial.layout.topics.get_mut("a").unwrap().partitions = vec![Partition::default(); 2];
        let mut history = History::default();
        history.add(0, &partial, None);
        assert!(history.add(2_000, &snapshot(&[("a", 1_000_000)]), None).is_empty());
    }

    #[test]
    fn catching_up_copies_only_newer_samples_of_visible_topics() {
        let (mut root, mut own) = (History::default(), History::default());
        own.add(30_000, &snapshot(&[("shop", 30)]), None);
        for second in [0, 30, 60] {
            root.add(second * 1_000, &snapshot(&[("shop", second), ("vault", second)]), Some(1.0));
        }
        Arc::make_mut(root.samples.back_mut().unwrap()).lag.insert("hidden".into(), 1.0);
        own.catch_up(&root, &snapshot(&[("shop", 60)]));
        own.add(62_000, &snapshot(&[("shop", 70)]), None);
        let plots = own.plots(Duration::ZERO);
        assert_eq!(plots["at"], json!([30_000, 60_000, 62_000]));
        assert_eq!(plots["records_in"], json!([{ "name": "shop", "values": [null, 1.0, 5.0] }]));
        assert!(own.samples.iter().all(|it| it.lag.is_empty() && !it.records_in.contains_key("vault")));
    }

    #[test]
    fn opened_topic_is_recorded_although_others_have_higher_rates() {
        let names: Vec<String> = (0..=SERIES_MAX).map(|number| format!("t{number:03}")).collect();
        let quiet = names.last().unwrap();
        let at = |offset| {
            let ends = names.iter().map(|name| (name.as_str(), if name == quiet { 0 } else { offset }));
            snapshot(&ends.collect::<Vec<_>>())
        };
        let mut history = History::default();
        history.add(0, &at(0), None);
        history.add(1_000, &at(5), None);
        history.follow(&Interest::Topic(quiet.clone()));
        history.add(2_000, &at(10), None);
        let plots = history.recording(Duration::ZERO).of_topic(quiet);
        assert_eq!((&plots["at"], &plots["records_in"]), (&json!([2_000]), &json!([0.0])));
    }

    #[test]
    fn history_keeps_one_hour() {
        let mut history = History::default();
        for sample_index in 0..3_000 {
            history.add(sample_index * 2_000, &snapshot(&[("a", sample_index), ("b", 0)]), Some(1.0));
        }
        let (first, last) = (history.samples.front().unwrap().at, history.samples.back().unwrap().at);
        assert!(last - first > AGE_MS_MAX - 2 * COARSE_MS, "{first} to {last}");
        assert!(history.samples.len() < 450, "{}", history.samples.len());
        let plots = history.plots(Duration::ZERO);
        assert_eq!(plots["records_in"][0]["name"], "a");
        assert_eq!(
            plots["at"].as_array().unwrap().len(),
            plots["records_in"][0]["values"].as_array().unwrap().len()
        );
    }
}
