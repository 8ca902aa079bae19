"""Measures the time from `docker start` to the first acknowledged record, for the image and for Apache Kafka.

Kafka runs from its jars with this machine's Java, on the image's base. Like Apache's image, it formats its directory in
one JVM and starts in another, each with a class data archive. "Docker alone" is the time to run `true`.

Usage: start_figures.py BINARY
"""

from __future__ import annotations

import contextlib
import statistics
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

from docker_engine import BASE_IMAGE, DEBIAN, NODE_IMAGE, Engine, build_image, import_base_image
from ports import free_port

import wire
from cluster import metadata
from prerequisites import CACHE, kafka_libs, program

RUNS = 5
LIMIT_S = 300
CONTAINER = "chronik-test-start"
CLUSTER_ID = "MkU3OEVBNTcwNTJENDM2Qk"


def settings(port: int) -> dict[str, str]:
    """Return the settings of both brokers."""
    return {
        "node.id": "1",
        "process.roles": "broker,controller",
        "listeners": "PLAINTEXT://:9092,CONTROLLER://:9093",
        "advertised.listeners": f"PLAINTEXT://localhost:{port}",
        "controller.listener.names": "CONTROLLER",
        "controller.quorum.voters": "1@localhost:9093",
        "offsets.topic.replication.factor": "1",
    }


def chronik_arguments(port: int) -> list[str]:
    """Return the arguments of `docker create` for the image."""
    variables = [f"--env=KAFKA_{name.upper().replace('.', '_')}={value}" for name, value in settings(port).items()]
    return [*variables, f"--env=CLUSTER_ID={CLUSTER_ID}", NODE_IMAGE]


def kafka_arguments(port: int, directory: Path, is_warm_up: bool) -> list[str]:
    """Return the arguments of `docker create` for Kafka. The warm-up run writes the class data archives."""
    (directory / "server.properties").write_text("".join(f"{name}={value}\n" for name, value in settings(port).items()))
    java = Path(program("java")).resolve()
    mounts = [java.parents[1], *Path("/etc").glob("java*")]
    archive = "-XX:ArchiveClassesAtExit" if is_warm_up else "-XX:SharedArchiveFile"
    jvm = f"{java} -cp '/libs/*' -Dorg.slf4j.simpleLogger.defaultLogLevel=warn {archive}=/work"
    script = (
        "cp /work/server.properties /tmp && echo log.dirs=/tmp/data >>/tmp/server.properties"
        f" && {jvm}/storage.jsa kafka.tools.StorageTool format -t {CLUSTER_ID} -c /tmp/server.properties"
        f" && exec {jvm}/kafka.jsa -Xmx1G -XX:+UseG1GC kafka.Kafka /tmp/server.properties"
    )
    volumes = [f"{path}:{path}:ro" for path in mounts] + [f"{kafka_libs().resolve()}:/libs:ro", f"{directory}:/work"]
    return [*(f"--volume={volume}" for volume in volumes), BASE_IMAGE, "sh", "-c", script]


def is_acknowledged(port: int) -> bool:
    """Try once to create a topic through Metadata, and to write a record to it."""
    with contextlib.suppress(OSError, wire.Closed), wire.Connection(f"127.0.0.1:{port}") as connection:
        metadata(connection, ["first"])
        return wire.produce(connection, "first", wire.batch(b"record").encode())[0] == 0
    return False


def measure(engine: Engine, port: int | None, arguments: list[str], stop_s: int = 0) -> float:
    """Return the seconds until a new container acknowledges a record, or without a port, until it has started."""
    engine.run("docker", "create", "--name", CONTAINER, f"--publish=127.0.0.1:{port or free_port()}:9092", *arguments)
    try:
        began = time.monotonic()
        engine.run("docker", "start", CONTAINER)
        while port and not is_acknowledged(port):
            if time.monotonic() - began > LIMIT_S:
                raise RuntimeError(f"no record after {LIMIT_S} s\n{engine.run('docker', 'logs', CONTAINER)}")
            time.sleep(0.01)
        return time.monotonic() - began
    finally:
        engine.run("docker", "stop", "-t", str(stop_s), CONTAINER, check=False)
        engine.run("docker", "rm", "-f", "-v", CONTAINER, check=False)


def main(binary: Path, directory: Path) -> None:
    """Alternate between the brokers, so that both see the same load on the machine."""
    engine, port = Engine(directory), free_port()
    engine.start()
    try:
        import_base_image(engine, CACHE / "docker" / f"{DEBIAN}.tar")
        build_image(engine, binary)
        (work := directory / "kafka").mkdir()
        measure(engine, port, kafka_arguments(port, work, is_warm_up=True), stop_s=LIMIT_S)
        times: dict[str, list[float]] = {"Docker alone": [], "Chronik": [], "Kafka": []}
        for _ in range(RUNS):
            times["Docker alone"].append(measure(engine, None, [BASE_IMAGE, "true"]))
            times["Chronik"].append(measure(engine, port, chronik_arguments(port)))
            times["Kafka"].append(measure(engine, port, kafka_arguments(port, work, is_warm_up=False)))
        print(f"Class data archives: {', '.join(sorted(path.name for path in work.glob('*.jsa'))) or 'none'}")
    finally:
        engine.run("docker", "rmi", "-f", NODE_IMAGE, BASE_IMAGE, check=False)
        engine.stop()
    for name, values in times.items():
        print(f"{name:<14}median {statistics.median(values):.2f} s, from {min(values):.2f} to {max(values):.2f} s")
    print(f"Kafka takes {statistics.median(times['Kafka']) / statistics.median(times['Chronik']):.1f} times as long.")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="chronik-docker-", ignore_cleanup_errors=True) as scratch:
        main(Path(sys.argv[1]).resolve(), Path(scratch))
