"""Makes a source look like an old Kafka, by changing its responses in the proxy."""

from __future__ import annotations

import gzip
import struct
import time
import zlib

from kafka.codec import lz4_encode, snappy_encode
from link_site import Batch, split_batches
from link_source import Source

import wire
from schema_codec import Codec

OFFSET_FETCH, LIST_GROUPS = 9, 16
# The newest versions of the APIs that a link uses.
VERSIONS = {
    "2.1": {wire.FETCH: 10, wire.LIST_OFFSETS: 4, wire.METADATA: 7, OFFSET_FETCH: 5, LIST_GROUPS: 2},
    "2.7": {wire.FETCH: 12, wire.LIST_OFFSETS: 5, wire.METADATA: 9, OFFSET_FETCH: 7, LIST_GROUPS: 4},
}
NONE, GZIP, SNAPPY, LZ4 = range(4)
LZ4_CHECKSUM_AT = 14


def imitate(source: Source, release: str, delay_s: float = 0) -> None:
    """Announce the versions of a release, and delay each response.

    A batch whose first value is `old MAGIC CODEC` is served in that message format.
    """

    def translate(key: int, version: int, frame: bytes) -> bytes:
        time.sleep(delay_s)
        if key != wire.FETCH and (key, version) != (wire.API_VERSIONS, 0):
            return frame
        codec = Codec(source.schemas.by_name["FetchResponse" if key == wire.FETCH else "ApiVersionsResponse"], version)
        body_at = 5 if codec.is_flexible else 4
        response = codec.decode(wire.Reader(frame[body_at:]))
        for api in response.get("ApiKeys", []):
            api["MaxVersion"] = VERSIONS[release].get(api["ApiKey"], api["MaxVersion"])
        for topic in response.get("Responses", []):
            for partition in topic["Partitions"]:
                partition["Records"] = b"".join(map(_downgrade, split_batches(partition["Records"] or b"")))
        return frame[:body_at] + codec.encode(response)

    source.proxy.translate = translate


def _message(magic: int, offset: int, timestamp: int, key: bytes | None, value: bytes | None, codec: int = 0) -> bytes:
    body = bytes([magic, codec]) + (wire.i64(timestamp) if magic else b"")
    body += b"".join(wire.i32(-1) if it is None else wire.i32(len(it)) + it for it in (key, value))
    return struct.pack(">qiI", offset, len(body) + 4, zlib.crc32(body)) + body


def _downgrade(batch: Batch) -> bytes:
    records = batch.records()
    if not records or not (records[0].value or b"").startswith(b"old "):
        return batch.data
    magic, codec = map(int, records[0].value.split()[1:])
    base = records[0].offset if magic and codec else 0
    messages = b"".join(_message(magic, it.offset - base, it.timestamp, it.key, it.value) for it in records)
    if codec == NONE:
        return messages
    value = bytearray({GZIP: gzip.compress, SNAPPY: snappy_encode, LZ4: lz4_encode}[codec](messages))
    if (magic, codec) == (0, LZ4):
        # In format 0, Kafka computes the checksum of the frame's header incorrectly.
        value[LZ4_CHECKSUM_AT if value[4] & 8 else LZ4_CHECKSUM_AT - 8] ^= 1
    return _message(magic, records[-1].offset, records[-1].timestamp, None, bytes(value), codec)
