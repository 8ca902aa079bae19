"""Flink from a KafkaSource to a KafkaSink with `EXACTLY_ONCE`, in a mini cluster (Copy.java).

A task fails inside a transaction, and later the whole JVM is killed inside one. Each time the job goes on from its last
checkpoint: it commits that checkpoint's transactions again with new producers, and aborts the later ones. It finds them
by trying ids (`INCREMENTING`) or with ListTransactions (`POOLING`).

    flink.py BOOTSTRAP DIRECTORY-OF-JARS [PART-OF-A-CASE-NAME]
"""

from __future__ import annotations

import subprocess
import sys
from functools import partial
from pathlib import Path

from pipeline import Pipeline

import report

JOB = Path(__file__).parents[1] / "clients/java/flink/Copy.java"


def copy(bootstrap: str, libs: Path, naming: str) -> None:
    """Each record is copied once, through both kinds of failure."""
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


def main() -> int:
    """Run the cases of the command line."""
    cases: list[tuple[str, report.Case]] = [
        (naming.lower(), partial(copy, sys.argv[1], Path(sys.argv[2]), naming))
        for naming in ("INCREMENTING", "POOLING")
    ]
    return report.run(cases, "".join(sys.argv[3:4]))


if __name__ == "__main__":
    sys.exit(main())
