"""The move under load and kills, from three nodes of Chronik and of Apache Kafka. link_proof.py has the checks."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

import pytest
from link_kafka import three_kafkas
from link_proof import Move
from link_site import Site
from link_tool import Link

import prerequisites
from schema_codec import Schemas

pytestmark = [
    pytest.mark.suite("link-sources"),
    pytest.mark.full,
    pytest.mark.needs("kafka", "streams", long=["kafka-3.9", "connect"]),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

# Each round kills a leader on each side.
KILL_ROUNDS = int(os.environ.get("KILL_ROUNDS", "2"))
# The clients of a move tolerate leader changes at any time.
REBALANCING = {"auto.leader.rebalance.enable": "true"}


def test_move_from_chronik_keeps_records_groups_and_streams_counts(
    new_link: Callable[..., Link], new_site: Callable[..., Site], logs: Path
) -> None:
    Move(new_link(new_site(REBALANCING), new_site(REBALANCING)), logs, has_new_group_protocols=True).run(KILL_ROUNDS)


@pytest.mark.long
@pytest.mark.parametrize("release", ["4.4", "3.9"])
def test_move_from_three_kafka_nodes_keeps_records_groups_and_streams_counts(
    new_link: Callable[..., Link], new_site: Callable[..., Site], schemas: Schemas, logs: Path, release: str
) -> None:
    libs = prerequisites.kafka_libs() if release == "4.4" else prerequisites.jars("kafka-3.9")
    (logs := logs / release).mkdir(exist_ok=True)
    with three_kafkas(schemas, libs, logs) as source:
        Move(new_link(source, new_site(REBALANCING)), logs, has_new_group_protocols=release == "4.4").run(KILL_ROUNDS)
