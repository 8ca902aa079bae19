"""Throwaway Kafka-compatible clusters for tests. This package only wraps `chronik dev --format json`."""

from __future__ import annotations

import functools
import importlib.metadata
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
import warnings
from collections.abc import Mapping
from pathlib import Path
from typing import Any

__all__ = ["ChronikError", "ChronikWarning", "Cluster", "Node"]

# The cluster ends with this command, which ends with its input: a pipe that closes even if this process is killed.
_WAIT_FOR_PARENT = ["/bin/sh", "-c", "read line"]
# A line of either log format with the level WARN or ERROR, or the error with which a node exits.
_WARNING = re.compile(r'^\[[^]]*\] (WARN|ERROR) |"level":"(WARN|ERROR)"|^chronik-server: ', re.IGNORECASE)
# A line with which a successful command warns, or says that its output lacks records.
_COMMAND_WARNING = re.compile(r"warning: |printed only ")


class ChronikError(RuntimeError):
    """A cluster did not start, or a command failed."""


class ChronikWarning(UserWarning):
    """A command succeeded, but warned or printed only some records."""


class Cluster:
    """A running cluster of one or three nodes, on free ports. Close it, or use it in a `with` statement.

    `settings` is the option `--set` of `chronik dev`. The other keywords are its options of the same name.
    """

    def __init__(
        self,
        nodes: int = 1,
        *,
        settings: Mapping[str, object] | None = None,
        file: str | os.PathLike[str] | None = None,
        demo: bool = False,
        bind: str | None = None,
        advertise: str | None = None,
    ) -> None:
        command = [_server(), "dev", "--format=json", f"--nodes={nodes}"]
        for name, value in (settings or {}).items():
            command.append(f"--set={name}={str(value).lower() if isinstance(value, bool) else value}")
        command += [f"--file={os.fspath(file)}"] if file is not None else []
        command += ["--demo"] if demo else []
        command += [f"--bind={bind}"] if bind is not None else []
        command += [f"--advertise={advertise}"] if advertise is not None else []
        with tempfile.TemporaryFile() as errors:
            # In its own session, the cluster outlasts a Ctrl-C until the teardown of other fixtures is done.
            self._process = subprocess.Popen(
                [*command, "--", *_WAIT_FOR_PARENT],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                start_new_session=True,
            )
            try:
                line = self._process.stdout.readline() if self._process.stdout else b""
                if not line:
                    code = self._process.wait()
                    errors.seek(0)
                    message = errors.read().decode(errors="replace").strip()
                    raise ChronikError(f"the cluster did not start (exit code {code}):\n{message}")
            except BaseException:
                self.close()
                raise
        ready = json.loads(line)
        #: The addresses of all nodes, separated by commas.
        self.bootstrap_servers: str = ready["bootstrap_servers"]
        #: The schema registry of node 1.
        self.schema_registry_url: str = ready["schema_registry_url"]
        #: The schema registries of all nodes, separated by commas, for a client that must survive a node's failure.
        self.schema_registry_urls: str = ready["schema_registry_urls"]
        #: The console of node 1, with its access key.
        self.console_url: str | None = ready["console_url"]
        #: The Iceberg REST catalog of node 1, unless `settings` turn the bucket off.
        self.iceberg_catalog_url: str | None = ready["iceberg_catalog_url"]
        self.directory = Path(ready["directory"])
        self.nodes = [Node(self, node) for node in ready["nodes"]]

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """End all nodes, and delete their data."""
        self._process.terminate()
        for pipe in (self._process.stdin, self._process.stdout):
            if pipe:
                pipe.close()
        self._process.wait()

    def node(self, node_id: int) -> Node:
        """Return the node with this id. The first is 1."""
        for node in self.nodes:
            if node.id == node_id:
                return node
        raise ChronikError(f"there is no node {node_id}; the ids are {[node.id for node in self.nodes]}")

    def leader(self, topic: str, partition: int = 0, *, timeout: float = 60) -> Node:
        """Return the leader of a partition. After a failure, wait up to `timeout` seconds for the next one."""
        deadline = time.monotonic() + timeout
        while True:
            [described] = json.loads(self.run("topic", "describe", "--format=json", "--", topic))["topics"]
            leaders = {each["partition"]: each["leader"] for each in described["partitions"]}
            if partition not in leaders:
                raise ChronikError(f"topic {topic} has no partition {partition}; it has {sorted(leaders)}")
            for node in self.nodes:
                if node.id == leaders[partition] and node.is_running:
                    return node
            if time.monotonic() > deadline:
                raise ChronikError(f"{topic}-{partition} has no running leader after {timeout} s; start more nodes")
            time.sleep(0.05)

    def run(self, *arguments: str | float | os.PathLike[str], input: str = "") -> str:
        """Run a `chronik` command on this cluster, such as `run("topic", "create", "orders")`. Return its output.

        The command's warnings become a `ChronikWarning`, and its other messages go to standard error.
        """
        addresses = ",".join(node.address for node in self.nodes if node.is_running)
        environment = {name: value for name, value in os.environ.items() if not name.startswith("CHRONIK_")}
        environment["CHRONIK_BOOTSTRAP"] = addresses or self.bootstrap_servers
        environment["CHRONIK_DEV_DIR"] = str(self.directory)
        if (credentials := self.directory / "admin.properties").exists():
            environment["CHRONIK_COMMAND_CONFIG"] = str(credentials)
        command = ["chronik", *(os.fspath(it) if isinstance(it, os.PathLike) else str(it) for it in arguments)]
        done = subprocess.run(
            command, executable=_server(), env=environment, input=input.encode(), capture_output=True, check=False
        )
        if done.returncode:
            message = (done.stderr or done.stdout).decode(errors="replace").strip()
            raise ChronikError(f"'{' '.join(command)}' failed (exit code {done.returncode}):\n{message}")
        for line in done.stderr.decode(errors="replace").splitlines():
            if _COMMAND_WARNING.match(line):
                warnings.warn(f"'{' '.join(command)}': {line}", ChronikWarning, stacklevel=2)
            else:
                print(line, file=sys.stderr)
        return done.stdout.decode(errors="replace")


class Node:
    """One node of a cluster. Each control returns once it has taken effect."""

    def __init__(self, cluster: Cluster, ready: Mapping[str, Any]) -> None:
        self._cluster = cluster
        self.id: int = ready["id"]
        self.address: str = ready["address"]
        self.schema_registry_url: str = ready["schema_registry_url"]
        self.log_file = Path(ready["log_file"])
        #: False after `kill`, `stop` or `pause`.
        self.is_running = True

    def __repr__(self) -> str:
        return f"<Chronik node {self.id} at {self.address}>"

    def kill(self) -> None:
        """Kill the node, as in a crash."""
        self._control("kill")

    def stop(self) -> None:
        """Shut down the node gracefully."""
        self._control("stop")

    def pause(self) -> None:
        """Freeze the node, so that it keeps its connections but does not respond."""
        self._control("pause")

    def resume(self) -> None:
        """Let a paused node continue, and wait until it is in sync."""
        self._control("resume")

    def start(self) -> None:
        """Start a killed or stopped node on its ports and data, and wait until it is in sync."""
        self._control("start")

    def restart(self) -> None:
        """Stop the node if it runs, and start it again."""
        self._control("restart")

    def warnings(self) -> list[str]:
        """Return the warnings and errors in the node's log."""
        lines = self.log_file.read_text(encoding="utf-8", errors="replace").splitlines()
        return [line for line in lines if _WARNING.search(line)]

    def _control(self, name: str) -> None:
        outcome = json.loads(self._cluster.run("dev", name, str(self.id), "--format=json"))
        self.is_running = name in ("resume", "start", "restart")
        if self.id == 1 and outcome["console_url"]:
            self._cluster.console_url = outcome["console_url"]


@functools.cache
def _server() -> str:
    """Return the path of this package's own server, which need not be on the PATH."""
    try:
        files = importlib.metadata.files("chronik") or []
    except importlib.metadata.PackageNotFoundError:
        files = []
    for file in files:
        if file.name == "chronik-server" and (path := Path(str(file.locate()))).is_file():
            return str(path.resolve())
    # `pip install --target` records a wrong path.
    if found := shutil.which("chronik-server", path=Path(__file__).parents[1] / "bin") or shutil.which(
        "chronik-server"
    ):
        return found
    raise ChronikError("cannot find chronik-server; install the wheel again, or add its directory to the PATH")
