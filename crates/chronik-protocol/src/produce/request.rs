//! The Produce request, versions 3 to 13, parsed in place.

use bytes::{Buf, BytesMut};
use chronik_types::PartitionIndex;
use smallvec::SmallVec;

use super::cursor::Cursor;
use crate::api::ApiKey;
use crate::frame::{FrameError, RequestHeader};
use crate::messages::{self, Message};
use crate::topic_ref::{TOPIC_ID_VERSION, TopicRef};
use crate::wire::{ARRAY_PREALLOCATED_COUNT_MAX, DecodeError};

/// A Produce request.
#[derive(Debug, Default, PartialEq)]
pub struct ProduceRequest {
    /// The producer's `transactional.id`; `None` outside transactions.
    pub transactional_id: Option<String>,
    /// The required acknowledgements: 0 for none, 1 for the leader, −1 for all in-sync replicas. The broker rejects
    /// other values.
    pub acks: i16,
    /// How long the broker may wait for `acks`, in milliseconds.
    pub timeout_ms: i32,
    /// The topics.
    pub topics: Vec<ProduceTopic>,
}

/// One topic of a Produce request.
#[derive(Debug, PartialEq)]
pub struct ProduceTopic {
    /// The topic.
    pub topic: TopicRef,
    /// The data for each partition.
    pub partitions: Vec<ProducePartition>,
}

/// The data for one partition.
#[derive(Debug, PartialEq)]
pub struct ProducePartition {
    /// The partition.
    pub index: PartitionIndex,
    /// The record data, not yet validated. It is an exclusively owned slice of the request frame, so the offset and
    /// leader epoch can be patched in place. The frame stays allocated until its last slice is dropped.
    pub records: Option<BytesMut>,
}

/// The byte range of record data in the request body.
#[derive(Clone, Copy, Debug)]
struct Span {
    start: usize,
    end: usize,
}

/// The range of each partition's record data, in request order.
type Spans = SmallVec<Option<Span>, 4>;

/// The memory that each partition needs during parsing.
const PARTITION_BYTES: usize = size_of::<ProducePartition>() + size_of::<Option<Span>>();

impl ProduceRequest {
    /// Parses the header and body of a frame without its size prefix.
    ///
    /// Returns [`FrameError::UnknownApi`] for a frame of another API.
    pub fn parse_frame(mut frame: BytesMut) -> Result<(RequestHeader, Self), FrameError> {
        let (header, header_bytes) = parse_header(&frame)?;
        let version = header.api_version;
        frame.advance(header_bytes);
        let name = <messages::ProduceRequest as Message>::NAME;
        let request =
            Self::parse(frame, version).map_err(|source| FrameError::Body { name, version, source })?;
        Ok((header, request))
    }

    /// Parses a request body. Trailing bytes are an error.
    pub fn parse(body: BytesMut, version: i16) -> Result<Self, DecodeError> {
        Self::parse_within(body, version, usize::MAX)
    }

    /// Like [`parse`](Self::parse), but returns [`DecodeError::Budget`] if the topic and partition lists need more than
    /// `budget_bytes`.
    pub fn parse_within(mut body: BytesMut, version: i16, budget_bytes: usize) -> Result<Self, DecodeError> {
        let (mut request, spans) = parse_body(&body, version, budget_bytes)?;
        let partitions = request.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
        let mut consumed = 0_usize;
        for (partition, span) in partitions.zip(&spans) {
            let Some(Span { start, end }) = *span else { continue };
            // The spans are ordered and within the body, so neither call can go out of bounds.
            body.advance(start.saturating_sub(consumed));
            partition.records = Some(body.split_to(end.saturating_sub(start)));
            consumed = end;
        }
        Ok(request)
    }
}

/// Parses the header, and returns it with its length in bytes.
fn parse_header(frame: &[u8]) -> Result<(RequestHeader, usize), FrameError> {
    let mut cursor = Cursor::new(frame);
    let key = cursor.i16().map_err(FrameError::Header)?;
    let api_version = cursor.i16().map_err(FrameError::Header)?;
    let correlation_id = cursor.i32().map_err(FrameError::Header)?;
    let api_key = ApiKey::Produce;
    if key != api_key.key() {
        return Err(FrameError::UnknownApi { api_key: key, api_version, correlation_id });
    }
    if !messages::ProduceRequest::has_version(api_version) {
        return Err(FrameError::UnknownVersion { api_key, api_version, correlation_id });
    }
    // The client id keeps its two-byte length in the flexible header too (KIP-482).
    let client_id = cursor.string_opt(false).map_err(FrameError::Header)?;
    if messages::ProduceRequest::is_flexible(api_version) {
        cursor.skip_tags().map_err(FrameError::Header)?;
    }
    Ok((RequestHeader { api_key, api_version, correlation_id, client_id }, cursor.position()))
}

/// Parses everything except the record data. Also returns the range of each partition's record data, in order.
fn parse_body(
    body: &[u8],
    version: i16,
    budget_bytes: usize,
) -> Result<(ProduceRequest, Spans), DecodeError> {
    if !messages::ProduceRequest::has_version(version) {
        return Err(DecodeError::Version { message: <messages::ProduceRequest as Message>::NAME, version });
    }
    let flexible = messages::ProduceRequest::is_flexible(version);
    let mut cursor = Cursor::new(body).within(budget_bytes);
    let mut request = ProduceRequest {
        transactional_id: cursor.string_opt(flexible)?,
        acks: cursor.i16()?,
        timeout_ms: cursor.i32()?,
        topics: Vec::new(),
    };
    let mut spans = Spans::new();
    let topic_bytes_min = match (version >= TOPIC_ID_VERSION, flexible) {
        (true, _) => 18,
        (false, true) => 3,
        (false, false) => 6,
    };
    let topic_count = cursor.array_count(flexible, topic_bytes_min, size_of::<ProduceTopic>())?;
    request.topics.reserve_exact(topic_count.min(ARRAY_PREALLOCATED_COUNT_MAX));
    for _ in 0..topic_count {
        request.topics.push(parse_topic(&mut cursor, version, flexible, &mut spans)?);
    }
    if flexible {
        cursor.skip_tags()?;
    }
    cursor.finish()?;
    Ok((request, spans))
}

fn parse_topic(
    cursor: &mut Cursor<'_>,
    version: i16,
    flexible: bool,
    spans: &mut Spans,
) -> Result<ProduceTopic, DecodeError> {
    let topic = if version >= TOPIC_ID_VERSION {
        TopicRef::Id(cursor.uuid()?)
    } else {
        TopicRef::Name(cursor.string(flexible)?)
    };
    // Charge part of the topic name for each partition, because the partition's error message may repeat it.
    let name_bytes = if let TopicRef::Name(name) = &topic { name.len() / 4 } else { 0 };
    let count = cursor.array_count(
        flexible,
        if flexible { 6 } else { 8 },
        PARTITION_BYTES.saturating_add(name_bytes),
    )?;
    let mut partitions = Vec::with_capacity(count.min(ARRAY_PREALLOCATED_COUNT_MAX));
    for _ in 0..count {
        let index = PartitionIndex(cursor.i32()?);
        let span = cursor.skip_bytes_opt(flexible)?.map(|length| {
            let end = cursor.position();
            Span { start: end.saturating_sub(length), end }
        });
        if flexible {
            cursor.skip_tags()?;
        }
        spans.push(span);
        partitions.push(ProducePartition { index, records: None });
    }
    if flexible {
        cursor.skip_tags()?;
    }
    Ok(ProduceTopic { topic, partitions })
}
