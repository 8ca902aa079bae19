"""Runs nginx in front of a node's HTTP port."""

from __future__ import annotations

import contextlib
import re
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

from ports import free_port

from cluster import eventually
from prerequisites import ROOT, program

FROM_MANUAL = re.findall(r"```nginx\n(.*?)```", (ROOT / "docs/console.md").read_text(), re.DOTALL)[0]


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextlib.contextmanager
def nginx(directory: Path, node_port: int, location: str = FROM_MANUAL) -> Iterator[int]:
    """Serve a `location` block, in which 9644 stands for the node's port. Yield the port of the proxy."""
    port = free_port()
    paths = " ".join(f"{kind}_temp_path .;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    server = f"listen 127.0.0.1:{port}; {location.replace('9644', str(node_port))}"
    # As root, nginx looks up a default group that not every distribution has. Otherwise it ignores `user`.
    (directory / "nginx.conf").write_text(
        "user root; daemon off; master_process off; pid nginx.pid; events {}\n"
        f"http {{ access_log off; {paths} server {{ {server} }} }}\n"
    )
    with subprocess.Popen([program("nginx"), "-e", "stderr", "-p", directory, "-c", "nginx.conf"]) as proxy:
        try:
            eventually("nginx listens", lambda: is_listening(port))
            yield port
        finally:
            proxy.kill()
