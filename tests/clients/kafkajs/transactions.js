// kafkajs with transactions: records and offsets that are committed together.
'use strict'

const assert = require('node:assert')

function transactionTests(kafka, { createTopic, produce, withAdmin }) {
  // KafkaJS uses read_committed by default.
  async function committed(topic, last) {
    const values = []
    const consumer = kafka.consumer({ groupId: `${topic}-readers`, sessionTimeout: 10_000, heartbeatInterval: 500, maxWaitTimeInMs: 100 })
    await consumer.connect()
    await consumer.subscribe({ topics: [topic], fromBeginning: true })
    await new Promise((resolve, reject) => {
      const timer = setTimeout(() => reject(new Error(`only ${values.length} of ${topic} within 40 s`)), 40_000)
      const eachMessage = async ({ message }) => {
        values.push(message.value.toString())
        if (values.at(-1) === last) {
          clearTimeout(timer)
          resolve()
        }
      }
      consumer.run({ eachMessage }).catch(reject)
    })
    await consumer.disconnect()
    return values
  }

  // The first request of a group may come before its coordinator is ready, and kafkajs does not try it again.
  async function coordinated(groupId, topic) {
    const deadline = Date.now() + 40_000
    for (;;) {
      try {
        return await withAdmin((admin) => admin.fetchOffsets({ groupId, topics: [topic] }))
      } catch (error) {
        if (!error.retriable || Date.now() > deadline) throw error
      }
    }
  }

  // A member copies each record in a transaction. Every third is aborted, and its record read again.
  async function transform(producer, source, target, lastOffset) {
    const member = kafka.consumer({ groupId: target, maxWaitTimeInMs: 100 })
    await member.connect()
    await member.subscribe({ topics: [source], fromBeginning: true })
    let attempts = 0
    let timer
    await new Promise((resolve, reject) => {
      timer = setTimeout(() => reject(new Error(`only ${attempts} transactions within 90 s`)), 90_000)
      const copy = async ({ partition, message: { offset, value } }) => {
        const transaction = await producer.transaction()
        await transaction.send({ topic: target, messages: [{ value: `copy of ${value}` }] })
        const topics = [{ topic: source, partitions: [{ partition, offset: String(Number(offset) + 1) }] }]
        await transaction.sendOffsets({ consumerGroupId: target, topics })
        attempts += 1
        if (attempts % 3 === 0) {
          await transaction.abort()
          member.seek({ topic: source, partition, offset })
        } else {
          await transaction.commit()
          if (offset === lastOffset) resolve()
        }
      }
      member.run({ autoCommit: false, eachMessage: (payload) => copy(payload).catch(reject) }).catch(reject)
    }).finally(() => clearTimeout(timer))
    await member.disconnect()
  }

  async function commitsAndAborts() {
    const [source, target] = [await createTopic('source', 1), await createTopic('target', 1)]
    await produce(source, Array.from({ length: 10 }, (_, index) => ({ partition: 0, value: String(index) })))
    await coordinated(target, source)
    const producer = kafka.producer({ transactionalId: target, idempotent: true, maxInFlightRequests: 1 })
    await producer.connect()
    await transform(producer, source, target, '9')
    await producer.disconnect()
    const wanted = Array.from({ length: 10 }, (_, index) => `copy of ${index}`)
    assert.deepStrictEqual(await committed(target, wanted.at(-1)), wanted)
    // KafkaJS does not request stable offsets, and the last marker may still be in flight.
    const deadline = Date.now() + 40_000
    while ((await coordinated(target, source))[0].partitions[0].offset !== '10') {
      assert.ok(Date.now() < deadline, 'the last offset is not committed within 40 s')
    }
  }

  return { commits_and_aborts: commitsAndAborts }
}

module.exports = { transactionTests }
