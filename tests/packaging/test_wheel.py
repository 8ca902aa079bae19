"""The wheel works in a new virtual environment, away from the checkout and without Rust."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from pages import blocks
from processes_below import Descendants

from prerequisites import CACHE, ROOT, program

pytestmark = [pytest.mark.suite("wheel"), pytest.mark.full, pytest.mark.heavy, pytest.mark.chronik_only]

FAILING = """
import pytest

@pytest.mark.chronik(settings={"num.io.threads": 3})
def test_fails(chronik):
    assert False

@pytest.mark.chronik(settings={"num.partitons": 1})
def test_cannot_start(chronik):
    pass
"""
WAITING = """
import time

def test_waits(chronik_cluster):
    chronik_cluster.node(2).pause()
    print("\\ndirectory", chronik_cluster.directory, flush=True)
    time.sleep(600)
"""


class Project:
    """A directory with a virtual environment, whose programs are all that is on the PATH."""

    def __init__(self, home: Path) -> None:
        self.home, self.bin = home, home / "virtual environment/bin"
        subprocess.run([sys.executable, "-m", "venv", self.bin.parent], check=True)
        (home / "tmp").mkdir()
        self.environment = {"PATH": str(self.bin), "TMPDIR": str(home / "tmp")}

    def install(self, *arguments: str | Path, **variables: str) -> subprocess.CompletedProcess[str]:
        """Run pip, with this machine's settings for the package index."""
        inherited = {name: value for name, value in os.environ.items() if name not in ("CHRONIK_BINARY", "PYTHONPATH")}
        command: list[str | Path] = [self.bin / "python", "-m", "pip", "install", *arguments]
        return subprocess.run(command, env=inherited | variables, capture_output=True, text=True, check=False)

    def install_test_tools(self) -> None:
        done = self.install("--constraint", ROOT / "tests/requirements.txt", "pytest", "kafka-python")
        assert done.returncode == 0, done

    def run(self, *command: str | Path, **variables: str) -> subprocess.CompletedProcess[str]:
        environment = self.environment | variables
        return subprocess.run(command, cwd=self.home, env=environment, capture_output=True, text=True, check=False)

    def assert_serves(self) -> None:
        done = self.run("chronik", "dev", "--", "chronik", "topic", "create", "orders")
        assert done.returncode == 0 and "orders was created" in done.stdout, done


@pytest.fixture(scope="module")
def wheel(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    output = tmp_path_factory.mktemp("packages")
    # Compressing the debug information would take most of the time.
    server = output / "chronik-server"
    subprocess.run([program("strip", "binutils"), "-o", server, binary], check=True)
    subprocess.run([ROOT / "scripts/package", "--binary", server, "--output", output], check=True)
    [wheel] = output.glob("*.whl")
    return wheel


@pytest.fixture(scope="module")
def project(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Project:
    project = Project(tmp_path_factory.mktemp("project"))
    done = project.install("--no-index", wheel, PATH=str(project.bin))
    assert done.returncode == 0, done
    project.install_test_tools()
    return project


def test_wheel_is_tagged_with_the_glibc_that_the_server_needs(wheel: Path, binary: Path) -> None:
    versions = subprocess.check_output([program("readelf", "binutils"), "--version-info", binary], text=True)
    minor = max(map(int, re.findall(r"Name: GLIBC_2\.(\d+)", versions)))
    version = subprocess.check_output([binary, "--version"], text=True).split()[1]
    assert wheel.name == f"chronik-{version}-py3-none-manylinux_2_{minor}_{os.uname().machine}.whl"
    assert wheel.with_name(f"{wheel.name}.sha256").exists()
    with zipfile.ZipFile(wheel) as archive:
        assert {"LICENSE", "third-party-licenses.gz"} <= {Path(name).name for name in archive.namelist()}
        assert b"Requires-Dist" not in archive.read(f"chronik-{version}.dist-info/METADATA")


def test_both_programs_run(project: Project) -> None:
    for name in ("chronik", "chronik-server"):
        assert project.run(name, "--version").stdout.split()[0] == name
    project.assert_serves()
    # pipx links to the programs.
    (project.home / "linked").symlink_to(project.bin / "chronik")
    assert project.run("./linked", "--version", PATH=os.defpath).stdout.split()[0] == "chronik"


def test_example_and_manual_pass_with_a_killed_leader(project: Project) -> None:
    shutil.copytree(ROOT / "examples/orders", project.home / "orders")
    pages = ("docs/testing-applications.md", "docs/dev-reference.md")
    shown = [block.text for page in pages for block in blocks(page) if block.language == "python"]
    (project.home / "orders/test_manual.py").write_text("\n".join(shown))
    # The fixtures need no activated environment.
    done = project.run(project.bin / "pytest", "--strict-markers", "orders", PATH="")
    assert done.returncode == 0 and "7 passed" in done.stdout, done.stdout
    assert list((project.home / "tmp").glob("chronik-dev-*")) == []


def test_example_passes_inside_the_checkout(project: Project) -> None:
    done = project.run("pytest", "-p", "no:cacheprovider", ROOT / "examples/orders", PYTHONDONTWRITEBYTECODE="1")
    assert done.returncode == 0 and "3 passed" in done.stdout, done


def test_failures_show_the_warnings_and_the_cause(project: Project) -> None:
    (project.home / "test_failing.py").write_text(FAILING)
    output = project.run("pytest", "test_failing.py").stdout
    assert "1 failed, 1 error" in output, output
    assert re.search(r"Warnings of Chronik node 1 -+\n.* WARN .*num.io", output), output
    assert "did you mean num.partitions?" in output


def test_killing_pytest_leaves_no_process_and_no_data(project: Project) -> None:
    (project.home / "test_waiting.py").write_text(WAITING)
    command = ["pytest", "-s", "test_waiting.py"]
    with subprocess.Popen(command, cwd=project.home, env=project.environment, stdout=subprocess.PIPE, text=True) as run:
        try:
            assert run.stdout
            directory = next(line for line in run.stdout if line.startswith("directory ")).split(maxsplit=1)[1].strip()
            descendants = Descendants(run.pid)
        finally:
            run.kill()
    assert len(descendants.start_times) > 3
    descendants.assert_all_exit()
    assert not Path(directory).exists()


def test_package_script_says_that_the_licence_list_needs_cargo(binary: Path, tmp_path: Path) -> None:
    for name in ("bash", "dirname", "sed"):
        (tmp_path / name).symlink_to(program(name))
    for arguments, code in ((["--help"], 0), (["--binary", str(binary)], 2)):
        command = [str(ROOT / "scripts/package"), *arguments]
        done = subprocess.run(command, env={"PATH": str(tmp_path)}, capture_output=True, text=True, check=False)
        text = (done.stdout + done.stderr).lower()
        assert done.returncode == code and "licence list" in text and "cargo" in text, done


def git_url() -> str:
    """Return the URL of the last commit, which lacks uncommitted changes."""
    commit = subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=ROOT, text=True).strip()
    return f"git+{ROOT.as_uri()}@{commit}"


@pytest.mark.needs("git")
def test_git_install_asks_for_rust_or_takes_a_given_server(wheel: Path, tmp_path: Path) -> None:
    project = Project(tmp_path)
    (project.bin / "git").symlink_to(program("git"))
    done = project.install("--no-cache-dir", git_url(), PATH=str(project.bin))
    assert done.returncode != 0 and "Install Rust from https://rustup.rs" in done.stdout + done.stderr, done
    server = str(wheel.with_name("chronik-server"))
    done = project.install("--no-cache-dir", git_url(), PATH=str(project.bin), CHRONIK_BINARY=server)
    assert done.returncode == 0, done
    project.assert_serves()


@pytest.mark.long
@pytest.mark.needs("git")
def test_git_install_compiles_the_server(tmp_path: Path) -> None:
    project = Project(tmp_path)
    done = project.install("--no-cache-dir", git_url(), CARGO_TARGET_DIR=str(CACHE / "target-wheel"))
    assert done.returncode == 0, done
    project.assert_serves()
    project.install_test_tools()
    shutil.copytree(ROOT / "examples/orders", project.home / "orders")
    done = project.run("pytest", "orders")
    assert done.returncode == 0 and "3 passed" in done.stdout, done
