// Prints the offsets and keys of some topics. See tests/clients/compacted/test_compacted_readers.py.
'use strict'

const { Kafka, logLevel } = require('kafkajs')

const [bootstrap, fetchBytes, ...topics] = process.argv.slice(2)

async function main() {
  const kafka = new Kafka({ brokers: [bootstrap], logLevel: logLevel.NOTHING, connectionTimeout: 30_000 })
  const consumer = kafka.consumer({
    groupId: `${topics[0]}-${fetchBytes}`,
    maxBytesPerPartition: Number(fetchBytes),
    maxWaitTimeInMs: 300,
  })
  await consumer.connect()
  await consumer.subscribe({ topics, fromBeginning: true })
  await consumer.run({
    eachMessage: async ({ message }) => process.stdout.write(`Offset:${message.offset}\t${message.key}\n`),
  })
}

main()
