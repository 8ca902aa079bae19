//! Sends file regions to clients, by copying and with `sendfile`.
#![expect(clippy::unwrap_used, clippy::expect_used, reason = "a test's helpers fail the test")]

#[expect(unreachable_pub, dead_code, reason = "each test file uses a part of it")]
mod toy;

use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use chronik_disk::DiskFile as _;
use chronik_net::{FileSend, Limits};
use toy::file::TestFile;
use toy::{ECHO, PARK, REGION, Server, eventually, frame, pattern};

const FILE_BYTES: usize = 3_000_000;

fn region(position: usize, len: usize) -> Vec<u8> {
    let numbers = [position, len].map(|number| i64::try_from(number).unwrap().to_be_bytes());
    numbers.concat()
}

fn each_way(check: impl Fn(&Server, &Arc<TestFile>)) {
    for (file_send, shows_descriptor, is_cached) in [
        (FileSend::Copy, true, true),
        (FileSend::Auto, true, true),
        (FileSend::Auto, true, false),
        (FileSend::Sendfile, true, true),
        (FileSend::Sendfile, false, true),
    ] {
        let server = Server::start(Limits { file_send, ..Limits::default() });
        let file = TestFile::serve(&server, FILE_BYTES);
        file.shows_descriptor.store(shows_descriptor, SeqCst);
        file.is_cached.store(is_cached, SeqCst);
        check(&server, &file);
        eventually("all memory given back", || server.listener().bytes_in_flight() == 0);
    }
}

#[test]
fn regions_arrive_intact_between_other_parts() {
    each_way(|server, _| {
        let mut client = server.connect();
        let regions =
            [(0, 1), (0, FILE_BYTES), (17, 16_384), (1, 16_385), (2_999_999, 1), (5, 300_000), (0, 0)];
        let mut requests = Vec::new();
        for (n, (position, len)) in (0..).zip(regions) {
            requests.extend(frame(REGION, n * 2, &region(position, len)));
            requests.extend(frame(ECHO, n * 2 + 1, b"between"));
        }
        client.stream.write_all(&requests).unwrap();
        for (n, (position, len)) in (0..).zip(regions) {
            let (correlation, body) = client.receive();
            let mut expected = pattern(position, len);
            expected.extend(b"end");
            assert!(correlation == n * 2 && body == expected, "region {position}+{len}");
            assert_eq!(client.receive(), (n * 2 + 1, b"between".to_vec()));
        }
    });
}

/// One system call takes 64 parts, including the response header.
#[test]
fn a_region_arrives_behind_any_number_of_small_parts() {
    each_way(|server, _| {
        let mut client = server.connect();
        for part_count in [62, 63, 64, 127, 128, 5_000] {
            client.send(REGION, 1, &[region(7, 300_000), pattern(1, part_count)].concat());
            let expected = [pattern(1, part_count), pattern(7, 300_000), b"end".to_vec()].concat();
            assert!(client.receive() == (1, expected), "behind {part_count} parts");
        }
    });
}

#[test]
fn a_file_shorter_than_its_region_closes_only_that_connection() {
    each_way(|server, file| {
        file.truncate(1000).unwrap();
        let mut client = server.connect();
        client.send(REGION, 1, &region(0, 300_000));
        assert!(client.try_receive().is_err());
        server.assert_alive();
    });
}

#[test]
fn slow_readers_of_large_regions_get_all_of_them() {
    each_way(|server, _| {
        let mut client = server.connect();
        for n in 0..10 {
            client.send(REGION, n, &region(0, FILE_BYTES));
        }
        toy::pause(50);
        let mut expected = pattern(0, FILE_BYTES);
        expected.extend(b"end");
        for n in 0..10 {
            assert!(client.receive() == (n, expected.clone()), "response {n}");
        }
    });
}

#[test]
#[cfg(target_os = "linux")]
fn a_mebibyte_takes_four_reads_unless_sendfile_applies() {
    for (file_send, is_cached, len, read_counts) in [
        (FileSend::Copy, true, 1 << 20, 4..=4),
        (FileSend::Sendfile, false, 1 << 20, 4..=4),
        (FileSend::Sendfile, true, 1_000, 0..=0),
        (FileSend::Auto, true, 1_000, 1..=1),
        // If the socket takes only a part, a small remainder is copied.
        (Limits::default().file_send, true, 1 << 20, 0..=1),
    ] {
        let server = Server::start(Limits { file_send, ..Limits::default() });
        let file = TestFile::serve(&server, len);
        file.is_cached.store(is_cached, SeqCst);
        let mut client = server.connect();
        client.send(REGION, 1, &region(0, len));
        assert_eq!(client.receive().1.len(), len + 3);
        assert!(read_counts.contains(&file.read_count.load(SeqCst)), "{file_send:?} {is_cached} {len}");
    }
}

#[test]
fn only_an_uncached_region_is_read_ahead_and_only_once() {
    each_way(|server, file| {
        let mut client = server.connect();
        client.send(REGION, 1, &region(0, 1 << 20));
        client.receive();
        assert_eq!(file.read_ahead_count.load(SeqCst), usize::from(!file.is_cached.load(SeqCst)));
    });
}

#[test]
fn cached_regions_are_sent_while_more_readers_than_threads_wait_for_the_disk() {
    let server = Server::start(Limits { cold_reads_max: 4, ..Limits::default() });
    let fetch = || {
        let mut client = server.connect();
        client.send(REGION, 1, &region(0, 300_000));
        client
    };
    let cold = TestFile::serve(&server, 300_000);
    cold.is_cached.store(false, SeqCst);
    let gate = cold.gate.write();
    let blocked: Vec<_> = (0..20).map(|_| fetch()).collect();
    for client in &blocked {
        client.stream.peek(&mut [0]).unwrap();
    }
    eventually("four reads wait", || cold.read_count.load(SeqCst) >= 4);
    TestFile::serve(&server, 300_000);
    let expected = fetch().receive();
    assert_eq!(cold.read_count.load(SeqCst), 4);
    drop(gate);
    assert!(blocked.into_iter().all(|mut client| client.receive() == expected));
}

#[test]
fn a_deferred_job_runs_on_its_connection_and_is_dropped_after_a_close() {
    let server = Server::start(Limits::default());
    let mut client = server.connect();
    client.send(PARK, 1, b"parked");
    eventually("the request is parked", || server.toy.handled() == 1);
    let (connection, toy) = (Arc::clone(&server.toy.connections.lock()[0]), Arc::clone(&server.toy));
    connection.defer(move || {
        assert!(tokio::task::try_id().is_some());
        toy.release();
    });
    assert_eq!(client.receive(), (1, b"parked".to_vec()));
    connection.defer(|| panic!("requested by the test"));
    assert!(client.try_receive().is_err());
    let state = Arc::new(());
    let held = Arc::downgrade(&state);
    connection.defer(move || panic!("ran with {state:?}"));
    assert_eq!(held.strong_count(), 0);
}
