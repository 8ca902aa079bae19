"""Flink copies from a KafkaSource to a KafkaSink with `EXACTLY_ONCE`, in a mini cluster (`Copy.java`).

A task fails inside a transaction, and later the whole JVM is killed inside one. Each time, the job resumes from its
last checkpoint: it commits that checkpoint's transactions again with new producers, and aborts the later ones. It finds
them by probing ids (`INCREMENTING`) or with ListTransactions (`POOLING`).
"""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
from pipeline import Pipeline

import prerequisites

pytestmark = [
    pytest.mark.suite("transactions-flink"),
    pytest.mark.long,
    pytest.mark.needs("flink"),
    pytest.mark.heavy,
]

JOB = Path(__file__).parents[1] / "clients/java/flink/Copy.java"


@pytest.mark.parametrize("naming", ["INCREMENTING", "POOLING"], ids=str.lower)
def test_each_record_is_copied_once_through_a_task_failure_and_a_kill(bootstrap: str, naming: str) -> None:
    libs = prerequisites.jars("flink")
    with Pipeline(bootstrap, libs) as pipeline:
        # Flink's tasks load the job's classes from the class path.
        subprocess.run(["javac", "-proc:none", "-cp", f"{libs}/*", "-d", pipeline.directory, JOB], check=True)
        job = [JOB.stem, bootstrap, pipeline.source, pipeline.target, naming, str(pipeline.directory)]

        def fail_a_task() -> None:
            request = pipeline.directory / "fail"
            request.touch()
            pipeline.wait_until("a task fails", lambda: not request.exists(), feeds=True)

        def kill_and_restore() -> None:
            pipeline.kill()
            complete = [path.parent for path in pipeline.directory.glob("checkpoints/*/chk-*/_metadata")]
            pipeline.start(*job, max(complete, key=lambda path: int(path.name.removeprefix("chk-"))).as_uri())

        pipeline.start(*job)
        pipeline.survives(fail_a_task)
        pipeline.survives(kill_and_restore)
