"""Turns samples into medians, ratios, verdicts and Markdown tables."""

from __future__ import annotations

import math
import statistics
from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial
from typing import TypedDict

from compare_counts import ACCESS_CASE, LOADS, METRICS
from compare_omb import WORKLOADS as OMB
from compare_operations import TRANSACTION_SHAPES, TRANSACTION_VERSIONS
from compare_tools import WARM_JIT_CORES, WARM_JIT_SHARE, Samples
from compare_traffic import TRAFFIC

NOT_MEASURED = "Not measured."
# Producing 1 KB records also meets its target within this multiple of the bare copy.
COPY_TARGET = 1.2
# The CPU time with groups, single sign-on and the audit log, as a multiple of that without them.
ACCESS_TARGET = 1.02
# A smaller lead than this counts as level.
LEVEL_MARGIN = 1.1


class Result(TypedDict):
    """The measurements of one case, and a description of the run that they come from."""

    run: str
    # Whether the run used the method that the documentation describes.
    is_standard: bool
    samples: Samples


Results = dict[str, Result]

LABELS = {
    "produce-1k": "Produce 1 KB, large batches",
    "produce-100": "Produce 100 B, large batches",
    "small": "Small requests, 16 producers",
    "consume-1": "Consume, 1 reader",
    "consume-8": "Consume, 8 readers",
    "fsync": "Fsync before ack, 100 partitions",
    "latency": "End to end at 500 records/s",
    "memory": "Peak memory",
}
# The operation that is the floor of a case, and the case's own.
FLOOR_NOTES = {
    "produce-1k": ("socket-to-file copy", "Producing 1 KB records to Chronik"),
    "consume-1": ("`sendfile` of a cached file", "Consuming a backlog from Chronik"),
}
UNITS = {"cpu_s_gb": "CPU s/GB", "p99_ms": "ms (p99)", "peak_mb": "MB", "mb_s": "MB/s"}
# Case, metric and target ratio. The target is a minimum for throughput, and otherwise a maximum.
TARGETS: list[tuple[str, str, float | None]] = [
    ("produce-1k", "cpu_s_gb", 0.4),
    ("produce-100", "cpu_s_gb", 0.25),
    ("small", "cpu_s_gb", 0.25),
    # A cached backlog costs both systems little more than `sendfile`.
    ("consume-1", "cpu_s_gb", None),
    ("consume-8", "cpu_s_gb", None),
    ("latency", "p99_ms", 0.2),
    ("memory", "peak_mb", 0.15),
    *[(case, "mb_s", 1.0) for case in ("produce-1k", "produce-100", "small")],
    *[(case, "mb_s", None) for case in ("consume-1", "consume-8")],
    ("fsync", "mb_s", 5.0),
]
# Case, metric, label and Chronik's target, if any.
CONDITIONS: list[tuple[str, str, str, float | None]] = [
    ("cold-backlog", "mb_s", "Cold backlog at 10 ms per IO: MB/s", 70),
    ("cold-backlog", "tail_p99_ms", "Cold backlog at 10 ms per IO: tailing clients' p99, ms", 50),
    ("cold-backlog-200", "seconds", "Cold backlog of 200 partitions: seconds", 0.6),
    ("cold-append", "seconds", "One request to 200 cold partitions: seconds", None),
    ("cold-append", "ping_ms", "One request to 200 cold partitions: longest ping, ms", None),
    ("cold-append", "tail_p99_ms", "One request to 200 cold partitions: tailing clients' p99, ms", None),
    ("slow-writes", "ping_ms", "Producers outrun the disk: longest ping, ms", None),
    ("crash", "read_mb", "Start after a machine's crash: MB read", None),
    ("crash", "seconds", "Start after a machine's crash: seconds", None),
    *[
        (f"stall-{which}", metric, f"{disks}: {unit}", target)
        for which, disks in (
            ("follower", "A follower's metadata disk stalls"),
            ("controller", "The controller's metadata disk stalls"),
            ("all", "All metadata disks stall"),
        )
        for metric, unit, target in (
            ("write_ms", "longest write, ms", None),
            ("rejected", "rejected writes", 0),
            ("leader_changes", "leader changes", 0),
        )
    ],
    ("rack-failure", "seconds", "One of three racks fails: seconds until writes resume, at most 60", 5),
    ("isolated-leader", "seconds", "A leader loses its peers: seconds until writes resume, at most 60", 5),
    ("slow-node", "seconds", "A node is slow: seconds until the median write is below 2 × normal, at most 60", 20),
    ("new-replica", "seconds", "A new replica for 200 partitions at 30 ms: seconds", None),
    ("acks", "ack_round_trips", "`acks=all`: median in round trips", 1.1),
    ("acks", "batches_round_trip", "One producer: batches per round trip", 4.5),
    ("transactions-far", "v2_sequence", "Transactions in sequence: round trips", 7),
    ("transactions-far", "v2_paused", "A transaction after a pause: round trips", 5.5),
    ("transactions-far", "v1_sequence", "The same in sequence with `transaction.version` 1: round trips", None),
    ("window", "replica_mb", "A follower: MB per round trip", None),
    ("window", "link_mb", "A link, or a consumer of Kafka: MB per round trip", None),
]
PERCENTILES = ("p50", "p99", "p999", "max")
OPERATIONS = [
    ("start", "start_ms", "Start on an empty directory: ms"),
    ("start", "rss_mb_none", "Idle: resident MB"),
    ("start", "cpu_percent_none", "Idle: % of a core"),
    ("start", "create_ms", "Create 10,000 partitions: ms"),
    ("start", "rss_mb_many", "With these partitions: resident MB"),
    ("start", "restart_ms", "Restart after `kill -9`: ms"),
    ("start", "rss_mb_restarted", "After the restart: resident MB"),
    ("acls", "cpu_ratio", "CPU time with 1,000 ACLs ÷ with one"),
    *[("latency-3", f"{it}_ms", f"Producer to consumer: {it}, ms") for it in PERCENTILES],
    *[("latency-3", f"ack_{it}_ms", f"Acknowledgement: {it}, ms") for it in ("p50", "p99")],
    *[
        (f"{case}-3", it, f"{LABELS[case]}: {UNITS[it]}")
        for case in ("produce-100", "produce-1k")
        for it in ("mb_s", "cpu_s_gb")
    ],
    *[
        ("transactions", f"v{it}_{ids}x{width}_per_s", f"Version {it}, producers {ids}, partitions {width}: commits/s")
        for it in TRANSACTION_VERSIONS
        for ids, width in TRANSACTION_SHAPES
    ],
    *[
        ("transactions", f"v{it}_{share}_ms", f"Version {it}, commit to consumer: {share}, ms")
        for it in TRANSACTION_VERSIONS
        for share in ("p50", "p99")
    ],
    ("catch-up", "seconds", "A follower starts and fetches 1 GB: seconds"),
    ("catch-up", "mb_s", "The same: MB/s"),
    ("catch-up", "before_p99_ms", "Tailing clients' p99 before, ms"),
    ("catch-up", "tail_p99_ms", "Tailing clients' p99 meanwhile, ms"),
    ("catch-up", "others_in_sync", "Fewest other replicas in sync meanwhile"),
    ("kill-leader", "seconds", "`kill -9` of a leader: seconds until a record is acknowledged"),
]
# Case, metric, label, Chronik's maximum, and whether that is a multiple of the connector's result.
TABLES: list[tuple[str, str, str, float | None, bool]] = [
    ("table-bulk", "cpu_s_gb", "Added CPU s/GB", 0.33, True),
    ("table-bulk", "peak_mib", "Added peak memory, MiB", 128, False),
    ("table-bulk", "parquet_mb", "Parquet per pass, MB", 1.25, True),
    ("table-latency", "seconds", "Produce to query with all intervals at 1 s, seconds", 5, False),
    ("table-commits", "commits", "Small commits in the same time", None, False),
    ("table-commits", "files", "Live files after these commits", 30, False),
]
OMB_NOTES = [
    ("omb-highest", "highest_s", "The highest rate, in records/s"),
    ("omb-backlog", "drain_s", "Seconds to drain the backlog"),
]
THROUGHPUTS = {"mb_s", "batches_round_trip", "replica_mb", "link_mb"}
COUNTS = {"rejected", "leader_changes", "commits", "files"}


def values(results: Results, case: str, metric: str, system: str = "chronik") -> list[float]:
    """Return the samples of a metric, or none if it was not measured."""
    return results[case]["samples"].get(system, {}).get(metric, []) if case in results else []


def median(results: Results, case: str, metric: str, system: str = "chronik") -> float:
    """Return the median of a metric, or NaN if it was not measured."""
    return statistics.median(values(results, case, metric, system) or [math.nan])


def number(value: float) -> str:
    """Format a value with at least three significant digits and no exponent."""
    if math.isnan(value):
        return "not measured"
    decimals = max(0, 2 - math.floor(math.log10(abs(value)))) if value else 0
    return f"{value:,.{decimals}f}"


def spread(samples: list[float]) -> str:
    """Format the median, and the range if there are several samples."""
    text = number(statistics.median(samples))
    return f"{text} ({number(min(samples))}–{number(max(samples))})" if len(samples) > 1 else text


def table(head: list[str], lines: list[list[str]]) -> str:
    """Format a Markdown table."""
    if not lines:
        return NOT_MEASURED
    first, *rest = [f"| {' | '.join(cells)} |" for cells in [head, *lines]]
    return "\n".join([first, "|" + "---|" * len(head), *rest])


def verdict(is_met: bool) -> str:
    """Format whether a target is met."""
    return "yes" if is_met else "**no**"


@dataclass
class Row:
    """One metric of one case, for Chronik and the system that it is compared with."""

    case: str
    metric: str
    label: str
    target: float | None
    ours: list[float]
    theirs: list[float]
    # Chronik's CPU time as a multiple of the bare copy's. NaN in the rows that have no floor.
    copy_ratio: float

    @property
    def is_throughput(self) -> bool:
        """Whether higher is better."""
        return self.metric in THROUGHPUTS

    @property
    def ratio(self) -> float:
        """Chronik's median divided by the other system's."""
        return statistics.median(self.ours) / statistics.median(self.theirs)

    def figures(self) -> list[str]:
        """Format the samples of each system."""
        return [f"{max(it):.0f}" if self.metric in COUNTS else spread(it) for it in (self.ours, self.theirs) if it]

    def is_met(self) -> bool:
        """Whether the unrounded ratio reaches the target."""
        assert self.target is not None
        if self.is_throughput:
            return self.ratio >= self.target
        return self.ratio <= self.target or self.copy_ratio <= COPY_TARGET

    def standing(self) -> str | None:
        """Describe Kafka's standing, unless Chronik is clearly ahead."""
        ours, theirs = statistics.median(self.ours), statistics.median(self.theirs)
        larger, smaller = (ours, theirs) if self.is_throughput else (theirs, ours)
        if larger < smaller:
            return "Kafka is ahead"
        if larger <= smaller * LEVEL_MARGIN:
            return "They are level"
        if min(self.ours) <= max(self.theirs) and min(self.theirs) <= max(self.ours):
            return "Chronik's median is better, but the ranges overlap"
        return None


def baseline(results: Results) -> str | None:
    """Return the system that Chronik was compared with."""
    return next((name for it in results.values() for name in it["samples"] if name in ("kafka", "other")), None)


def rows_of(results: Results, wanted: Iterable[tuple[str, str, str, float | None]]) -> list[Row]:
    """Return a row for each case, metric, label and target that was measured."""
    found = []
    for case, metric, label, target in wanted:
        if ours := values(results, case, metric):
            copy = median(results, case, metric, "copy") if metric == "cpu_s_gb" else math.nan
            theirs = values(results, case, metric, baseline(results) or "")
            found.append(Row(case, metric, label, target, ours, theirs, statistics.median(ours) / copy))
    return found


def rows(results: Results) -> list[Row]:
    """Return the measured rows of the single-node table."""
    return rows_of(results, ((case, it, f"{LABELS[case]}: {UNITS[it]}", target) for case, it, target in TARGETS))


def conditions_table(results: Results, has_targets: bool = True) -> str:
    """Format the results with cloud disks and distant nodes. Their targets are absolute."""
    other, lines = baseline(results), []
    head = ["Case", "Condition", "Chronik", *([other.title()] if other else []), *["Target", "Met"] * has_targets]
    for row in rows_of(results, CONDITIONS):
        ours, target = statistics.median(row.ours), ["", ""]
        if row.target is not None:
            sign, is_met = ("≥", ours >= row.target) if row.is_throughput else ("≤", ours <= row.target)
            target = [f"{sign} {row.target:g}", verdict(is_met)]
        lines.append([f"`{row.case}`", row.label, *row.figures(), *target][: len(head)])
    return table(head, lines)


def node_table(results: Results, has_targets: bool = True) -> str:
    """Format the single-node results. The targets apply only to a comparison with Kafka."""
    other, lines, note = baseline(results), [], ""
    head = ["Case", "Chronik", *{"kafka": ["Kafka", "Ratio"], "other": ["Other", "Ratio"], None: []}[other]]
    if has_targets and other == "kafka":
        head += ["Target", "Met"]
    for row in rows(results):
        judged, has_floor = ["", ""], not math.isnan(row.copy_ratio)
        if other and row.target:
            floor = f", or ≤ {COPY_TARGET} × bare copy" * has_floor
            judged = [f"{'≥' if row.is_throughput else '≤'} {row.target:g}{floor}", verdict(row.is_met())]
        if has_floor:
            bare, own = FLOOR_NOTES[row.case]
            note += (
                f"\n\nA bare {bare} takes {spread(values(results, row.case, row.metric, 'copy'))} "
                f"CPU s/GB. {own} takes {number(row.copy_ratio)} times that."
            )
        compared = [spread(row.theirs), number(row.ratio), *judged] if other else []
        lines.append([row.label, spread(row.ours), *compared][: len(head)])
    shares = {case: median(results, case, "jit_cores", "kafka") for case in results}
    if cold := [f"`{case}` ({share:.0%} of a core)" for case, share in shares.items() if share > WARM_JIT_CORES]:
        note += f"\n\nKafka's JIT compiler was still active in {', '.join(cold)}. A longer run may favour Kafka."
    return table(head, lines) + note


def level_or_ahead(results: Results) -> str:
    """List the rows in which Chronik is not clearly ahead of Kafka."""
    traffic = rows_of(results, ((case, "cpu_s_gb", f"{it.label}: CPU s/GB", None) for case, it in TRAFFIC.items()))
    compared = traffic + rows(results) + rows_of(results, CONDITIONS)
    if baseline(results) != "kafka" or not compared:
        return NOT_MEASURED
    lines = [
        [row.label, *row.figures(), standing]
        for row in compared
        if any(row.ours + row.theirs) and (standing := row.standing())
    ]
    return table(["Case", "Chronik", "Kafka", "Result"], lines) if lines else "Chronik is clearly ahead in every row."


def cpu_ratio(results: Results, case: str) -> float:
    """Return Chronik's median CPU time divided by the other system's."""
    return median(results, case, "cpu_s_gb") / median(results, case, "cpu_s_gb", baseline(results) or "")


def traffic_table(results: Results) -> str:
    """Format the results with production traffic."""
    other, cases = baseline(results), [case for case in TRAFFIC if case in results]
    systems = ["chronik", other] if other else ["chronik"]
    head = ["Case", "Broker CPU s/GB", *map(str.title, systems), *(["Ratio"] if other else [])]
    lines = []
    for case in cases:
        costs = [spread(values(results, case, "cpu_s_gb", system)) for system in systems]
        lines.append([f"`{case}`", TRAFFIC[case].label, *costs, f"{cpu_ratio(results, case):.2f}"][: len(head)])
    parts = [table(head, lines)]
    factors = [
        f"{median(results, f'{case}-3', 'cpu_s_gb') / median(results, case, 'cpu_s_gb'):.1f} in `{case}`"
        for case in cases
        if f"{case}-3" in cases
    ]
    if factors:
        parts.append(f"Chronik's CPU time on three nodes, divided by that on one, is {' and '.join(factors)}.")
    shares = {case: median(results, case, "jit_share", "kafka") for case in cases}
    if cold := [f"`{case}` ({share:.0%})" for case, share in shares.items() if share > WARM_JIT_SHARE]:
        parts.append(
            f"Kafka's JIT compiler still took a share of its CPU time in {', '.join(cold)}. "
            "That time is not counted, but a longer run may favour Kafka."
        )
    return "\n\n".join(parts)


def headline(results: Results) -> str:
    """Summarize the production traffic and the failover time for the README."""

    def ratios(cases: str) -> str:
        found = [round(cpu_ratio(results, case), 2) for case in cases.split() if case in results] or [math.nan]
        return " to ".join(f"{it:.2f}" for it in sorted({min(found), max(found)}))

    traffic = ratios("json-lz4 json-lz4-go json-snappy json-none json-zstd json-gzip json-tls json-lz4-3")
    backlog = ratios("json-behind json-behind-50")
    accepted = max(median(results, "failover", f"accepted_s_{role}") for role in ("broker", "controller"))
    return (
        f"On two cores, producing and consuming keyed JSON takes {traffic} times Kafka's broker CPU, and reading a "
        f"backlog\n{backlog} times. After a `kill -9` of one of three nodes, all 10,000 partitions accept writes in "
        f"{accepted:.1f} s."
    )


def cluster_table(results: Results, has_targets: bool = True) -> str:
    """Format the three-node results."""
    lines = []

    def add(label: str, samples: list[float], maximum: float | None = None) -> None:
        if samples:
            target = [f"≤ {maximum:g}", verdict(statistics.median(samples) <= maximum)] if maximum else ["", ""]
            lines.append([label, spread(samples), *target])

    add("Produce 1 KB, large batches: cluster CPU s/GB", values(results, "replicated", "cpu_s_gb"))
    add("The same: MB/s", values(results, "replicated", "mb_s"))
    add("One record at a time: cluster CPU µs per record", values(results, "idle", "record_us_none"))
    add("The same beside 10,000 idle partitions", values(results, "idle", "record_us_many"))
    if "idle" in results:
        ratio = median(results, "idle", "record_us_many") / median(results, "idle", "record_us_none")
        add("Ratio of these two", [ratio], 1.5)
    add("Idle node without replicas: % of a core", values(results, "idle", "cpu_percent_none"))
    add("Idle node with 50,000 replicas: % of a core", values(results, "idle", "cpu_percent_many"), 2)
    add("Idle node without replicas: resident MB", values(results, "idle", "rss_mb_none"))
    add("Idle node with 50,000 replicas: resident MB", values(results, "idle", "rss_mb_many"))
    add("New topic beside 500 topics: cluster CPU ms", values(results, "topics", "topic_ms_few"))
    add("New topic beside 5,000 topics: cluster CPU ms", values(results, "topics", "topic_ms_many"))
    for role, name in (("broker", "a broker"), ("controller", "the controller")):
        led, accepted = (values(results, "failover", f"{metric}_s_{role}") for metric in ("leaders", "accepted"))
        add(f"`kill -9` of {name}: seconds until 10,000 partitions have live leaders", led)
        add("The same, until each has acknowledged a record", accepted, 1)
    add("Seconds for those 10,000 writes without a failure", values(results, "failover", "accepted_s_healthy"))
    head = ["Three nodes", "Chronik", *(["Target", "Met"] if has_targets else [])]
    return table(head, [line[: len(head)] for line in lines])


def tls_table(results: Results) -> str:
    """Format Chronik's results with and without TLS."""
    lines = [
        [f"{label}: {UNITS[metric]}", *(spread(values(results, case, metric, it)) for it in ("chronik", "tls"))]
        for case, label in (("tls-produce", LABELS["produce-1k"]), ("tls-consume", LABELS["consume-1"]))
        for metric in ("cpu_s_gb", "mb_s")
        if case in results
    ]
    return table(["Chronik", "Plaintext", "TLS"], lines)


def bucket_table(results: Results) -> str:
    """Format Chronik's CPU time with and without uploads."""
    costs = [values(results, "bucket-produce", "cpu_s_gb", it) for it in ("chronik", "bucket")]
    lines = [[f"{LABELS['produce-1k']}: {UNITS['cpu_s_gb']}", *map(spread, costs)]] if all(costs) else []
    return table(["Chronik", "Without a bucket", "With uploads"], lines)


def operations_table(results: Results) -> str:
    """Format the results of the group `operations`."""
    other, measured = baseline(results), rows_of(results, ((*it, None) for it in OPERATIONS))
    head = ["Case", "Measurement", "Chronik", *([other.title()] if other else [])]
    return table(head, [[f"`{row.case}`", row.label, *row.figures()] for row in measured])


def omb_table(results: Results) -> str:
    """Format the OpenMessaging workloads. The times of a backlog's consumers would only show their pause."""
    lines, notes = [], []
    for case, workload in ((case, it) for case, it in OMB.items() if case in results):
        for system in results[case]["samples"]:
            figure = partial(median, results, case, system=system)
            spans = ["", "sent_"] * (not workload.has_backlog)
            cells = {it: " / ".join(number(figure(f"{it}{at}_ms")) for at in PERCENTILES) for it in ["ack_", *spans]}
            rates = f"{number(figure('offered_s'))} / {number(figure('achieved_s'))}"
            times = [cells.get(it, "") for it in ("ack_", "", "sent_")]
            lines.append([f"`{case}`", workload.label, system.title(), rates, *times])
    for case, metric, label in OMB_NOTES:
        systems = results[case]["samples"] if case in results else {}
        if figures := [f"{it.title()} {spread(values(results, case, metric, it))}" for it in systems]:
            notes.append(f"{label}: {', '.join(figures)}.")
    head = ["Case", "Workload", "System", "Records/s offered / achieved", "Publish", "End to end", "From the send"]
    if lines:
        notes.insert(0, "Times are in milliseconds: p50 / p99 / p99.9 / maximum.")
    return "\n\n".join([table(head, lines), *notes])


def builds_table(results: Results) -> str:
    """Format the geometric mean of the rounds' ratios, in which 0.8 and 1.25 cancel out."""
    lines = []
    for load, ratios in results["builds"]["samples"]["chronik"].items() if "builds" in results else ():
        error = statistics.stdev(map(math.log, ratios)) / math.sqrt(len(ratios)) if len(ratios) > 1 else math.nan
        lines.append([load.replace("_", ", "), f"{statistics.geometric_mean(ratios):.3f}", number(100 * error)])
    return table(["Load", "CPU time, Chronik ÷ Other", "Standard error, %"], lines)


def counts_table(results: Results) -> str:
    """Format the counts per request. In `count-access`, the other system is the node with the features."""
    labels = {case: load.label for case, load in LOADS.items()}
    labels[ACCESS_CASE] = "One record and a consumer on a secured node; the other has groups and an audit log"
    has_other = any(len(results[case]["samples"]) > 1 for case in labels if case in results)
    head, lines = ["Case", "Produce request", "Count", "Chronik", *["Other", "Ratio"] * has_other], []
    for case, label in ((case, label) for case, label in labels.items() if case in results):
        for metric, name in METRICS.items():
            other = "access" if case == ACCESS_CASE else "other"
            ours, theirs = (values(results, case, metric, it) for it in ("chronik", other))
            row = Row(case, metric, label, None, ours, theirs, math.nan)
            compared = [spread(theirs), f"{row.ratio:.3f}"] if theirs else ["", ""]
            lines.append([f"`{case}`", label, name, spread(ours), *compared][: len(head)])
    return table(head, lines)


def access_table(results: Results) -> str:
    """Format the CPU time with and without groups, single sign-on and the audit log. The ratio pairs each round."""
    lines = []
    for case, label in LABELS.items():
        off, on = (values(results, f"access-{case}", "cpu_us_record", it) for it in ("chronik", "access"))
        if ratios := [one / other for one, other in zip(on, off, strict=True)]:
            lines.append([label, *map(spread, (off, on, ratios)), verdict(statistics.median(ratios) <= ACCESS_TARGET)])
    head = ["CPU µs/record", "Secured", "With groups, single sign-on and audit log", "Ratio", f"≤ {ACCESS_TARGET}"]
    return table(head, lines)


def tables_table(results: Results, has_targets: bool = True) -> str:
    """Format the results of the group `tables`."""
    head, lines = ["Iceberg table", "Chronik", "Connector", *["Target", "Met"] * has_targets], []
    for case, metric, label, target, is_ratio in TABLES:
        ours, theirs = (values(results, case, metric, it) for it in ("chronik", "connector"))
        if not ours:
            continue
        row, judged = Row(case, metric, label, target, ours, theirs, math.nan), ["", ""]
        if target and not is_ratio:
            judged = [f"≤ {target:g}", verdict(statistics.median(ours) <= target)]
        elif target and theirs:
            judged = [f"≤ {target:g} × connector", f"{verdict(row.is_met())} ({row.ratio:.2f})"]
        lines.append([label, *[*row.figures(), ""][:2], *judged][: len(head)])
    return table(head, lines)


def runs(results: Results) -> str:
    """Describe the runs that the results come from."""
    cases: dict[str, list[str]] = {}
    for case, result in results.items():
        cases.setdefault(result["run"], []).append(f"`{case}`")
    if len(cases) <= 1:
        return next(iter(cases), NOT_MEASURED)
    return "\n".join(f"- {', '.join(names)}: {run}" for run, names in cases.items())


def report(results: Results) -> str:
    """Format everything that was measured."""
    sections = (runs, traffic_table, node_table, conditions_table, level_or_ahead, cluster_table, tls_table)
    others = (bucket_table, access_table, operations_table, omb_table, tables_table, counts_table, builds_table)
    parts = [section(results) for section in (*sections, *others)]
    return "\n\n".join(part for part in parts if part != NOT_MEASURED) + "\n"
