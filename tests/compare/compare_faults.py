"""The conditions in which a part of a cluster fails. `fault_trial.py` measures each, on a new cluster."""

from __future__ import annotations

import json
import subprocess
from functools import partial
from pathlib import Path

from compare_node import alternate
from compare_tools import Options, Sample, Samples

from prerequisites import CACHE, ROOT

CASES = ["rack-failure", "isolated-leader", "slow-node"]


def run(case: str, options: Options, programs: dict[str, Path]) -> Samples:
    """Run one trial for each system. Each has its own network, and the tests' Python, which has librdkafka."""

    def trial(name: str) -> Sample:
        command = [ROOT / "tests/lib/as-namespace-root", CACHE / "venv/tests/bin/python"]
        command += [Path(__file__).with_name("fault_trial.py"), programs[name]]
        settings = json.dumps(options.settings if name == "chronik" else {})
        return {"seconds": float(subprocess.check_output([*command, name, case, str(options.scale), settings]))}

    return alternate({name: partial(trial, name) for name in programs}, 1)
