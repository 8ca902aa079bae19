"""Derives the unit costs and worked examples of docs/sizing.md. That page explains the formulas."""

from __future__ import annotations

import math
from dataclasses import dataclass
from functools import partial

from compare_cluster import IDLE_REPLICAS
from compare_report import Results, median, number, table

REPLICATION_FACTOR = 3
# Provision this multiple of the calculated CPU and memory.
HEADROOM = 2
DISK_FILL_MAX = 0.7
DESCRIPTIONS = {
    "write": "CPU s per GB produced, one replica",
    "follow": "CPU s per GB for each further replica, on leader and follower together",
    "read": "CPU s per GB consumed",
    "tls_in": "Additional CPU s per GB received with TLS",
    "tls_out": "Additional CPU s per GB sent with TLS",
    "request": "CPU µs per produce request with three replicas, on all nodes together",
    "idle": "CPU µs per second for an idle replica",
    "base": "Peak MB of a node under full load",
    "replica": "kB of memory per replica with records",
    "connection": "kB of memory per idle plaintext connection",
    "stored": "Bytes on disk per byte of 1 KB values",
    "upload": "CPU s per GB uploaded to the bucket",
    "table": "CPU s per GB of JSON that becomes rows of a table",
}


def unit_costs(results: Results) -> dict[str, float]:
    """Return the costs in the units of `DESCRIPTIONS`. A cost is NaN if its cases were not measured."""
    get = partial(median, results)

    def larger(first: float, second: float) -> float:
        return math.nan if math.isnan(first + second) else max(first, second)

    write = get("produce-1k", "cpu_s_gb")
    costs = {
        "write": write,
        "follow": (get("replicated", "cpu_s_gb") - write) / (REPLICATION_FACTOR - 1),
        "read": larger(get("consume-1", "cpu_s_gb"), get("consume-8", "cpu_s_gb")),
        "tls_in": get("tls-produce", "cpu_s_gb", "tls") - get("tls-produce", "cpu_s_gb"),
        "tls_out": get("tls-consume", "cpu_s_gb", "tls") - get("tls-consume", "cpu_s_gb"),
        "request": get("idle", "record_us_many"),
        "idle": (get("idle", "cpu_percent_many") - get("idle", "cpu_percent_none")) / 100 * 1e6 / IDLE_REPLICAS,
        "base": larger(get("memory", "peak_mb"), get("replicated", "peak_mb")),
        "replica": get("failover", "replica_kb"),
        "connection": get("replicated", "connection_kb"),
        "stored": get("produce-1k", "disk_bytes_record") / 1000,
        "upload": get("bucket-produce", "cpu_s_gb", "bucket") - get("bucket-produce", "cpu_s_gb"),
        "table": get("table-bulk", "cpu_s_gb"),
    }
    # Noise can make a small difference negative.
    return {name: larger(cost, 0) for name, cost in costs.items()}


@dataclass
class Example:
    """A cluster's workload."""

    nodes: int
    mb_s: int
    readers: int
    requests_s: int
    partitions: int
    connections: int
    hours: int
    bucket_mb_s: int = 0
    table_mb_s: int = 0

    def inputs(self) -> dict[str, int]:
        """Return the workload by the symbols of the formulas."""
        return {
            "Nodes, `N`": self.nodes,
            "MB/s produced, `W`": self.mb_s,
            "Readers of each record, `C`": self.readers,
            "Produce requests per second, `Q`": self.requests_s,
            "Partitions, `P`": self.partitions,
            "Connections per node, `K`": self.connections,
            "Hours of retention, `H`": self.hours,
            "MB/s uploaded, `B`": self.bucket_mb_s,
            "MB/s into tables, `T`": self.table_mb_s,
        }

    def needs(self, cost: dict[str, float]) -> dict[str, float]:
        """Calculate what each node needs while one node is offline."""
        live, followers, gb_s = self.nodes - 1, REPLICATION_FACTOR - 1, self.mb_s / 1000
        # The share of all partitions that a node holds.
        share = min(1, REPLICATION_FACTOR / live)
        cpu = gb_s * (cost["write"] + followers * cost["follow"] + self.readers * cost["read"])
        cpu += (self.requests_s * cost["request"] + self.partitions * REPLICATION_FACTOR * cost["idle"]) / 1e6
        cpu += (self.bucket_mb_s * (cost["upload"] + cost["tls_out"]) + self.table_mb_s * cost["table"]) / 1000
        tls = gb_s * (REPLICATION_FACTOR * cost["tls_in"] + (followers + self.readers) * cost["tls_out"])
        state_kb = self.partitions * share * cost["replica"] + self.connections * cost["connection"]
        return {
            "cores": HEADROOM * cpu / live,
            "cores with TLS": HEADROOM * (cpu + tls) / live,
            "process memory, MB": HEADROOM * (cost["base"] + state_kb / 1000),
            "disk, GB": gb_s * share * cost["stored"] * self.hours * 3600 / DISK_FILL_MAX,
            "network in and disk writes, MB/s": self.mb_s * share,
            "network out, MB/s": (self.mb_s * (followers + self.readers) + self.bucket_mb_s + self.table_mb_s) / live,
        }


EXAMPLES = {
    "Small": Example(3, 10, 2, 1_000, 300, 200, 72, 10, 1),
    "Medium": Example(6, 200, 3, 10_000, 5_000, 2_000, 24, 200, 20),
    "Large": Example(12, 1_000, 3, 50_000, 50_000, 10_000, 12, 1_000, 100),
}


def costs_table(results: Results) -> str:
    """Format the unit costs."""
    lines = [[f"`{name}`", DESCRIPTIONS[name], number(cost)] for name, cost in unit_costs(results).items()]
    return table(["Symbol", "Unit", "Value"], lines)


def examples_table(results: Results) -> str:
    """Format the worked examples."""
    inputs = [example.inputs() for example in EXAMPLES.values()]
    needs = [example.needs(unit_costs(results)) for example in EXAMPLES.values()]
    lines = [[name, *(f"{it[name]:,}" for it in inputs)] for name in inputs[0]]
    lines += [[f"**Calculated per node:** {name}", *(number(it[name]) for it in needs)] for name in needs[0]]
    return table(["", *EXAMPLES], lines)
