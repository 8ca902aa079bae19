"""Filters, copies through JSON, and `chronik replay`."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from cli_tool import Tool, make_topic
from kafka.partitioner.default import murmur2
from ports import free_port

from security import broker

pytestmark = [pytest.mark.suite("cli-exports"), pytest.mark.full, pytest.mark.chronik_only]

DAY_MS = 86_400_000
ORIGIN_HEADERS = (
    "__dlq.errors.topic",
    "__connect.errors.topic",
    "__streams.errors.topic",
    "kafka_dlt-original-topic",
    "kafka_original-topic",
)
Record = dict[str, Any]


@pytest.fixture(scope="module")
def chronik(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tool]:
    settings = {"CHRONIK_SCHEMA_REGISTRY_PORT": str(free_port())}
    with broker(binary, tmp_path_factory.mktemp("records"), settings) as node:
        yield Tool(binary, node.bootstrap)


def write(chronik: Tool, topic: str, records: list[Record], *options: str) -> str:
    """Produce JSON records, and return standard error."""
    lines = "".join(json.dumps(record) + "\n" for record in records).encode()
    done = chronik.run("produce", topic, "--format", "json", *options, given=lines)
    assert done.returncode == 0, done.stderr
    return done.stderr.decode()


def read(chronik: Tool, topic: str, *options: str) -> list[Record]:
    return chronik.json_lines("consume", topic, "--from", "start", *options)


def headers(pairs: dict[str, object]) -> list[Record]:
    return [{"name": name, "value": str(value)} for name, value in pairs.items()]


def days_ago(days: int) -> int:
    return int(time.time() * 1000) - days * DAY_MS


def queue_with(chronik: Tool, letters: list[Record]) -> str:
    queue = make_topic(chronik, "dlq", "-p", "1", "retention.ms=-1")
    write(chronik, queue, letters)
    return queue


def test_filters_find_the_matching_records_or_fail(chronik: Tool) -> None:
    topic = make_topic(chronik, "filters", "-p", "1")
    orders = [("c-7", "PAID", "x"), ("c-70", "OPEN", "this and that"), ("c-8", "LOST", "x")]
    write(chronik, topic, [{"key": key, "value": {"state": state, "note": note}} for key, state, note in orders])
    for text, keys in {
        "$.state == PAID": ["c-7"],
        "$.state = 'PAID'": ["c-7"],
        "$.state != PAID and key:c-7": ["c-70"],
        "$.state != PAID && $.note = x": ["c-8"],
        "$.state = PAID or $.state = LOST": ["c-7", "c-8"],
        '"and"': ["c-70"],
        "key = c-7": ["c-7"],
    }.items():
        assert [record["key"] for record in read(chronik, topic, "--filter", text)] == keys, text
    assert [record["key"] for record in chronik.json_lines("consume", topic, "--key", "c-7")] == ["c-7"]
    assert "needs a JSON field" in chronik.error_text("consume", topic, "--filter", "state == PAID", code=2)
    assert "was searched as text" in chronik.error_text("consume", topic, "--filter", "state=PAID", code=0)


def test_filter_sees_decoded_values_whatever_their_output_format(chronik: Tool, tmp_path: Path) -> None:
    topic = make_topic(chronik, "decoded", "-p", "1")
    (tmp_path / "id.avsc").write_text('{"type": "record", "name": "Id", "fields": [{"name": "id", "type": "int"}]}')
    chronik.text("produce", topic, "--value-schema", str(tmp_path / "id.avsc"), given=b'{"id": 1}\n{"id": 2}\n')
    assert re.fullmatch(r"00\w{8}04\n", chronik.text("consume", topic, "--filter", "$.id = 2", "--value-format", "hex"))


def test_copy_through_json_keeps_every_byte_and_warns_of_retention(chronik: Tool) -> None:
    source, target = make_topic(chronik, "source", "-p", "1", "retention.ms=-1"), make_topic(chronik, "copy", "-p", "1")
    repeated = [{"name": "a", "value": "1"}, {"name": "a", "value": None}, {"name": "", "value_base64": "/wA="}]
    records: list[Record] = [
        {"key": None, "value": "", "headers": repeated},
        {"key": "", "value": None},
        {"key_base64": "AP8K", "value_base64": "/v8NCg=="},
        {"key": "null", "value": '\ufeff"\r\n\0\u2028'},
    ]
    assert write(chronik, source, [record | {"time": days_ago(8)} for record in records]) == ""
    exported = read(chronik, source)
    assert [{name: copy[name] for name in record} for record, copy in zip(records, exported, strict=True)] == records
    pipe = f"chronik consume {source} --from start --format json | chronik produce {target} --format json"
    warning = chronik.shell(pipe).stderr.decode()
    assert re.fullmatch(r"warning: .* 8 days old.* 7 days \(retention.ms=604800000\).* --new-timestamps\n", warning)
    assert read(chronik, target) == [record | {"topic": target} for record in exported]
    assert chronik.shell(f"{pipe} --new-timestamps").stderr == b""
    assert len(chronik.json_lines("consume", target, "--from", "1h")) == len(records)


def test_options_without_effect_are_reported(chronik: Tool) -> None:
    topic = make_topic(chronik, "options", "-p", "1")
    chronik.text("produce", topic, given=b"a\nb\nc\n")
    for words, code, message in (
        (f"consume {topic} --key-format hex", 0, "--key-format has no effect"),
        (f"consume {topic} --from end", 0, "add --follow"),
        (f"consume {topic} --from 2 --until 1", 0, "--until selects no records"),
        (f"consume {topic} --from 1h --until 2h", 0, "--until selects no records"),
        (f"replay {topic} --from 10 --until 5", 2, "--from is after --until"),
        (f"consume {topic} --property key.separator=:", 0, "without --property print.key=true"),
        (f"--format json consume {topic} -f %k", 2, "cannot be"),
        (f"produce {topic} --property key.separator=:", 0, "without --property parse.key=true"),
        (f"produce {topic} --property parse.key=yes", 0, "counts as false"),
        (f"produce {topic} --key-separator=", 2, "separator is empty"),
        (f"produce {topic} x --key-schema latest", 2, "--key-schema requires keys"),
        (f"produce {topic} --producer-property acks=0", 0, "does not use the client property acks"),
        ("produce NEW hello", 1, "'chronik topic create NEW --if-not-exists'"),
    ):
        done = chronik.run(*words.split())
        assert (done.returncode, message in done.stderr.decode()) == (code, True), (words, done.stderr)


def test_replay_writes_to_the_topics_in_the_headers_by_key_and_with_new_timestamps(chronik: Tool) -> None:
    orders, payments = make_topic(chronik, "orders", "-p", "6"), make_topic(chronik, "payments", "-p", "6")
    letters: list[Record] = [
        {
            "key": f"c-{number}",
            "value_base64": "/wA=",
            "time": days_ago(8),
            "headers": headers({"trace": number, name: orders if number else payments}),
        }
        for number, name in enumerate(ORIGIN_HEADERS)
    ]
    queue = queue_with(chronik, [*letters, {"key": "bare", "value": "x"}])
    for mode in ("--dry-run", "--yes"):
        assert f"{queue}-0:5: no header names the topic" in chronik.error_text("replay", queue, mode)
    command = ("replay", queue, "--filter", "header:trace")
    changes = [
        {"topic": orders, "record_count": 4, "offsets": "0:1-4"},
        {"topic": payments, "record_count": 1, "offsets": "0:0"},
    ]
    assert chronik.json(*command, "--dry-run") == {"changes": changes, "is_applied": False}
    assert chronik.run(*command).returncode == 2
    assert read(chronik, orders) == []
    assert chronik.json(*command, "--yes") == {"changes": changes, "is_applied": True}
    replayed = chronik.json_lines("consume", orders, payments, "--from", "1h")
    assert sorted((it["key"], it["partition"], it["value_base64"], it["headers"]) for it in replayed) == [
        (letter["key"], (murmur2(letter["key"].encode()) & 0x7FFFFFFF) % 6, "/wA=", letter["headers"][:1])
        for letter in letters
    ]
    other = make_topic(chronik, "other", "-p", "1")
    chronik.text("replay", queue, "--to", other, "--key", "c-1", "--keep-error-headers", "--yes")
    assert [record["headers"] for record in read(chronik, other)] == [letters[1]["headers"]]


def test_dry_run_fails_if_the_replay_would(chronik: Tool) -> None:
    queue = queue_with(chronik, [{"value": "x"}])
    write(chronik, queue, [{"value": "x", "headers": headers({"__connect.errors.topic": queue})}])
    compacted = make_topic(chronik, "compacted", "-p", "1", "cleanup.policy=compact")
    for words, message in (
        (f"--to {queue}", "into itself"),
        ("--from 1", "name the queue itself"),
        ("--to missing", "'chronik topic create missing --if-not-exists'"),
        (f"--to {compacted}", "has no key"),
        ("--offsets 0:1-2", "ends before offset 2"),
    ):
        assert message in chronik.error_text("replay", queue, "--dry-run", *words.split())
    write(chronik, queue, [{"value": "x", "headers": headers({"__connect.errors.topic": "no topic"})}])
    error = chronik.error_text("replay", queue, "--dry-run", "--from", "2")
    assert f"cannot replay {queue}-0:2" in error
    assert "(--to)" in error


def test_letter_of_a_share_group_is_replayed_from_its_original(chronik: Tool) -> None:
    jobs = make_topic(chronik, "jobs", "-p", "1")
    originals: list[Record] = [{"key": key, "value": "job", "headers": headers({"trace": key})} for key in "ab"]
    write(chronik, jobs, originals)

    def letter(offset: int, key: str | None = None, value: str | None = None) -> Record:
        position = {"__dlq.errors.topic": jobs, "__dlq.errors.partition": 0, "__dlq.errors.offset": offset}
        return {"key": key, "value": value, "headers": headers(position)}

    queue = queue_with(chronik, [letter(0), letter(1, "b", "job")])
    chronik.text("replay", queue, "--yes")
    assert [{name: it[name] for name in originals[0]} for it in read(chronik, jobs)[2:]] == originals
    chronik.text("topic", "trim", jobs, "--before", "end", "--yes")
    assert "has no copy of its record" in chronik.error_text("replay", queue, "--dry-run")
    chronik.text("replay", queue, "--from", "1", "--yes")
    assert [(it["key"], it["value"]) for it in read(chronik, jobs)] == [("b", "job")]


def test_partial_replay_fails_and_says_where_to_continue(chronik: Tool, tmp_path: Path) -> None:
    target = make_topic(chronik, "validated", "-p", "3", "confluent.value.schema.validation=true")
    (tmp_path / "text.avsc").write_text('"string"')
    chronik.text("produce", target, '"a"', "--value-schema", str(tmp_path / "text.avsc"))
    valid = read(chronik, target)[0]["value"]
    unknown_id = "\0\0\0\x7f\x7f\x02a"
    values = [valid, valid, unknown_id, valid, valid]
    queue = queue_with(chronik, [{"key": f"k{at}", "value": value} for at, value in enumerate(values)])
    done = chronik.run("replay", queue, "--to", target, "--yes")
    assert (done.returncode, b"Done" in done.stdout) == (1, False)
    assert re.search(
        r"replayed only 2 of 5 dead letters: .* To continue, run .* --offsets 0:2-4 ", done.stderr.decode()
    )
    chronik.text("replay", queue, "--to", target, "--offsets", "0:3-4", "--yes")
    assert sorted(it["key"] for it in read(chronik, target) if it["key"]) == ["k0", "k1", "k3", "k4"]
