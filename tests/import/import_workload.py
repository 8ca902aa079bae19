"""Fills a Kafka node with one of everything that an import carries over, and describes what a broker serves."""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
from typing import Any

import streams_client
from batch_client import Client
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from group_client import group_configs, set_group_config
from import_site import CENTURY_MS, NODE_ID, Site
from share_client import ACCEPT, ShareMember, share_group_lags

import wire
from checks import expect
from cluster import eventually
from schema_codec import Message, Schemas, error_codes
from security import authenticate

TIMEOUT_S = 120.0
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
PARTITIONS = {"orders": 2, "compacted": 1, "trimmed": 1, "ledger": 1, "open": 1, "prepared": 2, "queue": 1, "gone": 1}
TOPIC, BROKER, CLIENT_METRICS = 2, 4, 16
# The config sources of a topic, a broker, all brokers and a client metrics subscription.
DYNAMIC_SOURCES = {1, 2, 3, 7}
TIMESTAMP_LIMIT = "log.message.timestamp.after.max.ms"
FEATURES = ["metadata.version", "transaction.version", "group.version", "share.version", "streams.version"]
REMOVED_CONFIGS = {
    "message.format.version": "3.0-IV1",
    "message.downconversion.enable": "false",
    "message.timestamp.difference.max.ms": CENTURY_MS,
}
PASSWORD = "alice-secret"


def write(site: Site, topic: str, values: list[str], index: int = 0, codec: str = "none") -> None:
    """Write records with an idempotent producer. A value's first character is its key."""
    settings = {"bootstrap.servers": site.bootstrap, "enable.idempotence": True, "compression.type": codec}
    producer, errors = Producer(settings), []
    for value in values:
        producer.produce(topic, value, value[0], index, on_delivery=lambda error, _: errors.append(error))
    producer.flush(TIMEOUT_S)
    expect(f"the errors of writing to {topic}", errors, [None] * len(values))


def begin(site: Site, name: str, *records: tuple[str, int, str]) -> Producer:
    """Begin a transaction under the id `name`, and write (topic, partition, value) records."""
    settings = {"bootstrap.servers": site.bootstrap, "transactional.id": name, "transaction.timeout.ms": 900_000}
    producer = Producer(settings)
    producer.init_transactions(TIMEOUT_S)
    producer.begin_transaction()
    for topic, index, value in records:
        producer.produce(topic, value, partition=index)
    expect("unacknowledged records", producer.flush(TIMEOUT_S), 0)
    return producer


def consumer(site: Site, **settings: object) -> Consumer:
    """A consumer of the group `readers`."""
    own = {"bootstrap.servers": site.bootstrap, "group.id": "readers", "enable.auto.commit": False}
    own |= {"enable.partition.eof": True, "auto.offset.reset": "error", "fetch.wait.max.ms": 10}
    return Consumer(own | {name.replace("_", "."): value for name, value in settings.items()})


def read(site: Site, topics: list[str], isolation: str = "read_committed") -> dict[str, list[str]]:
    """Return `OFFSET VALUE` for all records, by partition."""
    places = [TopicPartition(topic, index, -2) for topic in topics for index in range(PARTITIONS[topic])]
    found: dict[str, list[str]] = {f"{place.topic}-{place.partition}": [] for place in places}
    reader, unfinished = consumer(site, isolation_level=isolation), set(found)
    reader.assign(places)
    while unfinished:
        message = reader.poll(TIMEOUT_S)
        assert message is not None, f"{unfinished} do not end"
        name, error = f"{message.topic()}-{message.partition()}", message.error()
        if error is None:
            found[name].append(f"{message.offset()} {(message.value() or b'').decode()}")
        else:
            expect(f"the error in {name}", error.code(), KafkaError._PARTITION_EOF)
            unfinished.discard(name)
    reader.close()
    return found


def commit(site: Site, offset: int) -> None:
    """Commit an offset of `orders-0` for the group `readers`."""
    reader = consumer(site)

    def is_committed() -> bool:
        try:
            return bool(reader.commit(offsets=[TopicPartition("orders", 0, offset)], asynchronous=False))
        except KafkaException:
            return False

    eventually("the offset is committed", is_committed)
    reader.close()


def call(site: Site, schemas: Schemas, api: str, version: int, **request: Any) -> Message:
    """Send a request that must succeed."""
    response = schemas.call(site.bootstrap, api, version, request)
    expect(f"the errors of {api}: {response}", error_codes(response) - {0}, set())
    return response


def set_config(site: Site, schemas: Schemas, kind: int, resource: str, name: str, value: str) -> None:
    """Set one dynamic config."""
    change = {"ResourceType": kind, "ResourceName": resource, "Configs": [{"Name": name, "Value": value}]}
    call(site, schemas, "IncrementalAlterConfigs", 1, Resources=[change])


def fill(site: Site, schemas: Schemas) -> Producer:
    """Fill the running Kafka. Return the producer of the transaction that stays open."""
    admin = AdminClient({"bootstrap.servers": site.bootstrap})
    compacted = {"cleanup.policy": "compact", "segment.ms": "1", "min.cleanable.dirty.ratio": "0"}
    configs = {"compacted": compacted, "orders": {"max.message.bytes": "2000000"}}
    topics = [NewTopic(name, count, 1, config=configs.get(name, {})) for name, count in PARTITIONS.items()]
    for future in admin.create_topics(topics).values():
        future.result(TIMEOUT_S)
    for index, codec in enumerate(CODECS):
        write(site, "orders", [f"{codec} {number} {'x' * 20}" for number in range(4)], index % 2, codec)
    for values in (["a1", "b1", "c1"], ["a2", "c2"], ["d1"]):
        write(site, "compacted", values)
    eventually("Kafka compacts", lambda: len(read(site, ["compacted"])["compacted-0"]) == 4)
    set_config(site, schemas, TOPIC, "compacted", "min.compaction.lag.ms", CENTURY_MS)
    for topic in ("trimmed", "queue", "gone"):
        write(site, topic, [f"record {number}" for number in range(6)])
    call(site, schemas, "DeleteRecords", 1, Topics=[{"Name": "trimmed", "Partitions": [{"Offset": 4}]}], TimeoutMs=9000)
    admin.delete_topics(["gone"])["gone"].result(TIMEOUT_S)
    commit(site, 5)
    _fill_access(site, schemas)
    set_config(site, schemas, BROKER, "", "log.segment.bytes", "50000000")
    set_config(site, schemas, BROKER, str(NODE_ID), "log.cleaner.threads", "2")
    set_config(site, schemas, CLIENT_METRICS, "producers", "interval.ms", "60000")
    if site.release != "3.9":
        code = set_group_config(site.bootstrap, "workers", "share.auto.offset.reset", "earliest")
        expect("the error of the group config", code, 0)
        with Client(site.bootstrap) as client:
            member = ShareMember(client, "workers", "queue")
            member.join()
            member.fetch(6)
            member.leave(dict.fromkeys([0, 1, 3], ACCEPT))
        streams_client.join(site.bootstrap, "counter", "orders")
    begin(site, "ledger", ("ledger", 0, "aborted")).abort_transaction(TIMEOUT_S)
    begin(site, "ledger", ("ledger", 0, "committed")).commit_transaction(TIMEOUT_S)
    producer = begin(site, "open", ("open", 0, "undecided"))
    # This is the last transaction, so that a test can remove its completion from the ends of the logs.
    begin(site, "prepared", ("prepared", 0, "first"), ("prepared", 1, "second")).commit_transaction(TIMEOUT_S)
    eventually("Kafka completes the transaction", lambda: state_of(site, schemas, "prepared") == "CompleteCommit")
    # Kafka stores the start offset that DeleteRecords has set only with its next checkpoint.
    eventually("Kafka stores the start", lambda: "trimmed" in (site.volume / "log-start-offset-checkpoint").read_text())
    return producer


def _fill_access(site: Site, schemas: Schemas) -> None:
    salt = b"the-salt"
    # When Kafka 3.9 replays the removal of a user, it can lose the other users of that mechanism.
    for name, mechanism, digest in (("alice", 1, "sha256"), ("removed", 2, "sha512")):
        salted = hashlib.pbkdf2_hmac(digest, PASSWORD.encode(), salt, 4096)
        user = {"Name": name, "Mechanism": mechanism, "Iterations": 4096, "Salt": salt, "SaltedPassword": salted}
        call(site, schemas, "AlterUserScramCredentials", 0, Upsertions=[user])
    call(site, schemas, "AlterUserScramCredentials", 0, Deletions=[{"Name": "removed", "Mechanism": 2}])

    def acl(user: str, topic: str, is_allowed: bool, host: str = "*") -> Message:
        pattern = {"ResourceType": TOPIC, "ResourceName": topic, "ResourcePatternType": 3}
        return pattern | {"Principal": f"User:{user}", "Host": host, "Operation": 2, "PermissionType": 2 + is_allowed}

    loopback = "127.0.0.1" if site.release == "3.9" else "127.0.0.0/8"
    acls = [acl("alice", "*", True), acl("alice", "ledger", False, loopback), acl("owner", "orders", True)]
    call(site, schemas, "CreateAcls", 2, Creations=[*acls, acl("owner", "queue", True)])
    removed = {"ResourceTypeFilter": TOPIC, "ResourceNameFilter": "queue", "PatternTypeFilter": 3}
    removed |= {"PrincipalFilter": None, "HostFilter": None, "Operation": 1, "PermissionType": 1}
    call(site, schemas, "DeleteAcls", 2, Filters=[removed])
    entity = [{"EntityType": "user", "EntityName": "CN=a b"}, {"EntityType": "client-id", "EntityName": None}]
    for key, is_removal in [("producer_byte_rate", False), ("consumer_byte_rate", False), ("consumer_byte_rate", True)]:
        change = {"Entity": entity, "Ops": [{"Key": key, "Value": 1e9, "Remove": is_removal}]}
        call(site, schemas, "AlterClientQuotas", 1, Entries=[change])
    with wire.Connection(site.sasl) as connection:
        expect("the error of the authentication", authenticate(connection, "owner", "owner-secret"), 0)
        request = {"Renewers": [{"PrincipalType": "User", "PrincipalName": "alice"}], "MaxLifetimeMs": -1}
        expect("the token's error", schemas.exchange(connection, "CreateDelegationToken", 2, request)["ErrorCode"], 0)


def state_of(site: Site, schemas: Schemas, name: str) -> str:
    """Return the state of a transactional id."""
    response = call(site, schemas, "DescribeTransactions", 0, TransactionalIds=[name])
    return response["TransactionStates"][0]["TransactionState"]


def _visible_topics(site: Site, schemas: Schemas, user: str, password: str, extension: str = "") -> list[str]:
    """Authenticate with SCRAM, and return the topics that the ACLs show to the user."""
    with wire.Connection(site.sasl) as connection:

        def send(text: str) -> str:
            response = schemas.exchange(connection, "SaslAuthenticate", 1, {"AuthBytes": text.encode()})
            expect(f"the error of authenticating {user}", response["ErrorCode"], 0)
            return response["AuthBytes"].decode()

        schemas.exchange(connection, "SaslHandshake", 1, {"Mechanism": "SCRAM-SHA-256"})
        first = f"n={user},r=nonce{extension}"
        challenge = send(f"n,,{first}")
        fields = dict(field.split("=", 1) for field in challenge.split(","))
        salted = hashlib.pbkdf2_hmac("sha256", password.encode(), base64.b64decode(fields["s"]), int(fields["i"]))
        key, final = hmac.digest(salted, b"Client Key", "sha256"), f"c=biws,r={fields['r']}"
        signature = hmac.digest(hashlib.sha256(key).digest(), f"{first},{challenge},{final}".encode(), "sha256")
        send(f"{final},p={base64.b64encode(bytes(a ^ b for a, b in zip(key, signature, strict=True))).decode()}")
        return sorted(it["Name"] for it in schemas.exchange(connection, "Metadata", 12, {"Topics": None})["Topics"])


def leader_epochs(site: Site, schemas: Schemas) -> dict[str, int]:
    """Return the leader epoch of each partition. All must have a leader."""
    topics = call(site, schemas, "Metadata", 12, Topics=None)["Topics"]
    return {f"{it['Name']}-{one['PartitionIndex']}": one["LeaderEpoch"] for it in topics for one in it["Partitions"]}


def dynamic_configs(
    site: Site, schemas: Schemas, kind: int, name: str, sources: set[int] = DYNAMIC_SOURCES
) -> dict[str, str]:
    """Return the configs that are set dynamically on a resource."""
    resource = {"ResourceType": kind, "ResourceName": name, "ConfigurationKeys": None}
    configs = call(site, schemas, "DescribeConfigs", 4, Resources=[resource])["Results"][0]["Configs"]
    return {it["Name"]: it["Value"] for it in configs if it["ConfigSource"] in sources}


def describe(site: Site, schemas: Schemas) -> dict[str, Any]:
    """Return what the running broker serves, as JSON values. Kafka and Chronik must return the same."""
    eventually("all partitions have a leader", lambda: leader_epochs(site, schemas))
    metadata = call(site, schemas, "Metadata", 12, Topics=None)
    topics = {it["Name"]: [it["TopicId"].hex(), len(it["Partitions"])] for it in metadata["Topics"]}
    reader = consumer(site)
    committed = reader.committed([TopicPartition("orders", 0)], timeout=TIMEOUT_S)[0].offset
    reader.close()
    resources = [(TOPIC, "orders"), (TOPIC, "compacted"), (TOPIC, "__consumer_offsets")]
    resources += [(BROKER, str(NODE_ID)), (CLIENT_METRICS, "producers")]
    configs = {name: dynamic_configs(site, schemas, kind, name) for kind, name in resources}
    for values in configs.values():
        # The import sets it for Kafka 3.9.
        values.pop(TIMESTAMP_LIMIT, None)
        values.pop(TIMESTAMP_LIMIT.removeprefix("log."), None)
    everything = {"ResourceTypeFilter": 1, "ResourceNameFilter": None, "PatternTypeFilter": 1}
    everything |= {"PrincipalFilter": None, "HostFilter": None, "Operation": 1, "PermissionType": 1}
    acls = call(site, schemas, "DescribeAcls", 2, **everything)["Resources"]
    quotas = call(site, schemas, "DescribeClientQuotas", 1)["Entries"]
    with wire.Connection(site.sasl) as connection:
        authenticate(connection, "owner", "owner-secret")
        (token,) = schemas.exchange(connection, "DescribeDelegationToken", 3, {"Owners": None})["Tokens"]
    token["Hmac"] = base64.b64encode(token["Hmac"]).decode()
    finalized = call(site, schemas, "ApiVersions", 4, ClientSoftwareName="t", ClientSoftwareVersion="1")
    levels = {it["Name"]: it["MaxVersionLevel"] for it in finalized["FinalizedFeatures"]}
    described = {
        "cluster": [metadata["ClusterId"], [broker["NodeId"] for broker in metadata["Brokers"]]],
        "topics": topics,
        "records": read(site, ["orders", "compacted", "trimmed", "ledger", "prepared", "queue"]),
        "uncommitted": read(site, ["ledger", "open"], "read_uncommitted"),
        "committed offset": committed,
        "configs": configs,
        "acls": sorted([it["ResourceName"], *acl.values()] for it in acls for acl in it["Acls"]),
        "users": call(site, schemas, "DescribeUserScramCredentials", 0, Users=None)["Results"],
        "quotas": [[{one["EntityType"]: one["EntityName"] for one in it["Entity"]}, it["Values"]] for it in quotas],
        "token": token,
        "topics of alice": _visible_topics(site, schemas, "alice", PASSWORD),
        "topics of the token": _visible_topics(site, schemas, token["TokenId"], token["Hmac"], ",tokenauth=true"),
        "features": {name: levels.get(name, 0) for name in FEATURES},
    }
    for user in described["users"]:
        del user["ErrorMessage"]
    if site.release != "3.9":
        eventually("the share state is loaded", lambda: share_group_lags(site.bootstrap, "workers"))
        described["share lags"] = share_group_lags(site.bootstrap, "workers")
        described["group configs"] = sorted([*key, value] for key, value in group_configs(site.bootstrap).items())
        # After a restart, Kafka omits the partition counts until the next heartbeat.
        _, subtopologies = streams_client.describe_streams_group(site.bootstrap, "counter")["topology"]
        described["streams topology"] = [[it[0], it[1], [topic[0] for topic in it[3]]] for it in subtopologies]
    return json.loads(json.dumps(described))


def assert_serves(site: Site, schemas: Schemas, expected: dict[str, Any]) -> None:
    """Check that the running broker serves what `describe` has returned before."""
    for name, found in describe(site, schemas).items():
        expect(name, found, expected[name])


def acl_for(principal: str, topic: str) -> Message:
    """An ACL that allows all operations on a topic."""
    pattern = {"ResourceType": TOPIC, "ResourceName": topic, "ResourcePatternType": 3}
    return pattern | {"Principal": principal, "Host": "*", "Operation": 2, "PermissionType": 3}


def fill_old(site: Site, schemas: Schemas) -> None:
    """Fill a running Kafka 3.3 or 3.6 with state that Kafka 4 would not accept."""
    admin = AdminClient({"bootstrap.servers": site.bootstrap})
    configs = REMOVED_CONFIGS | {"segment.bytes": "1024"}
    admin.create_topics([NewTopic("queue", 1, 1, config=configs)])["queue"].result(TIMEOUT_S)
    for number in range(4):
        write(site, "queue", [f"{number} {'x' * 400}"])
    # Release 4 refuses an ACL for `User:`, and has to import the other volume.
    principal = "User:" if site.release == "3.3" else "User:bob"
    call(site, schemas, "CreateAcls", 2, Creations=[acl_for(principal, "queue"), acl_for("User:alice", "other")])
    rate = {"Key": "connection_creation_rate", "Value": 1000.0}
    for name in ("localhost", "0:0:0:0:0:0:0:1"):
        entry = {"Entity": [{"EntityType": "ip", "EntityName": name}], "Ops": [rate]}
        call(site, schemas, "AlterClientQuotas", 0, Entries=[entry])
    eventually("Kafka has applied the quotas", lambda: len(old_state(site, schemas)["quotas"]) == 2)


def topic_configs(site: Site, schemas: Schemas, name: str) -> dict[str, str]:
    """Return a topic's own configs."""
    return dynamic_configs(site, schemas, TOPIC, name, {1})


def old_state(site: Site, schemas: Schemas) -> dict[str, Any]:
    """Return what the running broker serves of `fill_old`, as JSON values."""
    everything = {"ResourceTypeFilter": 1, "ResourceNameFilter": None, "PatternTypeFilter": 1}
    everything |= {"PrincipalFilter": None, "HostFilter": None, "Operation": 1, "PermissionType": 1}
    resources = call(site, schemas, "DescribeAcls", 2, **everything)["Resources"]
    quotas = call(site, schemas, "DescribeClientQuotas", 0, Components=[])["Entries"]
    return {
        "cluster id": call(site, schemas, "Metadata", 12, Topics=[])["ClusterId"],
        "configs": topic_configs(site, schemas, "queue"),
        "records": [it[:5] for it in read(site, ["queue"])["queue-0"]],
        "acls": sorted(f"{it['ResourceName']} {acl['Principal']}" for it in resources for acl in it["Acls"]),
        "quotas": sorted(it["Entity"][0]["EntityName"] for it in quotas),
    }
