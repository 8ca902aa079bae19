"""Runs the simulator on new seeds. Its Rust tests run the fixed ones."""

from __future__ import annotations

import os
import secrets
from collections.abc import Callable

import pytest
from commands import run
from runner import cargo

pytestmark = [
    pytest.mark.suite("simulation", processes=2),
    pytest.mark.full,
    pytest.mark.heavy,
    pytest.mark.no_server,
    pytest.mark.needs("simulator"),
]

GIVEN_SEEDS = os.environ.get("SIMULATION_SEEDS")


@pytest.mark.parametrize(
    ("simulation", "count", "long_count"),
    [
        # This takes three CPU minutes, and may get less than a fifth of a core beside other suites.
        pytest.param("cluster", 100, 5000, id="mixed", marks=pytest.mark.timeout(3600)),
        # A release needs as many seeds with pairs of flags.
        pytest.param("cluster --shares --transactions", 6, 400, id="shares"),
        pytest.param("cluster --restore --undelete", 6, 400, id="remote"),
        pytest.param("cluster --link --consumer-protocol", 6, 400, id="link"),
        pytest.param("cluster --registry --mistakes", 6, 400, id="registry"),
        pytest.param("cluster --tables --transactions", 10, 600, id="tables"),
        pytest.param("cluster --old --transactions", 6, 400, id="old"),
        pytest.param("cluster --missing-files --disks", 6, 400, id="missing-files"),
        pytest.param("cluster --power-cuts --compacted", 6, 400, id="power-cuts"),
        pytest.param("cluster --slow-disks --streams", 6, 400, id="slow-disks"),
        pytest.param("cluster --pipelining --partial-failures", 4, 400, id="pipelining"),
        pytest.param("cluster --liveness --shares", 6, 200, id="liveness"),
        pytest.param("cluster --sessions --tables", 6, 400, id="sessions"),
        pytest.param("cluster --new-addresses --cancels", 10, 400, id="moves", marks=pytest.mark.long),
        *(
            pytest.param(name, 100, 10000, id=f"{name}-alone", marks=pytest.mark.long)
            for name in ("identity", "groups", "consumer-groups", "transactions")
        ),
    ],
)
def test_invariants_hold(
    simulation: str,
    count: int,
    long_count: int,
    is_long: bool,
    capsys: pytest.CaptureFixture[str],
    record_property: Callable[[str, object], None],
) -> None:
    first = secrets.randbelow(10**12)
    seeds = GIVEN_SEEDS or f"{first}..{first + (long_count if is_long else count)}"
    record_property("seeds", seeds)
    with capsys.disabled():
        print(f"Replay with: cargo run --profile checked --bin chronik-sim -- {simulation} --seeds {seeds}", flush=True)
    run(cargo.program("chronik-sim", is_long), *simulation.split(), "--seeds", seeds)
