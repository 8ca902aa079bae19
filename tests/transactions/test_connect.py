"""Kafka Connect with `exactly.once.source.support`: a distributed worker runs MirrorMaker's source connector.

The worker is killed inside a transaction. Its successor fences the producers of the tasks, reads their offsets, and
resumes. Then the task count changes, for which the worker calls `Admin.fenceProducers`.
"""

from __future__ import annotations

import http.client
import json
from contextlib import closing
from typing import Any

import pytest
from pipeline import Pipeline
from ports import free_port
from readers import TIMEOUT_S

import prerequisites

pytestmark = [
    pytest.mark.suite("transactions-connect"),
    pytest.mark.long,
    pytest.mark.needs("connect"),
    pytest.mark.heavy,
]

WORKER = "org.apache.kafka.connect.cli.ConnectDistributed"
BYTES = "org.apache.kafka.connect.converters.ByteArrayConverter"


class Worker:
    """One worker, and its REST interface."""

    def __init__(self, pipeline: Pipeline) -> None:
        self.pipeline, self.port = pipeline, free_port()
        settings = {
            "bootstrap.servers": pipeline.bootstrap,
            "group.id": pipeline.source,
            "exactly.once.source.support": "enabled",
            "listeners": f"http://127.0.0.1:{self.port}",
            "key.converter": BYTES,
            "value.converter": BYTES,
            "plugin.discovery": "service_load",
            "scheduled.rebalance.max.delay.ms": "0",
            "offset.storage.partitions": "3",
        }
        for store in ("config", "offset", "status"):
            settings[f"{store}.storage.topic"] = f"{pipeline.source}-{store}"
            settings[f"{store}.storage.replication.factor"] = "1"
        self.properties = pipeline.directory / "worker.properties"
        self.properties.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))

    def kill_and_start(self) -> None:
        """Replace the running process with a new one."""
        self.pipeline.kill()
        self.pipeline.start(WORKER, str(self.properties))

    def call(self, method: str, path: str, body: dict[str, str] | None = None) -> Any:
        """Call the connector's REST resource. Return `None` while the worker is starting or rebalancing."""
        with closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT_S)) as connection:
            try:
                text = json.dumps(body) if body else None
                connection.request(method, f"/connectors/mirror/{path}", text, {"Content-Type": "application/json"})
                response = connection.getresponse()
            except ConnectionError:
                return None
            if response.status == http.client.BAD_REQUEST:
                raise AssertionError(f"{method} {path}: {response.read()!r}")
            return json.load(response) if response.status < 300 else None

    def mirror(self, task_count: int) -> None:
        """Create or change the connector, and wait for its tasks."""
        config = {
            "connector.class": "org.apache.kafka.connect.mirror.MirrorSourceConnector",
            "tasks.max": str(task_count),
            "topics": self.pipeline.source,
            "source.cluster.alias": "origin",
            "source.cluster.bootstrap.servers": self.pipeline.bootstrap,
            "target.cluster.bootstrap.servers": self.pipeline.bootstrap,
            "consumer.isolation.level": "read_committed",
            "replication.factor": "1",
            "offset-syncs.topic.replication.factor": "1",
            "exactly.once.support": "required",
            "transaction.boundary": "interval",
            "transaction.boundary.interval.ms": "3000",
        }
        self.pipeline.wait_until("the connector is accepted", lambda: self.call("PUT", "config", config) is not None)

        def tasks_run() -> bool:
            tasks = (self.call("GET", "status") or {}).get("tasks", [])
            return [task["state"] for task in tasks] == ["RUNNING"] * task_count

        self.pipeline.wait_until(f"{task_count} tasks run", tasks_run)


def test_each_record_is_mirrored_once_through_a_kill_and_a_task_change(bootstrap: str) -> None:
    with Pipeline(bootstrap, prerequisites.jars("connect")) as pipeline:
        worker = Worker(pipeline)
        worker.kill_and_start()
        worker.mirror(1)
        pipeline.survives(worker.kill_and_start)
        pipeline.feed()
        worker.mirror(2)
        pipeline.catch_up()
