"""Config requests for thousands of topics, as tools that manage whole clusters send them."""

from __future__ import annotations

import pytest

import wire
from checks import expect
from data import topic_name
from scenarios import eventually
from wire import CREATE_TOPICS, DELETE_TOPICS, Connection, array, i8, i16, i32, string

pytestmark = [pytest.mark.suite("raw"), pytest.mark.full]

DESCRIBE_CONFIGS, INCREMENTAL_ALTER_CONFIGS = 32, 44
wire.FIRST_FLEXIBLE |= {DESCRIBE_CONFIGS: 4, INCREMENTAL_ALTER_CONFIGS: 1}
TOPIC, SET = 2, 0
TOPIC_COUNT = 2_100
TIMEOUT_MS = 120_000
TIMEOUT_S = TIMEOUT_MS / 1000


def test_one_request_alters_thousands_of_topics(bootstrap: str) -> None:
    prefix = topic_name("raw-many")
    names = [f"{prefix}-{index}" for index in range(TOPIC_COUNT)]
    with Connection(bootstrap, TIMEOUT_S) as connection:
        topics = [string(name) + i32(1) + i16(1) + array() + array() for name in names]
        reader = connection.request(CREATE_TOPICS, 4, array(*topics) + i32(TIMEOUT_MS) + i8(0))
        reader.i32()
        codes = {(reader.string(), reader.i16(), reader.string())[1] for _ in range(reader.i32())}
        expect("codes of the new topics", codes, {0})
        try:
            change_all(connection, names)
            # A Kafka broker applies a change asynchronously.
            eventually(
                "topics with the new value",
                lambda: changed_count(connection, names),
                lambda found: found == TOPIC_COUNT,
            )
        finally:
            reader = connection.request(DELETE_TOPICS, 1, array(*map(string, names)) + i32(TIMEOUT_MS))


def change_all(connection: Connection, names: list[str]) -> None:
    change = array(string("retention.ms") + i8(SET) + string("99999999"))
    resources = array(*(i8(TOPIC) + string(name) + change for name in names))
    reader = connection.request(INCREMENTAL_ALTER_CONFIGS, 0, resources + i8(0))
    reader.i32()
    responses = [(reader.i16(), reader.string(), reader.i8(), reader.string()) for _ in range(reader.i32())]
    expect("errors of the changes", {(code, message) for code, message, _, _ in responses}, {(0, None)})
    expect("number of responses", len(responses), TOPIC_COUNT)


def changed_count(connection: Connection, names: list[str]) -> int:
    every_config = i32(-1)
    resources = array(*(i8(TOPIC) + string(name) + every_config for name in names))
    reader = connection.request(DESCRIBE_CONFIGS, 1, resources + i8(0))
    reader.i32()
    found = 0
    for _ in range(reader.i32()):
        expect("error", reader.i16(), 0)
        reader.string(), reader.i8(), reader.string()
        for _ in range(reader.i32()):
            name, value = reader.string(), reader.string()
            reader.i8(), reader.i8(), reader.i8()
            expect("unrequested synonyms", reader.i32(), 0)
            found += (name, value) == ("retention.ms", "99999999")
    return found
