"""Runs `run.py`, with the size and the seed that the CHAOS_ variables give."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from runner import cargo

pytestmark = [
    pytest.mark.suite("chaos"),
    pytest.mark.full,
    pytest.mark.needs("kafka", "checker"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

FAULTS, LONG_FAULTS = (int(os.environ.get("CHAOS_FAULTS") or default) for default in (8, 47))
RECORDS = int(os.environ.get("CHAOS_RECORDS") or 0)

Chaos = Callable[..., None]


@pytest.fixture
def chaos(
    binary: Path, kafka_libs: Path, logs: Path, is_long: bool, record_property: Callable[[str, object], None]
) -> Chaos:
    """A function that runs `run.py` with a default seed and further options."""

    def run(default_seed: int, *options: str) -> None:
        seed = os.environ.get("CHAOS_SEED") or default_seed
        record_property("seeds", seed)
        checker = cargo.program("chronik-history", is_long)
        common = [f"--binary={binary}", f"--checker={checker}", f"--libs={kafka_libs}", f"--seed={seed}"]
        # The cluster is on a real disk, and stays among the logs if the run fails.
        variables = {**os.environ, "CLUSTERS_IN": str(logs), "KEEP_CLUSTERS": "1"}
        subprocess.run(
            [sys.executable, Path(__file__).with_name("run.py"), *common, *options], env=variables, check=True
        )

    return run


@pytest.mark.default
def test_no_acknowledged_record_is_lost_in_a_kill_a_stop_a_pause_and_a_bit_flip(chaos: Chaos) -> None:
    """The seed is fixed, so that each push gets the same faults."""
    chaos(1, "--unprivileged", "--faults=4", "--records-per-second=500")


@pytest.mark.privileged
@pytest.mark.needs("network")
@pytest.mark.timeout(1200 + 60 * FAULTS + RECORDS // 1000)
def test_no_acknowledged_record_is_lost_under_faults(chaos: Chaos, is_long: bool) -> None:
    size = [f"--faults={LONG_FAULTS}", "--long"] if is_long else [f"--faults={FAULTS}"]
    chaos(int(time.time()), *size, f"--records={RECORDS}")
