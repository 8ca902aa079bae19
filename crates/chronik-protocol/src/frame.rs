//! Request and response framing: a size prefix, a header and a message body.
//!
//! The size prefix is a 4-byte length that excludes itself. The decoding functions take a frame without the prefix, and
//! the encoding functions add it.

use bytes::Bytes;

use crate::api::{ApiKey, ApiVersions};
use crate::messages::{self, Message};
use crate::wire::{DecodeError, EncodeError, Reader, Writer};

/// The length of a frame's size prefix, in bytes.
pub const FRAME_LENGTH_BYTES: usize = 4;

/// The header of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestHeader {
    /// The API.
    pub api_key: ApiKey,
    /// The version of the request and its response.
    pub api_version: i16,
    /// The id that the client uses to match the response to the request.
    pub correlation_id: i32,
    /// The client's `client.id`.
    pub client_id: Option<String>,
}

/// An error in decoding or encoding a frame.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The API key is unknown. The connection must be closed, because the response format is unknown too.
    #[error("request {correlation_id} has unknown API key {api_key}")]
    UnknownApi {
        /// The key.
        api_key: i16,
        /// The version.
        api_version: i16,
        /// The correlation id, which has the same position in every header version.
        correlation_id: i32,
    },
    /// The API is known, but the version is not. For `ApiVersions` the client expects a version 0 response with
    /// `UNSUPPORTED_VERSION`. For any other API the connection must be closed.
    #[error("request {correlation_id} uses unsupported {api_key} version {api_version}")]
    UnknownVersion {
        /// The API.
        api_key: ApiKey,
        /// The version.
        api_version: i16,
        /// The correlation id.
        correlation_id: i32,
    },
    /// The header is malformed.
    #[error("cannot decode the header")]
    Header(#[source] DecodeError),
    /// The body is malformed.
    #[error("cannot decode {name} version {version}")]
    Body {
        /// The message.
        name: &'static str,
        /// Its version.
        version: i16,
        /// The cause.
        #[source]
        source: DecodeError,
    },
    /// The message cannot be encoded.
    #[error("cannot encode {name} version {version}")]
    Encode {
        /// The message.
        name: &'static str,
        /// Its version.
        version: i16,
        /// The cause.
        #[source]
        source: EncodeError,
    },
}

impl RequestHeader {
    /// Decodes the header (version 1 or 2, depending on the request version) and leaves the reader at the start of the
    /// body.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, FrameError> {
        let mut header = messages::RequestHeader {
            request_api_key: reader.i16().map_err(FrameError::Header)?,
            request_api_version: reader.i16().map_err(FrameError::Header)?,
            correlation_id: reader.i32().map_err(FrameError::Header)?,
            client_id: None,
        };
        // Every header version starts with the key, version and correlation id, so an unknown API can be distinguished
        // from a malformed frame.
        let (api_version, correlation_id) = (header.request_api_version, header.correlation_id);
        let api_key = ApiKey::from_key(header.request_api_key).ok_or(FrameError::UnknownApi {
            api_key: header.request_api_key,
            api_version,
            correlation_id,
        })?;
        let versions = api_key
            .versions()
            .filter(|versions| versions.contains(api_version))
            .ok_or(FrameError::UnknownVersion { api_key, api_version, correlation_id })?;
        // The client id keeps its two-byte length in header version 2 (KIP-482). Like Kafka, accept a client id that is
        // not UTF-8: it is used only for logs and quotas.
        header.client_id = reader.string_lossy_opt(false, true).map_err(FrameError::Header)?;
        if versions.is_flexible(api_version) {
            reader.skip_tags().map_err(FrameError::Header)?;
        }
        Ok(Self { api_key, api_version, correlation_id, client_id: header.client_id })
    }

    /// Returns the versions of this API that the codec supports.
    ///
    /// Returns `None` for an API that the codec omits. That never happens for a decoded header.
    pub fn versions(&self) -> Option<ApiVersions> {
        self.api_key.versions()
    }
}

/// Decodes the request body that follows `header`. Trailing bytes stay in the reader: Kafka ignores them, so some
/// clients may send them. Call [`Reader::finish`] to reject them.
pub fn decode_request<M: Message>(reader: &mut Reader<'_>, header: &RequestHeader) -> Result<M, FrameError> {
    decode_body(reader, header.api_version)
}

fn decode_body<M: Message>(reader: &mut Reader<'_>, version: i16) -> Result<M, FrameError> {
    M::decode(reader, version).map_err(|source| FrameError::Body { name: M::NAME, version, source })
}

/// Encodes a request with its size prefix. Used by clients, including tests and inter-broker requests.
pub fn encode_request<M: Message>(
    correlation_id: i32,
    client_id: Option<&str>,
    body: &M,
    version: i16,
) -> Result<Bytes, FrameError> {
    let header = messages::RequestHeader {
        request_api_key: M::API_KEY,
        request_api_version: version,
        correlation_id,
        client_id: client_id.map(str::to_owned),
    };
    let header_version = if M::is_flexible(version) { 2 } else { 1 };
    encode_frame(&header, header_version, body, version)
}

/// Encodes a response with its size prefix.
pub fn encode_response<M: Message>(correlation_id: i32, body: &M, version: i16) -> Result<Bytes, FrameError> {
    encode_frame(
        &messages::ResponseHeader { correlation_id },
        response_header_version::<M>(version),
        body,
        version,
    )
}

/// Encodes the response to the request with `header`. `version` is almost always the request's version.
pub fn encode_response_frame<M: Message>(
    header: &RequestHeader,
    body: &M,
    version: i16,
) -> Result<Bytes, FrameError> {
    encode_response(header.correlation_id, body, version)
}

/// Decodes a response to a request of a known API and version, and returns its correlation id and body. Trailing bytes
/// are an error.
pub fn decode_response<M: Message>(frame: &Bytes, version: i16) -> Result<(i32, M), FrameError> {
    let mut reader = Reader::new(frame);
    let header_version = response_header_version::<M>(version);
    let header = messages::ResponseHeader::decode(&mut reader, header_version).map_err(FrameError::Header)?;
    let body = decode_body(&mut reader, version)?;
    reader.finish().map_err(|source| FrameError::Body { name: M::NAME, version, source })?;
    Ok((header.correlation_id, body))
}

/// `ApiVersions` responses always use header version 0 (KIP-511). Other responses use version 1 if they are flexible.
fn response_header_version<M: Message>(version: i16) -> i16 {
    i16::from(M::is_flexible(version) && M::API_KEY != ApiKey::ApiVersions.key())
}

fn encode_frame<H: Message, M: Message>(
    header: &H,
    header_version: i16,
    body: &M,
    version: i16,
) -> Result<Bytes, FrameError> {
    let mut writer = Writer::new();
    writer.i32(0);
    let written = header.encode(&mut writer, header_version).and_then(|()| body.encode(&mut writer, version));
    written.map_err(|source| FrameError::Encode { name: M::NAME, version, source })?;
    let length = writer.len().saturating_sub(FRAME_LENGTH_BYTES);
    let length = i32::try_from(length).map_err(|_| FrameError::Encode {
        name: M::NAME,
        version,
        source: EncodeError::TooLong { field: "frame", length, length_max: 0x7fff_ffff },
    })?;
    writer.patch_i32(0, length);
    Ok(writer.into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::{
        ApiVersionsRequest, ApiVersionsResponse, HeartbeatRequest, HeartbeatResponse, MetadataRequest,
        MetadataResponse,
    };

    fn body_of(frame: &Bytes) -> Bytes {
        let length = i32::from_be_bytes(*frame.first_chunk().expect("four bytes"));
        assert_eq!(usize::try_from(length).ok(), frame.len().checked_sub(4));
        frame.slice(4..)
    }

    #[test]
    fn requests_round_trip() {
        for version in MetadataRequest::MIN_VERSION..=MetadataRequest::MAX_VERSION {
            let request = MetadataRequest::default();
            let frame = encode_request(7, Some("client"), &request, version).expect("encodes");
            let body = body_of(&frame);
            let mut reader = Reader::new(&body);
            let header = RequestHeader::decode(&mut reader).expect("a header");
            assert_eq!(
                header,
                RequestHeader {
                    api_key: ApiKey::Metadata,
                    api_version: version,
                    correlation_id: 7,
                    client_id: Some("client".into())
                }
            );
            assert_eq!(decode_request::<MetadataRequest>(&mut reader, &header), Ok(request));
        }
    }

    #[test]
    fn responses_round_trip() {
        for version in MetadataResponse::MIN_VERSION..=MetadataResponse::MAX_VERSION {
            let response = MetadataResponse { controller_id: 3, ..MetadataResponse::default() };
            let expected =
                MetadataResponse { controller_id: if version == 0 { -1 } else { 3 }, ..response.clone() };
            let frame = encode_response(9, &response, version).expect("encodes");
            assert_eq!(decode_response(&body_of(&frame), version), Ok((9, expected)));
        }
    }

    #[test]
    fn api_versions_response_uses_header_version_0() {
        let response = ApiVersionsResponse::default();
        let old = encode_response(1, &response, 0).expect("encodes");
        assert_eq!(old.as_ref(), [0, 0, 0, 10, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0]);
        let flexible = encode_response(1, &response, 3).expect("encodes");
        assert_eq!(flexible.as_ref(), [0, 0, 0, 12, 0, 0, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0]);
        let request = encode_request(1, None, &ApiVersionsRequest::default(), 3).expect("encodes");
        assert_eq!(request.as_ref(), [0, 0, 0, 14, 0, 18, 0, 3, 0, 0, 0, 1, 255, 255, 0, 1, 1, 0]);
    }

    #[test]
    fn unknown_api_is_distinguished_from_malformed_header() {
        let header = |bytes: &[u8]| RequestHeader::decode(&mut Reader::new(&Bytes::copy_from_slice(bytes)));
        assert_eq!(
            header(&[0, 99, 0, 1, 0, 0, 0, 5]),
            Err(FrameError::UnknownApi { api_key: 99, api_version: 1, correlation_id: 5 })
        );
        assert_eq!(
            header(&[0, 18, 0, 9, 0, 0, 0, 5]),
            Err(FrameError::UnknownVersion {
                api_key: ApiKey::ApiVersions,
                api_version: 9,
                correlation_id: 5
            })
        );
        assert_eq!(
            header(&[0, 7, 0, 0, 0, 0, 0, 5]),
            Err(FrameError::UnknownApi { api_key: 7, api_version: 0, correlation_id: 5 })
        );
        assert!(matches!(header(&[0, 18, 0, 3, 0, 0]), Err(FrameError::Header(_))));
        assert!(matches!(header(&[0, 18, 0, 3, 0, 0, 0, 5, 0, 4, b'a']), Err(FrameError::Header(_))));
    }

    #[test]
    fn trailing_request_bytes_stay_in_the_reader() {
        let frame = encode_request(1, None, &HeartbeatRequest::default(), 4).expect("encodes");
        let mut longer = body_of(&frame).to_vec();
        longer.push(0);
        let longer = Bytes::from(longer);
        let mut reader = Reader::new(&longer);
        let header = RequestHeader::decode(&mut reader).expect("a header");
        assert_eq!(decode_request(&mut reader, &header), Ok(HeartbeatRequest::default()));
        assert_eq!(reader.finish(), Err(DecodeError::Trailing { remaining_bytes: 1 }));
    }

    #[test]
    fn trailing_response_bytes_are_rejected() {
        let frame = encode_response(1, &HeartbeatResponse::default(), 4).expect("encodes");
        let mut longer = body_of(&frame).to_vec();
        longer.push(0);
        let source = DecodeError::Trailing { remaining_bytes: 1 };
        assert_eq!(
            decode_response::<HeartbeatResponse>(&Bytes::from(longer), 4),
            Err(FrameError::Body { name: "HeartbeatResponse", version: 4, source })
        );
    }

    #[test]
    fn non_utf8_client_id_is_accepted() {
        let frame = Bytes::from_static(&[0, 12, 0, 0, 0, 0, 0, 5, 0, 2, b'a', 0xff]);
        let header = RequestHeader::decode(&mut Reader::new(&frame)).expect("a header");
        assert_eq!(header.client_id.as_deref(), Some("a\u{fffd}"));
    }

    #[test]
    fn truncated_or_corrupt_header_does_not_panic() {
        let frame = encode_request(7, Some("client"), &MetadataRequest::default(), 13).expect("encodes");
        let frame = body_of(&frame);
        // Key, version, correlation id and client id with its length, then the tagged fields.
        let header_bytes = 2 + 2 + 4 + 2 + 6 + 1;
        for end in 0..header_bytes {
            let cut = frame.slice(..end);
            assert!(RequestHeader::decode(&mut Reader::new(&cut)).is_err(), "truncated at {end}");
        }
        for position in 0..header_bytes {
            for byte in 0..=u8::MAX {
                let mut changed = frame.to_vec();
                if let Some(target) = changed.get_mut(position) {
                    *target = byte;
                }
                let changed = Bytes::from(changed);
                if let Ok(header) = RequestHeader::decode(&mut Reader::new(&changed)) {
                    let versions = header.versions().expect("a decoded header has a supported API");
                    assert!(versions.contains(header.api_version), "{header:?}");
                }
            }
        }
    }
}
