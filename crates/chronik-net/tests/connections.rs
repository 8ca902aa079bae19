//! Connections over loopback, with a toy service behind them.
#![expect(clippy::unwrap_used, clippy::expect_used, reason = "a test's helpers fail the test")]

#[expect(unreachable_pub, dead_code, reason = "each test file uses a part of it")]
mod toy;

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream};
use std::sync::atomic::Ordering;
use std::time::Duration;

use chronik_net::{
    ADMISSION_QUEUE_MAX, BindError, CreationRate, FIRST_FRAME_BYTES_MAX, Limits, ListenerSecurity,
    SocketOptions, bind,
};
use proptest::prelude::{Rng as _, RngExt as _};
use proptest::test_runner::{RngAlgorithm, TestRng};
use toy::{
    APPEND, CLOSE, Client, DESCRIBE, DROP, ECHO, LARGE, LAST, LATER, MUTE, NODE, NOTHING, PANIC, PARK,
    RELEASE, SWALLOW, Server, eventually, frame, pattern, pause,
};

const MIB: usize = 1024 * 1024;

fn rng(seed: u8) -> TestRng {
    TestRng::from_seed(RngAlgorithm::ChaCha, &[seed; 32])
}

#[test]
fn pipelined_requests_get_responses_in_order() {
    let server = Server::start(Limits::default());
    let mut client = server.connect();
    let requests: Vec<u8> = (0..1_000).flat_map(|n: i32| frame(ECHO, n, &n.to_be_bytes())).collect();
    client.stream.write_all(&requests).unwrap();
    for n in 0..1_000_i32 {
        assert_eq!(client.receive(), (n, n.to_be_bytes().to_vec()));
    }
}

/// Some of these mutes end between polling the socket and choosing the next deadline.
#[test]
fn a_connection_is_read_again_whenever_its_mute_ends() {
    let server = Server::start(Limits::default());
    std::thread::scope(|threads| {
        for _ in 0..8 {
            let mut client = server.connect();
            threads.spawn(move || {
                for n in 0..500 {
                    // By then the previous mute's timer has fired, so it cannot wake the connection.
                    pause(3);
                    client.send(MUTE, n, &1_i32.to_be_bytes());
                    assert_eq!(client.receive().0, n);
                }
            });
        }
    });
}

#[test]
fn a_mute_ends_while_a_response_is_unsent() {
    let hour_ms = 3_600_000;
    let server =
        Server::start(Limits { unsent_bytes_max: u64::MAX, stall_ms_max: hour_ms, ..Limits::default() });
    let mut client = server.connect();
    server.toy.large.lock().insert(50_000_000, vec![0; 50_000_000].into());
    client.send(LARGE, 1, &50_000_000_i32.to_be_bytes());
    client.send(MUTE, 2, &500_i32.to_be_bytes());
    client.send(ECHO, 3, b"heard");
    eventually("the last request is run", || server.toy.handled() == 3);
}

#[test]
fn responses_completed_out_of_order_are_sent_in_order() {
    let server = Server::start(Limits::default());
    let mut client = server.connect();
    for n in 0..60_i32 {
        let delay_ms = (60 - n) % 7 * 5;
        let api_key = if n % 5 == 0 { ECHO } else { LATER };
        client.send(api_key, n, &delay_ms.to_be_bytes());
    }
    for n in 0..60 {
        assert_eq!(client.receive().0, n);
    }
}

#[test]
fn a_parked_request_delays_later_responses_on_its_connection_only() {
    let server = Server::start(Limits::default());
    let mut client = server.connect();
    client.send(PARK, 1, b"parked");
    client.send(ECHO, 2, b"behind");
    eventually("both ran", || server.toy.handled() == 2);
    server.assert_alive();
    let mut other = server.connect();
    other.send(RELEASE, 9, b"");
    assert_eq!(client.receive(), (1, b"parked".to_vec()));
    assert_eq!(client.receive(), (2, b"behind".to_vec()));
    assert_eq!(other.receive().0, 9);
}

#[test]
fn a_connection_closed_by_the_broker_first_sends_all_responses() {
    let server = Server::start(Limits::default());
    let mut client = server.connect();
    let mut other = server.connect();
    client.send(PARK, 1, b"parked");
    eventually("it waits", || server.toy.handled() == 1);
    let id = server.toy.connections.lock()[0].id;
    server.toy.all.get().unwrap().end(id);
    client.send(ECHO, 2, b"behind");
    eventually("more is read", || server.toy.handled() == 2);
    server.toy.release();
    assert_eq!((client.receive().0, client.receive().0), (1, 2));
    assert_eq!(client.stream.read(&mut [0; 1]).unwrap_or(0), 0);
    // Closing a connection that is already gone has no effect on others.
    server.toy.all.get().unwrap().end(id);
    other.send(ECHO, 3, b"");
    assert_eq!(other.receive().0, 3);
}

#[test]
fn an_ordered_request_waits_for_earlier_responses() {
    let server = Server::start(Limits::default());
    let mut client = server.connect();
    let burst = [(PARK, 1), (ECHO, 2), (LAST, 3), (ECHO, 4), (LAST, 5), (LAST, 6)];
    let burst: Vec<u8> = burst.iter().flat_map(|(api_key, n)| frame(*api_key, *n, b"")).collect();
    client.stream.write_all(&burst).unwrap();
    eventually("two ran", || server.toy.handled() == 2);
    pause(50);
    assert_eq!(server.toy.handled(), 2, "the third request and all later ones wait");
    server.toy.release();
    for n in 1..=6 {
        assert_eq!(client.receive().0, n);
    }
    client.send(LAST, 7, b"");
    assert_eq!(client.receive().0, 7, "there is nothing to wait for");
}

#[test]
fn a_connection_with_a_held_request_closes_on_shutdown() {
    let server = Server::start(Limits::default());
    let mut client = server.connect();
    client.send(PARK, 1, b"");
    client.send(LAST, 2, b"");
    eventually("one ran", || server.toy.handled() == 1);
    drop(server);
    assert_eq!(client.stream.read(&mut [0; 1]).unwrap_or(0), 0);
}

/// Frames of random lengths, split into writes of random lengths.
#[test]
fn frames_are_reassembled_however_they_are_split() {
    let server = Server::start(Limits::default());
    for seed in 0..12 {
        let mut rng = rng(seed);
        let frames: Vec<Vec<u8>> = (0..60)
            .map(|n| {
                let len = match rng.random_range(0..10) {
                    0 => rng.random_range(0..300_000),
                    1..4 => rng.random_range(0..30_000),
                    _ => rng.random_range(0..200),
                };
                pattern(n, len)
            })
            .collect();
        let bytes: Vec<u8> = (0..).zip(&frames).flat_map(|(n, body)| frame(ECHO, n, body)).collect();
        let mut client = server.connect();
        let mut writer = client.stream.try_clone().unwrap();
        let writing = std::thread::spawn(move || {
            let mut rest = &bytes[..];
            while !rest.is_empty() {
                let cut = match rng.random_range(0..3) {
                    0 => rng.random_range(1..10),
                    1 => rng.random_range(1..1_000),
                    _ => rng.random_range(1..100_000),
                };
                let (piece, tail) = rest.split_at(cut.min(rest.len()));
                writer.write_all(piece).unwrap();
                rest = tail;
            }
        });
        for (n, body) in (0..).zip(&frames) {
            let (correlation, echoed) = client.receive();
            assert_eq!(correlation, n, "seed {seed}");
            assert!(echoed == *body, "seed {seed}, frame {n} of {} bytes was changed", body.len());
        }
        writing.join().unwrap();
    }
    eventually("all memory given back", || server.listener().bytes_in_flight() == 0);
}

#[test]
fn invalid_lengths_close_only_their_connection() {
    let server = Server::start(Limits { frame_bytes_max: 1000, ..Limits::default() });
    let mut bystander = server.connect();
    for length in [-1, i32::MIN, 0, 7, 1001, i32::MAX, i32::from_be_bytes(*b"GET ")] {
        let mut client = server.connect();
        client.send(ECHO, 1, b"before");
        assert_eq!(client.receive().1, b"before");
        client.stream.write_all(&length.to_be_bytes()).unwrap();
        client.assert_closed();
    }
    bystander.send(SWALLOW, 5, &[0; 992]);
    assert_eq!(bystander.receive(), (5, 992_u32.to_be_bytes().to_vec()));
}

#[test]
fn a_large_first_frame_must_name_a_kafka_api() {
    let server = Server::start(Limits::default());
    let large = vec![0; FIRST_FRAME_BYTES_MAX + 1];
    let mut client = server.connect();
    client.stream.write_all(&frame(0x4142, 1, &large)[..6]).unwrap();
    client.assert_closed();

    let mut consumer = server.connect();
    consumer.send(ECHO, 2, &large);
    assert!(consumer.receive().1 == large);
}

#[test]
fn a_truncated_frame_is_discarded() {
    let server = Server::start(Limits::default());
    let whole = frame(ECHO, 1, &vec![7; 100_000]);
    for len in [1, 3, 4, 5, 11, 12, 5_000, 70_000, whole.len() - 1] {
        let mut client = server.connect();
        client.stream.write_all(&whole[..len]).unwrap();
        client.stream.shutdown(Shutdown::Write).unwrap();
        client.assert_closed();
    }
    assert_eq!(server.toy.handled(), 0);
    eventually("all memory given back", || server.listener().bytes_in_flight() == 0);
}

#[test]
fn random_bytes_do_not_affect_other_connections() {
    let server = Server::start(Limits { stall_ms_max: 50, ..Limits::default() });
    let mut rng = rng(42);
    for _ in 0..200 {
        let mut client = server.connect();
        let mut bytes = vec![0; rng.random_range(1..3_000)];
        rng.fill_bytes(&mut bytes);
        // The server may have hung up before all is written.
        drop(client.stream.write_all(&bytes));
    }
    server.assert_alive();
    eventually("all connections ended", || server.listener().connection_count() == 0);
    eventually("all memory given back", || server.listener().bytes_in_flight() == 0);
}

#[test]
fn a_panicking_handler_closes_only_its_connection() {
    let server = Server::start(Limits::default());
    let mut client = server.connect();
    client.send(PANIC, 1, b"");
    client.assert_closed();
    server.assert_alive();
    eventually("both closed", || server.toy.closed.load(Ordering::SeqCst) == 2);
    eventually("all memory given back", || server.listener().bytes_in_flight() == 0);
}

#[test]
fn an_empty_reply_is_skipped_and_a_close_or_dropped_responder_disconnects() {
    let server = Server::start(Limits::default());
    let mut client = server.connect();
    client.send(NOTHING, 1, b"");
    client.send(ECHO, 2, b"two");
    assert_eq!(client.receive(), (2, b"two".to_vec()));
    client.send(LATER, 3, &20_i32.to_be_bytes());
    client.send(CLOSE, 4, b"");
    assert_eq!(client.receive().0, 3, "what came before the close is sent");
    client.assert_closed();

    let mut client = server.connect();
    client.send(DROP, 1, b"");
    client.assert_closed();
}

#[test]
fn memory_in_flight_is_bounded_by_not_reading_and_small_requests_still_pass() {
    let server = Server::start(Limits { bytes_in_flight_max: 1024 * 1024, ..Limits::default() });
    let body = vec![1; 400 * 1024];
    let mut clients = [server.connect(), server.connect(), server.connect()];
    for client in &mut clients[..2] {
        client.send(PARK, 1, &body);
    }
    eventually("two are parked", || server.toy.handled() == 2);
    let mut writer = clients[2].stream.try_clone().unwrap();
    let request = frame(PARK, 1, &body);
    let writing = std::thread::spawn(move || writer.write_all(&request).unwrap());
    eventually("the third waits", || server.listener().waiting_count() == 1);
    assert_eq!(server.toy.handled(), 2);
    server.assert_alive();
    assert!(server.listener().bytes_in_flight() <= 1024 * 1024);
    server.toy.release();
    eventually("the third got its turn", || server.toy.parked.lock().len() == 1);
    server.toy.release();
    for client in &mut clients {
        assert!(client.receive().1 == body);
    }
    writing.join().unwrap();
    eventually("all memory given back", || server.listener().bytes_in_flight() == 0);
}

#[test]
fn frames_larger_than_all_the_memory_make_progress() {
    let server = Server::start(Limits { bytes_in_flight_max: 64 * 1024, ..Limits::default() });
    let body = pattern(0, 300_000);
    let threads: Vec<_> = (0..4)
        .map(|_| {
            let (address, body) = (server.address, body.clone());
            std::thread::spawn(move || {
                let mut client = Client::connect(address);
                for n in 0..10 {
                    client.send(ECHO, n, &body);
                    assert_eq!(client.receive(), (n, body.clone()));
                }
            })
        })
        .collect();
    for thread in threads {
        thread.join().unwrap();
    }
    eventually("all memory given back", || server.listener().bytes_in_flight() == 0);
}

#[test]
fn requests_in_flight_are_limited_per_connection() {
    let server = Server::start(Limits { requests_in_flight_max: 4, ..Limits::default() });
    let mut client = server.connect();
    for n in 0..10 {
        client.send(PARK, n, b"x");
    }
    eventually("four ran", || server.toy.handled() == 4);
    server.assert_alive();
    assert_eq!(server.toy.parked.lock().len(), 4);
    for n in [8, 10] {
        server.toy.release();
        eventually("more got their turn", || server.toy.handled() == n + 1);
    }
    server.toy.release();
    for n in 0..10 {
        assert_eq!(client.receive().0, n);
    }
}

#[test]
fn a_client_that_reads_nothing_is_not_read_either_and_loses_nothing() {
    let server = Server::start(Limits { unsent_bytes_max: 2 * 1024 * 1024, ..Limits::default() });
    let mut client = server.connect();
    for n in 0..100 {
        client.send(LARGE, n, &i32::try_from(MIB).unwrap().to_be_bytes());
    }
    // Socket buffer sizes depend on the machine, but they never hold a hundred responses.
    let mut before = usize::MAX;
    eventually("request processing has stalled", || {
        pause(50);
        let after = server.toy.handled();
        std::mem::replace(&mut before, after) == after
    });
    assert!(before < 30, "{before} requests ran");
    assert!(server.listener().bytes_in_flight() < 5 * MIB as u64);
    let expected = pattern(0, MIB);
    for n in 0..100 {
        assert!(client.receive() == (n, expected.clone()), "response {n}");
    }
}

#[test]
fn a_client_that_keeps_reading_nothing_is_disconnected() {
    let server = Server::start(Limits { stall_ms_max: 10, idle_ms_max: 2_000, ..Limits::default() });
    let mut client = server.connect();
    // The body is never read, and generating a pattern of this length takes seconds.
    server.toy.large.lock().insert(50_000_000, vec![0; 50_000_000].into());
    client.send(LARGE, 1, &50_000_000_i32.to_be_bytes());
    eventually("it is disconnected", || server.toy.closed.load(Ordering::SeqCst) == 1);
    eventually("all memory given back", || server.listener().bytes_in_flight() == 0);
    server.assert_alive();
}

/// Connects clients that each request 50 MB and read nothing.
fn stalled_readers(server: &Server, count: usize) -> Vec<Client> {
    // A pattern of that length takes seconds to make.
    server.toy.large.lock().insert(50_000_000, vec![0; 50_000_000].into());
    let handled = server.toy.handled();
    let mut clients: Vec<Client> = (0..count).map(|_| server.connect()).collect();
    for client in &mut clients {
        client.send(LARGE, 1, &50_000_000_i32.to_be_bytes());
    }
    eventually("all requests ran", || server.toy.handled() == handled + count);
    clients
}

#[test]
fn unread_responses_take_no_request_memory() {
    let server = Server::start(Limits { bytes_in_flight_max: 1024 * 1024, ..Limits::default() });
    let _readers = stalled_readers(&server, 4);
    let gauges = server.listener().gauges();
    eventually("only responses count", || {
        gauges.response_bytes() > 200_000_000 && gauges.bytes_in_flight() == 0
    });
    let mut producer = server.connect();
    producer.send(SWALLOW, 1, &vec![0; 400_000]);
    assert_eq!(producer.receive().0, 1);
    assert_eq!(server.toy.closed.load(Ordering::SeqCst), 0);
}

#[test]
fn a_spent_response_budget_delays_large_responses_but_no_producer_or_node() {
    let limits = Limits { response_bytes_max: 1024 * 1024, stall_ms_max: 600_000, ..Limits::default() };
    let server = Server::start(limits);
    let readers = stalled_readers(&server, 6);
    eventually("the budget is spent", || server.listener().gauges().response_bytes() == 6 * 256 * 1024);
    let mut wide = server.connect();
    wide.send(ECHO, 1, &vec![0; 20_000]);
    eventually("a large request waits", || server.listener().waiting_count() == 1);
    server.assert_alive();
    let more_readers = stalled_readers(&server, 3);
    eventually("it is spent twice", || server.listener().gauges().response_bytes() == 9 * 256 * 1024);
    let mut client = server.connect();
    client.send(DESCRIBE, 1, &10_i32.to_be_bytes());
    eventually("a small request waits too", || server.listener().waiting_count() == 2);
    let mut producer = server.connect();
    producer.send(SWALLOW, 1, &vec![0; 400_000]);
    assert_eq!(producer.receive().0, 1);
    let mut node = connect_as(&server, NODE);
    node.send(DESCRIBE, 2, &10_i32.to_be_bytes());
    assert_eq!(node.receive().0, 2);
    assert_eq!(server.listener().waiting_count(), 2);
    drop((readers, more_readers));
    assert_eq!(wide.receive().0, 1);
    assert_eq!(client.receive(), (1, pattern(0, 10)));
}

#[test]
fn stalled_readers_are_closed_sooner_if_the_response_budget_is_spent() {
    let limits = Limits { response_bytes_max: 1024 * 1024, stall_ms_max: 100, ..Limits::default() };
    let server = Server::start(limits);
    let _readers = stalled_readers(&server, 6);
    eventually("the excess is closed", || server.toy.closed.load(Ordering::SeqCst) >= 2);
    server.assert_alive();
}

#[test]
fn nodes_and_heartbeats_pass_if_client_requests_have_spent_their_budget() {
    let server = Server::start(Limits { bytes_in_flight_max: 64 * 1024, ..Limits::default() });
    // Small frames, which spend the reserve too.
    let mut client = server.connect();
    for n in 0..6 {
        client.send(PARK, n, &vec![0; 16 * 1024 - 8]);
    }
    eventually("the sixth waits", || server.listener().waiting_count() == 1);
    server.assert_alive();
    // Longer than a client's first frame may be.
    let fetch = pattern(0, 600_000);
    let mut node = server.connect();
    for n in 0..2 {
        node.send(NODE, n, &fetch);
        assert_eq!(node.receive(), (n, fetch.clone()));
    }
    assert_eq!(server.listener().waiting_count(), 1);
}

#[test]
fn parked_requests_of_nodes_delay_no_other_node() {
    let server = Server::start(Limits { node_request_bytes_max: 64 * 1024, ..Limits::default() });
    let mut nodes: Vec<Client> = (0..4).map(|_| connect_as(&server, NODE)).collect();
    for node in &mut nodes {
        node.send(PARK, 1, &vec![0; 30_000]);
    }
    eventually("all are parked", || server.toy.parked.lock().len() == 4);
}

#[test]
fn appended_requests_free_their_memory_and_limit_only_their_own_connection() {
    let server = Server::start(Limits { bytes_in_flight_max: 100_000, ..Limits::default() });
    let gauges = server.listener().gauges();
    let body = vec![0; 20_000 - 8];
    let mut producer = server.connect();
    for n in 0..8 {
        producer.send(APPEND, n, &body);
    }
    eventually("the sixth exceeds the bound", || gauges.uncommitted_bytes() == 120_000);
    let mut other = server.connect();
    other.send(APPEND, 0, &body);
    eventually("another producer is served", || gauges.uncommitted_bytes() == 140_000);
    assert_eq!((server.toy.handled(), gauges.bytes_in_flight(), gauges.waiting_count()), (7, 0, 0));
    server.toy.release();
    eventually("the rest is read", || server.toy.handled() == 9);
    server.toy.release();
    for n in 0..8 {
        assert_eq!(producer.receive().0, n);
    }
    eventually("nothing is uncommitted", || gauges.uncommitted_bytes() == 0);
}

#[test]
fn a_client_that_sends_a_frame_too_slowly_is_disconnected() {
    let server = Server::start(Limits { stall_ms_max: 10, idle_ms_max: 100, ..Limits::default() });
    let whole = frame(ECHO, 1, &[0; 200]);
    for begun in [2, 20] {
        let mut client = server.connect();
        client.stream.write_all(&whole[..begun]).unwrap();
        client.assert_closed();
    }
}

#[test]
fn a_stalled_reader_or_sender_continues_if_no_client_needs_its_memory() {
    let server = Server::start(Limits { stall_ms_max: 10, ..Limits::default() });
    let mut reader = stalled_readers(&server, 1).remove(0);
    let (mut sender, whole) = (server.connect(), frame(ECHO, 1, &[0; 200]));
    sender.stream.write_all(&whole[..20]).unwrap();
    pause(300);
    sender.stream.write_all(&whole[20..]).unwrap();
    assert_eq!((sender.receive().0, reader.receive().1.len()), (1, 50_000_000));
}

#[test]
fn a_stalled_sender_is_closed_once_another_client_waits_for_its_memory() {
    let limits = Limits { bytes_in_flight_max: 1024 * 1024, stall_ms_max: 1_000, ..Limits::default() };
    let server = Server::start(limits);
    let (mut stalled, whole) = (server.connect(), frame(SWALLOW, 1, &vec![0; 50_000_000]));
    stalled.stream.write_all(&whole[..100]).unwrap();
    eventually("it holds half of the budget", || server.listener().bytes_in_flight() > 512 * 1024);
    let mut producer = server.connect();
    producer.send(SWALLOW, 2, &vec![0; 600_000]);
    assert_eq!(producer.receive().0, 2);
    stalled.assert_closed();
}

#[test]
fn idle_connections_are_closed_and_parked_ones_are_not() {
    let server = Server::start(Limits { idle_ms_max: 200, ..Limits::default() });
    let mut parked = server.connect();
    parked.send(PARK, 1, b"p");
    eventually("it is parked", || server.toy.handled() == 1);
    let mut silent = server.connect();
    let mut idle = server.connect();
    idle.send(ECHO, 1, b"i");
    assert_eq!(idle.receive().0, 1);
    silent.assert_closed();
    idle.assert_closed();
    pause(400);
    server.toy.release();
    assert_eq!(parked.receive().0, 1);
    parked.assert_closed();
}

#[test]
fn connections_over_the_limit_wait_until_one_ends() {
    let server = Server::start(Limits { connections_max: 2, ..Limits::default() });
    let mut first = server.connect();
    let mut second = server.connect();
    for client in [&mut first, &mut second] {
        client.send(ECHO, 1, b"");
        client.receive();
    }
    let mut third = server.connect();
    third.send(ECHO, 3, b"third");
    second.send(ECHO, 2, b"");
    second.receive();
    assert_eq!((server.toy.handled(), server.listener().connection_count()), (3, 2));
    drop(first);
    assert_eq!(third.receive(), (3, b"third".to_vec()));
}

/// A server with two client permits and two node permits.
fn small_node(connections_per_ip_max: u32) -> Server {
    let limits = Limits { connections_max: 2, node_connections_max: 2, ..Limits::default() };
    Server::start(Limits { connections_per_ip_max, ..limits })
}

fn connect_as(server: &Server, api_key: i16) -> Client {
    let mut client = server.connect();
    client.send(api_key, 1, b"");
    client.receive();
    client
}

/// Even if all queued clients are silent, the oldest is evicted so that the next connection is inspected.
#[test]
fn nodes_are_admitted_however_many_clients_wait() {
    let server = small_node(Limits::default().connections_per_ip_max);
    let clients = [connect_as(&server, ECHO), connect_as(&server, ECHO)];
    let mut waiting: Vec<Client> = (0..2 * ADMISSION_QUEUE_MAX).map(|_| server.connect()).collect();
    let mut node = connect_as(&server, NODE);
    waiting[0].assert_closed();
    let mut last = waiting.pop().unwrap();
    last.send(ECHO, 3, b"last");
    node.send(NODE, 2, b"");
    assert_eq!(node.receive().0, 2);
    assert_eq!((server.toy.handled(), server.listener().connection_count()), (4, 3));
    drop((clients, waiting));
    assert_eq!(last.receive(), (3, b"last".to_vec()), "a client that has waited gets its turn");
}

#[test]
fn nodes_use_no_client_permits() {
    let server = small_node(2);
    let _nodes = [connect_as(&server, NODE), connect_as(&server, NODE)];
    let _clients = [connect_as(&server, ECHO), connect_as(&server, ECHO)];
    assert_eq!(server.listener().connection_count(), 4);
}

#[test]
fn nodes_are_exempt_from_the_per_address_limit() {
    let server =
        Server::start(Limits { connections_per_ip_max: 1, node_connections_max: 1, ..Limits::default() });
    let _client = connect_as(&server, ECHO);
    let _node = connect_as(&server, NODE);
    let mut other = server.connect();
    other.send(ECHO, 1, b"");
    other.assert_closed();
}

/// At one connection a second, the last client would wait longer than the test's timeout.
#[test]
fn clients_over_the_creation_rate_wait_and_nodes_do_not() {
    let limits = Limits { creation_rate_max: 1, node_connections_max: 2, ..Limits::default() };
    let server = Server::start(limits.clone());
    let mut clients: Vec<Client> = (0..100).map(|_| server.connect()).collect();
    for client in &mut clients {
        client.send(ECHO, 1, b"");
    }
    eventually("a client beyond the burst has its turn", || 10 < server.toy.handled());
    let _node = connect_as(&server, NODE);
    assert!(server.toy.handled() < clients.len());
    let raised = [("max.connection.creation.rate".to_owned(), "1000".to_owned())];
    server.listener().live_limits().follow(&limits, &raised.into_iter().collect());
    for client in &mut clients {
        assert_eq!(client.receive().0, 1);
    }
}

#[test]
fn throttled_clients_block_neither_later_clients_nor_shutdown() {
    let security =
        ListenerSecurity { creation_rate: Some(CreationRate::new(1).into()), ..ListenerSecurity::default() };
    let mut server = Server::start_with("127.0.0.1", Limits::default(), &security.into());
    // These clients disconnect while throttled.
    for _ in 0..100 {
        server.connect().send(ECHO, 1, b"");
    }
    server.assert_alive();
    assert!(server.toy.handled() < 100);
    let _waiting: Vec<Client> = (0..100).map(|_| server.connect()).collect();
    eventually("all are accepted", || 100 <= server.listener().connection_count());
    let listener = server.listener.take().unwrap();
    assert_eq!(server.runtime.block_on(listener.shut_down(Duration::from_secs(30))), 0);
}

#[test]
fn an_address_over_its_limit_is_refused() {
    let server = Server::start(Limits { connections_per_ip_max: 2, ..Limits::default() });
    let [_first, second] = std::array::from_fn(|_| {
        let mut client = server.connect();
        client.send(ECHO, 1, b"");
        client.receive();
        client
    });
    server.connect().assert_closed();
    drop(second);
    eventually("its slot is free", || server.listener().connection_count() == 1);
    server.assert_alive();
}

#[test]
fn a_close_is_reported_once_and_is_not_delayed_by_parked_requests() {
    let server = Server::start(Limits::default());
    for n in 1..=20 {
        let mut client = server.connect();
        client.send(PARK, 1, b"x");
        eventually("it is parked", || server.toy.handled() == n);
        if n % 2 == 0 {
            client.send(ECHO, 2, b"behind");
            eventually("it ran", || server.toy.handled() > n || n % 2 == 0);
        }
        drop(client);
        server.toy.handled.store(n, Ordering::SeqCst);
        eventually("it is closed", || server.toy.closed.load(Ordering::SeqCst) == n);
        server.toy.handled.store(n, Ordering::SeqCst);
    }
    server.toy.release();
    eventually("all memory given back", || server.listener().bytes_in_flight() == 0);
    assert_eq!(server.toy.closed.load(Ordering::SeqCst), 20);
}

#[test]
fn shutdown_completes_requests_in_flight_and_reads_no_more() {
    let mut server = Server::start(Limits::default());
    let mut parked = server.connect();
    parked.send(PARK, 1, b"finish me");
    let mut half = server.connect();
    half.stream.write_all(&frame(ECHO, 1, b"never finished")[..10]).unwrap();
    eventually("it is parked", || server.toy.handled() == 1);
    // A connection that is not accepted yet would close with the listening socket, just before the others are notified.
    eventually("both are connected", || server.listener().connection_count() == 2);
    let listener = server.listener.take().unwrap();
    let ended = server.runtime.spawn(listener.shut_down(Duration::from_secs(20)));
    half.assert_closed();
    assert!(TcpStream::connect(server.address).is_err(), "the listening socket is closed");
    parked.send(ECHO, 2, b"too late");
    server.toy.release();
    assert_eq!(parked.receive(), (1, b"finish me".to_vec()));
    parked.assert_closed();
    assert_eq!(server.runtime.block_on(ended).unwrap(), 0);
    assert_eq!(server.toy.handled(), 1);
}

#[test]
fn shutdown_aborts_requests_that_do_not_finish() {
    let mut server = Server::start(Limits::default());
    let mut parked = server.connect();
    parked.send(PARK, 1, b"never released");
    eventually("it is parked", || server.toy.handled() == 1);
    let listener = server.listener.take().unwrap();
    assert_eq!(server.runtime.block_on(listener.shut_down(Duration::from_millis(50))), 1);
    parked.assert_closed();
    assert_eq!(server.toy.closed.load(Ordering::SeqCst), 1);
}

#[test]
fn the_broker_learns_the_address_that_was_dialled() {
    let server = Server::start_on("::", Limits::default());
    for host in ["127.0.0.1", "127.0.0.2", "[::1]"] {
        let address: SocketAddr = format!("{host}:{}", server.address.port()).parse().unwrap();
        let Ok(stream) = TcpStream::connect(address) else {
            assert_eq!(host, "[::1]", "a machine may lack IPv6");
            continue;
        };
        let mut client = Client { stream };
        client.send(ECHO, 1, b"");
        client.receive();
        let connections = server.toy.connections.lock();
        let connection = connections.last().unwrap();
        assert_eq!(connection.local, address);
        assert_eq!(connection.peer, client.stream.local_addr().unwrap());
    }
}

#[test]
fn bind_errors_distinguish_a_used_port_a_foreign_address_and_an_unknown_name() {
    let server = Server::start(Limits::default());
    let port = server.address.port();
    let error =
        |host: &str, port| server.runtime.block_on(bind(host, port, SocketOptions::default())).unwrap_err();
    assert!(matches!(error("127.0.0.1", port), BindError::InUse { .. }));
    assert!(matches!(error("::", port), BindError::InUse { .. }));
    assert!(matches!(error("192.0.2.1", 0), BindError::NotLocal { .. }));
    assert!(matches!(error("no.such.host.invalid", 0), BindError::UnknownHost { .. }));
    let text = error("127.0.0.1", port).to_string();
    assert!(text.contains("CHRONIK_KAFKA_PORT") && !text.contains('\n'), "{text}");
}

#[test]
fn localhost_listens_on_the_same_port_of_each_of_its_addresses() {
    let server = Server::start_on("localhost", Limits::default());
    let addresses = server.listener().addresses();
    assert!(addresses.iter().any(|address| address.ip() == Ipv4Addr::LOCALHOST), "{addresses:?}");
    assert!(addresses.iter().all(|address| address.port() == server.address.port()), "{addresses:?}");
    server.assert_alive();
}

/// Many clients with mixed requests in flight expose races that a single client cannot.
#[test]
fn concurrent_clients_each_get_their_own_responses() {
    let server = Server::start(Limits { bytes_in_flight_max: 512 * 1024, ..Limits::default() });
    let clients: Vec<_> = (0..8)
        .map(|seed| {
            let address = server.address;
            std::thread::spawn(move || {
                let mut rng = rng(seed);
                let mut client = Client::connect(address);
                for round in 0..40 {
                    let mut expected = Vec::new();
                    for n in 0..rng.random_range(1..20) {
                        let mut body = rng.random_range(0..3_i32).to_be_bytes().to_vec();
                        let len = rng.random_range(0..20) * rng.random_range(0..1_000);
                        body.extend(pattern(usize::from(seed), len));
                        let later = rng.random_range(0..4) == 0;
                        client.send(if later { LATER } else { ECHO }, n, &body);
                        expected.push((n, if later { body.split_off(4) } else { body }));
                    }
                    for response in expected {
                        assert!(client.receive() == response, "client {seed}, round {round}");
                    }
                }
            })
        })
        .collect();
    for client in clients {
        client.join().unwrap();
    }
    eventually("all memory given back", || server.listener().bytes_in_flight() == 0);
    let mut rest = Vec::new();
    let mut client = server.connect();
    client.stream.shutdown(Shutdown::Write).unwrap();
    assert_eq!(client.stream.read_to_end(&mut rest).unwrap(), 0);
}

#[test]
fn shutdown_completes_a_held_request() {
    let mut server = Server::start(Limits::default());
    let mut client = server.connect();
    client.send(PARK, 1, b"finish me");
    client.send(LAST, 2, b"me too");
    eventually("one ran", || server.toy.handled() == 1);
    pause(100);
    let listener = server.listener.take().unwrap();
    let ended = server.runtime.spawn(listener.shut_down(Duration::from_secs(20)));
    pause(100);
    server.toy.release();
    assert_eq!(client.receive(), (1, b"finish me".to_vec()));
    let second = client.try_receive();
    assert_eq!(server.runtime.block_on(ended).unwrap(), 0);
    assert_eq!(second.unwrap(), (2, b"me too".to_vec()));
}

/// No request is lost, for any mix of requests and even with tight limits.
#[test]
fn held_and_ordinary_requests_all_get_responses() {
    for seed in 0..40_u8 {
        let limits = Limits {
            bytes_in_flight_max: 1 << 17,
            requests_in_flight_max: 1 + usize::from(seed % 5),
            unsent_bytes_max: 1 << 12,
            ..Limits::default()
        };
        let server = Server::start(limits);
        let address = server.address;
        let clients: Vec<_> = (0..8_u8)
            .map(|number| {
                std::thread::spawn(move || {
                    let mut rng = rng(seed.wrapping_mul(31).wrapping_add(number));
                    let mut client = Client::connect(address);
                    client.send(ECHO, -1, b"");
                    assert_eq!(client.receive().0, -1);
                    let mut writer = client.stream.try_clone().unwrap();
                    let mut bytes = Vec::new();
                    let mut expected = Vec::new();
                    for n in 0..300_i32 {
                        match rng.random_range(0..10) {
                            0 => bytes.extend(frame(LATER, n, &rng.random_range(0..3_i32).to_be_bytes())),
                            1 | 2 => bytes.extend(frame(LAST, n, &vec![1; rng.random_range(0..20_000)])),
                            3 => {
                                bytes.extend(frame(LARGE, n, &rng.random_range(0..20_000_i32).to_be_bytes()));
                            }
                            4 => {
                                bytes.extend(frame(NOTHING, n, b""));
                                continue;
                            }
                            5 => bytes.extend(frame(SWALLOW, n, &vec![1; rng.random_range(0..70_000)])),
                            6 | 7 => bytes.extend(frame(LAST, n, b"small")),
                            _ => bytes.extend(frame(ECHO, n, b"small")),
                        }
                        expected.push(n);
                    }
                    let writing = std::thread::spawn(move || writer.write_all(&bytes).unwrap());
                    for n in expected {
                        assert_eq!(
                            client.try_receive().map(|response| response.0).ok(),
                            Some(n),
                            "seed {seed}, client {number}"
                        );
                    }
                    writing.join().unwrap();
                })
            })
            .collect();
        for client in clients {
            client.join().unwrap();
        }
    }
}

/// A frame waits for memory, and one to three of its bytes have come with its length.
#[test]
fn a_frame_that_has_waited_for_memory_begins_with_its_first_byte() {
    for early in 4..=12 {
        let server = Server::start(Limits { bytes_in_flight_max: 100_000, ..Limits::default() });
        let mut client = server.connect();
        client.send(ECHO, 1, b"");
        assert_eq!(client.receive().0, 1);
        // Each takes almost half of the memory.
        let mut others = [server.connect(), server.connect()];
        for other in &mut others {
            other.send(PARK, 1, &pattern(0, 45_000));
        }
        eventually("both are parked", || server.toy.handled() == 3);
        let bytes = frame(ECHO, 2, &pattern(0, 30_000));
        client.stream.write_all(&bytes[..early]).unwrap();
        pause(50);
        server.toy.release();
        for other in &mut others {
            assert_eq!(other.receive().0, 1);
        }
        pause(50);
        client.stream.write_all(&bytes[early..]).unwrap();
        // If bytes were lost at its start, the frame would take bytes from the next one.
        client.send(ECHO, 3, b"");
        let (correlation, body) = client.receive();
        assert!(
            correlation == 2 && body == pattern(0, 30_000),
            "{early} bytes had come: {correlation:#010x}"
        );
    }
}
