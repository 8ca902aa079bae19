"""Positions, input files, cluster selection and Kafka's flag spellings are never misread."""

from __future__ import annotations

import json
import os
import pty
import select
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from cli_tool import TIMEOUT_S, Tool, make_topic
from confluent_kafka import Producer
from ports import free_port

from cluster import eventually
from daemon import Daemon
from data import topic_name

pytestmark = [pytest.mark.suite("cli", processes=2), pytest.mark.full]

WEEK_AGO_MS = int(time.time() - 7 * 86400) * 1000


@pytest.fixture(scope="module")
def tool(binary: Path, broker: Daemon) -> Tool:
    return Tool(binary, broker.bootstrap)


@pytest.fixture(scope="module")
def other(new_broker: Callable[[Path], Daemon], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Daemon]:
    """A second cluster."""
    daemon = new_broker(tmp_path_factory.mktemp("other") / "data")
    daemon.start()
    yield daemon
    daemon.stop()


def numbered(tool: Tool, count: int, partitions: int = 1) -> str:
    """Create a topic whose partition 0 holds the numbers below `count`."""
    name = make_topic(tool, "cli-input", "-p", str(partitions))
    tool.text("produce", name, "-p", "0", given="".join(f"{index}\n" for index in range(count)).encode())
    return name


def numbers(tool: Tool, *arguments: str) -> list[int]:
    return [int(word) for word in tool.text("consume", *arguments).split()]


def saved(tool: Tool, content: str, encoding: str = "utf-8") -> str:
    path = Path(tool.directory.name) / topic_name("file")
    path.write_bytes(content.encode(encoding))
    return str(path)


def test_trim_rejects_numbers_past_the_end(tool: Tool) -> None:
    name = numbered(tool, 20, partitions=3)
    tool.text("produce", name, "99", "-p", "1")
    for position, remedy in [
        (str(WEEK_AGO_MS), f"@{WEEK_AGO_MS}"),
        (str(WEEK_AGO_MS // 1000), f"@{WEEK_AGO_MS}"),
        (f"@{WEEK_AGO_MS}000", "milliseconds"),
        ("21", "past the end"),
        ("+21", "past the end"),
        ("5", "select partitions with -p"),
    ]:
        assert remedy in tool.error_text("topic", "trim", name, "--before", position, "--yes", code=2)
    tool.text("topic", "trim", name, "--before", f"@{WEEK_AGO_MS}", "--yes")
    assert len(numbers(tool, name, "--from", "start")) == 21
    # The empty partition has nothing to lose.
    tool.text("topic", "trim", name, "--before", "5", "-p", "0,2", "--yes")
    tool.text("topic", "trim", name, "--before", "-3", "--yes")
    assert numbers(tool, name, "--from", "start") == [17, 18, 19, 99]


def test_trim_by_time_keeps_new_records_behind_an_open_transaction(tool: Tool) -> None:
    name = make_topic(tool, "cli-open", "-p", "1")
    producer = Producer({"bootstrap.servers": tool.environment["CHRONIK_BOOTSTRAP"], "transactional.id": name})
    producer.init_transactions(TIMEOUT_S)
    producer.begin_transaction()
    producer.produce(name, b"1")
    producer.flush()
    assert tool.json("topic", "trim", name, "--before", "1h", "--yes")["changes"] == []
    producer.commit_transaction(TIMEOUT_S)


def test_group_reset_understands_shifts_times_and_kafka_flags(tool: Tool) -> None:
    name, group = numbered(tool, 50, partitions=2), topic_name("cli-shift")
    reset = ["group", "reset", "--group", group, "--topic", f"{name}:0", "--execute"]
    assert "no committed offset" in tool.error_text(*reset, "--to", "+1", code=2)
    for words, expected in [
        ("--to 20", 20),
        ("--to +10", 30),
        ("--to -5", 25),
        ("--shift-by -2", 23),
        ("--to-current", 23),
        ("--shift-by 1000", 50),
        (f"--to @{WEEK_AGO_MS}", 0),
        ("--to-latest", 50),
        ("--to-datetime 2020-01-01T00:00:00.000+0000", 0),
        ("--to-offset 7", 7),
        ("--by-duration PT1H", 0),
        ("--to end", 50),
        ("--to-earliest", 0),
    ]:
        assert [change["becomes"] for change in tool.json(*reset, *words.split())["changes"]] == [expected], words
    assert f"@{WEEK_AGO_MS}" in tool.error_text(*reset, "--to", str(WEEK_AGO_MS), code=2)
    assert [it["committed"] for it in tool.json("group", "describe", group)["partitions"]] == [0, None]


def test_consume_reports_what_it_omits(tool: Tool) -> None:
    name = numbered(tool, 11)
    for words, count, notice in [
        ("", 10, b"only the last 10 records"),
        ("--until end", 10, b"only the last 10 records"),
        (f"--from {WEEK_AGO_MS}", 0, b"past the end"),
    ]:
        done = tool.run("consume", name, *words.split())
        assert (done.returncode, len(done.stdout.split()), notice in done.stderr) == (0, count, True), words
    for words in ("-n 10", "--until 10", "--from start"):
        assert tool.run("consume", name, *words.split()).stderr == b""
    assert numbers(tool, name, "--from", "-3", "--until", "-1") == [8, 9]
    assert numbers(tool, "--topic", name, "--from-beginning", "--max-messages", "2") == [0, 1]
    assert numbers(tool, "--topic", name, "--from-beginning", "--timeout-ms", "1") == list(range(11))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be"])
def test_produce_reads_files_from_windows(tool: Tool, encoding: str) -> None:
    name = make_topic(tool, "cli-windows", "-p", "1")
    tool.text("produce", name, "-K", ":", "--null", given="a:größe\r\nb:\r\n\r\n".encode(encoding))
    tool.json("produce", name, given='{"key": "c", "value": {"z": 1.10, "a": []}}\r\n\r\n'.encode(encoding))
    records = [(record["key"], record["value"]) for record in tool.json_lines("consume", name)]
    assert records == [("a", "größe"), ("b", None), ("c", '{"z": 1.10, "a": []}')]


def test_produce_keeps_bytes_on_request(tool: Tool) -> None:
    name, content = make_topic(tool, "cli-verbatim", "-p", "1"), "\ufeffa\r\n"
    tool.text("produce", name, "--verbatim", given=content.encode())
    tool.text("produce", name, "--file", "-", given=content.encode())
    tool.text("produce", "--topic", name, "--property", "parse.key=true", given=b"k\tv\n")
    assert [record["value"] for record in tool.json_lines("consume", name)] == [content[:-1], content, "v"]
    printed = tool.text("consume", name, "-n", "2", "--property", "print.key=true", "--property", "key.separator=%")
    assert printed == f"null%{content}\nk%v\n"


@pytest.mark.parametrize("codec", ["gzip", "snappy", "lz4", "zstd"])
def test_produce_compresses(tool: Tool, codec: str) -> None:
    """The record fits the topic's size limit only if it is compressed."""
    name, value = make_topic(tool, "cli-codec", "-p", "1", "max.message.bytes=5000"), "x" * 20000
    tool.error_text("produce", name, value)
    tool.text("produce", name, value, "--compression", codec)
    tool.text("produce", name, value, "--producer-property", f"compression.type={codec}")
    assert tool.text("consume", name).split() == [value, value]


def test_binary_data_and_control_characters_are_readable(tool: Tool) -> None:
    name = make_topic(tool, "cli-binary", "-p", "1")
    record = {"key": "\0" * 7 + "*", "value": "\0\0\0\0\7\2a", "headers": [{"name": "h", "value": "\x9b2J\x7f"}]}
    tool.json("produce", name, json.dumps(record))
    shown = tool.on_terminal("consume", name, width=200)
    assert "0x000000000000002a (8 bytes)" in shown
    assert "schema id 7" in shown
    formats = ["--key-format", "int64", "--value-format", "schema-id"]
    assert tool.text("consume", name, "-f", "%k %s", *formats) == "42 7"
    document = tool.text("consume", name, "-o", "json")
    assert r"\u009b2J\u007f" in document
    assert record.items() <= json.loads(document).items()


def test_watch_keeps_the_scrollback(tool: Tool) -> None:
    terminal, end = pty.openpty()
    with subprocess.Popen([tool.path, "move", "list", "--watch"], stdout=end, stderr=end, env=tool.environment) as it:
        assert select.select([terminal], [], [], TIMEOUT_S)[0]
        shown = os.read(terminal, 4096)
        it.kill()
    assert shown.startswith(b"\x1b[H")
    assert b"\x1b[3J" not in shown


def test_topic_commands_report_each_topic(tool: Tool) -> None:
    old, new, third = make_topic(tool, "cli-old"), topic_name("cli-new"), topic_name("cli-third")
    done = tool.run("topic", "create", old, new, "a/b", "retention=7")
    assert (done.returncode, done.stdout.decode().startswith(f"{new} was created")) == (1, True)
    assert all(part in done.stderr.decode() for part in (f"create {old}", "create a/b", "means 7 ms"))
    settings = ["--partitions", "2", "--replication-factor", "1", "--config", "retention.ms=60000"]
    created = tool.json("topic", "create", "--if-not-exists", "--topic", old, "--topic", third, *settings)
    assert created["existing"] == [old]
    assert created["topics"] == [{"topic": third, "partition_count": 2, "replica_count": 1}]
    eventually("the topic is visible", lambda: tool.text("topic", "list", third) != "")
    altered = tool.json("topic", "alter", third, "missing", "--partitions", "3", "--if-exists", "--yes")
    assert [(change["topic"], change["becomes"]) for change in altered["changes"]] == [(third, "3")]
    tool.error_text("topic", "delete", third, "missing", "--yes")
    deleted = tool.json("topic", "delete", third, "missing", "--if-exists", "--yes")
    assert [topic["topic"] for topic in deleted["changes"]] == [third]
    assert tool.json("topic", "delete", "missing", "--if-exists", "--yes") == {"changes": [], "is_applied": False}


def test_command_config_selects_the_cluster_and_changes_name_it(tool: Tool, broker: Daemon, other: Daemon) -> None:
    name = make_topic(tool, "cli-which")
    tool.text("topic", "create", name, "-b", other.bootstrap)
    cluster_id = tool.json("status", "--wait", "60s", "-b", other.bootstrap)["cluster_id"]
    providers = "config.providers=env\r\nconfig.providers.env.class:org.apache.kafka.common.config.provider."
    text = f"{providers}\\\r\n  EnvVarConfigProvider\r\nbootstrap.servers = ${{env:SERVERS}}\r\n"
    file = ["--command-config", saved(tool, text, "utf-8-sig")]
    delete = ["topic", "delete", name, "--yes", *file]

    conflicting = Tool(tool.path, broker.bootstrap, {"SERVERS": other.bootstrap})
    assert "choose one with -b" in conflicting.error_text(*delete, code=2)
    stale = Tool(tool.path, broker.bootstrap, {"SERVERS": f"127.0.0.1:{free_port()}"})
    assert b"CHRONIK_BOOTSTRAP takes precedence" in stale.run("topic", "list", *file).stderr
    stale.text("topic", "alter", name, "retention=1d", "--yes", *file)

    local = Tool(tool.path, "", {"SERVERS": other.bootstrap, "CHRONIK_KAFKA_PORT": str(broker.port)})
    assert f"Apply to cluster {cluster_id} at {other.bootstrap}?" in local.on_terminal(*delete[:3], *file, typed=b"n")
    done = local.run(*delete)
    assert (done.returncode, f"cluster {cluster_id} at {other.bootstrap}" in done.stderr.decode()) == (0, True)
    eventually("it is deleted there", lambda: local.text("topic", "list", name, *file) == "")
    assert name in local.text("topic", "list", name, "-b", broker.bootstrap, *file)


def test_profiles_are_saved_selected_and_deleted(tool: Tool, broker: Daemon) -> None:
    user = Tool(tool.path, "", {"CHRONIK_KAFKA_PORT": str(free_port())})
    path = Path(user.directory.name) / "config" / "chronik" / "profiles.toml"
    path.parent.mkdir(parents=True)
    path.write_text('# mine\r\n[old]\r\nbootstrap = "a:1"\r\n', "utf-16")
    assert "requires -b" in user.error_text("profile", "set", "a.b", code=2)
    properties = saved(user, "client.id=x")
    user.text("profile", "set", "a.b", "-b", broker.bootstrap, "--command-config", properties, "--production")
    user.text("profile", "set", "a.b", "--production=false")
    assert user.json("profile", "use", "a.b")["profiles"][0] == {
        "profile": "a.b",
        "bootstrap": broker.bootstrap,
        "properties": properties,
        "is_production": False,
        "is_current": True,
    }
    user.text("topic", "list")
    assert [it["profile"] for it in user.json("profile", "delete", "a.b")["profiles"]] == ["old"]
    assert path.read_text().startswith("# mine\n[old]")
    assert "The address is from CHRONIK_KAFKA_PORT" in user.error_text("topic", "list", code=3)
    assert user.text("version") == user.text("--version")
