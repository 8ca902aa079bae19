use chronik_security::Secret;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::*;
use crate::tls::NodeKeys;

thread_local! {
    pub(super) static COPIED_BYTES: Cell<usize> = const { Cell::new(0) };
}

/// Runs `test` on this thread with both ends of a connection.
fn with_connection<T>(test: impl AsyncFnOnce(Stream, Stream) -> T) -> T {
    let keys = NodeKeys::new(&[Secret::from("a secret")]).unwrap();
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let server = listener.accept().await.unwrap().0;
        let (client, server) = tokio::join!(keys.connect(client, "localhost"), keys.accept(server));
        test(client.unwrap(), server.unwrap()).await
    })
}

fn pattern(len: usize) -> Vec<u8> {
    let cycle: Vec<u8> = (0..251).collect();
    let mut bytes = cycle.repeat(len / cycle.len() + 1);
    bytes.truncate(len);
    bytes
}

/// Writes `bytes` in slices that take their lengths from `lens` in turn. Returns the copied bytes, and how often the
/// socket was full.
async fn write(stream: &mut Stream, mut bytes: &[u8], lens: &[usize]) -> (usize, usize) {
    let next = |len: &usize| bytes.split_off(..bytes.len().min(*len)).map(IoSlice::new);
    let mut slices: Vec<_> = lens.iter().cycle().map_while(next).take_while(|it| !it.is_empty()).collect();
    let (mut rest, mut copied_bytes, mut full_count) = (slices.as_mut_slice(), 0, 0);
    while !rest.is_empty() {
        let written = poll_fn(|cx| {
            let before = COPIED_BYTES.get();
            let polled = Pin::new(&mut *stream).poll_write_vectored(cx, rest);
            copied_bytes += COPIED_BYTES.get() - before;
            full_count += usize::from(polled.is_pending());
            polled
        });
        let written = written.await.unwrap();
        IoSlice::advance_slices(&mut rest, written);
    }
    (copied_bytes, full_count)
}

/// The memory that a connection owns.
fn buffer_bytes(stream: &Stream) -> usize {
    let Stream::Tls(stream) = stream else { panic!("the connection is plaintext") };
    stream.undecrypted.capacity() + stream.plain.capacity() + stream.outgoing.bytes.capacity()
}

#[test]
fn only_small_slices_are_copied_before_encryption_also_if_the_socket_is_full() {
    let copied_percent = |lens: &[usize]| {
        with_connection(async |mut client, mut server| {
            rustix::net::sockopt::set_socket_send_buffer_size(server.socket(), 64 << 10).unwrap();
            let sent = pattern(2 << 20);
            let mut received = vec![0; sent.len()];
            let ((copied_bytes, full_count), read) =
                tokio::join!(write(&mut server, &sent, lens), client.read_exact(&mut received));
            assert!(read.is_ok() && received == sent && 0 < full_count, "{lens:?}");
            assert_eq!([&client, &server].map(buffer_bytes), [0, 0]);
            copied_bytes * 100 / sent.len()
        })
    };
    // Fetch responses with regions of many partitions, chunks of one region, and batches from a tail ring.
    let large = [&[40, 115_000][..], &[256 << 10], &[40, 9, 14_000, 14_000]];
    assert_eq!(large.map(copied_percent), [0, 0, 1]);
    assert_eq!(copied_percent(&[40, 1_000]), 100);
}

#[test]
fn pipelined_requests_are_copied_about_once_although_responses_are_sent_between_them() {
    const FRAME_BYTES: usize = 40_000;
    with_connection(async |mut client, mut server| {
        let sent = pattern(FRAME_BYTES * 3);
        let mut frame = vec![0; FRAME_BYTES];
        let mut copied_bytes = 0;
        for _ in 0..10 {
            for request in sent.chunks(FRAME_BYTES) {
                client.write_all(request).await.unwrap();
            }
            let before = COPIED_BYTES.get();
            for request in sent.chunks(FRAME_BYTES) {
                server.read_exact(&mut frame).await.unwrap();
                assert!(frame == request);
                server.write_u8(7).await.unwrap();
            }
            copied_bytes += COPIED_BYTES.get() - before;
            assert_eq!(buffer_bytes(&server), 0);
        }
        let mut responses = [0; 30];
        client.read_exact(&mut responses).await.unwrap();
        assert_eq!(responses, [7; 30]);
        let copied_percent = copied_bytes * 100 / (10 * sent.len());
        // The partial record at the end of a read is copied twice more.
        assert!(copied_percent < 130, "{copied_percent}");
    });
}

#[test]
fn a_partial_record_keeps_only_its_own_bytes() {
    with_connection(async |client, mut server| {
        let header_and_ten_bytes = [23, 3, 3, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        client.socket().writable().await.unwrap();
        assert_eq!(client.socket().try_write(&header_and_ten_bytes).unwrap(), 15);
        poll_fn(|cx| {
            assert!(Pin::new(&mut server).poll_read(cx, &mut ReadBuf::new(&mut [0; 64])).is_pending());
            if buffer_bytes(&server) == 0 { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
        assert_eq!(buffer_bytes(&server), 15);
    });
}
