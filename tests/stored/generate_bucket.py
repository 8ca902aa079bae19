"""Generates the fixture of a bucket whose cluster is lost.

    export PYTHONPATH=tests/lib
    .cache/venv/tests/bin/python tests/stored/generate_bucket.py CHRONIK-SERVER tests/stored/bucket-COMMIT

`bucket.tar.xz` holds `bucket`, and `contents.json` is what the cluster served. Only static settings keep its records
and offsets from expiring, and the records of `plain` are years old. From 0.5.0 on, the bucket also has the tables
of `stored_tables.py`.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import sys
import tempfile
from pathlib import Path
from typing import Any

import stored_tables
from batch_client import Client
from cli_tool import LONG_TIMEOUTS, Tool
from confluent_kafka import Producer
from generate import pack
from generate_remote import fill, use_portable_url, with_bucket
from ports import free_port
from registry_port import PORT
from share_client import ACCEPT, RELEASE, ShareMember

from checks import expect
from cluster import eventually
from daemon import Chronik

TOPICS = ("tiered", "paged", "plain", "compacted", "transactions")
TIERED = ("remote.storage.enable=true", "local.retention.bytes=1", "segment.bytes=1048576")
PASSWORDS = {"admin": "the-password-of-admin", "alice": "the-password-of-alice"}
OLD_TIMESTAMP_MS, TIMEOUT_S = 1_600_000_000_000, 90
TABLE_STEP_COUNT = 3


def tool_of(node: Chronik, user: str) -> Tool:
    """Return the command-line tool with a user's credentials."""
    tool = Tool(node.binary, node.bootstrap)
    path = Path(tool.directory.name) / "client.properties"
    login = f"sasl.username={user}\nsasl.password={PASSWORDS[user]}\n"
    path.write_text(f"security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-512\n{login}")
    tool.environment["CHRONIK_COMMAND_CONFIG"] = str(path)
    return tool


def contents(node: Chronik) -> dict[str, Any]:
    """Return what a node serves, as JSON."""
    admin = tool_of(node, "admin")
    admin.text("status", "--wait", "1m", *LONG_TIMEOUTS)

    def records(tool: Tool, topic: str) -> dict[str, Any]:
        lines = tool.json_lines("consume", topic, "--from", "start", *LONG_TIMEOUTS)
        rows = sorted([it[name] for name in ("partition", "offset", "time", "key", "value")] for it in lines)
        if topic == "compacted":
            # The bucket may have values that the cleaner has removed since.
            rows = sorted(row for row in {row[3]: row for row in rows}.values() if row[4] is not None)
        return {"count": len(rows), "sha256": hashlib.sha256(json.dumps(rows).encode()).hexdigest()}

    def offsets(group: str) -> dict[str, Any]:
        partitions = admin.json("group", "describe", group, "--all", *LONG_TIMEOUTS)["partitions"]
        return {f"{it['topic']}-{it['partition']}": {"offset": it["committed"], "lag": it["lag"]} for it in partitions}

    return {
        "records": {topic: records(admin, topic) for topic in TOPICS},
        "records_of_alice": records(tool_of(node, "alice"), "plain"),
        "groups": {group: offsets(group) for group in ("readers", "sharers")},
        **{f"{kind}s": admin.json(kind, "list", *LONG_TIMEOUTS) for kind in ("user", "acl", "quota")},
    }


def write_topics(node: Chronik, tool: Tool, bucket: Path) -> None:
    producer = Producer({"bootstrap.servers": node.bootstrap, "linger.ms": 0})

    def send(topic: str, key: str, value: str | None, **fields: Any) -> None:
        producer.produce(topic, value, key, **fields)
        expect("unsent records", producer.flush(TIMEOUT_S), 0)

    fill(tool, "tiered", *TIERED)
    tool.text("topic", "create", "plain", "-p", "2")
    for number in range(40):
        send("plain", f"key {number}", f"value {number}", partition=number % 2, timestamp=OLD_TIMESTAMP_MS + number)
    tool.text("topic", "trim", "plain", "-p", "1", "--before", "5", "--yes")

    compaction = ("cleanup.policy=compact", "min.cleanable.dirty.ratio=0", "segment.bytes=1048576")
    tool.text("topic", "create", "compacted", "-p", "1", *compaction, "remote.backup.enable=false")
    for number in range(30):
        send("compacted", f"key {number % 7}", f"value {number} {'x' * 50_000}")
    send("compacted", "key 3", None)
    eventually("the log is compacted", lambda: len(tool.json_lines("consume", "compacted", "--from", "start")) < 31)
    tool.text("config", "unset", "remote.backup.enable", "--topic", "compacted", "--yes")

    tool.text("topic", "create", "paged", "-p", "1", *TIERED)
    for number in range(260):
        send("paged", "key", f"value {number}")
        tool.text("remote", "flush")
    expect("the number of pages", len(list(bucket.rglob("*.page"))), 1)


def write_transactions(node: Chronik, tool: Tool) -> None:
    tool.text("topic", "create", "transactions", "-p", "2", *TIERED)
    producer = Producer({"bootstrap.servers": node.bootstrap, "transactional.id": "writer"})
    producer.init_transactions(TIMEOUT_S)
    for number in range(5):
        producer.begin_transaction()
        for partition in range(2):
            producer.produce("transactions", f"value {number}", partition=partition)
        producer.flush(TIMEOUT_S)
        (producer.abort_transaction if number % 2 else producer.commit_transaction)(TIMEOUT_S)


def write_share_group(node: Chronik, tool: Tool) -> None:
    tool.text("config", "set", "share.auto.offset.reset=earliest", "--group", "sharers", "--yes")
    with Client(node.bootstrap) as client:
        member = ShareMember(client, "sharers", "paged")
        member.join()
        member.fetch(6)
        member.leave(dict.fromkeys(range(6), ACCEPT) | {4: RELEASE})


def write_tables(tool: Tool, bucket: Path) -> None:
    for step in range(TABLE_STEP_COUNT):
        stored_tables.write(tool, step)
    summaries = []
    for hint in bucket.rglob("version-hint.text"):
        metadata = json.loads(hint.with_name(f"v{int(hint.read_text())}.metadata.json").read_text())
        summaries.append(metadata["snapshots"][-1]["summary"])
    expect("the tables with delete files", sum(int(it["total-delete-files"]) > 0 for it in summaries), 1)


def generate(binary: Path, directory: Path) -> dict[str, Any]:
    node, bucket = with_bucket(binary, directory, "../data"), directory / "bucket"
    bucket.mkdir(parents=True)
    use_portable_url(node, directory)
    node.settings[PORT] = str(free_port())
    node.configs |= {"remote.checkpoint.retention.ms": "2000", "log.cleaner.backoff.ms": "500"}
    node.configs |= {"transaction.state.log.num.partitions": "1", "share.coordinator.state.topic.num.partitions": "1"}
    try:
        node.start()
        tool = Tool(binary, node.bootstrap)
        write_topics(node, tool, bucket)
        write_transactions(node, tool)
        write_share_group(node, tool)
        write_tables(tool, bucket)
        node.stop()
        node.configs["admin.password"] = PASSWORDS["admin"]
        node.start()
        admin = tool_of(node, "admin")
        admin.text("user", "create", "alice", given=PASSWORDS["alice"].encode())
        admin.text("acl", "create", "--allow-principal", "alice", "--operation", "read", "--topic", "plain", "--yes")
        admin.text("quota", "set", "--user", "alice", "consume=20MiB", "--yes")
        served = contents(node)
        admin.text("remote", "flush")
        return served
    finally:
        node.kill()


def main() -> int:
    """Generate the fixture."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="the chronik-server that writes the data")
    parser.add_argument("target", type=Path, help="the directory of the fixture")
    options = parser.parse_args()
    options.target.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="chronik-stored-") as directory:
        served = generate(options.binary, Path(directory) / "stored")
        pack(options.target / "bucket.tar.xz", Path(directory) / "stored")
    (options.target / "contents.json").write_text(json.dumps(served, indent=1) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
