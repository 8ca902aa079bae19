"""Produce, consume, query and metadata tests with kcat."""

from __future__ import annotations

import json
import subprocess

import pytest

from checks import expect
from data import BASE_TIMESTAMP_MS, topic_name
from prerequisites import program
from wire import FIND_COORDINATOR, advertised_keys, codecs_of_batches

pytestmark = [pytest.mark.suite("kcat"), pytest.mark.default, pytest.mark.needs("kcat")]

TIMEOUT_S = 40
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]


def kcat(bootstrap: str, *arguments: str, given: bytes = b"", code: int = 0) -> bytes:
    """Run kcat, check its exit code and return its standard output."""
    done = subprocess.run(
        [program("kcat"), "-b", bootstrap, *arguments], input=given, capture_output=True, timeout=TIMEOUT_S, check=False
    )
    expect(f"exit code of kcat {' '.join(arguments)} ({done.stderr.decode()[:300]})", done.returncode, code)
    return done.stdout


def consume(bootstrap: str, topic: str, shape: str, *arguments: str) -> bytes:
    return kcat(bootstrap, "-C", "-q", "-e", "-t", topic, "-p", "0", "-o", "beginning", "-f", shape, *arguments)


@pytest.mark.parametrize("name", CODECS)
def test_codec_round_trip(bootstrap: str, name: str) -> None:
    topic = topic_name(f"kcat-{name}")
    lines = [f"key{index}|value {index} {'x' * (index % 90)}" for index in range(5000)]
    given = "\n".join(lines).encode()
    kcat(bootstrap, "-P", "-t", topic, "-p", "0", "-z", name, "-K", "|", given=given)
    expect("consumed records", consume(bootstrap, topic, "%k|%s\\n"), given + b"\n")
    # librdkafka silently skips compression if the broker's API versions do not imply support for the codec.
    # It also skips batches that would not shrink, such as a first batch of one message.
    if name == "lz4":
        assert FIND_COORDINATOR in advertised_keys(bootstrap), "librdkafka uses LZ4 only if FindCoordinator is listed"
    expect("codec of the stored batches", codecs_of_batches(bootstrap, topic) | {0}, {0, CODECS.index(name)})


def test_duplicate_header_keys_are_preserved(bootstrap: str) -> None:
    topic = topic_name("kcat-headers")
    kcat(bootstrap, "-P", "-t", topic, "-p", "0", "-H", "a=1", "-H", "a=2", "-H", "empty=", "-H", "null", given=b"x")
    expect("headers", consume(bootstrap, topic, "%h"), b"a=1,a=2,empty=,null=NULL")


def test_null_keys_and_values_are_preserved(bootstrap: str) -> None:
    topic = topic_name("kcat-nulls")
    kcat(bootstrap, "-P", "-t", topic, "-p", "0", "-K", "|", "-Z", given=b"|value\nkey|\nboth|set\n")
    wanted = b"-1:5 3:-1 4:3 "
    expect("lengths (-1 is null)", consume(bootstrap, topic, "%K:%S "), wanted)


def test_json_output_has_the_record_fields(bootstrap: str) -> None:
    topic = topic_name("kcat-json")
    kcat(bootstrap, "-P", "-t", topic, "-p", "0", "-K", "|", given=b"k|v")
    printed = kcat(bootstrap, "-C", "-q", "-e", "-J", "-t", topic, "-p", "0", "-o", "beginning")
    message = json.loads(printed)
    expect("message", [message[name] for name in ("topic", "offset", "key", "payload")], [topic, 0, "k", "v"])
    expect("type of the timestamp", message["tstype"], "create")


def test_consume_from_an_offset(bootstrap: str) -> None:
    topic = topic_name("kcat-offset")
    kcat(bootstrap, "-P", "-t", topic, "-p", "0", given="\n".join(str(i) for i in range(1000)).encode())
    part = kcat(bootstrap, "-C", "-q", "-t", topic, "-p", "0", "-o", "700", "-c", "3", "-f", "%o=%s ")
    expect("from offset 700", part, b"700=700 701=701 702=702 ")
    tail = kcat(bootstrap, "-C", "-q", "-e", "-t", topic, "-p", "0", "-o", "-2", "-f", "%o=%s ")
    expect("the last two", tail, b"998=998 999=999 ")


def test_query_and_consume_by_timestamp(bootstrap: str) -> None:
    topic = topic_name("kcat-time")
    kcat(bootstrap, "-P", "-t", topic, "-p", "0", given=b"one\ntwo")
    expect(
        "offset of a past time",
        kcat(bootstrap, "-Q", "-t", f"{topic}:0:{BASE_TIMESTAMP_MS}").strip(),
        f"{topic} [0] offset 0".encode(),
    )
    expect("offset of the end", kcat(bootstrap, "-Q", "-t", f"{topic}:0:-1").strip(), f"{topic} [0] offset 2".encode())
    since = consume(bootstrap, topic, "%s ", "-o", f"s@{BASE_TIMESTAMP_MS}")
    expect("since a past time", since, b"one two ")


def test_idempotent_produce_round_trip(bootstrap: str) -> None:
    topic = topic_name("kcat-idempotent")
    given = "\n".join(str(i) for i in range(3000)).encode()
    kcat(bootstrap, "-P", "-t", topic, "-p", "0", "-X", "enable.idempotence=true", given=given)
    expect("consumed records", consume(bootstrap, topic, "%s\\n"), given + b"\n")


def test_record_over_the_size_limit_fails(bootstrap: str) -> None:
    topic = topic_name("kcat-large")
    settings = ["-P", "-t", topic, "-p", "0", "-D", "|", "-X", "message.max.bytes=4000000"]
    kcat(bootstrap, *settings, given=b"x" * 1_048_000)
    expect("length", consume(bootstrap, topic, "%S"), b"1048000")
    kcat(bootstrap, *settings, given=b"x" * 1_100_000, code=1)


def test_metadata_lists_the_broker_and_topic(bootstrap: str) -> None:
    topic = topic_name("kcat-metadata")
    kcat(bootstrap, "-P", "-t", topic, "-p", "0", given=b"x")
    listed = json.loads(kcat(bootstrap, "-L", "-J"))
    expect("brokers", [broker["name"] for broker in listed["brokers"]], [bootstrap])
    (mine,) = [about for about in listed["topics"] if about["topic"] == topic]
    expect("partitions", len(mine["partitions"]), 3)
    expect("replicas of partition 0", len(mine["partitions"][0]["replicas"]), 1)
