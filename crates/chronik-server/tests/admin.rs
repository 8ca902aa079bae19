//! What the command line and the console ask, put to the real binary.
#![expect(clippy::unwrap_used, reason = "a test's helpers fail the test")]

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use chronik_admin::{Layout, Place, create_topics, delete_topics, offsets_at};
use chronik_client::{Bootstrap, Client, Deadline, parse_addresses};

/// A single node that ends with the test.
struct Node {
    process: Child,
    _directory: tempfile::TempDir,
}

impl Drop for Node {
    fn drop(&mut self) {
        drop(self.process.kill().and_then(|()| self.process.wait()));
    }
}

fn patience() -> Deadline {
    Deadline::after(Duration::from_mins(1))
}

fn start() -> (Node, Client) {
    let directory = tempfile::tempdir().unwrap();
    let process = Command::new(env!("CARGO_BIN_EXE_chronik-server"))
        .env_clear()
        .envs([("CHRONIK_BIND", "127.0.0.1"), ("CHRONIK_KAFKA_PORT", "0"), ("CHRONIK_HTTP_PORT", "0")])
        .env("CHRONIK_DATA_DIR", directory.path())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut node = Node { process, _directory: directory };
    let mut lines = BufReader::new(node.process.stdout.as_mut().unwrap()).lines().map(Result::unwrap);
    let line = lines.find(|line| line.contains("Address ")).unwrap();
    let addresses = parse_addresses(line.split_whitespace().nth(1).unwrap(), 0).unwrap();
    let bootstrap = Bootstrap { addresses, origin: "the test".to_owned(), security: Arc::default() };
    (node, Client::connect(&bootstrap, patience()).unwrap())
}

#[test]
fn a_topic_that_is_deleted_meanwhile_keeps_back_no_offsets_of_others() {
    let (_node, client) = start();
    let names = ["gone", "kept"].map(str::to_owned);
    create_topics(&client, &names, Some(1), None, &[], false, patience()).unwrap();
    let layout = Layout::of(&client, &names, patience()).unwrap();
    delete_topics(&client, &names[..1], patience()).unwrap();
    let ends = offsets_at(&client, &layout, layout.ids(), Place::End, patience()).unwrap();
    assert_eq!(ends.keys().map(ToString::to_string).collect::<Vec<_>>(), ["kept-0"]);
}
