//! A connection to one node, with one request in flight at a time.

mod pipeline;
mod relay;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::time::Duration;

use bytes::Bytes;
use chronik_protocol::api::ApiKey;
use chronik_protocol::frame::{self, FrameError};
use chronik_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse, Message};
use chronik_types::ErrorCode;

pub use pipeline::Pipeline;

use crate::address::Address;
use crate::correlation::CorrelationIds;
use crate::deadline::Deadline;
use crate::error::{ClientError, TLS};
use crate::request::Ask;
use crate::sasl::authenticate;
use crate::security::Security;
use crate::stream::Stream;

/// The maximum response size. Fetch responses are the largest, and fetches request far less than this.
pub const ANSWER_BYTES_MAX: usize = 512 * 1024 * 1024;

/// The client id and client software name.
const CLIENT_ID: &str = "chronik";

/// A connection that has completed API version negotiation.
#[derive(Debug)]
pub struct Connection {
    stream: Stream,
    address: Address,
    /// The node's minimum and maximum version, by API key.
    versions: BTreeMap<i16, (i16, i16)>,
    /// The levels of the cluster's finalized features.
    features: BTreeMap<String, i16>,
    /// When to authenticate again, if the SASL session expires.
    session_renewal: Option<Deadline>,
    correlation_ids: CorrelationIds,
    transfer_time: Duration,
}

impl Connection {
    /// Connects, negotiates API versions, and authenticates if SASL is configured.
    pub fn open(address: &Address, security: &Security, deadline: Deadline) -> Result<Self, ClientError> {
        let stream = Stream::open(address, security, deadline)?;
        let mut connection = Self {
            stream,
            address: address.clone(),
            versions: BTreeMap::new(),
            features: BTreeMap::new(),
            session_renewal: None,
            correlation_ids: CorrelationIds::default(),
            transfer_time: Duration::ZERO,
        };
        connection.negotiate(deadline)?;
        connection.start_session(security, deadline)?;
        Ok(connection)
    }

    fn negotiate(&mut self, deadline: Deadline) -> Result<(), ClientError> {
        let response = self.api_versions(deadline)?;
        let ranges = response.api_keys.iter().map(|api| (api.api_key, (api.min_version, api.max_version)));
        self.versions = ranges.collect();
        let features = response.finalized_features.into_iter().filter(|it| it.max_version_level > 0);
        self.features = features.map(|feature| (feature.name, feature.max_version_level)).collect();
        Ok(())
    }

    fn start_session(&mut self, security: &Security, deadline: Deadline) -> Result<(), ClientError> {
        if let Some(user) = &security.sasl {
            let lifetime = authenticate(self, user, deadline)?;
            self.session_renewal = lifetime.map(|lifetime| Deadline::after(lifetime / 4 * 3));
        }
        Ok(())
    }

    fn is_session_expiring(&self) -> bool {
        self.session_renewal.is_some_and(|renewal| renewal.remaining().is_none())
    }

    /// Returns the TLS session and its socket, for a caller that continues with its own framing. Returns `None` without
    /// TLS.
    pub fn into_tls(self) -> Option<(rustls::ClientConnection, std::net::TcpStream)> {
        if let Stream::Encrypted(stream) = self.stream { Some(stream.into_parts()) } else { None }
    }

    /// Returns the node's address.
    pub const fn address(&self) -> &Address {
        &self.address
    }

    /// Returns the minimum and maximum version of each API that the node supports, by API key.
    pub const fn versions(&self) -> &BTreeMap<i16, (i16, i16)> {
        &self.versions
    }

    /// Returns the version used for `Q`, or `None` if the client and the node have none in common.
    pub fn version_of<Q: Ask>(&self) -> Option<i16> {
        if let Some(feature) = Q::FEATURE {
            // Level 1 announces version 0.
            return self.features.get(feature).map(|level| (level - 1).min(Q::VERSION_MAX));
        }
        let (first, last) = self.versions.get(&Q::API_KEY)?;
        let version = (*last).min(Q::VERSION_MAX);
        (Q::MIN_VERSION.max(*first) <= version).then_some(version)
    }

    /// Sends a request and waits for the response. After any error except [`ClientError::Unsupported`], the connection
    /// must be discarded.
    pub fn ask<Q: Ask>(&mut self, request: &Q, deadline: Deadline) -> Result<Q::Answer, ClientError> {
        // The cluster may have finalized the feature since the connection was opened.
        if Q::FEATURE.is_some() && self.version_of::<Q>().is_none() {
            self.negotiate(deadline)?;
        }
        let version = self.required_version::<Q>()?;
        self.exchange::<Q>(&request.clone().fit(version), version, deadline)
    }

    fn required_version<Q: Ask>(&self) -> Result<i16, ClientError> {
        self.version_of::<Q>().ok_or_else(|| ClientError::Unsupported {
            address: self.address.clone(),
            api_key: ApiKey::from_key(Q::API_KEY).unwrap_or(ApiKey::ApiVersions),
        })
    }

    /// Requests the node's API versions. A node that does not support the request's version responds in version 0
    /// (KIP-511), and the request is then repeated in that version.
    fn api_versions(&mut self, deadline: Deadline) -> Result<ApiVersionsResponse, ClientError> {
        let request = ApiVersionsRequest {
            client_software_name: CLIENT_ID.to_owned(),
            client_software_version: env!("CARGO_PKG_VERSION").to_owned(),
        };
        let newest = ApiVersionsRequest::VERSION_MAX;
        let frame = self.exchange_frames(&request, newest, deadline)?;
        // In every version, the error code follows the correlation id.
        let error =
            frame.get(4..6).and_then(|bytes| bytes.first_chunk()).map(|bytes| i16::from_be_bytes(*bytes));
        if error == Some(ErrorCode::UnsupportedVersion as i16) {
            return self.exchange::<ApiVersionsRequest>(&ApiVersionsRequest::default(), 0, deadline);
        }
        self.decode::<ApiVersionsRequest>(&frame, newest)
    }

    fn exchange<Q: Ask>(
        &mut self,
        request: &Q,
        version: i16,
        deadline: Deadline,
    ) -> Result<Q::Answer, ClientError> {
        let frame = self.exchange_frames(request, version, deadline)?;
        self.decode::<Q>(&frame, version)
    }

    fn decode<Q: Ask>(&self, frame: &Bytes, version: i16) -> Result<Q::Answer, ClientError> {
        let (_, response) = frame::decode_response::<Q::Answer>(frame, version)
            .map_err(|source| self.protocol_error::<Q>(source))?;
        Ok(response)
    }

    fn protocol_error<Q: Message>(&self, source: FrameError) -> ClientError {
        ClientError::Protocol {
            address: self.address.clone(),
            request: short_name::<Q>(),
            source: Box::new(source),
        }
    }

    fn exchange_frames<Q: Message>(
        &mut self,
        request: &Q,
        version: i16,
        deadline: Deadline,
    ) -> Result<Bytes, ClientError> {
        let frame = frame::encode_request(0, Some(CLIENT_ID), request, version)
            .map_err(|source| self.protocol_error::<Q>(source))?;
        self.correlation_ids.abandon();
        let mut length = [0; frame::FRAME_LENGTH_BYTES];
        let begun = self.write_frame(&frame, deadline).and_then(|()| self.read_fully(&mut length, deadline));
        begun.map_err(|source| self.io_error(short_name::<Q>(), source, deadline.limit()))?;
        let length = self.response_length(short_name::<Q>(), length)?;
        let response = self.read_response(length, deadline).and_then(|response| self.correlate(response));
        response.map_err(|source| self.io_error(short_name::<Q>(), source, deadline.limit()))
    }

    fn correlate(&mut self, mut response: Vec<u8>) -> io::Result<Bytes> {
        self.correlation_ids.check(&mut response)?;
        Ok(response.into())
    }

    fn response_length(&self, request: &'static str, prefix: [u8; 4]) -> Result<usize, ClientError> {
        if let Some(protocol) = other_protocol(prefix) {
            return Err(ClientError::Speaks { address: self.address.clone(), protocol });
        }
        let announced = i32::from_be_bytes(prefix);
        let length = usize::try_from(announced).ok().filter(|length| *length <= ANSWER_BYTES_MAX);
        length.ok_or_else(|| ClientError::Length {
            address: self.address.clone(),
            request,
            length: announced,
        })
    }

    fn write_frame(&mut self, frame: &[u8], deadline: Deadline) -> io::Result<()> {
        self.stream.set_timeout(deadline.remaining().ok_or(io::ErrorKind::TimedOut)?)?;
        self.stream.write_all(&self.correlation_ids.assign(frame))?;
        self.stream.flush()
    }

    /// Reads a response. The buffer grows as data arrives, because the announced length cannot be trusted.
    fn read_response(&mut self, length: usize, deadline: Deadline) -> io::Result<Vec<u8>> {
        const CHUNK_BYTES: usize = 1024 * 1024;
        let mut response = Vec::new();
        while response.len() < length {
            let begin = response.len();
            response.resize(length.min(begin + CHUNK_BYTES.max(begin)), 0);
            self.read_fully(response.get_mut(begin..).unwrap_or_default(), deadline)?;
        }
        Ok(response)
    }

    fn read_fully(&mut self, mut buffer: &mut [u8], deadline: Deadline) -> io::Result<()> {
        while !buffer.is_empty() {
            let left = deadline.remaining().ok_or(io::ErrorKind::TimedOut)?;
            self.stream.set_timeout(left)?;
            match self.stream.read(buffer) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => buffer = buffer.get_mut(count..).unwrap_or_default(),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn io_error(&self, request: &'static str, source: io::Error, limit: Duration) -> ClientError {
        let address = self.address.clone();
        if matches!(source.kind(), io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock) {
            ClientError::Timeout { address, request, limit }
        } else if matches!(source.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) {
            ClientError::Closed { address, request }
        } else {
            ClientError::Broken { address, request, source }
        }
    }
}

/// Returns the API name: `Metadata` for `MetadataRequest`.
fn short_name<M: Message>() -> &'static str {
    M::NAME.split_once("Request").map_or(M::NAME, |(api, _)| api)
}

/// Recognizes another protocol from first bytes that would be an implausible frame length.
fn other_protocol(first: [u8; 4]) -> Option<&'static str> {
    match &first {
        b"HTTP" => Some("HTTP"),
        b"SSH-" => Some("SSH"),
        // A TLS alert, version 3.x.
        [0x15, 3, _, _] => Some(TLS),
        _ => None,
    }
}
