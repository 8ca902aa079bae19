//! Explains to the operator why a request without a handler closes its connection.

use bytes::Bytes;
use chronik_protocol::api::ApiKey;
use chronik_protocol::frame::FrameError;
use chronik_protocol::wire::Reader;

use super::entry;

/// The position of the client id in a request, after the API key, the version and the correlation id.
const CLIENT_ID_AT: usize = 8;

/// The client id of a request whose header may not be decodable.
pub(super) fn client_id(frame: &Bytes) -> Option<String> {
    let rest = frame.slice(CLIENT_ID_AT.min(frame.len())..);
    Reader::new(&rest).string_lossy_opt(false, true).ok().flatten()
}

/// The reason for a header that cannot be decoded.
pub(super) fn explain_header(error: &FrameError) -> String {
    match error {
        FrameError::UnknownVersion { api_key, api_version, .. } => explain_version(*api_key, *api_version),
        FrameError::UnknownApi { api_key, .. } => format!(
            "the client sent a request with the unknown API key {api_key}; check that it is a Kafka client, and its \
             security.protocol"
        ),
        FrameError::Header(_) | FrameError::Body { .. } | FrameError::Encode { .. } => {
            "the client sent a malformed request header; check that it is a Kafka client, and its security.protocol"
                .to_owned()
        }
    }
}

/// The reason for an API or a version that this broker does not serve.
pub(super) fn explain_version(api_key: ApiKey, version: i16) -> String {
    let Some(spec) = entry(api_key).map(|entry| entry.spec) else {
        return format!(
            "the client sent {api_key}, which Chronik does not support; turn off the feature that uses it"
        );
    };
    // The oldest versions of Produce are only advertised (KAFKA-18659).
    let oldest = api_key.versions().map_or(0, |known| known.min_version).max(spec.min_version);
    let (end, limit, remedy) = if version < oldest {
        ("oldest", oldest, "upgrade the client, or remove")
    } else {
        ("newest", spec.max_version, "upgrade Chronik, or remove from the client")
    };
    format!(
        "the client sent {api_key} version {version}, but the {end} supported version is {limit}; {remedy} any setting \
         that fixes its protocol version, such as api_version"
    )
}
