//! Numbers request frames that were encoded elsewhere, and checks their responses.
//!
//! A broker responds in order, but a proxy may match responses by correlation id, so the ids of a connection must differ.

use std::collections::VecDeque;
use std::io;

use chronik_protocol::frame::FRAME_LENGTH_BYTES;

/// The position of the correlation id in a request, after the API key and the version.
const REQUEST_ID_AT: usize = 4;

/// The correlation ids of one connection.
#[derive(Debug, Default)]
pub struct CorrelationIds {
    pub(crate) last: i32,
    /// For each request without a response, the id that it was sent with and the id that it was encoded with. The
    /// sender's pipeline bounds it.
    in_flight: VecDeque<(i32, [u8; 4])>,
}

impl CorrelationIds {
    /// Copies request frames with their length prefixes, and gives each the next id.
    pub fn assign(&mut self, frames: &[u8]) -> Vec<u8> {
        let mut numbered = frames.to_vec();
        let mut start = 0;
        while let Some(length) = frames.get(start..).and_then(<[u8]>::first_chunk) {
            let body_at = start + FRAME_LENGTH_BYTES;
            let header = numbered.get_mut(body_at + REQUEST_ID_AT..);
            let Some(id) = header.and_then(<[u8]>::first_chunk_mut) else { break };
            self.last = self.last.wrapping_add(1);
            self.in_flight.push_back((self.last, std::mem::replace(id, self.last.to_be_bytes())));
            start = body_at.saturating_add(u32::from_be_bytes(*length) as usize);
        }
        numbered
    }

    /// Returns the id with which to encode the next request.
    pub(crate) fn next(&mut self) -> i32 {
        self.last = self.last.wrapping_add(1);
        self.in_flight.push_back((self.last, self.last.to_be_bytes()));
        self.last
    }

    /// Gives up the requests in flight, so that a late response cannot pass for that of the next request.
    pub(crate) fn abandon(&mut self) {
        self.in_flight.clear();
    }

    /// Checks that a response without its length prefix belongs to the oldest request in flight, and gives it the id that
    /// the request was encoded with. After an error, the connection must be discarded.
    pub fn check(&mut self, response: &mut [u8]) -> io::Result<()> {
        let problem = match (self.in_flight.pop_front(), response.first_chunk_mut()) {
            (Some((sent, encoded)), Some(id)) => {
                let received = i32::from_be_bytes(std::mem::replace(id, encoded));
                if received == sent {
                    return Ok(());
                }
                format!("the response has correlation id {received} instead of {sent}")
            }
            (Some(_), None) => "the response has no correlation id".to_owned(),
            (None, _) => "the response belongs to no request".to_owned(),
        };
        Err(io::Error::new(io::ErrorKind::InvalidData, format!("{problem}; check any proxy in between")))
    }
}

#[cfg(test)]
mod tests {
    use chronik_protocol::frame::encode_request;
    use chronik_protocol::messages::MetadataRequest;

    use super::*;

    fn requests(ids: &[i32]) -> Vec<u8> {
        ids.iter().flat_map(|id| encode_request(*id, None, &MetadataRequest::default(), 4).unwrap()).collect()
    }

    #[test]
    fn a_late_response_is_not_taken_for_that_of_the_next_request() {
        let mut ids = CorrelationIds::default();
        ids.assign(&requests(&[0]));
        ids.abandon();
        ids.assign(&requests(&[0]));
        assert!(ids.check(&mut 1_i32.to_be_bytes()).is_err());
    }

    #[test]
    fn pipelined_requests_get_distinct_ids_and_their_responses_the_original_ones() {
        let mut ids = CorrelationIds::default();
        assert_eq!(ids.assign(&requests(&[0, 0])), requests(&[1, 2]));
        assert_eq!(ids.assign(&requests(&[7])), requests(&[3]));
        for (sent, encoded) in [(1_i32, 0), (2, 0), (3, 7)] {
            let mut response = sent.to_be_bytes();
            ids.check(&mut response).unwrap();
            assert_eq!(i32::from_be_bytes(response), encoded);
        }
    }

    #[test]
    fn response_to_another_request_is_refused() {
        let mut ids = CorrelationIds::default();
        ids.assign(&requests(&[0, 0]));
        let mut error = |response: &mut [u8]| ids.check(response).unwrap_err().to_string();
        assert!(error(&mut [0, 0, 0, 2]).contains("id 2 instead of 1"));
        assert!(error(&mut [0]).contains("no correlation id"));
        assert!(error(&mut [0, 0, 0, 3]).contains("no request"));
    }
}
