"""Certificates, secured nodes, and SASL authentication on a raw connection."""

from __future__ import annotations

import re
import struct
import subprocess
import tempfile
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ports import free_port

import wire
from checks import expect
from cluster import Cluster, eventually
from daemon import Chronik
from log_messages import READY

SECRET = "a secret of the tests that is long enough for a cluster"
PASSWORD = "correct-horse-battery-staple"
METRICS_TOKEN = "a-token-that-reads-the-metrics-of-tests"
JAAS = "org.apache.kafka.common.security.{} required"
NEW_KEY = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
# Python's default TLS context requires a CA to state its key usage.
NEW_CA = f"req -x509 {NEW_KEY} -days 9 -subj /CN=ca -addext keyUsage=critical,keyCertSign,cRLSign"
SASL_HANDSHAKE, CREATE_ACLS, SASL_AUTHENTICATE, ALTER_CLIENT_QUOTAS = 17, 30, 36, 49


def openssl(directory: Path, arguments: str) -> None:
    """Run the openssl command in a directory."""
    subprocess.run(["openssl", *arguments.split()], cwd=directory, check=True, capture_output=True)


def certificate(directory: Path, name: str) -> None:
    """Make a certificate for localhost: NAME.pem, NAME.key, and both in NAME.store."""
    (directory / "names").write_text("subjectAltName=DNS:localhost,IP:127.0.0.1\nbasicConstraints=CA:FALSE\n")
    openssl(directory, f"req -new {NEW_KEY} -keyout {name}.key -out {name}.csr -subj /CN={name}")
    signer = "-CA ca.pem -CAkey ca.key -CAcreateserial"
    openssl(directory, f"x509 -req -in {name}.csr {signer} -days 8 -extfile names -out {name}.pem")
    both = "".join((directory / f"{name}.{part}").read_text() for part in ("key", "pem"))
    (directory / f"{name}.store").write_text(both)


@contextmanager
def certificate_authority(*names: str) -> Iterator[Path]:
    """Yield a temporary directory with a new CA (ca.pem) and a certificate for each name."""
    with tempfile.TemporaryDirectory(prefix="chronik-security-") as path:
        directory = Path(path)
        openssl(directory, f"{NEW_CA} -keyout ca.key -out ca.pem")
        for name in names:
            certificate(directory, name)
        yield directory


def tls_settings(directory: Path) -> dict[str, str]:
    """Return the settings of a node that presents the certificate `server`."""
    return {"CHRONIK_TLS_CERT": str(directory / "server.pem"), "CHRONIK_TLS_KEY": str(directory / "server.key")}


@contextmanager
def broker(binary: Path, directory: Path, settings: dict[str, str], port: int | None = None) -> Iterator[Chronik]:
    """Run a single node, with any security protocol on its listeners."""
    node = Chronik(binary, directory / "data", port)
    node.settings |= {"CHRONIK_HTTP_PORT": str(free_port()), "CHRONIK_METRICS_TOKEN": METRICS_TOKEN, **settings}
    node.spawn()
    try:
        await_ready(node)
        yield node
        expect("exit code after SIGTERM", node.stop(), 0)
        expect("a panic", "panicked" in node.log_path.read_text(errors="replace"), False)
    except Exception:
        print(node.log_tail(), flush=True)
        raise
    finally:
        node.kill()


def await_ready(node: Chronik, start_count: int = 1, timeout_s: float = 90.0) -> None:
    """Wait until the log has `start_count` ready lines. A plain request would fail against TLS or SASL."""

    def is_ready() -> bool:
        if not node.alive():
            raise RuntimeError(f"the node exited\n{node.log_tail()}")
        return node.log_path.read_text(errors="replace").count(READY) >= start_count

    eventually("the node is ready", is_ready, timeout_s)


def start_cluster(cluster: Cluster) -> None:
    """Start all nodes of a cluster whose clients must authenticate."""
    for node in cluster.nodes:
        node.spawn()
    for node in cluster.nodes:
        await_ready(node)


def await_line(node: Chronik, pattern: str) -> None:
    """Wait for a log line. The node writes its log asynchronously."""
    eventually(f"the log has {pattern!r}", lambda: re.search(pattern, node.log_path.read_text(errors="replace")))


def page(node: Chronik, path: str) -> str:
    """Fetch a page from the HTTP port of a node that `broker` started."""
    url = f"http://127.0.0.1:{node.settings['CHRONIK_HTTP_PORT']}{path}"
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {METRICS_TOKEN}"})
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60) as response:
        return str(response.read().decode())


def metric(node: Chronik, sample: str) -> float:
    """The value of a sample with its labels; 0 if it is missing."""
    found = re.search(f"^{re.escape(sample)} (.*)", page(node, "/metrics"), re.MULTILINE)
    return float(found[1]) if found else 0


def authentication_count(node: Chronik, mechanism: str, result: str) -> float:
    """Return the number of authentications with a result: `success` or `failure`."""
    return metric(node, f'chronik_authentication_total{{mechanism="{mechanism}",result="{result}"}}')


def sized(data: bytes) -> bytes:
    """Prefix bytes with their length."""
    return wire.i32(len(data)) + data


def authenticate(connection: wire.Connection, user: str, password: str) -> int:
    """Authenticate with SASL/PLAIN and return the error code."""
    code = connection.request(SASL_HANDSHAKE, 1, wire.string("PLAIN")).i16()
    return code or connection.request(SASL_AUTHENTICATE, 1, sized(f"\0{user}\0{password}".encode())).i16()


def create_acl(connection: wire.Connection, name: str, topic: str, kind: str = "User") -> int:
    """Allow a principal all operations on a topic with CreateAcls v1. Return the error code."""
    of_topic, literal, everything, allow = wire.i8(2), wire.i8(3), wire.i8(2), wire.i8(3)
    principal = wire.string(f"{kind}:{name}")
    acl = of_topic + wire.string(topic) + literal + principal + wire.string("*") + everything + allow
    reader = connection.request(CREATE_ACLS, 1, wire.array(acl))
    reader.i32(), reader.i32()
    return reader.i16()


def set_quota(connection: wire.Connection, kind: str, name: str | None, key: str, value: float) -> int:
    """Send AlterClientQuotas v0 and return the error code. A name of `None` means the default entity."""
    entity = wire.array(wire.string(kind) + wire.string(name))
    change = wire.array(wire.string(key) + struct.pack(">d", value) + wire.i8(0))
    reader = connection.request(ALTER_CLIENT_QUOTAS, 0, wire.array(entity + change) + wire.i8(0))
    reader.i32(), reader.i32()
    return reader.i16()


def java_sasl_properties(mechanism: str, user: str, password: str) -> str:
    """Return the SASL properties for a Java client."""
    module = JAAS.format("plain.PlainLoginModule" if mechanism == "PLAIN" else "scram.ScramLoginModule")
    return f'sasl.mechanism={mechanism}\nsasl.jaas.config={module} username="{user}" password="{password}";\n'


def token_properties(token_id: str, hmac: str) -> str:
    """Return the SASL properties for a Java client with a delegation token."""
    return java_sasl_properties("SCRAM-SHA-256", token_id, hmac).replace(";\n", ' tokenauth="true";\n')
