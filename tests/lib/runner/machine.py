"""Adapts a run to the cores, memory and privileges of this machine."""

from __future__ import annotations

import contextlib
import functools
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from .cases import Case
from prerequisites import ROOT

AS_NAMESPACE_ROOT = ROOT / "tests/lib/as-namespace-root"
SHARED_MEMORY = Path("/dev/shm")
# The memory and the cluster data of the jobs of one core.
MEMORY_PER_CORE_BYTES, DATA_PER_CORE_BYTES = 4 << 30, 1 << 30


def core_count() -> int:
    """Return the number of cores to keep busy."""
    memory_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    return max(1, min(len(os.sched_getaffinity(0)), round(memory_bytes / MEMORY_PER_CORE_BYTES)))


@functools.cache
def _namespace_error() -> str | None:
    probe = subprocess.run([AS_NAMESPACE_ROOT, "true"], capture_output=True, text=True, check=False)
    return f"needs user namespaces: {probe.stderr.strip()}" if probe.returncode else None


def missing_privilege(case: Case) -> str | None:
    """Describe the privilege that a test needs and this user lacks, if any."""
    if "root" in case.markers and os.geteuid() != 0:
        return "needs root"
    return _namespace_error() if {"privileged", "namespaces"}.intersection(case.markers) else None


@contextlib.contextmanager
def clusters_in_memory(cores: int) -> Iterator[None]:
    """Keep the data of clusters in memory, if it fits. See CLUSTERS_IN in cluster.py."""
    if not os.access(SHARED_MEMORY, os.W_OK) or shutil.disk_usage(SHARED_MEMORY).free < cores * DATA_PER_CORE_BYTES:
        # The kernel would otherwise write back the build's files while the first clusters wait for their fsyncs.
        os.sync()
        yield
        return
    directory = os.environ["CLUSTERS_IN"] = tempfile.mkdtemp(prefix="chronik-clusters-", dir=SHARED_MEMORY)
    try:
        yield
    finally:
        if not os.environ.get("KEEP_CLUSTERS"):
            shutil.rmtree(directory, ignore_errors=True)
