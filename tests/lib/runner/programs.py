"""Programs that are in no tier, and run only by name: the benchmarks, and the check that needs the internet."""

from __future__ import annotations

import shlex
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

from .report import Report, Result
from .steps import LOGS, StepFailed, python_of, run_steps
from prerequisites import CACHE

SILENCE_MAX_S = 8 * 3600


@dataclass
class Program:
    """Command lines, in which `{python}` and `{binary}` stand for the interpreter and the server."""

    commands: list[str]
    needs: list[str]


def _benchmark(*scripts: str, needs: str = "") -> Program:
    return Program([f"{{python}} tests/{script} --binary {{binary}}" for script in scripts], ["server", *needs.split()])


BENCHMARKS = {
    "cli-figures": _benchmark("cli/cli_figures.py"),
    "cluster-figures": _benchmark("cluster/cluster_figures.py"),
    "cluster-growing-figures": _benchmark("cluster/growing_figures.py", "cluster/elastic_figures.py"),
    "console-figures": _benchmark("console/console_figures.py"),
    "docker-figures": Program(["{python} tests/docker/start_figures.py {binary}"], ["server", "docker", "kafka"]),
    "failover-figures": Program(
        [
            "tests/lib/as-namespace-root env FAILOVER_ROUNDS=10 "
            "{python} -m pytest --verbose -raP --binary={binary} tests/cluster/test_failover.py"
        ],
        ["server", "network"],
    ),
    "groups-figures": _benchmark("groups/stall_figures.py"),
    "groups-consumer-protocol-figures": _benchmark("groups/consumer_protocol_figures.py", needs="kafka go"),
    "groups-share-figures": _benchmark("groups/share/share_figures.py", needs="kafka go"),
    "remote-figures": _benchmark("remote/remote_figures.py", needs="kafka minio tiered-storage"),
    "link-figures": _benchmark("link/link_figures.py", needs="kafka connect"),
    "registry-figures": _benchmark("registry/registry_figures.py"),
}
PROGRAMS = {
    **BENCHMARKS,
    "advisories": Program(["cargo deny --locked check --hide-inclusion-graph advisories"], ["rust", "cargo-deny"]),
    "build": Program([], ["server"]),
}


def run_program(name: str, binary: Path, report: Report) -> None:
    """Run a program alone. Print the results of a benchmark, and save them under the date and commit."""
    started = time.monotonic()
    try:
        for line in PROGRAMS[name].commands:
            command = [word.format(python=python_of("tests"), binary=binary) for word in shlex.split(line)]
            run_steps({name: [command]}, report, SILENCE_MAX_S)
    except StepFailed as error:
        report.add(Result(name, name, "failed", str(error), time.monotonic() - started))
        return
    report.add(Result(name, name, "passed", wall_s=time.monotonic() - started))
    if name in BENCHMARKS:
        figures = (LOGS / f"{name}.log").read_text(errors="replace")
        print(figures)
        commit = subprocess.run(["git", "describe", "--always", "--dirty"], capture_output=True, text=True, check=False)
        (CACHE / "figures").mkdir(exist_ok=True)
        (CACHE / "figures" / f"{time.strftime('%Y-%m-%d-%H%M')}-{commit.stdout.strip()}-{name}").write_text(figures)
