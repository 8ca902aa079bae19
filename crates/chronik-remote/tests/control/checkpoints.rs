//! The format and the order of checkpoints.

use chronik_metadata::NoteFlush;
use chronik_remote::checkpoint::{self, Checkpoint};
use chronik_remote::flush::{FlushRequest, FlushResult, heads_digest};

use crate::cluster::{Cluster, partition, run};

#[test]
fn checkpoint_returns_its_image_and_never_a_damaged_one() {
    let mut cluster = Cluster::new();
    cluster.create_topic("orders", 1, 2);
    cluster.upload(partition(1, 0), 1);
    let (image, key) = (cluster.image(), cluster.checkpoint(7).key());
    let bytes = cluster.bucket.read(&key);
    let decoded = Checkpoint::decode(&key, &bytes).unwrap();
    assert_eq!((&decoded.image, decoded.info.taken_at_ms), (&*image, 7));
    for position in 0..bytes.len() {
        let mut damaged = bytes.to_vec();
        damaged[position] ^= 0x10;
        // The compressed frame has unused bits.
        assert!(Checkpoint::decode(&key, &damaged).ok().is_none_or(|it| it == decoded), "byte {position}");
        assert!(Checkpoint::decode(&key, &bytes[..position]).is_err(), "{position} bytes");
    }
    assert!(Checkpoint::decode("checkpoints/1/999", &bytes).is_err());
}

#[test]
fn checkpoints_are_ordered_by_index_and_not_by_text_or_time() {
    let mut cluster = Cluster::new();
    let ids: Vec<_> = (0..12).map(|_| cluster.checkpoint(-1)).collect();
    cluster.bucket.write("checkpoints/1/notes.txt", "");
    cluster.bucket.write("checkpoints/1/099", "");
    assert_eq!(run(checkpoint::list(&cluster.store())).unwrap(), ids);
}

#[test]
fn checkpoints_after_a_flush_are_complete_until_the_next_upload() {
    let mut cluster = Cluster::new();
    let is_complete = |cluster: &mut Cluster| {
        let id = cluster.checkpoint(1);
        run(checkpoint::read_info(&cluster.store(), id)).unwrap().is_complete
    };
    cluster.create_topic("orders", 1, 1);
    cluster.upload(partition(1, 0), 1);
    assert!(!is_complete(&mut cluster));
    cluster.apply(vec![NoteFlush { digest: Some(heads_digest(&cluster.image())) }.into()]);
    assert!(is_complete(&mut cluster) && is_complete(&mut cluster));
    cluster.upload(partition(1, 0), 1);
    assert!(!is_complete(&mut cluster));
}

#[test]
fn flush_messages_are_parsed_as_they_were_written() {
    let request = FlushRequest { id: u64::MAX, wait_ms: 5 };
    assert_eq!(FlushRequest::parse(&request.to_string()), Some(request));
    let failed = FlushResult { id: 1, checkpoint: None, causes: vec!["a: b".to_owned(), "c".to_owned()] };
    let complete = FlushResult { id: 2, checkpoint: Some(Cluster::new().checkpoint(0)), causes: Vec::new() };
    for result in [failed, complete] {
        assert_eq!(FlushResult::parse(&result.to_string()), Some(result));
    }
}
