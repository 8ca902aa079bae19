//! `kafka-producer-perf-test`: writes generated records, and reports the throughput and latency.
#![expect(clippy::cast_precision_loss, reason = "the statistics are approximate")]

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_admin::{NewRecord, PartitionSource};
use chronik_client::Deadline;

use super::connect::{self, Cluster};
use super::error::{ToolError, fail};
use super::flags::Flags;
use super::{Call, console_producer};
use crate::clock::now;
use crate::output::warn;
use crate::text_file;

const FLAGS: &str = "bootstrap-server= command-config|producer.config= command-property|producer-props=+ topic= \
                     num-records= throughput= record-size= payload-file= payload-delimiter= payload-monotonic \
                     reporting-interval=";
const RECORD_BYTES_MAX: usize = 256 << 20;
/// The amount of random text from which values are cut. It exceeds a batch, so repetition does not help compression.
const RANDOM_BYTES: usize = 1 << 20;

/// Returns the value of the record with this index.
type Payloads = Box<dyn Fn(usize) -> Bytes>;

pub(super) fn run(call: &mut Call) -> Result<(), ToolError> {
    let flags = Flags::parse(call, &[FLAGS])?;
    let topic = flags.required("topic")?;
    let (count, rate) =
        (flags.required_number::<usize>("num-records")?, flags.required_number::<f64>("throughput")?);
    if count == 0 || rate == 0.0 {
        return fail("--num-records and --throughput must be positive; a throughput of -1 is unlimited");
    }
    let interval = Duration::from_millis(flags.number("reporting-interval")?.unwrap_or(5_000));
    let payloads = payloads(call, &flags)?;
    let properties = connect::properties(call, &flags)?;
    let compression = console_producer::check_properties(&flags, &properties)?;
    let cluster = Cluster::with_properties(&properties)?;
    let (mut producer, mut check) = console_producer::open(&cluster, topic, compression)?;
    // Only the first record is checked, before the measurement begins.
    warn(
        check
            .warnings(&NewRecord { value: Some(payloads(0)), ..NewRecord::default() }, PartitionSource::User),
    );
    let (mut total, mut window) = (Statistics::new(), Statistics::new());
    let due = |index: usize| Duration::try_from_secs_f64(index as f64 / rate).unwrap_or_default();
    while total.records < count {
        Deadline::after(Duration::MAX).pause(due(total.records).saturating_sub(total.start.elapsed()));
        let (begun, mut records, mut bytes) = (total.start.elapsed(), 0, 0);
        for index in total.records..count {
            let value = payloads(index);
            (records, bytes) = (records + 1, bytes + value.len());
            if producer.add(NewRecord { value: Some(value), ..NewRecord::default() })?
                || begun < due(index + 1)
            {
                break;
            }
        }
        producer.send(now(), cluster.deadline())?;
        let latency = total.start.elapsed().saturating_sub(begun);
        total.add(records, bytes, latency);
        window.add(records, bytes, latency);
        if window.start.elapsed() >= interval {
            call.out.line(&format!("{}.", window.summary(1, 1)));
            call.out.flush()?;
            window = Statistics::new();
        }
    }
    let [p50, p95, p99, p999] = [500, 950, 990, 999].map(|permille| total.percentile(permille));
    let summary = total.summary(6, 2);
    call.out.line(&format!("{summary}, {p50} ms 50th, {p95} ms 95th, {p99} ms 99th, {p999} ms 99.9th."));
    Ok(())
}

fn payloads(call: &mut Call, flags: &Flags) -> Result<Payloads, ToolError> {
    match flags.action(&["record-size", "payload-file", "payload-monotonic"])? {
        "record-size" => {
            let size: usize = flags.required_number("record-size")?;
            if size > RECORD_BYTES_MAX {
                return fail("--record-size exceeds the maximum of 256 MiB");
            }
            let mut random = vec![0_u8; RANDOM_BYTES + size];
            getrandom::fill(&mut random)
                .or_else(|error| fail(format!("cannot generate random bytes: {error}")))?;
            let letters: Bytes = random.into_iter().map(|byte| b'A' + byte % 26).collect();
            Ok(Box::new(move |index: usize| {
                letters.slice(index.wrapping_mul(size) % RANDOM_BYTES..).slice(..size)
            }))
        }
        "payload-file" => {
            let path = flags.required("payload-file")?;
            call.out.line(&format!("Reading payloads from: {path}"));
            let text = text_file::read(Path::new(path))
                .or_else(|error| fail(format!("cannot read {path}: {error}")))?;
            let delimiter = flags.one("payload-delimiter")?.unwrap_or("\n").replace("\\n", "\n");
            let values: Vec<Bytes> =
                text.split_terminator(delimiter.as_str()).map(|it| it.to_owned().into()).collect();
            if values.is_empty() {
                return fail(format!("{path} is empty; write one payload per line"));
            }
            call.out.line(&format!("Number of records read: {}", values.len()));
            Ok(Box::new(move |index: usize| values[index % values.len()].clone()))
        }
        _ => Ok(Box::new(|index: usize| Bytes::from(index.to_string()))),
    }
}

/// The acknowledged records of a period.
struct Statistics {
    start: Instant,
    records: usize,
    bytes: usize,
    /// The number of records for each latency in milliseconds, which the request timeout bounds.
    latencies: BTreeMap<u128, usize>,
}

impl Statistics {
    #[expect(clippy::disallowed_methods, reason = "the script measures time")]
    fn new() -> Self {
        Self { start: Instant::now(), records: 0, bytes: 0, latencies: BTreeMap::new() }
    }

    fn add(&mut self, records: usize, bytes: usize, latency: Duration) {
        self.records += records;
        self.bytes += bytes;
        *self.latencies.entry(latency.as_millis()).or_default() += records;
    }

    fn percentile(&self, permille: usize) -> u128 {
        let mut seen = 0;
        let found = self.latencies.iter().find(|(_, records)| {
            seen += **records;
            seen * 1_000 >= self.records * permille
        });
        found.map_or(0, |(ms, _)| *ms)
    }

    fn summary(&self, rate_digits: usize, digits: usize) -> String {
        let (records, seconds) = (self.records, self.start.elapsed().as_secs_f64());
        let (rate, megabytes) = (records as f64 / seconds, self.bytes as f64 / seconds / 1_048_576.0);
        let sum: f64 = self.latencies.iter().map(|(ms, records)| *ms as f64 * *records as f64).sum();
        let (mean, max) = (sum / records as f64, self.percentile(1_000) as f64);
        format!(
            "{records} records sent, {rate:.rate_digits$} records/sec ({megabytes:.2} MB/sec), {mean:.digits$} ms \
             avg latency, {max:.digits$} ms max latency"
        )
    }
}
