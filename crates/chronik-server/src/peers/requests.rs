//! Forwards client requests to the controller. They are rare, so each uses its own connection.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use chronik_broker::{
    Access, Connection, ConnectionId, ControllerChannel, ForwardCallback, Reply, Response, ResponsePart,
};
use chronik_metadata::MetadataLog as _;
use chronik_net::tls;
use chronik_types::NodeId;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::frame::{FrameError, read_frame, write_frame};
use super::handshake::Stream;
use super::outgoing::connect_or_fail;
use super::{PeerNetwork, Shared};

/// The response timeout, in milliseconds. The controller responds from memory.
const RESPONSE_MS_MAX: u64 = 5_000;
/// The maximum size of a request or a response.
const FRAME_BYTES_MAX: usize = 1 << 20;
/// The API key of the only request that is forwarded.
const DESCRIBE_QUORUM: i16 = 55;
/// The connection id of forwarded requests, which belong to no client of this node.
const PEER_CONNECTION: ConnectionId = ConnectionId(u64::MAX);

impl ControllerChannel for PeerNetwork {
    fn forward(&self, to: NodeId, frame: Bytes, done: ForwardCallback) {
        let shared = Arc::clone(&self.shared);
        self.runtime.spawn(async move {
            let forwarding = forward_to(&shared, to, &frame);
            let response = match timeout(Duration::from_millis(RESPONSE_MS_MAX), forwarding).await {
                Ok(Ok(response)) => Some(response),
                Ok(Err(error)) => {
                    tracing::debug!("Node {to} did not respond: {error}");
                    None
                }
                Err(_) => {
                    tracing::debug!("Node {to} did not respond in time");
                    None
                }
            };
            done(response);
        });
    }

    fn is_connected(&self, node: NodeId) -> bool {
        self.shared.channels.get(node).is_some_and(|channel| channel.is_connected())
    }

    fn has_just_lost(&self, node: NodeId) -> bool {
        let channel = self.shared.channels.get(node);
        channel.is_some_and(|channel| channel.was_just_lost(self.shared.clock.monotonic()))
    }
}

async fn forward_to(shared: &Shared, to: NodeId, frame: &Bytes) -> Result<Bytes, FrameError> {
    let channel = shared.channels.get(to).ok_or(FrameError::Closed)?;
    let mut stream = connect_or_fail(shared, &channel.connection_address(), Stream::Request).await?;
    write_frame(&mut stream, frame).await?;
    stream.flush().await?;
    read_frame(&mut stream, FRAME_BYTES_MAX).await
}

/// Handles one forwarded request, if this node leads the metadata log. Only `DescribeQuorum` is accepted, because the
/// client's principal is not forwarded.
pub(super) async fn handle_forwarded(
    shared: &Shared,
    from: NodeId,
    mut stream: tls::Stream,
) -> Result<(), FrameError> {
    let responding = async {
        let frame = read_frame(&mut stream, FRAME_BYTES_MAX).await?;
        if !frame.starts_with(&DESCRIBE_QUORUM.to_be_bytes()) {
            return Err(FrameError::Closed);
        }
        // A former leader must not forward the request again.
        let Some(service) = shared.service.get().filter(|_| shared.raft.is_leader()) else {
            return Ok(());
        };
        let socket = stream.socket();
        let connection = Connection::new(PEER_CONNECTION, socket.local_addr()?, socket.peer_addr()?);
        let connection = Arc::new(connection.with_access(Access { node: Some(from), ..Access::default() }));
        let (sender, receiver) = oneshot::channel();
        let responder = Box::new(move |reply| {
            // The receiver is gone only after a timeout.
            drop(sender.send(reply));
        });
        service.handle(shared.clock.now(), &connection, BytesMut::from(frame.as_ref()), responder);
        let bytes = match receiver.await {
            Ok(Reply::Response(response) | Reply::Last(response, _)) => joined(response)?,
            Ok(Reply::Nothing | Reply::Close(_)) | Err(_) => return Ok(()),
        };
        write_frame(&mut stream, &bytes).await?;
        stream.flush().await?;
        Ok(())
    };
    match timeout(Duration::from_millis(RESPONSE_MS_MAX), responding).await {
        Ok(outcome) => outcome,
        Err(_) => Err(io::Error::from(io::ErrorKind::TimedOut).into()),
    }
}

fn joined(Response { parts }: Response) -> io::Result<BytesMut> {
    let mut bytes = BytesMut::new();
    for part in parts {
        match part {
            ResponsePart::Bytes(part) => bytes.extend_from_slice(&part),
            ResponsePart::File { .. } => {
                return Err(io::Error::other("a forwarded response cannot contain file regions"));
            }
        }
    }
    Ok(bytes)
}
