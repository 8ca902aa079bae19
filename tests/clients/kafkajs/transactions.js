// kafkajs with transactions: records and offsets that are committed together.
'use strict'

const assert = require('node:assert')

function transactionCases(kafka, { createTopic, produce, withAdmin }) {
  // kafkajs reads what is committed unless it is told otherwise.
  async function committed(topic, last) {
    const values = []
    const consumer = kafka.consumer({ groupId: `${topic}-readers`, sessionTimeout: 10_000, heartbeatInterval: 500 })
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

  async function commitsAndAborts() {
    const [source, target] = [await createTopic('source', 1), await createTopic('target', 1)]
    await produce(source, Array.from({ length: 10 }, (_, index) => ({ partition: 0, value: String(index) })))
    await coordinated(target, source)
    const producer = kafka.producer({ transactionalId: target, idempotent: true, maxInFlightRequests: 1 })
    await producer.connect()
    const wanted = []
    for (let number = 0; number < 10; number += 1) {
      const transaction = await producer.transaction()
      await transaction.send({ topic: target, messages: [{ value: String(number) }] })
      const topics = [{ topic: source, partitions: [{ partition: 0, offset: String(number + 1) }] }]
      await transaction.sendOffsets({ consumerGroupId: target, topics })
      if (number % 3 === 1) {
        await transaction.abort()
      } else {
        await transaction.commit()
        wanted.push(String(number))
      }
    }
    await producer.disconnect()
    assert.deepStrictEqual(await committed(target, '9'), wanted)
    await withAdmin(async (admin) => {
      const [{ partitions }] = await admin.fetchOffsets({ groupId: target, topics: [source] })
      assert.strictEqual(partitions[0].offset, '10')
    })
  }

  return { commits_and_aborts: commitsAndAborts }
}

module.exports = { transactionCases }
