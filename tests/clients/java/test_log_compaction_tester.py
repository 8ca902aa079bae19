"""Kafka's LogCompactionTester.

The tool writes every key several times and deletes some keys. It then waits, consumes the topic and compares the
result. It reads fewer rows than it wrote only if the log was compacted.
"""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

from scenarios import CODECS

# Small segments and a tiny dirty ratio give the cleaner plenty to do while the tool waits.
pytestmark = [
    pytest.mark.suite("log-compaction-tester"),
    pytest.mark.full,
    pytest.mark.needs("kafka"),
    pytest.mark.heavy,
    pytest.mark.broker_configs(
        {
            "log.segment.bytes": "1048576",
            "log.cleaner.backoff.ms": "200",
            "log.cleaner.min.cleanable.ratio": "0.01",
            "log.cleaner.delete.retention.ms": "1000",
        }
    ),
]
REDUCTION_PERCENT_MIN = 20


@pytest.mark.parametrize(
    "codec", [codec if codec == "lz4" else pytest.param(codec, marks=pytest.mark.long) for codec in CODECS]
)
def test_compaction_keeps_the_last_value_of_each_key(bootstrap: str, kafka_libs: Path, codec: str) -> None:
    command = ["java", "-cp", f"{kafka_libs}/*", "org.apache.kafka.tools.LogCompactionTester"]
    command += ["--bootstrap-server", bootstrap, "--messages", "400000", "--topics", "1", "--duplicates", "20"]
    command += ["--percent-deletes", "20", "--compression-type", codec, "--sleep", "10"]
    result = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    assert result.returncode == 0, result.stdout
    # The rest of the output is the clients' settings.
    print(*re.findall(r".*(?:rows of data|Validated|Exception|failed|ERROR).*", result.stdout), sep="\n")
    assert "Data verification is completed" in result.stdout
    reduction = re.search(r"\((\d+)\.\d*% reduction\)", result.stdout)
    assert reduction and int(reduction[1]) >= REDUCTION_PERCENT_MIN, "the log was hardly compacted"
