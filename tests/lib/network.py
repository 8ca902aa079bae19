"""Several hosts on one machine: a network namespace per node, connected to this process by a bridge.

All names include this process's id, and everything is removed on exit.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterable
from dataclasses import dataclass, fields
from pathlib import Path

import link_relay
from namespaces import require_privileges
from ports import claim

from prerequisites import MissingPrerequisite, program

# Reserved for benchmarking network devices (RFC 2544), so no real host has them. Each network claims one.
SUBNETS = [f"198.{partition}.{number}" for partition in (18, 19) for number in range(256)]
# The value of `arp_ignore` with which an interface answers no ARP request for this machine's addresses.
IGNORE_ALL_ARP = "8"


@dataclass(frozen=True)
class Link:
    """The faults of a link. Probabilities are between 0 and 1."""

    delay_ms: float = 0.0
    jitter_ms: float = 0.0
    rate_kbit: float = 0.0
    lose: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0
    corrupt: float = 0.0

    def netem(self) -> list[str]:
        """Return the arguments for tc-netem. It reorders only delayed packets, so reordering implies a delay."""
        shares = {"loss": self.lose, "duplicate": self.duplicate, "corrupt": self.corrupt, "reorder": self.reorder}
        delay_ms = self.delay_ms or (10.0 if self.reorder else 0.0)
        arguments = ["delay", f"{delay_ms}ms", f"{self.jitter_ms}ms"] if delay_ms else []
        arguments += ["rate", f"{self.rate_kbit}kbit"] if self.rate_kbit else []
        return arguments + [argument for name, share in shares.items() if share for argument in (name, f"{share:.2%}")]

    def relay(self) -> list[str]:
        """Return the options for `link_relay.py`."""
        pairs = ((f"--{field.name.replace('_', '-')}", getattr(self, field.name)) for field in fields(self))
        return [argument for name, value in pairs if value for argument in (name, str(value))]


def run(*command: str) -> None:
    """Run a command that must succeed."""
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=30, check=False)
    if done.returncode != 0:
        raise OSError(f"{' '.join(command)}: {done.stderr.strip()}")


def run_quietly(*command: str) -> None:
    """Run a cleanup command. If it fails or is not installed, there is nothing to undo."""
    with contextlib.suppress(FileNotFoundError):
        subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=30, check=False)


def make_pair(outer: str, inner: str) -> None:
    """Create a veth pair without offloads."""
    run("ip", "link", "add", outer, "type", "veth", "peer", "name", inner)
    for end in (outer, inner):
        link_relay.disable_offloads(end)


class Network:
    """The hosts and the links between them."""

    def __init__(self, nodes: Iterable[int], seed: int) -> None:
        self.nodes = list(nodes)
        self.seed = seed
        self.tag = f"cx{os.getpid() % 100_000}"
        self.subnet = next(subnet for subnet in SUBNETS if claim(f"subnet-{subnet}"))
        # The address of this process and of the clients.
        self.clients = f"{self.subnet}.254"
        self.bridge = f"{self.tag}br"
        # Some kernels lack netem.
        self.has_netem = False
        # The running relay and its node, and the counters of earlier relays.
        self.relay: tuple[subprocess.Popen[str], int] | None = None
        self.relay_counters: list[str] = []

    def __enter__(self) -> Network:
        require_privileges("create network namespaces")
        program("ip", "iproute2")
        program("iptables")
        try:
            run("ip", "link", "add", self.bridge, "type", "bridge")
            run("ip", "addr", "add", f"{self.clients}/24", "dev", self.bridge)
            run("ip", "link", "set", self.bridge, "up")
            # If Docker has run, the host's FORWARD policy drops packets even between two ports of one bridge.
            run_quietly("iptables", "-w", "-I", "FORWARD", *self.forward_rule())
            for node in self.nodes:
                namespace, outer, inner = self.namespace(node), f"{self.tag}v{node}", f"{self.tag}i{node}"
                run("ip", "netns", "add", namespace)
                make_pair(outer, inner)
                Path(f"/proc/sys/net/ipv4/conf/{outer}/arp_ignore").write_text(IGNORE_ALL_ARP)
                run("ip", "link", "set", inner, "netns", namespace)
                run("ip", "link", "set", outer, "master", self.bridge, "up")
                run("ip", "-n", namespace, "link", "set", inner, "name", "eth0")
                run("ip", "-n", namespace, "addr", "add", f"{self.address(node)}/24", "dev", "eth0")
                run("ip", "-n", namespace, "link", "set", "eth0", "up")
                run("ip", "-n", namespace, "link", "set", "lo", "up")
            self.lose(self.nodes[0], 0.5)
        except (OSError, subprocess.TimeoutExpired) as error:
            self.close()
            remedy = "the kernel needs the modules bridge, veth, nft_compat and xt_statistic"
            raise MissingPrerequisite(f"cannot create network namespaces ({error}); {remedy}") from error
        with contextlib.suppress(OSError):
            self.netem(self.nodes[0], Link(delay_ms=1))
            self.has_netem = True
        self.heal()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Remove the namespaces, the interfaces and the firewall rule."""
        self.stop_relay()
        for node in self.nodes:
            run_quietly("ip", "netns", "del", self.namespace(node))
            run_quietly("ip", "link", "del", f"{self.tag}v{node}")
        run_quietly("ip", "link", "del", self.bridge)
        run_quietly("iptables", "-w", "-D", "FORWARD", *self.forward_rule())

    def forward_rule(self) -> list[str]:
        """Return the iptables rule that accepts traffic within the bridge."""
        return ["-i", self.bridge, "-o", self.bridge, "-j", "ACCEPT"]

    def namespace(self, node: int) -> str:
        """Return the name of a node's namespace."""
        return f"{self.tag}n{node}"

    def address(self, node: int) -> str:
        """Return the address of a node."""
        return f"{self.subnet}.{node}"

    def run_on(self, node: int, *command: str) -> None:
        """Run a command in a node's namespace."""
        run("ip", "netns", "exec", self.namespace(node), *command)

    def cut(self, to: int, source: str) -> None:
        """Drop all packets from an address to a node."""
        self.run_on(to, "iptables", "-w", "-A", "INPUT", "-s", source, "-j", "DROP")

    def cut_port(self, to: int, port: int, source: str) -> None:
        """Drop packets from an address to one TCP port of a node."""
        self.run_on(to, "iptables", "-w", "-A", "INPUT", "-p", "tcp", "--dport", str(port), "-s", source, "-j", "DROP")

    def drop_large(self, node: int, port: int, target: str) -> None:
        """Drop the packets above 1,000 bytes from one TCP port of a node to an address."""
        rule = ("-p", "tcp", "--sport", str(port), "-d", target, "-m", "length", "--length", "1001:", "-j", "DROP")
        self.run_on(node, "iptables", "-w", "-A", "OUTPUT", *rule)

    def silence(self, node: int, target: str) -> None:
        """Drop all packets from a node to an address."""
        self.run_on(node, "iptables", "-w", "-A", "OUTPUT", "-d", target, "-j", "DROP")

    def partition(self, one: int, other: int) -> None:
        """Drop all packets between two nodes."""
        self.cut(one, self.address(other))
        self.cut(other, self.address(one))

    def isolate(self, node: int) -> None:
        """Drop all packets between a node and the other nodes. Clients still reach it."""
        for other in set(self.nodes) - {node}:
            self.partition(node, other)

    def reset(self, node: int) -> None:
        """Reply to every TCP segment for a node with a reset."""
        rule = ("-p", "tcp", "-j", "REJECT", "--reject-with", "tcp-reset")
        self.run_on(node, "iptables", "-w", "-A", "INPUT", *rule)

    def lose(self, node: int, share: float) -> None:
        """Drop this fraction of the packets to a node."""
        rule = ("-m", "statistic", "--mode", "random", "--probability", str(share), "-j", "DROP")
        self.run_on(node, "iptables", "-w", "-A", "INPUT", *rule)

    def netem(self, node: int, link: Link) -> None:
        """Apply faults to the packets that a node sends."""
        self.run_on(node, "tc", "qdisc", "replace", "dev", "eth0", "root", "netem", *link.netem())

    def degrade(self, node: int, link: Link) -> None:
        """Degrade a node's link until `heal`, with netem or else with the relay. Only one link at a time."""
        if self.has_netem:
            self.netem(node, link)
            return
        interface, near, far = f"{self.tag}v{node}", f"{self.tag}ra", f"{self.tag}rb"
        make_pair(near, far)
        Path(f"/proc/sys/net/ipv4/conf/{near}/arp_ignore").write_text(IGNORE_ALL_ARP)
        self.seed += 1
        command = [sys.executable, link_relay.__file__, interface, near, "--seed", str(self.seed), *link.relay()]
        run("ip", "link", "set", near, "up")
        relay = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True)
        self.relay = relay, node
        assert relay.stdout is not None
        if relay.stdout.readline() != "ready\n":
            raise AssertionError("the relay does not start")
        run("ip", "link", "set", interface, "nomaster")
        run("ip", "link", "set", far, "master", self.bridge, "up")

    def stop_relay(self) -> None:
        """Stop the relay, if there is one. The frames in its queues are lost."""
        if self.relay is None:
            return
        (relay, node), self.relay = self.relay, None
        relay.terminate()
        output, _ = relay.communicate(timeout=30)
        self.relay_counters.append(output.strip())
        run_quietly("ip", "link", "del", f"{self.tag}ra")
        run_quietly("ip", "link", "set", f"{self.tag}v{node}", "master", self.bridge)

    def heal(self) -> None:
        """Restore all connectivity."""
        self.stop_relay()
        for node in self.nodes:
            run_quietly("ip", "netns", "exec", self.namespace(node), "iptables", "-w", "-F")
            if self.has_netem:
                run_quietly("ip", "netns", "exec", self.namespace(node), "tc", "qdisc", "del", "dev", "eth0", "root")

    def checksum_errors(self) -> int:
        """Return the number of TCP segments that all nodes dropped for bad checksums."""
        count = 0
        for node in self.nodes:
            command = ["ip", "netns", "exec", self.namespace(node), "cat", "/proc/net/snmp"]
            names, values = [
                line.split()
                for line in subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
                if line.startswith("Tcp:")
            ]
            count += int(dict(zip(names, values, strict=True))["InCsumErrors"])
        return count
