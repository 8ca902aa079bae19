"""librdkafka and the Java client, which request their own tokens with client credentials."""

from __future__ import annotations

import subprocess
from pathlib import Path

from confluent_kafka import Producer
from identity_providers import CLIENT_ID
from properties_node import write_properties

import kafka_tools
from security import JAAS

SASL = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "OAUTHBEARER"}
HANDLER = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler"


def produce_with_librdkafka(address: str, token_url: str, secret: str, topic: str) -> int:
    """Produce the value `paid`, and return the error code."""
    oauth = {"method": "oidc", "token.endpoint.url": token_url, "client.id": CLIENT_ID, "client.secret": secret}
    settings = {f"sasl.oauthbearer.{name}": value for name, value in oauth.items()}
    producer, codes = Producer(SASL | settings | {"bootstrap.servers": address}), []
    producer.produce(topic, b"paid", on_delivery=lambda error, _: codes.append(error.code() if error else 0))
    assert producer.flush(90) == 0
    return codes[0]


def consume_with_java(address: str, token_url: str, secret: str, topic: str, libs: Path, directory: Path) -> str:
    """Return the first value of a topic, read in the group of the same name."""
    settings = SASL | {
        "sasl.jaas.config": JAAS.format("oauthbearer.OAuthBearerLoginModule") + ";",
        "sasl.login.callback.handler.class": HANDLER,
        "sasl.oauthbearer.token.endpoint.url": token_url,
        "sasl.oauthbearer.client.credentials.client.id": CLIENT_ID,
        "sasl.oauthbearer.client.credentials.client.secret": secret,
    }
    command = kafka_tools.command(
        libs, "org.apache.kafka.tools.consumer.ConsoleConsumer", "--bootstrap-server", address
    )
    command.insert(1, f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={token_url}")
    command += ["--topic", topic, "--group", topic, "--from-beginning", "--max-messages", "1"]
    command += ["--command-config", write_properties(directory / "consumer.properties", settings)]
    return subprocess.check_output(command, text=True, timeout=kafka_tools.TIMEOUT_S).splitlines()[-1]
