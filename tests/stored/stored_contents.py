"""Reads all stored state that a client can see from a broker or a cluster, as one flat table.

Each entry has a name, such as `record codecs-0 @ 17`, and a value, so two tables can be compared entry by entry. Bytes
are stored as Latin-1 text: the bytes ff 00 become "\\u00ff\\u0000".
"""

from __future__ import annotations

import json
import struct
from pathlib import Path
from typing import Any

from batch_client import CODECS, EARLIEST, LATEST, Client
from group_client import CONSUMER_GROUP_DESCRIBE, describe_consumer_group, group_configs
from kafka import TopicPartition
from kafka.admin import ConfigResource, ConfigResourceType, KafkaAdminClient
from kafka.errors import CoordinatorLoadInProgressError, CoordinatorNotAvailableError, NotCoordinatorError
from share_client import share_group_lags
from streams_client import describe_streams_group

import wire
from cluster import eventually, retried

# The prefix of internal topics. Their records are not listed: clients do not produce to them, and the group entries
# cover the contents of `__consumer_offsets`.
INTERNAL = "__"
# The first topic of every cluster.
META = "__meta"
DIFFERENCES_REPORTED_MAX = 10

Contents = dict[str, Any]


def read(bootstrap: str) -> Contents:
    """Read the table, in a deterministic order."""
    # kafka-python's admin client does not retry while a coordinator loads, or while a leader moves.
    return retried(lambda: _read(bootstrap), lambda error: getattr(error, "retriable", False))


def _known_lags(address: str, group: str) -> dict[str, int]:
    """A lag is -1 while the partition's leader moves."""
    lags: dict[str, int] = {}

    def are_known() -> bool:
        lags.update(share_group_lags(address, group))
        return -1 not in lags.values()

    eventually(f"the lags of {group} are known", are_known)
    return lags


def _read(bootstrap: str) -> Contents:
    admin = KafkaAdminClient(bootstrap_servers=bootstrap.split(","))
    try:
        with Client(bootstrap) as client:
            cluster = admin.describe_cluster()
            found: Contents = {"cluster": cluster["cluster_id"]}
            for node in sorted(broker["broker_id"] for broker in cluster["brokers"]):
                for name, value in _configs(admin, ConfigResourceType.BROKER, str(node)).items():
                    found[f"config of node {node}: {name}"] = value
            topics = admin.describe_topics()
            if len(cluster["brokers"]) > 1 and all(topic["name"] != META for topic in topics):
                # Metadata lists this topic only if the request names it.
                topics += admin.describe_topics([META])
            for topic in sorted(topics, key=lambda topic: str(topic["name"])):
                found |= _topic(admin, client, topic)
            first = client.bootstraps[0]
            apis = wire.advertised_keys(first)
            # Releases before format 5 have no consumer groups or group configs.
            has_consumer_groups = CONSUMER_GROUP_DESCRIBE in apis
            if has_consumer_groups:
                for (group, name), setting in sorted(group_configs(first).items()):
                    found[f"config of group {group}: {name}"] = setting
            # One listing misses a group whose coordinator moves between the requests to two brokers.
            listed = {(group["group_id"], group["protocol_type"]) for _ in range(3) for group in admin.list_groups()}
            for group, protocol in sorted(listed):
                if protocol == "share":
                    found[f"lag of share group {group}"] = _known_lags(first, group)
                    continue
                if protocol == "streams":
                    found[f"streams group {group}"] = describe_streams_group(first, group)
                    continue
                described = describe_consumer_group(first, group) if has_consumer_groups else None
                found[f"group {group}"] = described or _group_state(admin, group)
                for partition, committed in sorted(admin.list_group_offsets(group)[group].items()):
                    found[f"group {group} in {partition.topic}-{partition.partition}"] = {
                        "offset": committed.offset,
                        "leader_epoch": committed.leader_epoch,
                        "metadata": committed.metadata,
                    }
            # The first releases have no users or quotas.
            if wire.DESCRIBE_CLIENT_QUOTAS in apis:
                found |= _users(admin) | _quotas(client)
            return found
    finally:
        admin.close()


def _group_state(admin: Any, group: str) -> str:
    """Return a group's state. kafka-python returns DescribeGroups errors as text, so raise the retriable ones."""
    described = admin.describe_groups([group])[group]
    for retriable in (CoordinatorLoadInProgressError, CoordinatorNotAvailableError, NotCoordinatorError):
        if retriable.__name__ in (described["error"] or ""):
            raise retriable(group)
    return str(described["group_state"])


def _users(admin: Any) -> Contents:
    """Return the SCRAM mechanisms and iteration counts of each user."""
    return {
        f"user {name}": [[int(info["mechanism"]), info["iterations"]] for info in description["credential_infos"]]
        for name, description in sorted(admin.describe_user_scram_credentials().items())
    }


def _quotas(client: Client) -> Contents:
    """Return the quotas of each entity."""
    reader = client.any().request(wire.DESCRIBE_CLIENT_QUOTAS, 0, wire.array() + wire.i8(0))
    reader.i32(), reader.i16(), reader.string()
    found: Contents = {}
    for _ in range(max(reader.i32(), 0)):
        entity = [f"{reader.string()} {reader.string()}" for _ in range(reader.i32())]
        for _ in range(reader.i32()):
            name = reader.string()
            found[f"quota {name} of {', '.join(entity)}"] = struct.unpack(">d", reader.take(8))[0]
    return found


def _configs(admin: Any, kind: Any, name: str) -> dict[str, list[str]]:
    """Return the dynamic configs and their sources. For a broker, this includes the cluster-wide defaults."""
    sources = ["DYNAMIC_TOPIC_CONFIG"]
    if kind == ConfigResourceType.BROKER:
        sources = ["DYNAMIC_BROKER_CONFIG", "DYNAMIC_DEFAULT_BROKER_CONFIG"]
    described = admin.describe_configs([ConfigResource(kind, name)], config_filter="all")[kind.name.lower()][name]
    return {
        key: [description["value"], description["config_source"]]
        for key, description in sorted(described.items())
        if description["config_source"] in sources
    }


def _topic(admin: Any, client: Client, topic: dict[str, Any]) -> Contents:
    name, partitions = (
        topic["name"],
        sorted(topic["partitions"], key=lambda description: int(description["partition_index"])),
    )
    found: Contents = {f"topic {name}": {"id": str(topic["topic_id"]), "partitions": len(partitions)}}
    for key, value in _configs(admin, ConfigResourceType.TOPIC, name).items():
        found[f"config of topic {name}: {key}"] = value
    for description in partitions:
        index = description["partition_index"]
        if not name.startswith(INTERNAL):
            found |= _partition(admin, client, name, index)
        found[f"replicas of {name}-{index}"] = description["replica_nodes"]
    return found


def _partition(admin: Any, client: Client, topic: str, index: int) -> Contents:
    partition_name = f"{topic}-{index}"
    records = [(batch, record) for batch in client.batches(topic, index) for record in batch]
    times = {record.timestamp for _, record in records if not record.timestamp_type}
    offsets = client.offsets_at(topic, index, {EARLIEST, LATEST, *times})
    start, end = offsets[EARLIEST], offsets[LATEST]
    found: Contents = {f"log of {partition_name}": {"log_start_offset": start, "log_end_offset": end}}
    for batch, record in records:
        if record.offset < start:
            continue
        found[f"record {partition_name} @ {record.offset}"] = {
            "timestamp_ms": record.timestamp,
            "timestamp_type": "LogAppendTime" if record.timestamp_type else "CreateTime",
            "codec": CODECS[batch.compression_type],
            "key": _text(record.key),
            "value": _text(record.value),
            "headers": [[key, _text(value)] for key, value in record.headers],
        }
        if not record.timestamp_type:
            found[f"record {partition_name} @ {record.offset}"]["offset_for_its_time"] = offsets[record.timestamp]
    partition = TopicPartition(topic, index)
    producers = admin.describe_producers([partition])[partition].active_producers
    for producer in sorted(producers, key=lambda producer: int(producer.producer_id)):
        found[f"producer {producer.producer_id} in {partition_name}"] = {
            "epoch": producer.producer_epoch,
            "last_sequence": producer.last_sequence,
            "last_timestamp_ms": producer.last_timestamp,
        }
    return found


def _text(data: bytes | None) -> str | None:
    return None if data is None else data.decode("latin-1")


def write_file(path: Path, contents: Contents) -> None:
    """Write a table as a JSON object, with one entry per line."""
    lines = [f"{json.dumps(name)}: {json.dumps(value)}" for name, value in contents.items()]
    path.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def read_file(path: Path) -> Contents:
    """Read a table that `write_file` wrote."""
    contents: Contents = json.loads(path.read_text())
    return contents


def check_same(label: str, found: Contents, expected: Contents) -> None:
    """Assert that two tables are equal, and report the first entries that differ."""
    # A round trip through JSON turns tuples into lists, as in the file.
    found = json.loads(json.dumps(found))
    names = [*expected, *(name for name in found if name not in expected)]
    missing = "nothing"
    differences = [
        f"{name}: got {found.get(name, missing)}, want {expected.get(name, missing)}"
        for name in names
        if found.get(name, missing) != expected.get(name, missing)
    ]
    if differences:
        reported = "; ".join(differences[:DIFFERENCES_REPORTED_MAX])
        raise AssertionError(f"{label}: {len(differences)} of {len(names)} entries differ: {reported}")
