"""Kafka Streams with `exactly_once_v2`: its own smoke test, whose application is killed in the middle and restarted.

The driver writes records for a minute and a half, and then verifies the results of aggregations, windows and joins
against those records: with `exactly_once_v2` each record counts once.
"""

from __future__ import annotations

import subprocess
import tempfile
import time
from pathlib import Path

import pytest

import wire
from kafka_tools import JAVA
from prerequisites import jars

pytestmark = [
    pytest.mark.suite("transactions-streams"),
    pytest.mark.long,
    pytest.mark.needs("streams"),
    pytest.mark.heavy,
]

SMOKE_TEST = "org.apache.kafka.streams.tests.StreamsSmokeTest"
# The topics that the driver writes to and reads from.
TOPICS = ["echo", "data", "min", "min-suppressed", "min-raw", "max", "sum", "sws-raw", "sws-suppressed"]
TOPICS += ["dif", "cnt", "avg", "tagg"]
PARTITIONS = 5
# How long the first application runs before it is killed.
KILLED_AFTER_S = 40
TIMEOUT_S = 600


class Application:
    """The smoke test's application, in a process of its own."""

    def __init__(self, java: list[str], directory: Path, bootstrap: str, number: int) -> None:
        self.log_path = directory / f"application-{number}.log"
        properties = directory / f"application-{number}.properties"
        settings = {
            "bootstrap.servers": bootstrap,
            "processing.guarantee": "exactly_once_v2",
            "state.dir": str(directory / f"state-{number}"),
            "session.timeout.ms": "10000",
        }
        properties.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        with self.log_path.open("wb") as log:
            self.process = subprocess.Popen(
                [*java, SMOKE_TEST, str(properties), "process"], stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )


def test_streams_counts_each_record_once_across_a_crash(bootstrap: str) -> None:
    """Two applications, one after the other, and the driver."""
    java = [*JAVA, "-cp", f"{jars('streams')}/*"]
    with wire.Connection(bootstrap, 60.0) as connection:
        for topic in TOPICS:
            wire.new_topic(connection, topic, PARTITIONS)
    with tempfile.TemporaryDirectory(prefix="chronik-streams-") as name:
        directory = Path(name)
        properties = directory / "driver.properties"
        properties.write_text(f"bootstrap.servers={bootstrap}\nprocessing.guarantee=exactly_once_v2\n")
        first = Application(java, directory, bootstrap, 1)
        others = []
        output = directory / "driver.log"
        with output.open("wb") as log:
            driver = subprocess.Popen(
                [*java, SMOKE_TEST, str(properties), "run"], stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        try:
            time.sleep(KILLED_AFTER_S)
            first.process.kill()
            others.append(Application(java, directory, bootstrap, 2))
            code = driver.wait(TIMEOUT_S)
            text = output.read_text(errors="replace")
            if code != 0 or "SUCCESS" not in text or "FAILURE" in text:
                applications = "".join(each.log_path.read_text(errors="replace")[-2000:] for each in [first, *others])
                raise AssertionError(f"the driver exited with code {code}: {text[-3000:]}\n{applications}")
        finally:
            for process in [driver, first.process, *[other.process for other in others]]:
                process.kill()
                process.wait()
