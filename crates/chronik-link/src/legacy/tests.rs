use std::io::Write as _;

use bytes::BufMut as _;
use chronik_protocol::records::BatchIter;

use super::*;
use crate::batches::{filler, first_header, is_same};

const GZIP: u8 = 1;
const APPEND_TIME: u8 = 8;

fn message(magic: u8, offset: i64, attributes: u8, value: &[u8]) -> Vec<u8> {
    let mut body = vec![magic, attributes];
    if magic == 1 {
        body.put_i64(offset.saturating_add(1_000));
    }
    body.put_i32(-1);
    body.put_i32(value.len().try_into().unwrap());
    body.put_slice(value);
    let mut crc = flate2::Crc::new();
    crc.update(&body);
    let length = u32::try_from(body.len() + 4).unwrap();
    [&offset.to_be_bytes()[..], &length.to_be_bytes(), &crc.sum().to_be_bytes(), &body].concat()
}

fn wrapper(magic: u8, offset: i64, attributes: u8, inner: &[i64]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    for offset in inner {
        encoder.write_all(&message(magic, *offset, 0, b"value")).unwrap();
    }
    message(magic, offset, GZIP | attributes, &encoder.finish().unwrap())
}

#[test]
fn messages_keep_their_offsets_and_timestamps() {
    // The base offset, the last delta, the record count and the largest timestamp.
    for (entry, expected) in [
        (message(0, 7, 0, b"value"), (7, 0, 1, -1)),
        (message(1, 7, 0, b"value"), (7, 0, 1, 1_007)),
        (wrapper(0, 9, 0, &[5, 6, 9]), (5, 4, 3, -1)),
        (wrapper(1, 9, 0, &[0, 1, 4]), (5, 4, 3, 1_004)),
        (wrapper(1, 9, APPEND_TIME, &[1, 4]), (6, 3, 2, 1_009)),
    ] {
        let it = first_header(&convert(entry.into()).batches).unwrap().unwrap();
        assert_eq!(
            (it.base_offset.get(), it.last_offset_delta, it.record_count, it.max_timestamp.get()),
            expected
        );
    }
}

#[test]
fn mixed_response_that_is_cut_anywhere_yields_its_whole_entries() {
    let entries = [message(0, 0, 0, &[0; 99]), filler(Offset(1)).to_vec(), wrapper(1, 3, 0, &[0, 1])];
    let all = Bytes::from(entries.concat());
    for length in 0..=all.len() {
        let Converted { batches, error } = convert(all.slice(..length));
        let whole_count = (1..=3).filter(|count| entries[..*count].concat().len() <= length).count();
        assert_eq!((BatchIter::new(&batches).map_while(Result::ok).count(), error), (whole_count, None));
        first_header(&batches).unwrap();
    }
}

#[test]
fn conversion_ends_at_an_invalid_message() {
    let mut flipped = message(1, 1, 0, b"value");
    flipped[20] ^= 1;
    for invalid in [
        flipped,
        vec![0; 40],
        message(1, 1, GZIP, b"not gzip"),
        message(1, 1, 7, b"unknown codec"),
        message(1, i64::MAX, 0, b""),
        wrapper(1, 1, 0, &[]),
        wrapper(1, 1, 0, &[0, 5]),
        wrapper(1, 1, 0, &[0, i64::MIN]),
        wrapper(0, 3, 0, &[3, 3]),
    ] {
        let converted = convert([message(1, 0, 0, b""), invalid, message(1, 9, 0, b"")].concat().into());
        assert!(converted.error.is_some());
        assert_eq!(BatchIter::new(&converted.batches).count(), 1);
    }
}

#[test]
fn wrapper_without_its_first_messages_is_the_same_only_in_a_compacted_topic() {
    let header =
        |inner: &[i64]| first_header(&convert(wrapper(0, 9, 0, inner).into()).batches).unwrap().unwrap();
    let (whole, cleaned) = (header(&[7, 8, 9]), header(&[8, 9]));
    assert!(is_same(&whole, &cleaned, true));
    assert!(!is_same(&whole, &cleaned, false) && !is_same(&cleaned, &whole, true));
}
