"""Injects the faults of `disk_faults.c` into nodes. A test that uses them needs `gcc`."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import prerequisites
from cluster import Cluster, Node

Fault = Callable[[Node], contextlib.AbstractContextManager[None]]


def injected(cluster: Cluster, fault: str, path_contains: str, delay_ms: int = 150) -> Fault:
    """Preload `disk_faults.c` into the nodes, and return a context manager that enables the fault on one node."""
    library = cluster.directory / "disk_faults.so"
    source = Path(__file__).with_name("disk_faults.c")
    subprocess.run(
        [prerequisites.program("gcc"), "-shared", "-fPIC", "-o", str(library), str(source), "-ldl"], check=True
    )
    for node in cluster.nodes:
        node.settings |= {
            "LD_PRELOAD": str(library),
            "DISK_FAULT_DELAY_MS": str(delay_ms),
            "DISK_FAULT_DIR": str(node.data_dir.resolve()),
            "DISK_FAULT_FILE": str(cluster.directory / f"fault-{node.node_id}"),
        }

    @contextlib.contextmanager
    def turned_on(node: Node) -> Iterator[None]:
        control = Path(node.settings["DISK_FAULT_FILE"])
        control.write_text(f"{fault} {path_contains}")
        try:
            yield
        finally:
            control.unlink()

    return turned_on
