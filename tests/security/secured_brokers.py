"""Chronik and Apache Kafka with the same SASL and authorizer settings, and the users `admin` and `alice`."""

from __future__ import annotations

from pathlib import Path

from daemon import Chronik, Kafka

PLAIN = "org.apache.kafka.common.security.plain.PlainLoginModule required"
USERS = 'username="admin" password="admin" user_admin="admin" user_alice="alice"'
CONFIGS = {
    "sasl.enabled.mechanisms": "PLAIN",
    "sasl.mechanism.inter.broker.protocol": "PLAIN",
    "listener.name.sasl_plaintext.plain.sasl.jaas.config": f"{PLAIN} {USERS};",
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:admin;User:ANONYMOUS",
    "inter.broker.listener.name": "SASL_PLAINTEXT",
    "group.initial.rebalance.delay.ms": "0",
    "share.coordinator.state.topic.num.partitions": "1",
}


class SecuredKafka(Kafka):
    """Kafka with SASL authentication and the standard authorizer."""

    def __init__(self, libs: Path, data_dir: Path) -> None:
        super().__init__(libs, data_dir)
        controller = f"CONTROLLER://127.0.0.1:{self.controller_port}"
        self.configs = {
            **CONFIGS,
            "listeners": f"SASL_PLAINTEXT://{self.bootstrap},{controller}",
            "advertised.listeners": f"SASL_PLAINTEXT://{self.bootstrap}",
            "listener.security.protocol.map": "SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
        }


class SecuredChronik(Chronik):
    """Chronik with the same settings, in a properties file."""

    def command(self) -> list[str]:
        file = self.data_dir.parent / f"{self.data_dir.name}.properties"
        listener = {"listeners": f"SASL_PLAINTEXT://{self.bootstrap}"}
        file.write_text("".join(f"{name}={value}\n" for name, value in {**CONFIGS, **listener}.items()))
        return [str(self.binary), "--properties", str(file)]
