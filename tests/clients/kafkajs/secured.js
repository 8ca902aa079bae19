// kafkajs writes one record and prints what it reads back. See tests/security/test_security_protocols.py.
'use strict'

const { readFileSync } = require('node:fs')
const { Kafka, logLevel } = require('kafkajs')

const { KAFKA_ADDRESS, KAFKA_TOPIC: topic, KAFKA_CA, KAFKA_STORE, KAFKA_MECHANISM, KAFKA_PASSWORD } = process.env

async function main() {
  const kafka = new Kafka({
    brokers: [KAFKA_ADDRESS],
    logLevel: logLevel.NOTHING,
    connectionTimeout: 30_000,
    ssl: KAFKA_CA && { ca: readFileSync(KAFKA_CA), cert: readFileSync(KAFKA_STORE), key: readFileSync(KAFKA_STORE) },
    sasl: KAFKA_MECHANISM && { mechanism: KAFKA_MECHANISM, username: 'alice', password: KAFKA_PASSWORD },
  })
  const producer = kafka.producer()
  await producer.connect()
  await producer.send({ topic, messages: [{ value: topic }] })
  const consumer = kafka.consumer({ groupId: topic })
  await consumer.connect()
  await consumer.subscribe({ topic, fromBeginning: true })
  await consumer.run({
    eachMessage: async ({ message }) => process.stdout.write(message.value, () => process.exit(0)),
  })
}

main()
