"""Installs the chart on a real Kubernetes control plane, and runs its pods as processes.

The scenarios run under load: scaling, a rolling update, TLS, external access, racks, a lost volume, declared resources,
changes of security, updates while a pod is down, and an upgrade from 0.3.0 with a rollback. Those of the scheduler and
of refused upgrades need no running pods.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from namespaces import unshare

from prerequisites import MissingPrerequisite

pytestmark = [
    pytest.mark.suite("chart-cluster"),
    pytest.mark.long,
    pytest.mark.needs("helm", "kubernetes", "iproute2", "curl", "openssl"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]


@pytest.mark.parametrize("scenario", ["scaling", "features", "unauthenticated", "securing", "platform", "pod_down"])
@pytest.mark.root
def test_chart_keeps_one_cluster_and_every_record(scenario: str, binary: Path, pytestconfig: pytest.Config) -> None:
    run_scenario(scenario, binary, pytestconfig)


@pytest.mark.root
def test_upgrade_from_release_3_keeps_every_record(
    binary: Path, release_3_binary: Path, pytestconfig: pytest.Config
) -> None:
    run_scenario("upgrade", binary, pytestconfig, CHRONIK_OLD_BINARY=str(release_3_binary))


@pytest.mark.parametrize("scenario", ["spread", "open_shift", "refused_upgrades"])
@pytest.mark.root
def test_defaults_are_safe_on_the_control_plane(scenario: str, binary: Path, pytestconfig: pytest.Config) -> None:
    run_scenario(scenario, binary, pytestconfig)


def run_scenario(scenario: str, binary: Path, pytestconfig: pytest.Config, **variables: str) -> None:
    if os.geteuid():
        raise MissingPrerequisite("pods run as another user; run this suite as root")
    logs = Path(pytestconfig.getoption("logs")).resolve() / scenario
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    # Every process of the scenario ends with its PID namespace.
    isolate = unshare("--net", "--pid", "--fork", "--kill-child", "--mount-proc")
    environment = {"PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin", "PYTHONPATH": os.environ["PYTHONPATH"]}
    environment |= variables
    with tempfile.TemporaryDirectory(prefix="chronik-chart-") as directory:
        program = [sys.executable, "-B", str(Path(__file__).with_name("chart_scenarios.py"))]
        result = subprocess.run([*isolate, *program, scenario, binary, directory, logs], env=environment, check=False)
    assert result.returncode == 0, f"the logs of the pods are in {logs}"
