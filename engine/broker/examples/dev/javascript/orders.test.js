// Orders are kept for a week: a test with a broker of its own, and without waiting for a week.
//
// npm install kafkajs@2.2.4
// node --test

const assert = require('node:assert/strict')
const { spawn } = require('node:child_process')
const { once } = require('node:events')
const { createInterface } = require('node:readline')
const { test } = require('node:test')
const { Kafka, logLevel } = require('kafkajs')

const WEEK_MS = 7 * 24 * 3600 * 1000

/** A broker that lives until it is stopped, and at most as long as this process. */
async function startBroker(...options) {
  const child = spawn(process.env.MILLRACE ?? 'millrace', ['dev', ...options], { stdio: ['pipe', 'pipe', 'inherit'] })
  const [line] = await once(createInterface({ input: child.stdout }), 'line')
  const { error, kafka, http } = JSON.parse(line)
  if (error) throw new Error(error)
  return {
    kafka,
    // What was due has happened when this is answered.
    async passTime(millis) {
      const answer = await fetch(`http://${http}/dev/clock`, { method: 'POST', body: JSON.stringify({ advance_ms: millis }) })
      assert.equal(answer.status, 200, await answer.text())
    },
    async stop() {
      child.stdin.end()
      await once(child, 'exit')
    },
  }
}

test('orders are kept for a week', async context => {
  const broker = await startBroker('--topic', 'orders')
  context.after(() => broker.stop())
  const kafka = new Kafka({ brokers: [broker.kafka], logLevel: logLevel.ERROR })

  const producer = kafka.producer()
  await producer.connect()
  await producer.send({ topic: 'orders', messages: [0, 1, 2].map(number => ({ value: `order ${number}` })) })
  await producer.disconnect()

  const consumer = kafka.consumer({ groupId: 'shop' })
  await consumer.connect()
  await consumer.subscribe({ topic: 'orders', fromBeginning: true })
  const read = []
  await new Promise(done => consumer.run({
    eachMessage: async ({ message }) => {
      if (read.push(String(message.value)) === 3) done()
    },
  }))
  await consumer.disconnect()
  assert.deepEqual(read, ['order 0', 'order 1', 'order 2'])

  await broker.passTime(WEEK_MS + 1)
  const admin = kafka.admin()
  await admin.connect()
  const [{ low, high }] = await admin.fetchTopicOffsets('orders')
  await admin.disconnect()
  assert.deepEqual([low, high], ['3', '3'], 'no order is left')
})
