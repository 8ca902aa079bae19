"""Consumer groups under load: members of every client and assignor join, leave, are killed and are paused.

The history of each group must satisfy the rules of `group_history.py`.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from group_driver import CLIENTS, Client, Group

from daemon import Daemon

pytestmark = [
    pytest.mark.suite("groups-load", processes=4),
    pytest.mark.full,
    pytest.mark.needs("kafka", "kafkajs", "go"),
    pytest.mark.heavy,
    pytest.mark.broker_configs(
        {
            "group.initial.rebalance.delay.ms": "500",
            "group.min.session.timeout.ms": "1000",
            "offsets.topic.num.partitions": "5",
        }
    ),
]

# The cases of the default run. The others need `--long`.
FEW = {
    "kafka-python-range-static",
    "confluent-cooperative-sticky-dynamic",
    "franz-sticky-dynamic",
    "java-Range-dynamic",
}


def variants() -> list[Any]:
    """Return the parameters for every client and assignor, the slow JVMs first so that they do not finish last."""
    found = []
    for client in sorted(CLIENTS, key=lambda client: client.name != "java"):
        for number, assignor in enumerate(client.assignors):
            # Static membership does not depend on the assignor, so one assignor per client is enough.
            has_static = number == 0 and client.supports_static and client.members_max < 20
            for static in [False, True] if has_static else [False]:
                name = f"{client.name}-{assignor}-{'static' if static else 'dynamic'}"
                found.append(
                    pytest.param(client, assignor, static, id=name, marks=[] if name in FEW else [pytest.mark.long])
                )
    return found


@pytest.mark.parametrize(("client", "assignor", "static"), variants())
def test_group_history_is_valid_while_members_come_and_go(
    logs: Path, broker: Daemon, client: Client, assignor: str, static: bool
) -> None:
    Group(broker.bootstrap, [broker.log_path], logs, client, assignor, static).run()
