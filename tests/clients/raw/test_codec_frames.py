"""Produces each compressed stream of codec_frames.py and checks whether the broker accepts it."""

from __future__ import annotations

import time

import pytest
from codec_frames import CASES
from record_helpers import CODECS, produce_v8, topic_with

from checks import expect
from wire import Batch, Connection, fetch

pytestmark = [pytest.mark.suite("raw"), pytest.mark.full]


def batch_of(codec: str, stream: bytes) -> bytes:
    now_ms = int(time.time() * 1000)
    return Batch(stream, 2, CODECS[codec], base_timestamp_ms=now_ms, max_timestamp_ms=now_ms).encode()


@pytest.mark.parametrize("codec", CASES)
def test_stream_is_accepted_only_if_kafka_consumers_can_read_it(bootstrap: str, codec: str) -> None:
    with Connection(bootstrap) as connection:
        topic = topic_with(connection)
        for label, stream, is_accepted in CASES[codec]():
            before = fetch(connection, topic)[1]
            code, _, _ = produce_v8(connection, topic, batch_of(codec, stream))
            expect(f"{label}: accepted", code == 0, is_accepted)
            expect(f"{label}: records", fetch(connection, topic)[1] - before, 2 if is_accepted else 0)
