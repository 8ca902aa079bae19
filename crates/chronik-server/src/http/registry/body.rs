//! Reads the bodies of requests and holds those of responses, within their limits.

use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use bytes::Bytes;
use chronik_registry::{REQUEST_BYTES_MAX, Response};
use http_body_util::BodyExt as _;
use tokio::time::timeout;

use crate::http::connections::{Reservation, SMALL_BYTES_MAX, Slot};

/// How long a client may take to send a body.
const READ_MS_MAX: u64 = 30_000;
/// How much of a rejected request is read and discarded.
const DISCARDED_BYTES_MAX: usize = 16 * REQUEST_BYTES_MAX;

/// A body whose memory counts toward the limit.
#[derive(Debug)]
pub(super) struct Buffered {
    pub(super) bytes: Bytes,
    _reservations: Vec<Reservation>,
}

impl AsRef<[u8]> for Buffered {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Rejects a request whose declared length is too large.
pub(super) fn check_length(body: &Body) -> Result<(), Response> {
    if (REQUEST_BYTES_MAX as u64) < body.size_hint().lower() { Err(too_large()) } else { Ok(()) }
}

/// Reads a request's body. After an error, the rest has been discarded if that is possible.
pub(super) async fn read(mut body: Body, slot: &Slot) -> Result<Buffered, Response> {
    match timeout(Duration::from_millis(READ_MS_MAX), collect(&mut body, slot)).await {
        Ok(Ok(buffered)) => Ok(buffered),
        Ok(Err(rejection)) => {
            discard(body).await;
            Err(rejection)
        }
        Err(_) => Err(Response::error(
            408,
            &format!("The request's body did not arrive within {} s.", READ_MS_MAX / 1_000),
        )),
    }
}

/// Memory is reserved as the bytes arrive, so that a declared length alone takes none.
async fn collect(body: &mut Body, slot: &Slot) -> Result<Buffered, Response> {
    let (mut bytes, mut reservations, mut allowed) = (Vec::new(), Vec::new(), SMALL_BYTES_MAX);
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|_| {
            Response::error(400, "The request's body is truncated, or its chunks are malformed.")
        })?;
        let Some(data) = frame.data_ref() else { continue };
        let length = bytes.len() + data.len();
        if REQUEST_BYTES_MAX < length {
            return Err(too_large());
        }
        if allowed < length {
            let capacity = length.next_power_of_two();
            reservations.push(slot.reserve(capacity - allowed).ok_or_else(overloaded)?);
            bytes.reserve_exact(capacity - bytes.len());
            allowed = capacity;
        }
        bytes.extend_from_slice(data);
    }
    Ok(Buffered { bytes: bytes.into(), _reservations: reservations })
}

/// Reads the rest of a rejected request. Most clients send all of it first, and would get a reset instead of the error.
pub(super) async fn discard(mut body: Body) {
    let discarding = async {
        let mut count = 0;
        while count <= DISCARDED_BYTES_MAX
            && let Some(Ok(frame)) = body.frame().await
        {
            count += frame.data_ref().map_or(0, Bytes::len);
        }
    };
    // After a timeout, the connection closes with the response.
    timeout(Duration::from_millis(READ_MS_MAX), discarding).await.unwrap_or_default();
}

/// Counts a large response toward the memory limit until it has been sent, or else replaces it with an error.
pub(super) fn hold(response: Response, slot: &Slot) -> Response {
    if response.body.len() <= SMALL_BYTES_MAX {
        return response;
    }
    let Some(reservation) = slot.reserve(response.body.len()) else { return overloaded() };
    let body = Bytes::from_owner(Buffered { bytes: response.body, _reservations: vec![reservation] });
    Response { status: response.status, body }
}

fn too_large() -> Response {
    let message = format!(
        "The request has more than {REQUEST_BYTES_MAX} bytes; split the schema into referenced ones."
    );
    Response::error(413, &message)
}

fn overloaded() -> Response {
    Response::error(503, "This node has too many large requests and responses in flight; try again.")
}
