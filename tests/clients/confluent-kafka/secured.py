"""confluent-kafka writes one record and prints what it reads back. See tests/security/test_security_protocols.py.

secured.py TOPIC SETTING=VALUE…
"""

import sys

from confluent_kafka import Consumer, Producer

TOPIC = sys.argv[1]
SETTINGS = dict(setting.split("=", 1) for setting in sys.argv[2:])

producer = Producer(SETTINGS)
producer.produce(TOPIC, TOPIC.encode())
producer.flush()
consumer = Consumer({**SETTINGS, "group.id": TOPIC, "auto.offset.reset": "earliest", "fetch.wait.max.ms": 10})
consumer.subscribe([TOPIC])
print(consumer.poll().value().decode())
consumer.close()
