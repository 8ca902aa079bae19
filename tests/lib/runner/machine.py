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
def data_directories(cores: int, may_use_memory: bool) -> Iterator[None]:
    """Give the tests temporary directories, and delete them afterwards with all that killed tests have left there.

    The data of clusters is in memory if it fits. See CLUSTERS_IN in cluster.py.
    """
    parents = {"TMPDIR": Path(tempfile.gettempdir())}
    is_writable = may_use_memory and os.access(SHARED_MEMORY, os.W_OK)
    if is_writable and shutil.disk_usage(SHARED_MEMORY).free >= cores * DATA_PER_CORE_BYTES:
        parents["CLUSTERS_IN"] = SHARED_MEMORY
    # The kernel would otherwise write back the build's files while the first brokers wait for their fsyncs.
    os.sync()
    with contextlib.ExitStack() as cleanup:
        for variable, parent in parents.items():
            # The name is short, because the paths of Unix sockets are limited.
            directory = os.environ[variable] = tempfile.mkdtemp(prefix="ck", dir=parent)
            # Some tests run programs as other users.
            Path(directory).chmod(0o1777)
            cleanup.callback(os.environ.update, {variable: str(parent)})
            if not os.environ.get("KEEP_CLUSTERS"):
                cleanup.callback(shutil.rmtree, directory, ignore_errors=True)
        # Nodes record their mounts there.
        os.environ["XDG_STATE_HOME"] = os.environ["TMPDIR"]
        cleanup.callback(os.environ.pop, "XDG_STATE_HOME")
        yield
