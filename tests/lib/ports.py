"""Allocates loopback ports for the processes that tests start."""

from __future__ import annotations

import random
import socket

# Below the ephemeral range, so that a node's outgoing connection cannot take the port of a node that is about to start
# or restart.
FIRST_PORT, LAST_PORT = 20_000, 32_000
# Sockets whose names record this process's claims. The kernel releases the names when the process exits.
CLAIMS: dict[str, socket.socket] = {}


def claim(name: str) -> bool:
    """Try to reserve a resource, such as a port, against other tests on this machine. Return whether it worked."""
    holder = socket.socket(socket.AF_UNIX)
    try:
        # A leading zero byte selects the abstract namespace: the name is not a file, and only one socket can bind it.
        holder.bind(f"\0chronik-test-{name}")
    except OSError:
        holder.close()
        return False
    CLAIMS[name] = holder
    return True


def free_port_range(count: int) -> int:
    """Reserve `count` consecutive free ports and return the first."""
    while True:
        first = random.randrange(FIRST_PORT, LAST_PORT - count)
        row = range(first, first + count)
        if all(_is_free(port) and claim(f"port-{port}") for port in row):
            return first


def free_port() -> int:
    """Reserve a free port."""
    return free_port_range(1)


def free_ports(count: int) -> list[int]:
    """Reserve several free ports, not necessarily consecutive."""
    return [free_port() for _ in range(count)]


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True
