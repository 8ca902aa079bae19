"""Compares the Iceberg tables of a soak run with the records that a `read_committed` consumer has read."""

from __future__ import annotations

import zlib
from itertools import product

from soak_cluster import OUTPUT, TIERED
from table_readers import Readers, Row, Source

from cluster import Node

COLUMNS = ["kafka_partition", "kafka_offset", "kafka_key", "value"]
# The number of some values and their checksum, by partition and, in the upsert table, by key.
Digests = dict[tuple[int, str], tuple[int, int]]


def add(digests: Digests, topic: str, partition: int, key: str, value: str) -> None:
    """Append a value."""
    group = partition, key if topic == OUTPUT else ""
    count, checksum = digests.get(group, (0, 0))
    digests[group] = count + 1, zlib.crc32(f"{value}\n".encode(), checksum)


class Tables:
    """The expected rows of the append table and the upsert table, in memory that does not grow with their count."""

    def __init__(self) -> None:
        self.expected: dict[str, Digests] = {TIERED: {}, OUTPUT: {}}
        self.row_counts: dict[str, int] = {}

    def on_record(self, topic: str, partition: int, key: str, value: str) -> None:
        """Expect the consumer's next record."""
        if topic == OUTPUT:
            self.expected[topic].pop((partition, key), None)
        if topic in self.expected:
            add(self.expected[topic], topic, partition, key, value)

    def difference(self, topic: str, rows: list[Row]) -> str | None:
        """Describe how rows in the order of their offsets differ from the expected ones."""
        found: Digests = {}
        for row in rows:
            add(found, topic, row["kafka_partition"], (row["kafka_key"] or b"").decode(), row["value"])
        for group in sorted(found | self.expected[topic]):
            if found.get(group) != (expected := self.expected[topic].get(group)):
                return f"partition and key {group} have the count and checksum {found.get(group)}, expected {expected}"
        return None

    def compare(self, readers: Readers, node: Node) -> str | None:
        """Read the tables through a node's catalog, and describe the first difference."""
        catalog = f"http://127.0.0.1:{node.settings['CHRONIK_HTTP_PORT']}/iceberg"
        for reader, topic in product(("duckdb", "pyiceberg"), self.expected):
            rows = readers.rows(reader, Source(catalog=catalog, name=topic), columns=COLUMNS)
            self.row_counts[topic] = len(rows)
            if difference := self.difference(topic, rows):
                return f"the table {topic} in {reader}: {difference}"
        return None
