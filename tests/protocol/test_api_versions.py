"""Every advertised version of every API works on every node of a populated cluster, and follows Kafka's schemas."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from api_samples import LONG_SESSION_MS, Population

from cluster import Cluster, eventually
from schema_codec import RECORDING, Schemas, error_codes, recording_of

pytestmark = [
    pytest.mark.suite("protocol"),
    pytest.mark.default,
    pytest.mark.chronik_only,
]

SETTINGS = {
    "CHRONIK_CLUSTER_SECRET": "a secret that only this test uses",
    "CHRONIK_SECURITY": "transition",
    "CHRONIK_AUTHORIZER_CLASS_NAME": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "CHRONIK_SUPER_USERS": "User:ANONYMOUS",
    "CHRONIK_GROUP_CONSUMER_SESSION_TIMEOUT_MS": str(LONG_SESSION_MS),
    "CHRONIK_GROUP_CONSUMER_MAX_SESSION_TIMEOUT_MS": str(LONG_SESSION_MS),
    "CHRONIK_GROUP_INITIAL_REBALANCE_DELAY_MS": "0",
    "CHRONIK_OFFSETS_TOPIC_NUM_PARTITIONS": "3",
    "CHRONIK_SHARE_COORDINATOR_STATE_TOPIC_NUM_PARTITIONS": "3",
    "CHRONIK_TRANSACTION_STATE_LOG_NUM_PARTITIONS": "3",
}
# The error of the sample request on the right node, by API or by API and version. All other requests succeed.
EXPECTED_ERRORS: dict[str | tuple[str, int], int] = {
    "AlterReplicaLogDirs": 57,  # LOG_DIR_NOT_FOUND
    # DELEGATION_TOKEN_REQUEST_NOT_ALLOWED, because the client is anonymous.
    **{f"{verb}DelegationToken": 64 for verb in ("Create", "Describe", "Expire", "Renew")},
    "ElectLeaders": 84,  # ELECTION_NOT_NEEDED
    ("JoinGroup", 4): 79,  # MEMBER_ID_REQUIRED
    "RemoveRaftVoter": 127,  # VOTER_NOT_FOUND
    "SaslAuthenticate": 34,  # ILLEGAL_SASL_STATE
    # Kafka stores topology descriptions only with a plug-in.
    "StreamsGroupTopologyDescriptionUpdate": 35,  # UNSUPPORTED_VERSION
    "UnregisterBroker": 102,  # BROKER_ID_NOT_REGISTERED
    "UnregisterController": 136,  # CONTROLLER_ID_NOT_REGISTERED
}
# The requests that only read, and whose responses change when a node is offline.
READS_CLUSTER_STATE = re.compile(
    r"Metadata|Describe(Cluster|Quorum|TopicPartitions|LogDirs)|ListPartitionReassignments"
)


def advertised(population: Population) -> Iterator[tuple[str, int]]:
    """Yield each advertised API and version. Like Kafka, Chronik advertises Produce v0 to v2 but rejects them."""
    schemas = population.schemas
    for entry in population.call("ApiVersions", 0, {})["ApiKeys"]:
        api = schemas.api_names[entry["ApiKey"]]
        first = 3 if api == "Produce" else entry["MinVersion"]
        for version in range(first, entry["MaxVersion"] + 1):
            assert schemas.exists(api, version), f"Kafka has no {api} v{version}"
            yield api, version


def check(population: Population, api: str, version: int) -> None:
    """Check that every node sends a valid response, and that one of them gives the expected result."""
    error = EXPECTED_ERRORS.get((api, version), EXPECTED_ERRORS.get(api))
    sample = population.samples(version)[api]

    def gives_expected_result() -> bool:
        request = sample()
        responses = [population.schemas.call(address, api, version, request) for address in population.addresses]
        assert ({error} if error else set()) in map(error_codes, responses), responses
        return True

    eventually(f"{api} v{version}", gives_expected_result)


def has_directory_ids(population: Population) -> bool:
    """Whether the nodes have recorded their directory ids, which they do after startup."""
    response = population.call("DescribeQuorum", 2, population.samples(2)["DescribeQuorum"]())
    return all(any(voter["ReplicaDirectoryId"]) for voter in response["Topics"][0]["Partitions"][0]["CurrentVoters"])


def test_every_advertised_version_works_on_a_populated_cluster(binary: Path) -> None:
    with Cluster(binary, settings=SETTINGS) as cluster:
        cluster.start()
        population = Population(Schemas(), [node.bootstrap for node in cluster.nodes])
        eventually("the quorum lists directory ids", lambda: has_directory_ids(population))
        versions = list(advertised(population))
        assert {api for api, _ in versions} == set(population.samples(0))
        with population.share_sessions:
            for api, version in versions:
                check(population, api, version)

        cluster.nodes[2].kill()
        population.addresses.pop()
        cluster.wait_until_ready()
        for api, version in versions:
            if READS_CLUSTER_STATE.fullmatch(api):
                check(population, api, version)
        assert not [node.node_id for node in cluster.nodes if "cannot encode" in node.log()]


@pytest.mark.no_server
def test_recorded_schemas_are_those_of_kafkas_jar(kafka_libs: Path) -> None:
    assert RECORDING.read_text() == recording_of(kafka_libs), "record them again, as schema_codec.py describes"
