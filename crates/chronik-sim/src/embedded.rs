//! The codec of the messages that classic group members embed in their requests.

use bytes::Bytes;
use chronik_protocol::messages::Message;
use chronik_protocol::wire::{Reader, Writer};

pub(crate) fn encode(message: &impl Message, version: i16) -> Bytes {
    let mut writer = Writer::new();
    writer.i16(version);
    message.encode(&mut writer, version).expect("the client sets only the fields of its version");
    writer.into_bytes()
}

pub(crate) fn decode<M: Message>(bytes: &Bytes) -> Option<M> {
    let mut reader = Reader::new(bytes);
    let version = reader.i16().ok()?;
    M::decode(&mut reader, version).ok()
}
