"""The command-line tool against one broker, Chronik or Apache Kafka: its text output and its JSON output."""

from __future__ import annotations

import json
import os
import pty
import re
import select
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest
from cli_tool import ADMIN_COMMANDS, Tool, await_group_coordinators, make_topic, printed, rows
from confluent_kafka import Consumer, Producer

from checks import expect
from cluster import eventually
from daemon import Daemon
from data import topic_name
from prerequisites import ROOT

pytestmark = [pytest.mark.suite("cli", processes=2), pytest.mark.full]

LARGE = 1152921504606846976
# A timestamp in the past, and the setting that keeps retention from deleting such records.
LONG_AGO_MS, KEEP = 1_700_000_040_000, "retention.ms=-1"


@contextmanager
def member(bootstrap: str, group: str, topic: str) -> Iterator[Consumer]:
    """A consumer that has joined a group and read at least one record."""
    settings = {
        "bootstrap.servers": bootstrap,
        "group.id": group,
        "client.id": "reader-1",
        "auto.offset.reset": "earliest",
        "enable.auto.commit": False,
    }
    consumer = Consumer(settings)
    consumer.subscribe([topic])
    try:
        eventually("the consumer reads", lambda: consumer.poll(0.5) is not None)
        yield consumer
    finally:
        consumer.close()


def stored(tool: Tool, directory: str) -> tuple[str, Path]:
    """Create a topic with two batches of equal size, and copy its segment into a new directory."""
    name, home = make_topic(tool, "cli-stored", "-p", "1"), Path(tool.directory.name)
    for value in "ab":
        tool.text("produce", name, value, "-k", "k", "-H", "h=1")
    # os.walk ignores directories that are deleted during the walk.
    source = next(Path(it) for it, _, _ in os.walk(home / "data") if it.endswith(f"/{name}-0"))
    target = home / directory / source.name
    target.mkdir(parents=True)
    return name, Path(shutil.copy(source / f"{0:020}.log", target))


def create_example_data(tool: Tool) -> None:
    """Create the data that the examples use: topics with a few records, and a group without members."""
    tool.run("topic", "create", "orders", "clicks", "refunds", "-p", "6")
    eventually("there are orders", lambda: tool.text("produce", "orders", "paid", "-k", "c-1"))
    eventually("there are refunds", lambda: tool.text("produce", "refunds", "paid"))
    tool.run("topic", "create", "dlq.orders", "-p", "1")
    letter = ("paid", "-k", "c-1", "-H", "__connect.errors.topic=orders")
    eventually("there is a dead letter", lambda: tool.text("produce", "dlq.orders", *letter))
    tool.text("group", "reset", "billing", "--to", "0", "--topic", "orders", "--yes")


@pytest.fixture(scope="module")
def tool(binary: Path, broker: Daemon) -> Tool:
    """The tool, connected to the module's broker. `data` in its directory links to the broker's data directory."""
    await_group_coordinators(broker.bootstrap)
    connected = Tool(binary, broker.bootstrap)
    (Path(connected.directory.name) / "data").symlink_to(broker.data_dir.resolve())
    return connected


# Keep the next four tests first: they check the whole cluster, in which later tests leave lag and other findings.


def test_status_shows_the_verdict_and_nodes(tool: Tool) -> None:
    overview = tool.json("status", "--wait", "30s")
    nodes = overview["nodes"]
    expect("all nodes", [node["state"] for node in nodes], ["ready"] * len(nodes))
    expect("one controller", sum(node["is_controller"] for node in nodes), 1)
    text = tool.text("status")
    verdict = "The node is ready." if len(nodes) == 1 else f"All {len(nodes)} nodes are ready."
    expect("summary line", text[: len(verdict)], verdict)
    table = rows("\n".join(text.splitlines()[1 : 2 + len(nodes)]))
    expect("then the nodes", [row[1:3] for row in table], [[node["address"], "ready"] for node in nodes])
    expect("command alias", tool.text("cluster", "health")[: len(verdict)], verdict)
    words = tool.error_text("status", "--without", "77", code=2)
    expect("an unknown node", "node 77 does not exist" in words, True)
    if len(nodes) == 1:
        make_topic(tool, "cli-status", "-p", "1")
        stopped = tool.json("status", "--without", "1", code=10)
        expect("the only node may not stop", (stopped["is_well"], bool(stopped["findings"])), (False, True))


def test_every_help_example_works(tool: Tool) -> None:
    """Every example in the help works, and each command supports JSON output."""
    page = tool.text("commands-docs")
    committed = (ROOT / "docs/commands.md").read_text()
    expect("docs/commands.md is up to date", page == committed, True)
    lines = [line[2:] for block in re.findall(r"```console\n(.*?)```", page, re.S) for line in block.splitlines()]
    expect("there are examples", len(lines) > 30, True)
    stored(tool, "chronik-data")
    create_example_data(tool)
    commands = set(re.findall(r"^## `(.*)`", page, re.M)) - {"chronik completions"}
    for command in sorted(commands):
        own = [line for line in lines if command in line]
        if not any("--format json" in line for line in own):
            lines.append(f"{own[0]} --format json")
    for line in lines:
        if line.startswith((*ADMIN_COMMANDS, "chronik schema", "chronik table")):
            # These need a registry or a bucket: see test_registry_cli.py and test_table_commands.py.
            continue
        if line.startswith(("chronik node re", "chronik node demote", "chronik set-aside")):
            # These need a cluster: see test_cli_{clusters,standings}.py, test_elastic.py and test_set_aside.py.
            continue
        if line.startswith(("chronik link", "chronik remote", "chronik topic undelete", "chronik upgrade")):
            # These need a source, a bucket or older data: see tests/link, tests/remote and tests/stored.
            continue
        if line.startswith(("chronik console", "chronik dev", "chronik support-bundle")):
            # These run until they are stopped, or need Chronik: see test_{cli_clusters,dev,support_bundle}.py.
            continue
        if "create refunds" in line:
            tool.run("topic", "delete", "refunds", "--yes")
            eventually("refunds is gone", lambda: tool.text("topic", "list", "refunds") == "")
        if "status" in line or "doctor" in line:
            tool.text("status", "--wait", "60s")
        # Drop --without: this cluster has one node, which can never stop safely.
        done = tool.shell(line.replace("--without 2", ""))
        if line.startswith(("chronik events", "chronik clients")) and b"requires Chronik's HTTP port" in done.stderr:
            # Apache Kafka reports neither events nor clients.
            continue
        expect(f"exit code of {line} ({printed(done)})", done.returncode, 0)
        if "--format json" in line:
            documents = [json.loads(each) for each in done.stdout.splitlines()]
            expect(f"{line} prints JSON", bool(documents), True)
        if "delete" in line or "create" in line:
            create_example_data(tool)


def test_group_lag_includes_uncommitted_partitions(tool: Tool) -> None:
    """Lag counts partitions without a commit, and groups without members."""
    name = make_topic(tool, "cli-groups", "-p", "2")
    tool.raw("produce", name, "-p", "0", given=b"x\n" * 30)
    tool.raw("produce", name, "-p", "1", given=b"x\n" * 12)
    group = topic_name("cli-group")
    tool.text("group", "reset", group, "--topic", name, "-p", "0", "--to", "10", "--yes")
    described = tool.json("group", "describe", group)
    expect("lag", (described["state"], described["lag"]), ("Empty", 32))
    seen = [(each["partition"], each["committed"], each["end"], each["lag"]) for each in described["partitions"]]
    expect("by partition", seen, [(0, 10, 30, 20), (1, None, 12, 12)])
    text = tool.text("group", "describe", group).splitlines()
    expect("summary line", text[0], f"{group} has no members. Its lag is 32.")
    expect("explanation", text[3].endswith("auto.offset.reset applies"), True)
    expect("too much", tool.run("group", "describe", group, "--max-lag", "31").returncode, 10)
    expect("not too much", tool.run("group", "describe", group, "--max-lag", "32").returncode, 0)
    listed = next(each for each in tool.json("group", "list", group)["groups"] if each["group"] == group)
    expect("in the list", (listed["member_count"], listed["lag"], listed["topics"]), (0, 32, [name]))
    findings = [finding["sentence"] for finding in tool.json("status", "--wait", "60s")["findings"]]
    several = any("more groups have lag" in sentence for sentence in findings)
    expect("in the status", several or any(group in sentence for sentence in findings), True)


def test_production_profile_requires_typing_the_topic_name(tool: Tool) -> None:
    name = make_topic(tool, "cli-delete", "-p", "1")
    production = Tool(tool.path, "", {"CHRONIK_PROFILE": "prod"})
    config = Path(production.directory.name) / "config"
    production.environment["XDG_CONFIG_HOME"] = str(config)
    (config / "chronik").mkdir(parents=True)
    profile = f'[prod]\nbootstrap = "{tool.environment["CHRONIK_BOOTSTRAP"]}"\nproduction = true\n'
    (config / "chronik" / "profiles.toml").write_text(profile)
    unconfirmed = production.run("topic", "delete", name, "--yes", given=b"y\n")
    expect(
        "--yes is not enough in production",
        (unconfirmed.returncode, b"confirmation did not match" in unconfirmed.stderr),
        (2, True),
    )
    expect("it is still there", tool.text("topic", "list", name) != "", True)
    production.text("topic", "delete", name, given=f"{name}\n".encode())
    eventually("it is gone", lambda: tool.text("topic", "list", name) == "")


def test_strict_doctor_needs_no_http_port_that_the_cluster_lacks(tool: Tool) -> None:
    """The check of the clocks reads the HTTP port, which Apache Kafka does not have."""
    eventually("doctor passes", lambda: "ok: reach" in tool.text("doctor", "reach", "clocks", "--strict"))


def test_doctor_reports_records_that_expire_on_arrival(tool: Tool) -> None:
    """Records with old timestamps are deleted by retention soon after they arrive."""
    name = make_topic(tool, "cli-old", "-p", "1", "retention=7d")
    record = {"value": "x", "time": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() - 12 * 86400))}
    wanted = f"{name}: records are 12 days old on arrival and expire immediately, because retention.ms is 7 days"
    write = partial(tool.json, "produce", name, json.dumps(record))
    eventually(wanted, lambda: wanted in tool.text_while(write, "doctor", "retention", code=10))


def test_watch_and_follow_stream_updates(tool: Tool) -> None:
    """--watch shows lag changes, and every list command supports it."""
    name, group = make_topic(tool, "cli-watch", "-p", "1"), topic_name("cli-watcher")
    tool.text("group", "reset", group, "--topic", name, "--to", "start", "--yes")
    with tool.streaming("group", "describe", group, "--watch") as next_update:
        expect("lag at first", next_update()["lag"], 0)
        tool.text("produce", name, "x")
        eventually("the lag moves", lambda: next_update()["lag"] == 1)
    with tool.streaming("consume", "--next", group, "--follow") as record:
        expect("the group's next record", record()["value"], "x")
        tool.text("produce", name, "y")
        expect("a new record", record()["value"], "y")
    for command in ("status", "topic list", f"topic describe {name}", "group list", "node describe 1"):
        with tool.streaming(*command.split(), "--watch") as next_update:
            expect(
                f"fields of {command}",
                next_update().keys(),
                json.loads(tool.shell(f"chronik {command} --format json").stdout).keys(),
            )


def test_node_describe_shows_its_topics(tool: Tool) -> None:
    name = make_topic(tool, "cli-nodes", "-p", "2")
    tool.text("produce", name, "x" * 1000)
    node = tool.json("node", "describe", "1")
    expect("the only node", (node["state"], node["may_stop"]), ("ready", False))
    (share,) = [share for share in node["topics"] if share["topic"] == name]
    expect("its share", (share["leader_count"], share["in_sync_count"], share["size_bytes"] // 1000), (2, 2, 1))
    expect("a wrong id", "node 77 does not exist" in tool.error_text("node", "describe", "77"), True)


def test_log_verify_locates_corruption(tool: Tool) -> None:
    """`log dump` prints the records that consumers get, and `log verify` reports where corruption starts."""
    name, file = stored(tool, "damaged")
    expect("records", tool.json_lines("log", "dump", str(file.parents[1])), tool.json_lines("consume", name))
    expect("verdict", tool.text("log", "verify", str(file)), "No corruption in 1 segment, with 2 valid records.\n")
    whole = file.read_bytes()
    first = whole[: len(whole) // 2]
    for damaged in (whole[:-1], whole[:-1] + b"2", first + first, first + b"\xff" * 99, first + b"\0"):
        file.write_bytes(damaged)
        (segment,) = tool.json("log", "verify", str(file), code=10)["segments"]
        expect(f"before {segment['damage']}", (segment["record_count"], segment["sound_bytes"]), (1, len(first)))
        expect("the records before the corruption", tool.json("log", "dump", str(file), code=10)["value"], "a")
    expect("no such file", "cannot read" in tool.error_text("log", "verify", f"{file}.gone", code=2), True)


def test_produce_shows_progress_on_a_terminal(tool: Tool) -> None:
    name = make_topic(tool, "cli-progress", "-p", "1")
    terminal, end = pty.openpty()
    command = [str(tool.path), "produce", name]
    with subprocess.Popen(
        command, bufsize=0, stdin=subprocess.PIPE, stdout=end, stderr=end, env=tool.environment
    ) as producer:
        shown = bytearray()

        def is_shown() -> bool:
            assert producer.stdin is not None
            producer.stdin.write(b"x\n")
            if select.select([terminal], [], [], 0.1)[0]:
                shown.extend(os.read(terminal, 4096))
            return bool(re.search(rb"\d+ records?, \d+/s", shown))

        eventually("a line of progress", is_shown)
    expect("exit code", producer.returncode, 0)


@pytest.mark.default(normal="cli")
def test_topic_list_and_describe(tool: Tool) -> None:
    name = make_topic(tool, "cli-topics", "-p", "3", "retention=30d")
    tool.text("produce", name, given=b"x\n" * 1000)
    group = topic_name("cli-reader")
    tool.text("group", "reset", group, "--topic", name, "--to", "start", "--yes")

    def listed() -> bool:
        found = [topic for topic in tool.json("topic", "list", name)["topics"] if topic["topic"] == name]
        counts = [(topic["partition_count"], topic["record_count"], topic["groups"]) for topic in found]
        return counts == [(3, 1000, [group])]

    eventually("the list shows the consumer group", listed)
    line = rows(tool.text("topics", "ls", name))[0]
    expect("in a table", (line[:2], line[3:5], line[6:]), ([name, "3"], ["all", "1,000"], [group]))
    text = tool.text("topic", "describe", name)
    expect("own settings first", "retention.ms 30d; other settings use cluster defaults" in text.splitlines()[0], True)
    partitions = tool.json("topic", "describe", name)["topics"][0]["partitions"]
    expect("records by partition", sum(partition["end"] for partition in partitions), 1000)
    words = tool.error_text("topic", "describe", "no-such-topic")
    expect("a wrong name", "topic no-such-topic does not exist" in words, True)
    eventually("describe does not create the topic", lambda: "no-such-topic" not in tool.text("topic", "list", "--all"))


def test_compacted_topic_count_is_an_upper_bound(tool: Tool) -> None:
    """The count of a compacted topic is an upper bound, and is marked as one."""
    name = make_topic(tool, "cli-compacted", "-p", "1", "cleanup.policy=compact")
    tool.text("produce", name, "-K", r"\t", given=b"a\t1\na\t2\n")
    expect("a bound", rows(tool.text("topic", "list", name))[0][4], "≤ 2")
    summary = next(topic for topic in tool.json("topic", "list")["topics"] if topic["topic"] == name)
    expect("in JSON", (summary["record_count"], summary["is_record_count_bound"]), (2, True))


def test_topic_alter_applies_only_after_confirmation(tool: Tool) -> None:
    name = make_topic(tool, "cli-alter", "partitions=2", "replicas=1")
    change = ["topic", "alter", name, "retention=1d", "partitions=4"]
    partitions = lambda: len(tool.json("topic", "describe", name)["topics"][0]["partitions"])  # noqa: E731
    expect("--dry-run", tool.json(*change, "--dry-run")["is_applied"], False)
    expect("requires confirmation", "use --yes" in tool.run(*change).stderr.decode(), True)
    expect("no", "Nothing was changed." in tool.on_terminal(*change, typed=b"n"), True)
    expect("still the same", partitions(), 2)
    applied = tool.json(*change, "--yes")
    wanted = [("partitions", "2", "4"), ("retention.ms", "604800000", "86400000")]
    expect("changes", [(each["setting"], each["is"], each["becomes"]) for each in applied["changes"]], wanted)
    eventually("four partitions", lambda: partitions() == 4)
    own = lambda: {config["name"]: config["value"] for config in tool.json("config", "get", "--topic", name)["configs"]}  # noqa: E731
    eventually("a day", lambda: own().get("retention.ms") == "86400000")
    expect("yes", "Done." in tool.on_terminal("topic", "alter", name, "retention=", typed=b"y"), True)
    eventually("the override is removed", lambda: "retention.ms" not in own())
    words = tool.run("topic", "alter", name, "partitions=1", "--yes")
    expect("fewer partitions", (words.returncode, b"INVALID_PARTITIONS" in words.stderr), (1, True))


def test_topic_trim_deletes_records(tool: Tool) -> None:
    name = make_topic(tool, "cli-trim", "-p", "1")
    tool.text("produce", name, given=b"x\n" * 10)
    expect(
        "no record is old enough",
        "no records before that position" in tool.text("topic", "trim", name, "--before", "1d"),
        True,
    )
    tool.text("topic", "trim", name, "--before", "4", "--yes")
    expect("remaining offsets", [record["offset"] for record in tool.json_lines("consume", name)], list(range(4, 10)))


def test_consume_preserves_nulls_and_escapes_control_characters(tool: Tool) -> None:
    """Null, empty and `null` differ, large numbers keep their precision, and terminals get no control characters."""
    name = make_topic(tool, "cli-records", "-p", "1")
    value = json.dumps({"id": LARGE})
    tool.text("produce", name, value, "-k", "k", "-H", "trace=7f", "-H", "gone")
    tool.text("produce", name, "null", "-k", "")
    tool.text("produce", name, "", "-k", "a\x1b[31mb")
    tool.text("produce", name, "-k", "k", "--null")
    listed = tool.json_lines("consume", name)
    seen = [(record["offset"], record["key"], record["value"]) for record in listed]
    expect("keys and values", seen, [(0, "k", value), (1, "", "null"), (2, "a\x1b[31mb", ""), (3, "k", None)])
    expect("headers", listed[0]["headers"], [{"name": "trace", "value": "7f"}, {"name": "gone", "value": None}])
    expect(
        "a time",
        abs(time.time() - time.mktime(time.strptime(listed[0]["time"][:19], "%Y-%m-%dT%H:%M:%S")) + time.timezone)
        < 3600,
        True,
    )
    expect("values in a pipe", tool.text("consume", name), f"{value}\nnull\n\n\n")
    shape = tool.text("consume", name, "-f", r"%p:%o %k %S %h\n").splitlines()
    expect("kcat format specifiers", (shape[0], shape[3]), (f"0:0 k {len(value)} trace=7f,gone=NULL", "0:3 k -1 "))
    shown = tool.on_terminal("consume", name, width=200)
    expect("no escape sequence", "\x1b" in shown, False)
    expect("readable times with a time zone", bool(re.match(r"TIME \(UTC\).*\n.*\d\d:\d\d:\d\d", shown)), True)
    values = [line[-1] for line in rows(shown)]
    expect("on a terminal", values, [value, '"null"', '""', "null"])
    narrow = tool.on_terminal("consume", name, "-n", "4", width=70).splitlines()
    expect("no line is longer than the terminal", max(len(line) for line in narrow) <= 70, True)


def test_consume_from_offsets_times_and_group_positions(tool: Tool) -> None:
    """Each selection, from one partition or all, returns every matching record exactly once."""
    name = make_topic(tool, "cli-places", "-p", "3", KEEP)
    times = [time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(LONG_AGO_MS / 1000 + 60 * index)) for index in range(90)]
    lines = [json.dumps({"value": str(i), "time": moment, "partition": i % 3}) for i, moment in enumerate(times)]
    tool.raw("produce", name, "--format", "json", given="\n".join(lines).encode())
    read = lambda *arguments: [int(line) for line in tool.text("consume", name, *arguments).split()]  # noqa: E731
    expect("the last ten", read(), list(range(80, 90)))
    expect("all, by time", read("--from", "start"), list(range(90)))
    expect("the first five", read("--from", "start", "-n", "5"), [0, 1, 2, 3, 4])
    expect("from a time to another", read("--from", times[10], "--until", times[20]), list(range(10, 20)))
    expect("from an offset of one partition", read("--from", "28", "-p", "1"), [85, 88])
    expect("the last before a time", read("--until", times[50], "-n", "2"), [48, 49])
    zoned = tool.run("consume", name, "--from", "2023-11-15T00:43+01:00")
    expect("a zone, repeated as UTC", (zoned.stdout, zoned.stderr), (b"89\n", b"from 2023-11-14T23:43:00.000Z\n"))
    expect("from a time of one partition", read("--from", times[84], "-p", "1"), [85, 88])
    expect("from an offset of all", read("--from", "29"), [87, 88, 89])
    expect("after the last", read("--from", "2099-01-01"), [])
    expect("by text", read("--grep", "77"), [77])
    group = topic_name("cli-stand")
    tool.text("group", "reset", group, "--topic", name, "--to", times[60], "--yes")
    expect(
        "a group's next records",
        sorted(int(line) for line in tool.text("consume", "--next", group).split()),
        [60, 61, 62],
    )
    words = tool.error_text("consume", name, "--from", "yesterday", code=2)
    expect("an invalid position", "2026-12-21T21:30" in words, True)


def test_consume_follow_prints_new_records(tool: Tool) -> None:
    name = make_topic(tool, "cli-follow", "-p", "2")
    tool.text("produce", name, "first")
    follower = subprocess.Popen([tool.path, "consume", name, "-F"], stdout=subprocess.PIPE, env=tool.environment)
    assert follower.stdout is not None
    try:
        expect("existing record", follower.stdout.readline(), b"first\n")
        tool.text("produce", name, given=b"second\nthird\n")
        expect("new records", {follower.stdout.readline(), follower.stdout.readline()}, {b"second\n", b"third\n"})
    finally:
        follower.kill()
        follower.wait()


@pytest.mark.default(normal="cli")
def test_consume_piped_to_produce_copies_a_topic(tool: Tool) -> None:
    """`produce` accepts the JSON output of `consume` and reproduces the records exactly."""
    source, target = (make_topic(tool, f"cli-{purpose}", "-p", "4", KEEP) for purpose in ("source", "target"))
    producer = Producer({"bootstrap.servers": tool.environment["CHRONIK_BOOTSTRAP"], "linger.ms": 20})
    values = [None, b"", b"null", b"\xff\x00", 'größe "日本" \t'.encode(), b"x" * 3000, str(LARGE).encode()]
    for index in range(5000):
        headers = [("a", b"\xff"), ("a", None)] if index % 5 == 0 else None
        moment = LONG_AGO_MS + index // 3
        key = [None, b"", b"k"][index % 3]
        producer.produce(source, values[index % 7], key, partition=index % 4, timestamp=moment, headers=headers)
    producer.flush()
    done = tool.shell(f"chronik consume {source} --from start --format json | chronik produce {target} --format json")
    expect("exit code", (done.returncode, json.loads(done.stdout or b"{}").get("record_count")), (0, 5000))

    def partition(topic: str, index: int) -> list[dict[str, object]]:
        read = tool.json_lines("consume", topic, "--from", "start", "-p", str(index))
        return [record | {"topic": ""} for record in read]

    for index in range(4):
        expect(f"partition {index}", partition(target, index) == partition(source, index), True)


def test_keys_are_partitioned_like_the_java_client(tool: Tool) -> None:
    name = make_topic(tool, "cli-keys", "-p", "6")
    lines = [f"c-{index}:{index}" for index in range(500)]
    tool.text("produce", name, "-K", ":", given="\n".join(lines).encode())
    chosen = {record["key"]: record["partition"] for record in tool.json_lines("consume", name, "--from", "start")}
    settings = {"bootstrap.servers": tool.environment["CHRONIK_BOOTSTRAP"], "partitioner": "murmur2"}
    producer, others = Producer(settings), dict[str, int]()
    for index in range(500):
        producer.produce(
            name,
            b"",
            f"c-{index}",
            on_delivery=lambda _, record: others.update({record.key().decode(): record.partition()}),
        )
    producer.flush()
    expect("partitions of 500 keys", chosen == others, True)
    words = tool.error_text("produce", name, "-K", ":", given=b"none\n", code=2)
    expect("a line without a key", "line 1 has no ':'" in words, True)


def test_large_records_are_sent_up_to_the_topic_limit(tool: Tool) -> None:
    name = make_topic(tool, "cli-large", "-p", "1", "max.message.bytes=2000000")
    tool.raw("produce", name, given=b"\n".join(bytes([65 + index]) * 900_000 for index in range(5)))
    expect("all are there", [record["value"][0] for record in tool.json_lines("consume", name)], list("ABCDE"))
    done = tool.run("produce", name, given=b"x" * 3_000_000)
    expect("too large", (done.returncode, b"max.message.bytes" in done.stderr), (1, True))


def test_group_reset_is_rejected_while_it_has_members(tool: Tool) -> None:
    """The error names the group's members."""
    name = make_topic(tool, "cli-reset", "-p", "1")
    tool.raw("produce", name, given=b"x\n" * 20)
    group = topic_name("cli-running")
    with member(tool.environment["CHRONIK_BOOTSTRAP"], group, name) as consumer:
        words = tool.error_text("group", "reset", group, "--to", "start", "--yes")
        expect("the blocking member", "1 member; stop its consumers first: reader-1 at" in words, True)
        described = tool.json("group", "describe", group)
        expect("assignment", [each["partitions"] for each in described["members"]], [[f"{name}-0"]])
        expect("by name", rows("\n".join(tool.text("group", "describe", group).splitlines()[1:]))[0][5], "reader-1")
        clients = tool.run("clients", "--topic", name, "--format", "json")
        if b"requires Chronik's HTTP port" not in clients.stderr:
            expect("its clients", {it["client_id"] for it in json.loads(clients.stdout)["clients"]}, {"reader-1"})
        consumer.commit(asynchronous=False)
    eventually("the member has left", lambda: tool.json("group", "describe", group)["members"] == [])
    changes = tool.json("group", "reset", group, "--to", "15", "--yes")["changes"]
    expect("new offsets", [change["becomes"] for change in changes], [15])
    expect("lag after the reset", tool.json("group", "describe", group)["lag"], 5)
    tool.text("group", "delete", group, "--yes")
    words = tool.error_text("group", "describe", group)
    expect("the group is deleted", f"group {group} does not exist" in words, True)


def test_config_set_and_unset(tool: Tool) -> None:
    setting = "log.cleaner.backoff.ms"
    value = lambda: tool.json("config", "get", setting)["configs"][0]["value"]  # noqa: E731
    tool.text("config", "set", f"{setting}=20s", "--yes")
    eventually("it is set", lambda: value() == "20000")
    expect("text output", rows(tool.text("config", "get", setting).split("\n", 1)[1])[0], [setting, "20s", "cluster"])
    tool.text("config", "unset", setting, "--yes")
    eventually("it is as before", lambda: value() == "15000")
    name = make_topic(tool, "cli-configs", "retention=1d")
    tool.text("config", "unset", "retention", "--topic", name, "--yes")
    eventually("a short name is unset", lambda: " 7d " in tool.text("config", "get", "retention", "--topic", name))
    words = tool.run("config", "set", "no.such.setting=1", "--topic", name, "--yes")
    expect("an unknown setting", (words.returncode, b"no.such.setting" in words.stderr), (1, True))


def test_closed_pipe_exits_with_code_0(tool: Tool) -> None:
    """A reader such as `head` may close the pipe early."""
    name = make_topic(tool, "cli-pipes", "-p", "1")
    tool.raw("produce", name, given=b"x" * 99 + b"\n" + (b"y" * 99 + b"\n") * 20000)
    done = tool.shell(f"chronik consume {name} --from start | head -n 1")
    expect("head", (done.returncode, done.stdout, done.stderr), (0, b"x" * 99 + b"\n", b""))


def test_completions_offer_topic_names(tool: Tool) -> None:
    name = make_topic(tool, "cli-complete", "-p", "1")
    script = tool.text("completions", "bash")
    expect("a script for this name", "chronik" in script and "_CHRONIK_COMPLETE" in script, True)
    requested = Tool(tool.path, tool.environment["CHRONIK_BOOTSTRAP"])
    requested.environment |= {"_CHRONIK_COMPLETE": "bash", "_CLAP_COMPLETE_INDEX": "3", "_CLAP_IFS": "\n"}
    offered = lambda: requested.text("--", "chronik", "topic", "describe", "cli-compl").split()  # noqa: E731
    eventually("topics are offered", lambda: name in offered())
