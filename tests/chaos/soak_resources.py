"""Samples the resources of the nodes and the bucket, and decides whether each levels off."""

from __future__ import annotations

import contextlib
import os
from collections import defaultdict
from pathlib import Path
from statistics import median

from cluster import Node

MIB = 2**20
# Retention and expiry have all taken effect by then.
WARM_UP_S = 15 * 60
# The shortest stretch after the warm-up that gets a verdict.
JUDGED_MIN_S = 15 * 60
# A resource grows if the last third of a stretch exceeds the middle one by this share, and by its noise.
TOLERANCE = 0.05
NOISE = {"memory": MIB, "descriptors": 16, "threads": 8, "disk": MIB, "files": 30}
LEVELS_OFF, GROWS, TOO_SHORT = "levels off", "grows", "too short to tell"

# Seconds since the start of the run, and values.
Series = list[tuple[float, int]]


def directory_usage(directory: Path, excluded: str = "") -> dict[str, int]:
    """Return the allocated bytes and the number of files, which may be deleted meanwhile."""
    sizes = []
    for parent, children, names in os.walk(directory):
        children[:] = [child for child in children if child != excluded]
        for name in names:
            with contextlib.suppress(OSError):
                sizes.append(Path(parent, name).stat().st_blocks * 512)
    return {"disk": sum(sizes), "files": len(sizes)}


def process_usage(node: Node) -> dict[str, int]:
    """Return the anonymous resident memory, the descriptors and the threads, or nothing if the node is offline."""
    with contextlib.suppress(OSError, IndexError):
        if node.alive():
            descriptors, threads = (len(list(Path(f"/proc/{node.pid()}/{it}").iterdir())) for it in ("fd", "task"))
            return {"memory": node.memory_bytes("RssAnon"), "descriptors": descriptors, "threads": threads}
    return {}


def judge(resource: str, incarnations: list[Series]) -> tuple[str, str]:
    """Return the verdict on the longest incarnation, and the medians that it rests on."""
    series = max(incarnations, key=lambda it: it[-1][0] - it[0][0])
    start, end = series[0][0] + WARM_UP_S, series[-1][0]
    unit, scale = (" MiB", MIB) if resource in ("memory", "disk") else ("", 1)
    third_s = (end - start) / 3
    thirds = [[value for at, value in series if 0 <= at - start - part * third_s <= third_s] for part in range(3)]
    if end - start < JUDGED_MIN_S or not all(thirds):
        return TOO_SHORT, f"last {round(incarnations[-1][-1][1] / scale, 1):g}{unit}"
    first, middle, last = (median(third) for third in thirds)
    verdict = GROWS if last - middle > max(NOISE[resource], TOLERANCE * middle) else LEVELS_OFF
    medians = ", ".join(f"{round(value / scale, 1):g}" for value in (first, middle, last))
    return verdict, f"{medians}{unit} in minutes {start / 60:.0f} to {end / 60:.0f}"


class Resources:
    """The samples of a run. Each is appended to a file when it is taken."""

    def __init__(self, nodes: list[Node], bucket: Path, path: Path) -> None:
        self.nodes, self.bucket, self.path = nodes, bucket, path
        # By owner and resource, and then by process id. That is 0 for files, which outlast restarts.
        self.series: dict[tuple[str, str], dict[int, Series]] = defaultdict(lambda: defaultdict(list))
        path.write_text("seconds\towner\tpid\tresource\tvalue\n")

    def sample(self, at_s: float) -> None:
        """Take one sample of everything."""
        usages = [("bucket", 0, directory_usage(self.bucket, excluded="iceberg"))]
        # The append table keeps all its rows, so only the number of files can level off.
        usages.append(("tables", 0, {"files": directory_usage(self.bucket / "iceberg")["files"]}))
        for node in self.nodes:
            owner = f"node {node.node_id}"
            usages += [(owner, node.pid(), process_usage(node)), (owner, 0, directory_usage(node.data_dir))]
        with self.path.open("a") as file:
            for owner, pid, usage in usages:
                for resource, value in usage.items():
                    self.series[owner, resource][pid].append((at_s, value))
                    file.write(f"{at_s:.0f}\t{owner}\t{pid}\t{resource}\t{value}\n")

    def verdicts(self) -> dict[tuple[str, str], tuple[str, str]]:
        """Return the result of `judge`, by owner and resource."""
        return {key: judge(key[1], list(by_pid.values())) for key, by_pid in sorted(self.series.items())}
