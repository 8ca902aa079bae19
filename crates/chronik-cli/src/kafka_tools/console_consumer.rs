//! `kafka-console-consumer`: prints records until a limit or a timeout is reached.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use chronik_admin::{
    GroupMember, Heartbeat, Isolation, Layout, OffsetSpec, Range, Reader, Record, Resource, describe_configs,
    missing_offset_error, offsets_at,
};
use chronik_client::Deadline;
use chronik_types::{ErrorCode, TopicPartition};

use super::Call;
use super::connect::{self, Cluster, RETRY_BACKOFF, topic_request};
use super::error::{ToolError, check, fail};
use super::flags::Flags;
use super::record_options::RecordOptions;
use super::topic_filter::TopicFilter;
use crate::interrupt::Interrupt;
use crate::output::note;

const FLAGS: &str = "bootstrap-server= topic= include|whitelist= partition= offset= group= from-beginning \
                     max-messages= timeout-ms= isolation-level= command-config|consumer.config= \
                     command-property|consumer-property= formatter-property|property= formatter-config= \
                     key-deserializer= value-deserializer= skip-message-on-error";
/// How long a fetch waits for records.
const FETCH_WAIT: Duration = Duration::from_millis(200);
/// How often to send a heartbeat, or without a group, to look for new topics and partitions.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// The offset of the next record to print, for each partition.
type Positions = BTreeMap<TopicPartition, i64>;

/// The partitions to read, and where to start.
struct Subscription<'a> {
    topic: Option<&'a str>,
    pattern: Option<TopicFilter>,
    partition: Option<i32>,
    group: Option<&'a str>,
    /// The start for a partition without a committed offset.
    reset: OffsetSpec,
    /// The value of a numeric `--offset`.
    offset: Option<i64>,
    commits: bool,
    isolation: Isolation,
}

pub(super) fn run(call: &mut Call) -> Result<(), ToolError> {
    let flags = Flags::parse(call, &[FLAGS])?;
    let properties = connect::properties(call, &flags)?;
    let subscription = Subscription::new(&flags, &properties)?;
    let options = formatter_options(&flags)?;
    let limit = flags.number::<i64>("max-messages")?.and_then(|count| u64::try_from(count).ok());
    let idle_ms = flags.number::<i64>("timeout-ms")?.and_then(|ms| u64::try_from(ms).ok());
    let cluster = Cluster::with_properties(&properties)?;
    let mut consumer = Consumer {
        cluster,
        subscription,
        options,
        interrupt: Interrupt::install()?,
        member: None,
        positions: Positions::new(),
        committed: Positions::new(),
        count: 0,
    };
    let result = consumer.consume(call, limit.unwrap_or(u64::MAX), idle_ms.map(Duration::from_millis));
    if let Some(Err(error)) = consumer.member.take().map(GroupMember::leave) {
        note(&format!("WARN {error}"));
    }
    note(&format!("Processed a total of {} messages", consumer.count));
    consumer.interrupt.resume()?;
    result
}

impl<'a> Subscription<'a> {
    fn new(flags: &'a Flags, properties: &'a connect::Properties) -> Result<Self, ToolError> {
        let property = |name: &str| properties.get(name).map(|value| value.trim());
        let level = flags.one("isolation-level")?.or(property("isolation.level"));
        let isolation =
            level.map_or(Ok(Isolation::ReadUncommitted), str::parse::<Isolation>).or_else(fail)?;
        let (topic, include) = (flags.one("topic")?, flags.one("include")?);
        if topic.is_some() == include.is_some() {
            return fail("Exactly one of the following arguments is required: [--topic], [--include]");
        }
        let (partition, group) = (flags.number("partition")?, flags.one("group")?.or(property("group.id")));
        let offset = flags.one("offset")?.map(str::to_ascii_lowercase);
        if partition.is_some() && (topic.is_none() || group.is_some()) {
            return fail("--partition requires --topic, and cannot be used with a group");
        }
        if offset.is_some() && (partition.is_none() || flags.has("from-beginning")) {
            return fail("--offset requires --partition, and cannot be used with --from-beginning");
        }
        let is_earliest = flags.has("from-beginning")
            || offset.as_deref().or(property("auto.offset.reset")) == Some("earliest");
        let number = |text: String| {
            let offset = text.parse::<i64>().ok().filter(|offset| *offset >= 0);
            offset.map_or_else(|| fail("--offset must be 'earliest', 'latest' or a number from 0"), Ok)
        };
        Ok(Self {
            topic,
            pattern: include.map(TopicFilter::new).transpose()?,
            partition,
            group,
            reset: if is_earliest { OffsetSpec::Start } else { isolation.end() },
            isolation,
            offset: offset.filter(|it| it != "earliest" && it != "latest").map(number).transpose()?,
            commits: property("enable.auto.commit") != Some("false"),
        })
    }

    /// Returns the topics that exist now. As in Kafka, subscribing to a topic may create it.
    fn layout(&self, cluster: &Cluster) -> Result<Layout, ToolError> {
        let Some(topic) = self.topic else {
            let mut layout = Layout::fetch_all(&cluster.client, cluster.deadline())?;
            for (name, topic) in std::mem::take(&mut layout.topics) {
                if !topic.is_internal && self.pattern.as_ref().map_or(Ok(false), |it| it.matches(&name))? {
                    layout.topics.insert(name, topic);
                }
            }
            return Ok(layout);
        };
        let response = cluster.client.metadata(&topic_request(topic, true), cluster.deadline())?;
        let code = response.topics.first().map_or(0, |topic| topic.error_code);
        if ErrorCode::from_code(code).is_some_and(ErrorCode::is_retriable) {
            return Ok(Layout::default());
        }
        check(code, None)?;
        Ok(Layout::fetch(&cluster.client, [topic], cluster.deadline())?)
    }
}

struct Consumer<'a> {
    cluster: Cluster,
    subscription: Subscription<'a>,
    options: RecordOptions,
    interrupt: Interrupt,
    member: Option<GroupMember>,
    positions: Positions,
    committed: Positions,
    count: u64,
}

impl Consumer<'_> {
    fn consume(&mut self, call: &mut Call, limit: u64, idle_max: Option<Duration>) -> Result<(), ToolError> {
        let mut reader = None;
        self.refresh(&mut reader, self.subscription.reset)?;
        let time_label = time_label(&self.cluster, self.subscription.topic, &self.options);
        let (mut idle, mut refresh) = (idle_max.map(Deadline::after), Deadline::after(REFRESH_INTERVAL));
        while self.count < limit && !self.interrupt.is_set() {
            if refresh.remaining().is_none() {
                // All records of a partition that appeared later are new.
                self.refresh(&mut reader, OffsetSpec::Start)?;
                refresh = Deadline::after(REFRESH_INTERVAL);
            }
            if let Some(reader) = &mut reader {
                reader.fetch(FETCH_WAIT, self.cluster.deadline())?;
                if let Some(notice) = reader.take_deletion_notice() {
                    note(&format!("WARN {notice}"));
                }
            } else {
                Deadline::after(Duration::MAX).pause(RETRY_BACKOFF);
            }
            while self.count < limit
                && let Some(record) = reader.as_mut().and_then(Reader::pop)
            {
                call.out.raw(&format(&self.options, time_label, &record, None))?;
                self.positions.insert(TopicPartition::new(record.topic, record.partition), record.offset + 1);
                self.count += 1;
                idle = idle_max.map(Deadline::after);
            }
            call.out.flush()?;
            if let Some(member) = &mut self.member
                && self.subscription.commits
                && self.positions.iter().any(|(id, offset)| self.committed.get(id) != Some(offset))
                && member.commit(&self.positions)?
            {
                self.committed.clone_from(&self.positions);
            }
            if idle.is_some_and(|idle| idle.remaining().is_none()) {
                break;
            }
        }
        Ok(())
    }

    /// Replaces the reader if the partitions to read have changed. Without a group, new ones start at `reset`.
    fn refresh(&mut self, reader: &mut Option<Reader>, reset: OffsetSpec) -> Result<(), ToolError> {
        if self.member.as_mut().map(GroupMember::heartbeat).transpose()? == Some(Heartbeat::Stable) {
            return Ok(());
        }
        let layout = self.subscription.layout(&self.cluster)?;
        let Some(group) = self.subscription.group.filter(|_| !layout.topics.is_empty()) else {
            let is_wanted =
                |id: &TopicPartition| self.subscription.partition.is_none_or(|index| index == id.partition.0);
            let new = layout.ids().filter(|id| is_wanted(id) && !self.positions.contains_key(id)).collect();
            *reader = self.add_partitions(layout, new, reset)?.or(reader.take());
            return Ok(());
        };
        let member = self.member.get_or_insert_with(|| {
            let topics = layout.topics.keys().map(ToString::to_string).collect();
            GroupMember::new(self.cluster.client.clone(), group, topics, self.cluster.deadline().limit())
        });
        let assigned = member.join(&|| self.interrupt.is_set())?.unwrap_or_default();
        self.committed = member.committed()?;
        self.positions.clear();
        // Partitions may have been added during the rebalance.
        let layout = self.subscription.layout(&self.cluster)?;
        *reader = self.add_partitions(layout, assigned, self.subscription.reset)?;
        Ok(())
    }

    /// Finds the start of each new partition. If there are any, returns a reader for all partitions.
    fn add_partitions(
        &mut self,
        layout: Layout,
        new: Vec<TopicPartition>,
        reset: OffsetSpec,
    ) -> Result<Option<Reader>, ToolError> {
        let (client, deadline) = (&self.cluster.client, self.cluster.deadline());
        if new.is_empty() {
            return Ok(None);
        }
        let [starts, ends] = [OffsetSpec::Start, self.subscription.isolation.end()]
            .map(|spec| offsets_at(client, &layout, new.iter().cloned(), spec, deadline));
        let (starts, ends) = (starts?, ends?);
        for id in new {
            let Some((start, end)) = starts.get(&id).zip(ends.get(&id)).map(|(a, b)| (a.offset, b.offset))
            else {
                return Err(missing_offset_error(client, &layout, &id, deadline).into());
            };
            let wanted = self.subscription.offset.or_else(|| self.committed.get(&id).copied());
            let fallback = if reset == OffsetSpec::Start { start } else { end };
            self.positions
                .insert(id, wanted.filter(|offset| (start..=end).contains(offset)).unwrap_or(fallback));
        }
        let ranges =
            self.positions.iter().map(|(id, from)| (id.clone(), Range { from: *from, until: i64::MAX }));
        Ok(Some(Reader::new(client.clone(), layout, ranges).with_isolation(self.subscription.isolation)))
    }
}

/// Reads the formatter's options, and rejects other deserializers than Kafka's for strings.
pub(super) fn formatter_options(flags: &Flags) -> Result<RecordOptions, ToolError> {
    let options = RecordOptions::new(flags, "formatter-config", "formatter-property")?;
    let deserializers = [flags.all("key-deserializer"), flags.all("value-deserializer")].concat();
    let named =
        ["key.deserializer", "value.deserializer", "headers.deserializer"].map(|name| options.get(name));
    let is_other = |class: &&str| !class.ends_with(".StringDeserializer");
    if let Some(class) = deserializers.into_iter().chain(named.into_iter().flatten()).find(is_other) {
        return Err(ToolError::Unsupported(format!("the deserializer {class}")));
    }
    Ok(options)
}

/// Returns the topic's timestamp type, if the output needs it and the user may read it.
pub(super) fn time_label(cluster: &Cluster, topic: Option<&str>, options: &RecordOptions) -> &'static str {
    let topic = topic.filter(|_| options.is_on("print.timestamp"));
    let resources: Vec<_> = topic.map(|topic| Resource::Topic(topic.to_owned())).into_iter().collect();
    let (names, deadline) = (["message.timestamp.type"], cluster.deadline());
    let configs = describe_configs(&cluster.client, &resources, Some(&names), deadline).unwrap_or_default();
    let is_append_time =
        configs.iter().flatten().flatten().any(|it| it.value.as_deref() == Some("LogAppendTime"));
    if is_append_time { "LogAppendTime" } else { "CreateTime" }
}

/// Formats a record as Kafka's default formatter does.
pub(super) fn format(
    options: &RecordOptions,
    time_label: &str,
    record: &Record,
    delivery: Option<i16>,
) -> Vec<u8> {
    let bytes = |value: &Option<Bytes>| {
        value.as_ref().map_or_else(|| options.text("null.literal", "null").into(), |it| it.to_vec())
    };
    let mut fields: Vec<Vec<u8>> = Vec::new();
    for (option, label, number) in [
        ("print.timestamp", time_label, record.timestamp.0),
        ("print.partition", "Partition", record.partition.into()),
        ("print.offset", "Offset", record.offset),
    ] {
        if options.is_on(option) {
            fields.push(format!("{label}:{number}").into());
        }
    }
    if options.is_on("print.delivery") {
        let count = delivery.map_or_else(|| "NOT_PRESENT".to_owned(), |count| count.to_string());
        fields.push(format!("Delivery:{count}").into());
    }
    if options.is_on("print.headers") {
        let headers = record.headers.iter().map(|(name, value)| [name, &b":"[..], &bytes(value)].concat());
        let headers = headers.collect::<Vec<_>>().join(options.text("headers.separator", ",").as_bytes());
        fields.push(if record.headers.is_empty() { "NO_HEADERS".into() } else { headers });
    }
    if options.is_on("print.key") {
        fields.push(bytes(&record.key));
    }
    if options.get("print.value").is_none() || options.is_on("print.value") {
        fields.push(bytes(&record.value));
    }
    let mut line = fields.join(options.text("key.separator", "\t").as_bytes());
    line.extend(options.text("line.separator", "\n").bytes());
    line
}
