"""Runs scripts/soak briefly, with an upgrade and a transactional id that crosses the epoch limit."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from prerequisites import ROOT

pytestmark = [
    pytest.mark.suite("soak"),
    pytest.mark.long,
    pytest.mark.needs("streams", "iceberg-python", "old-binary"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]


@pytest.mark.parametrize("start", ["new", "upgraded"])
def test_brief_soak_verifies_every_record_across_the_epoch_limit(
    binary: Path, old_binary: Path, logs: Path, start: str
) -> None:
    output = logs / start
    shutil.rmtree(output, ignore_errors=True)
    command = [str(ROOT / "scripts/soak"), "--minutes=4", "--fault-interval=20", "--aged", f"--output={output}"]
    command += [f"--upgrade-from={old_binary}"] if start == "upgraded" else []
    subprocess.run(command, env=os.environ | {"CHRONIK_BINARY": str(binary)}, check=True)
    report = (output / "report.txt").read_text()
    for words in ("Result: passed", "Producer id changes: 1,", "× rolling restart", "× kill", "too short to tell"):
        assert words in report
    assert "× slow node" in report
    assert "13 of counter-output" in report
