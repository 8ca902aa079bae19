"""Each version of Compose compiles the cluster's image once, and never pulls it.

Scripts replace Cargo and the server. `test_docker.py` runs the Compose file with real nodes.
"""

from __future__ import annotations

import json
import re
import threading
import uuid
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from docker_engine import BASE_IMAGE, PROJECT, Engine
from ports import free_port

from prerequisites import CACHE, installed

pytestmark = [
    pytest.mark.suite("docker"),
    pytest.mark.long,
    pytest.mark.needs("docker"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
    pytest.mark.root,
]

BUILD_BASE = "chronik-test-build-base"
# The id tells calls apart, because builders may repeat a step's output. The delay lets parallel builds overlap, as real
# ones do; otherwise one could use the cached result of another.
CARGO = """#!/bin/sh -e
if [ -d docker ]; then part=workspace; else part=dependencies; fi
echo "compiled $part $(cat /proc/sys/kernel/random/uuid)"
sleep 2
mkdir -p target/release
cp /usr/local/bin/chronik-server target/release/
"""
SERVER = "#!/bin/sh\n[ $$ != 1 ] || exec sleep infinity\n"
COMPOSE_FILES = ("docker-compose.cluster.yml", "docker-compose.registry.yml")
# The build context has only one crate, because each build copies it several times.
CONTEXT = (*COMPOSE_FILES, "Dockerfile", ".dockerignore", "docker", "crates/chronik-features")
ONCE = ["dependencies", "workspace"]


def cached_program(directory: str, name: str) -> Path:
    return installed(CACHE / directory / "bin" / name, "docker")


class Registry(ThreadingHTTPServer):
    """An empty registry that records the images that are requested."""

    def __init__(self) -> None:
        self.pulls: list[str] = []
        pulls = self.pulls

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                if is_pull := "/manifests/" in self.path:
                    pulls.append(self.path)
                self.send_response(404 if is_pull else 200)
                self.end_headers()

            do_HEAD = do_GET

        super().__init__(("127.0.0.1", 0), Handler)


class Project:
    """The cluster with its schema registry, run by one version of Compose."""

    def __init__(self, engine: Engine, program: str, registry: Registry, directory: Path) -> None:
        self.engine, self.program, self.registry, self.directory = engine, program, registry, directory
        engine.run("cp", "-r", "--parents", *CONTEXT, str(directory))

    def compose(self, *arguments: str) -> list[str]:
        """Run Compose, and return the parts that it compiled."""
        files = [f"--file={self.directory / name}" for name in COMPOSE_FILES]
        output = self.engine.run(self.program, "-p", PROJECT, *files, *arguments, timeout_s=900)
        print(output)
        return sorted(part for part, _ in set(re.findall(r"compiled (\w+) ([-\w]{36})", output)))

    def replace_compiler(self) -> None:
        """Create a build image that is in no build cache, and whose binary differs from all earlier ones."""
        context = self.directory / str(uuid.uuid4())
        context.mkdir()
        for name, text in {"cargo": CARGO, "chronik-server": f"{SERVER}# {context.name}\n"}.items():
            (context / name).write_text(text)
            (context / name).chmod(0o755)
        (context / "Dockerfile").write_text(f"FROM {BASE_IMAGE}\nCOPY cargo chronik-server /usr/local/bin/\n")
        self.engine.run("docker", "build", "-t", BUILD_BASE, str(context))

    def running(self) -> dict[int, str]:
        """Return the container id of each running node."""
        listing = self.engine.run("docker", "ps", "--filter=status=running", "--format={{.Names}} {{.ID}}")
        return {int(node): container for node, container in re.findall(r"chronik-node-(\d) (\w+)", listing)}


# Compose 5 rejects conda-forge's buildx, which reports version 0.0.0. Compose 2.40 also builds with `buildx bake`.
@pytest.fixture(params=["system-classic", "system-buildx", "2-classic", "2-buildx", "5-classic"])
def project(
    request: pytest.FixtureRequest, engine: Engine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Project]:
    """A project whose image does not exist. The system's Compose is 1.29 on Debian 12."""
    version, builder = request.param.split("-")
    program = "docker-compose" if version == "system" else cached_program(f"docker-compose-{version}", "docker-compose")
    plugins = [str(cached_program("docker-buildx", "docker-buildx").parent)] if builder == "buildx" else []
    (tmp_path / "config.json").write_text(json.dumps({"cliPluginsExtraDirs": plugins}))
    with Registry() as registry:
        threading.Thread(target=registry.serve_forever, daemon=True).start()
        image = f"127.0.0.1:{registry.server_port}/chronik"
        ports = [f"{kind}_PORT_{node}" for kind in ("KAFKA", "HTTP", "REGISTRY") for node in range(1, 5)]
        variables = {name: str(free_port()) for name in ports} | {
            "DOCKER_CONFIG": str(tmp_path),
            "DOCKER_BUILDKIT": "1" if plugins else "0",
            "CHRONIK_IMAGE": image,
            "CHRONIK_BASE": BASE_IMAGE,
            "CHRONIK_BUILD_BASE": BUILD_BASE,
            "CHRONIK_IMAGE_BINARY": "",
        }
        monkeypatch.setattr(engine, "environment", engine.environment | variables)
        project = Project(engine, str(program), registry, tmp_path)
        yield project
        registry.shutdown()
    project.compose("--profile", "grow", "down", "-v", "-t", "0")
    engine.run("docker", "rmi", image, BUILD_BASE, check=False)


def test_up_compiles_once_and_nodes_start_independently(project: Project) -> None:
    project.replace_compiler()
    assert (project.compose("up", "-d"), project.registry.pulls) == (ONCE, [])
    first = project.running()
    assert first.keys() == {1, 2, 3}

    project.compose("stop", "-t", "0", "chronik-node-1")
    for command in (["up", "-d"], ["start"], ["restart"]):
        project.compose("stop", "-t", "0", "chronik-node-2")
        assert project.compose(*command, "chronik-node-2") == []
        assert project.running() == {2: first[2], 3: first[3]}, command
    assert project.compose("up", "-d", "chronik-node-4") == []
    before = project.running()
    assert before.keys() == {2, 3, 4}

    project.replace_compiler()
    assert project.compose("up", "-d", "-t", "0", "--build", "chronik-node-2", "chronik-node-4") == ONCE
    is_recreated = {node: container != before.get(node) for node, container in project.running().items()}
    assert is_recreated == {2: True, 3: False, 4: True}

    # A single node also builds a missing image.
    project.compose("--profile", "grow", "down", "-v", "-t", "0")
    project.engine.run("docker", "rmi", "--no-prune", project.engine.environment["CHRONIK_IMAGE"])
    project.compose("up", "-d", "chronik-node-3")
    assert (project.running().keys(), project.registry.pulls) == ({3}, [])
