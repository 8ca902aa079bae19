"""The cases that compare the CPU time of two brokers under simultaneous load.

A machine's speed drifts by more than these differences, so taking turns would hide them.
"""

from __future__ import annotations

import contextlib
import math
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from compare_node import SPARE_WARM_UPS, Workload, running, warm_up_jvm
from compare_tools import MB, Options, Sample, Samples, System, add_sample
from compare_traffic import one_node, three_nodes

from checks import expect
from schema_codec import Message, Schemas, error_codes

TOPIC = "load"
TURNS = 8
ONE_RECORD = Workload("produce", 100, 1, "-clients 4 -window 1")
SMALL = Workload("produce", 100, 40, "-batch-bytes 16384")
LARGE = Workload("produce", 1000, 60, "-batch-bytes 262144")
# Each with its number of nodes.
BUILD_WORKLOADS = [("single", ONE_RECORD, 1), ("small", SMALL, 1), ("large", LARGE, 1), ("replicated", SMALL, 3)]
# The load authenticates with the broker's own certificate. The plaintext listener is for the administrator.
USER = "CN=server"
AUTHORIZER = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
    "ssl.client.auth": "required",
}
# Kafka's codes for the fields of an ACL.
TOPIC_RESOURCE, LITERAL, PREFIXED, ALL, ALLOW = 2, 3, 4, 2, 3


def turn(action: str, workload: Workload, options: Options, system: System) -> Sample:
    """Run a load on `TOPIC`."""
    flags = f"-records {options.scaled(workload.megabytes * MB / workload.size)} {workload.flags}"
    return system.measure(action, TOPIC, workload.size, flags)


def cpu_ratio(pair: list[System], action: str, workload: Workload, options: Options) -> float:
    """Return the first system's CPU time per record divided by the second's. Each starts first in half of the turns."""
    costs = [0.0, 0.0]
    with ThreadPoolExecutor(2) as pool:
        for order in [(0, 1), (1, 0)] * options.scaled(TURNS / 2):
            turns = {index: pool.submit(turn, action, workload, options, pair[index]) for index in order}
            for index, sample in turns.items():
                costs[index] += sample.result()["cpu_us_record"]
    return costs[0] / costs[1]


def builds(options: Options, programs: dict[str, Path]) -> Samples:
    """Compare two builds. Two processes of one build also differ, so each round starts new ones."""
    samples: Samples = {}
    for label, workload, nodes in BUILD_WORKLOADS * options.rounds:
        with contextlib.ExitStack() as stack:
            start = running if nodes == 1 else three_nodes
            pair = [stack.enter_context(start(name, program, options)) for name, program in programs.items()]
            for system in pair:
                system.load("create", TOPIC, f"-size {workload.size} -replicas {nodes}")
            for action in ("produce", "consume") if nodes == 1 else ("produce",):
                add_sample(samples, "chronik", {f"{action}_{label}": cpu_ratio(pair, action, workload, options)})
    return samples


def acl(user: str, pattern: int, name: str) -> Message:
    """Return an ACL that allows all operations on topics."""
    resource = {"ResourceType": TOPIC_RESOURCE, "ResourceName": name, "ResourcePatternType": pattern}
    return resource | {"Principal": f"User:{user}", "Host": "*", "Operation": ALL, "PermissionType": ALLOW}


def filter_for(entry: Message) -> Message:
    """Return the filter that matches only this ACL."""
    fields = {f"{it}Filter": entry[it] for it in ("ResourceType", "ResourceName", "Principal", "Host")}
    return fields | {"PatternTypeFilter": entry["ResourcePatternType"], "Operation": ALL, "PermissionType": ALLOW}


# These almost match the load: half are for its topic and other users, and half for its user and other prefixes.
OTHER_ACLS = [acl(USER, PREFIXED, f"l{it}") if it % 2 else acl(f"user{it}", LITERAL, TOPIC) for it in range(999)]


def create_acls(system: System, creations: list[Message]) -> None:
    """Create ACLs as the administrator."""
    response = Schemas().call(system.nodes[0].bootstrap, "CreateAcls", 2, {"Creations": creations})
    expect("errors of CreateAcls", error_codes(response), set())


def delete_other_acls(system: System) -> None:
    """Leave only the ACL that the load needs."""
    response = Schemas().call(system.nodes[0].bootstrap, "DeleteAcls", 2, {"Filters": [*map(filter_for, OTHER_ACLS)]})
    expect("ACLs deleted by each filter", {len(it["MatchingAcls"]) for it in response["FilterResults"]}, {1})
    system.settle()


def acl_ratio(with_many: System, with_one: System, options: Options) -> float:
    """Give one broker the other ACLs for one comparison. Both get them first, so that after-effects apply to both."""
    for system in (with_many, with_one):
        create_acls(system, OTHER_ACLS)
    delete_other_acls(with_one)
    ratio = cpu_ratio([with_many, with_one], "produce", ONE_RECORD, options)
    delete_other_acls(with_many)
    return ratio


def acls(options: Options, programs: dict[str, Path]) -> Samples:
    """Compare 1,000 ACLs with one. Two brokers swap roles, so that the difference between the processes cancels out."""
    samples: Samples = {}
    for name, program in programs.items():
        with (
            one_node(name, program, options, AUTHORIZER) as first,
            one_node(name, program, options, AUTHORIZER) as second,
        ):
            assert first.over_tls and second.over_tls
            for admin, user in ((first, first.over_tls), (second, second.over_tls)):
                create_acls(admin, [acl(USER, PREFIXED, TOPIC)])
                admin.load("create", TOPIC)
                allowance_s = SPARE_WARM_UPS * options.warm_up_s * options.scale
                warm_up_jvm(user, partial(turn, "produce", ONE_RECORD, options, user), allowance_s)
            for _ in range(options.rounds):
                ratio = acl_ratio(first.over_tls, second.over_tls, options)
                swapped = acl_ratio(second.over_tls, first.over_tls, options)
                add_sample(samples, name, {"cpu_ratio": math.sqrt(ratio * swapped)})
    return samples
