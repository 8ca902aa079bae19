"""The leaderships of a node that stops spread over all other nodes."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import pytest

from checks import expect
from cluster import Cluster, create_topics, eventually

pytestmark = [
    pytest.mark.suite("cluster-leader-spread"),
    pytest.mark.full,
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]


@pytest.mark.parametrize(("topic_count", "is_killed"), [(1, True), (48, False)])
def test_each_of_eight_survivors_gains_two_of_sixteen_leaderships(
    binary: Path, topic_count: int, is_killed: bool
) -> None:
    topics = {f"spread-{number}": (144 // topic_count, 3) for number in range(topic_count)}
    with Cluster(binary, list(range(1, 10))) as cluster:
        cluster.start()
        observer, victim = cluster.nodes[0], cluster.nodes[4]
        with observer.connect() as connection:
            expect("CreateTopics", create_topics(connection, topics), dict.fromkeys(topics, (0, None)))

        def leader_counts() -> Counter[int]:
            return Counter(it.leader for topic in observer.metadata(list(topics)).topics.values() for it in topic)

        expect("leaderships before", list(leader_counts().values()), [16] * 9)
        if is_killed:
            victim.kill()
        else:
            victim.stop()
        eventually("the partitions have new leaders", lambda: not {victim.node_id, -1} & leader_counts().keys())
        expect("leaderships afterwards", list(leader_counts().values()), [18] * 8)
