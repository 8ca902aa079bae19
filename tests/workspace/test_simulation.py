"""Runs the simulator on the seeds after those of its Rust tests."""

from __future__ import annotations

import os

import pytest
from commands import run
from runner import cargo

pytestmark = [
    pytest.mark.suite("simulation", area="rust", processes=2),
    pytest.mark.full,
    pytest.mark.heavy,
    pytest.mark.no_server,
    pytest.mark.needs("simulator"),
]

GIVEN_SEEDS = os.environ.get("SIMULATION_SEEDS")


@pytest.mark.parametrize(
    ("simulation", "seeds", "long_seeds"),
    [
        pytest.param("cluster", GIVEN_SEEDS or "40..80", GIVEN_SEEDS or "0..2500", id="plain"),
        pytest.param("cluster --transactions", GIVEN_SEEDS or "40..80", GIVEN_SEEDS or "0..2500", id="transactions"),
        pytest.param("cluster --shares", "8..16", "8..1000", id="shares"),
        pytest.param("cluster --remote", "8..20", "8..1000", id="remote"),
        pytest.param("cluster --link", "6..12", "6..1000", id="link"),
        pytest.param("cluster --new-addresses --cancels", "0..10", "0..300", id="moves", marks=pytest.mark.long),
        *(
            pytest.param(name, "0..100", "0..10000", id=f"{name}-alone", marks=pytest.mark.long)
            for name in ("identity", "groups", "consumer-groups", "transactions")
        ),
    ],
)
def test_invariants_hold(simulation: str, seeds: str, long_seeds: str, is_long: bool) -> None:
    run(cargo.program("chronik-sim", is_long), *simulation.split(), "--seeds", long_seeds if is_long else seeds)
