"""Runs `run.py`, with the size and the seed that the CHAOS_ variables give."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest

pytestmark = [
    pytest.mark.suite("chaos"),
    pytest.mark.full,
    pytest.mark.needs("kafka", "network"),
    pytest.mark.heavy,
    pytest.mark.privileged,
    pytest.mark.chronik_only,
]

FAULTS, LONG_FAULTS = (int(os.environ.get("CHAOS_FAULTS") or default) for default in (8, 47))
RECORDS = int(os.environ.get("CHAOS_RECORDS") or 0)


@pytest.mark.timeout(1200 + 60 * FAULTS + RECORDS // 1000)
def test_no_acknowledged_record_is_lost_under_faults(
    binary: Path, kafka_libs: Path, logs: Path, is_long: bool, record_property: Callable[[str, object], None]
) -> None:
    seed = os.environ.get("CHAOS_SEED") or int(time.time())
    record_property("seeds", seed)
    options = [
        f"--binary={binary}",
        f"--libs={kafka_libs}",
        f"--faults={LONG_FAULTS if is_long else FAULTS}",
        f"--records={RECORDS}",
        f"--seed={seed}",
        *(["--long"] if is_long else []),
    ]
    # The cluster is on a real disk, and stays among the logs if the run fails.
    variables = {**os.environ, "CLUSTERS_IN": str(logs), "KEEP_CLUSTERS": "1"}
    subprocess.run([sys.executable, Path(__file__).with_name("run.py"), *options], env=variables, check=True)
