"""A real Docker engine, and the image under test.

The tests use the running engine, or start their own if they run as root. They are skipped on a machine that cannot run
an engine, such as an unprivileged container, unless `CI` is set.
"""

from __future__ import annotations

import os
import subprocess
import tempfile
import time
from pathlib import Path

import process_logs
import pytest

from prerequisites import ROOT, MissingPrerequisite, program

COMPOSE_FILE = ROOT / "docker-compose.cluster.yml"
PROJECT = "chronik-test"
BASE_IMAGE = "chronik-test-base"
NODE_IMAGE = "chronik-test-node"
# The binary's place in the build context.
STAGED = "target/image/chronik-server"
ENGINE_WAIT_S = 45
DEBIAN = "bookworm"


class Engine:
    """A Docker engine: the running one, or one that the tests start."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.process: subprocess.Popen[bytes] | None = None
        self.environment = dict(os.environ)

    def start(self) -> None:
        """Use the running engine, or start one."""
        program("docker", "docker.io")
        program("docker-compose")
        if self.is_running():
            return
        if os.geteuid() != 0:
            raise MissingPrerequisite("no Docker engine is running; start one, or run the tests as root")
        dockerd = program("dockerd", "docker.io")
        socket = self.directory / "docker.sock"
        self.environment["DOCKER_HOST"] = f"unix://{socket}"
        log = (self.directory / "dockerd.log").open("wb")
        self.process = subprocess.Popen(
            [
                dockerd,
                f"--data-root={self.directory / 'data'}",
                f"--exec-root={self.directory / 'exec'}",
                f"--pidfile={self.directory / 'dockerd.pid'}",
                f"--host=unix://{socket}",
            ],
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
        deadline = time.monotonic() + ENGINE_WAIT_S
        while time.monotonic() < deadline:
            if self.is_running():
                return
            if self.process.poll() is not None:
                break
            time.sleep(0.3)
        tail = (self.directory / "dockerd.log").read_text(errors="replace").splitlines()[-3:]
        self.stop()
        pytest.skip("this machine cannot run dockerd: " + " | ".join(tail))

    def is_running(self) -> bool:
        """Whether the engine responds."""
        result = subprocess.run(
            ["docker", "info", "--format", "{{.ServerVersion}}"],
            env=self.environment,
            capture_output=True,
            timeout=30,
            check=False,
        )
        return result.returncode == 0 and result.stdout.strip() != b""

    def run(self, *command: str, check: bool = True, timeout_s: float = 300) -> str:
        """Run a command against this engine, and return its output."""
        if not {"down", "rm"}.isdisjoint(command):
            self._announce_logs()
        done = subprocess.run(
            command,
            env=self.environment,
            cwd=ROOT,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=timeout_s,
            check=False,
        )
        if check and done.returncode != 0:
            raise RuntimeError(f"{' '.join(command)} failed with {done.returncode}:\n{done.stdout[-3000:]}")
        return done.stdout

    def _announce_logs(self) -> None:
        """Copy the logs of the nodes, so that they are searched for panics although the containers are removed."""
        for name in self.run("docker", "ps", "-a", f"--filter=ancestor={NODE_IMAGE}", "--format={{.Names}}").split():
            with tempfile.NamedTemporaryFile("w", prefix=f"{name}-", suffix=".log", dir=self.directory) as log:
                log.write(self.run("docker", "logs", name, check=False))
                process_logs.announce(Path(log.name))

    def compose(self, *arguments: str, check: bool = True) -> str:
        """Run docker-compose on the file under test."""
        return self.run("docker-compose", "-p", PROJECT, "-f", str(COMPOSE_FILE), *arguments, check=check)

    def stop(self) -> None:
        """Stop the engine, if the tests started it."""
        if self.process is not None and self.process.poll() is None:
            self.process.terminate()
            try:
                self.process.wait(timeout=30)
            except subprocess.TimeoutExpired:
                self.process.kill()
                self.process.wait()


def import_base_image(engine: Engine, archive: Path) -> None:
    """Import a minimal Debian with Python as the base image. The archive is built once and cached."""
    if not archive.exists():
        archive.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix="chronik-base-", dir=archive.parent) as scratch:
            root = Path(scratch) / "root"
            engine.run(
                "debootstrap", "--variant=minbase", "--include=python3-minimal,libpython3-stdlib", DEBIAN, str(root)
            )
            partial = archive.with_suffix(".partial")
            engine.run("tar", "-C", str(root), "--exclude=./var/cache/apt/archives", "-cf", str(partial), ".")
            partial.rename(archive)
    engine.run("docker", "import", str(archive), BASE_IMAGE)


def build_image(engine: Engine, binary: Path) -> None:
    """Build the image from the binary under test."""
    (ROOT / STAGED).parent.mkdir(parents=True, exist_ok=True)
    # Debug info is most of a debug build. Symbols stay, as in a release image, for backtraces.
    engine.run("strip", "--strip-debug", "-o", STAGED, str(binary))
    arguments = [f"--build-arg={it}" for it in (f"BASE={BASE_IMAGE}", f"BUILD_BASE={BASE_IMAGE}", f"BINARY={STAGED}")]
    engine.run("docker", "build", "-t", NODE_IMAGE, *arguments, ".", timeout_s=900)
