// Starts an image with Testcontainers for Node.js, and prints a record after producing and consuming it.
//
// Usage: round-trip.mjs IMAGE zookeeper|kraft [DIRECTORY]
// With a directory that holds server.p12 and server.pem, the client uses SCRAM over TLS.
import { readFileSync } from "node:fs";
import { KafkaContainer } from "@testcontainers/kafka";
import kafkajs from "kafkajs";

const [image, mode, keys] = process.argv.slice(2);
const SECURE_PORT = 9096;
let definition = new KafkaContainer(image);
if (mode === "kraft") definition = definition.withKraft();
let security = {};
if (keys) {
  const store = { content: readFileSync(`${keys}/server.p12`), passphrase: "store-secret" };
  const sasl = { mechanism: "SCRAM-SHA-512", user: { name: "app", password: "app-secret" } };
  definition = definition.withSaslSslListener({ port: SECURE_PORT, sasl, keystore: store });
  security = {
    ssl: { ca: [readFileSync(`${keys}/server.pem`)] },
    sasl: { mechanism: "scram-sha-512", username: "app", password: "app-secret" },
  };
}
const container = await definition.start();
try {
  const brokers = [`${container.getHost()}:${container.getMappedPort(keys ? SECURE_PORT : 9093)}`];
  const kafka = new kafkajs.Kafka({ brokers, logLevel: kafkajs.logLevel.NOTHING, ...security });
  const [producer, consumer] = [kafka.producer(), kafka.consumer({ groupId: "readers", maxWaitTimeInMs: 100 })];
  await producer.connect();
  await producer.send({ topic: "greetings", messages: [{ value: "hello" }] });
  await producer.disconnect();
  await consumer.subscribe({ topic: "greetings", fromBeginning: true });
  const value = await new Promise((resolve) => consumer.run({ eachMessage: async (it) => resolve(it.message.value) }));
  console.log(`consumed ${value}`);
  await consumer.disconnect();
} finally {
  await container.stop();
}
