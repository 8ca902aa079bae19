"""The table that the Rust tests of `ssl.principal.mapping.rules` use holds Kafka's results."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

pytestmark = [
    pytest.mark.suite("tls"),
    pytest.mark.long,
    pytest.mark.needs("openssl", "kafka"),
    pytest.mark.heavy,
]

HERE = Path(__file__).parent
TABLE = HERE.parent.parent / "crates/chronik-net/tests/data/principal_rules.tsv"


def test_table_matches_kafka(kafka_libs: Path) -> None:
    rows = TABLE.read_text().split("\n")[1:-1]
    command = ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{kafka_libs}/*", str(HERE / "MapPrincipals.java")]
    results = subprocess.check_output(command, input="\n".join(rows), text=True).split("\n")[:-1]
    assert ["\t".join([*row.split("\t")[:2], result]) for row, result in zip(rows, results, strict=True)] == rows
