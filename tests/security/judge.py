"""Compares what Chronik and Apache Kafka let a user do, who has one ACL or none.

judge.py all|some --binary chronik-server --libs DIRECTORY-OF-JARS

Both run with the same settings: SASL, the authorizer and two users. What is asked of them is in Judge.java.
"""

from __future__ import annotations

import argparse
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from daemon import Chronik, Daemon, Kafka
from report import unwind_when_terminated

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
}


class SecuredKafka(Kafka):
    """Kafka whose clients log in."""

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
    """Chronik with the same file."""

    def command(self) -> list[str]:
        file = self.data_dir.parent / f"{self.data_dir.name}.properties"
        listener = {"listeners": f"SASL_PLAINTEXT://{self.bootstrap}"}
        file.write_text("".join(f"{name}={value}\n" for name, value in {**CONFIGS, **listener}.items()))
        return [str(self.binary), "--properties", str(file)]


def main() -> int:
    """Start both, and have them asked."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("extent", choices=["all", "some"])
    parser.add_argument("--binary", type=Path, required=True)
    parser.add_argument("--libs", type=Path, required=True)
    parser.add_argument("--log", type=Path, help="where to leave Chronik's log")
    options = parser.parse_args()
    unwind_when_terminated()
    directory = Path(tempfile.mkdtemp(prefix="chronik-judge-"))
    brokers: list[Daemon] = [
        SecuredKafka(options.libs, directory / "kafka"),
        SecuredChronik(options.binary, directory / "chronik"),
    ]
    try:
        for broker in brokers:
            broker.spawn()
        for broker in brokers:
            broker.wait_until_ready()
        program = str(Path(__file__).with_name("Judge.java"))
        addresses = [broker.bootstrap for broker in brokers]
        java = ["java", "-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", f"{options.libs.resolve()}/*"]
        return subprocess.run([*java, program, options.extent, *addresses], check=False).returncode
    finally:
        for broker in brokers:
            broker.kill()
        if options.log and brokers[-1].log_path.exists():
            shutil.copy(brokers[-1].log_path, options.log)
        shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    sys.exit(main())
