"""kafka-python writes one record and prints what it reads back. See tests/security/test_security_protocols.py."""

from os import environ

from kafka import KafkaConsumer, KafkaProducer, TopicPartition

TOPIC = environ["KAFKA_TOPIC"]
SETTINGS: dict[str, object] = {
    "bootstrap_servers": environ["KAFKA_ADDRESS"],
    "security_protocol": environ["KAFKA_PROTOCOL"],
    "ssl_cafile": environ.get("KAFKA_CA"),
    "ssl_certfile": environ.get("KAFKA_STORE"),
    "ssl_keyfile": environ.get("KAFKA_STORE"),
    "sasl_mechanism": environ.get("KAFKA_MECHANISM"),
    "sasl_plain_username": "alice",
    "sasl_plain_password": environ.get("KAFKA_PASSWORD"),
}
if "api_version_auto_timeout_ms" in KafkaProducer.DEFAULT_CONFIG:
    # 2.0.2 gives its first connection 2 s, which a busy machine may exceed.
    SETTINGS["api_version_auto_timeout_ms"] = 60_000

producer = KafkaProducer(**SETTINGS)
producer.send(TOPIC, TOPIC.encode()).get(60)
producer.close()
consumer = KafkaConsumer(**SETTINGS, auto_offset_reset="earliest")
consumer.assign([TopicPartition(TOPIC, 0)])
print(next(consumer).value.decode())
consumer.close()
