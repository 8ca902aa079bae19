"""Defines the layers of the crates, and of the top-level modules of the broker and the server.

A crate or module may use only those in lower layers. If a change needs a new dependency, update the layers here.
`test_edges.py` runs the checks.
"""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

# Layers, lowest first. Members of the same layer must not use each other.
CRATES = [
    ["regex", "features", "history"],
    ["types", "disk", "executor", "protocol-gen", "build-info", "protobuf-build", "gssapi", "schema"],
    ["protocol", "assignment", "security", "replication", "share", "registry"],
    ["metadata", "tls", "config"],
    ["log", "raft", "controller", "coordinator", "identity", "client", "remote", "link"],
    ["table"],
    ["broker", "admin", "object-store", "import"],
    ["bench"],
    ["cli", "console", "net"],
    ["server", "sim"],
]
BROKER = [
    ["sync"],
    ["audit", "clock", "config", "connection", "deleted_topics", "registration_file", "sharded", "source_client"],
    ["budget", "first_batches", "random", "reply", "stats", "timers"],
    ["cluster", "context", "partition"],
    ["authorization", "fetch_session", "partitions", "peer", "producer_ids", "waiting"],
    ["authentication", "coordination", "replication", "telemetry"],
    ["remote"],
    ["partition_reader", "share_state"],
    ["groups", "quotas"],
    ["deletion", "transactions"],
    ["controller"],
    ["link", "registry", "remote_control", "shares"],
    ["schema_validation", "table"],
    ["admission"],
]
# These modules assemble the broker, and may use each other.
COMPOSITION = {"assembly", "broker", "quorum_lease"}
# The broker's top module. It may use every other module, and it alone may use `chronik-raft`.
BROKER_TOP = "node"
SERVER = [
    ["os", "http_client", "node_sources", "resolver", "text"],
    ["claim_warnings", "data_dir", "memory"],
    ["config"],
    ["client_limits", "health", "logging", "quorum", "remote_storage"],
    ["import", "metrics", "threads"],
    ["http", "link_client", "peers", "publisher", "replica_client"],
    ["directory_checks", "listeners", "metadata_log"],
    ["process"],
    ["node"],
]

Edges = dict[str, set[str]]


def forbidden(edges: Edges, layers: list[list[str]], top: set[str]) -> list[str]:
    """Describe each dependency that does not point to a lower layer."""
    layer_of = {name: depth for depth, names in enumerate(layers) for name in names}
    layer_of |= dict.fromkeys(top, len(layers))
    found = [f"{name} is in no layer" for name in sorted(edges) if name not in layer_of]
    for name, used in sorted(edges.items()):
        for other in sorted(used - {name}):
            if name in top and other in top:
                continue
            if layer_of.get(other, len(layers)) >= layer_of.get(name, 0):
                found.append(f"{name} uses {other}, which is not below it")
    return found


def crate_edges() -> Edges:
    """Return the dependencies of each crate, without its dev-dependencies."""
    edges = {}
    for manifest in Path("crates").glob("*/Cargo.toml"):
        section = re.search(r"^\[dependencies\]\n(.*?)(?:^\[|\Z)", manifest.read_text(), re.M | re.S)
        used = re.findall(r"^chronik-([\w-]+)", section[1], re.M) if section else []
        edges[manifest.parent.name.removeprefix("chronik-")] = set(used)
    return edges


def module_edges(root: Path) -> Edges:
    """Return the dependencies among a crate's top-level modules, from `crate::` paths outside tests and comments."""
    lib = (root / "lib.rs").read_text()
    modules = set(re.findall(r"^(?:pub )?mod (\w+);", lib, re.M)) - {"tests"}
    exported = {
        name: module
        for module, names in re.findall(r"pub use (\w+)::(\{[^}]*\}|\w+);", lib)
        for name in re.findall(r"\w+", names)
    }
    edges: Edges = {module: set() for module in modules}
    listed = subprocess.run(["git", "ls-files", "-co", str(root)], check=True, stdout=subprocess.PIPE, text=True)
    for path in map(Path, listed.stdout.split()):
        module = path.relative_to(root).parts[0].removesuffix(".rs")
        if module not in modules or path.suffix != ".rs" or not path.exists():
            continue
        text = re.sub(r"//.*", "", path.read_text().split("#[cfg(test)]\nmod tests")[0])
        used = re.findall(r"crate::(\w+)", text)
        for names in re.findall(r"use crate::\{([^}]*)\}", text):
            used += re.findall(r"(?:^|,)\s*(\w+)", names)
        edges[module] |= {exported.get(name, name) for name in used} & modules
    return edges


def raft_users(root: Path) -> list[str]:
    """Report the broker's files outside its top module that use `chronik-raft`, ignoring tests and comments."""
    return [
        f"{path} uses chronik-raft, which only the module {BROKER_TOP} may"
        for path in sorted(root.rglob("*.rs"))
        if path.relative_to(root).parts[0] not in (BROKER_TOP, "tests")
        and "chronik_raft" in re.sub(r"//.*", "", path.read_text())
    ]


def broker_violations(root: Path) -> list[str]:
    """Report forbidden dependencies among the broker's modules, and on `chronik-raft`."""
    edges = {name: used - COMPOSITION if name in COMPOSITION else used for name, used in module_edges(root).items()}
    layers = [*BROKER, sorted(COMPOSITION), ["api"], [BROKER_TOP]]
    return forbidden(edges, layers, set()) + raft_users(root)
