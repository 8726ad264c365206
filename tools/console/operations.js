// A real cluster with an open transaction, records with schemas, and users that are edited in the browser.
// `look(page, name)` checks a page in both themes and widths.

import { generateKeyPairSync, sign } from 'node:crypto'
import { readFileSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { RealBroker } from './broker.js'
import { deepEqual, equal, match, ok, rows, says, text, until } from './checks.js'
import { mirrorTest } from './mirrors.js'
import { storageTest } from './storage.js'

/** The overview reports a transaction after 30 s. */
const PROBLEM_WAIT_MS = 60_000
const SCHEMAS = {
  8: { schema: JSON.stringify({ type: 'record', name: 'Order', fields: [{ name: 'id', type: 'int' }, { name: 'qty', type: 'int' }] }) },
  9: { schemaType: 'PROTOBUF', schema: 'syntax = "proto3"; message Order { int32 qty = 1; string note = 2; }' },
  10: { schema: '"string"' },
  11: { schema: '{"type":"array","items":"null"}' },
}

const framed = (id, ...bytes) => Buffer.from([0, 0, 0, 0, id, ...bytes])
const click = (page, role, name) => page.getByRole(role, { name, exact: true }).click()
const fill = (page, label, value) => page.getByLabel(label, { exact: true }).fill(value)

async function produce(kafka, topic, messages) {
  const producer = kafka.producer()
  await producer.connect()
  // If one partition fails, for example on stale metadata, the client's retry can duplicate the others.
  for (const partition of new Set(messages.map(message => message.partition))) {
    await producer.send({ topic, messages: messages.filter(message => message.partition === partition) })
  }
  await producer.disconnect()
}

/** Creates the keys of a token issuer. Returns the broker's settings and a function that issues tokens. */
function issuer(folder) {
  const { publicKey, privateKey } = generateKeyPairSync('ed25519')
  writeFileSync(`${folder}/jwks.json`, JSON.stringify({ keys: [{ ...publicKey.export({ format: 'jwk' }), kid: '1', alg: 'EdDSA' }] }))
  const settings = [`jwks.endpoint.url=file://${folder}/jwks.json`, 'expected.issuer=issuer', 'expected.audience=kafka', 'clock.skew.seconds=0'].map(line => `sasl.oauthbearer.${line}`)
  const token = (sub, seconds) => {
    const now = Math.ceil(Date.now() / 1000)
    const message = [{ alg: 'EdDSA', kid: '1' }, { iss: 'issuer', aud: 'kafka', sub, iat: now - 3600, exp: now + seconds }].map(part => Buffer.from(JSON.stringify(part)).toString('base64url')).join('.')
    return `${message}.${sign(null, Buffer.from(message), privateKey).toString('base64url')}`
  }
  return { settings, token }
}

export const withOperations = [
  storageTest,
  mirrorTest,
  {
    name: 'an open transaction is named wherever it has an effect',
    async test({ cluster, open, kafka, look }) {
      const [base, client] = [cluster.url(0), kafka(cluster.brokers[0].kafka)]
      const each = (count, value) => Array.from({ length: count }, (_, index) => ({ partition: index % 3, value, timestamp: String(Date.now() - 420_000) }))
      cluster.millctl('topic create payments --partitions 3 --replication-factor 1 --config min.insync.replicas=1')
      await produce(client, 'payments', each(30, 'before'))
      const producer = client.producer({ transactionalId: '<till 7>', transactionTimeout: 900_000 })
      await producer.connect()
      await (await producer.transaction()).send({ topic: 'payments', messages: each(3, 'open') })
      await produce(client, 'payments', each(300, 'after'))
      cluster.millctl('consume payments --group billing --count 30')
      const page = await open(new URL(base).origin)
      await page.goto(`${base}clients`)
      await says(page, 'checkout', 'tbody')
      await look(page, 'clients')
      await producer.disconnect()
      await page.goto(`${base}group?id=billing`)
      await says(page, 'waits for transaction <till 7>')
      await says(page, '101', 'tbody')
      await look(page, 'group-blocked')
      await page.goto(`${base}topics/payments?q=after or offset>8`)
      await says(page, '3 found')
      await says(page, '303 records in or after an open transaction')
      await click(page, 'link', 'View transactions')
      await says(page, '1 open transaction')
      await until(async () => await rows(page, 'Blocked partitions').filter({ hasText: '<till 7>' }).count() === 3, 'the partitions of all brokers')
      await look(page, 'transactions')
      await page.goto(`${base}topics?match=payments`)
      await says(page, 'waits for a transaction', 'tbody')
    },
  },
  {
    name: 'the settings of another broker are listed with their source',
    async test({ cluster, open, look }) {
      const page = await open(new URL(cluster.url(0)).origin)
      await page.goto(`${cluster.url(0)}settings`)
      await says(page, /^node\.id1static/, 'tr')
      await click(page, 'link', 'Broker 2')
      await says(page, /^node\.id2static/, 'tr')
      await fill(page, 'Filter by name', '.id')
      await until(async () => !(await text(page)).includes('num.partitions'), 'the filter')
      await look(page, 'broker-settings')
      equal((await fetch(new URL('../api/v1/settings?broker=9', cluster.url(0)))).status, 404)
    },
  },
  {
    name: 'an OAuth token opens a session until it expires, and settings hide their secrets',
    statuses: [401],
    async test({ cluster, open, look }) {
      const { settings, token } = issuer(cluster.data)
      const file = `${cluster.data}/oauth.properties`
      const secrets = ['delegation.token.secret.key=s3cret-s3cret-s3cret-s3cret-s3cret', 'schema.registry.url=http://app:s3cret@127.0.0.1:1']
      writeFileSync(file, [...settings, ...secrets, 'super.users=User:ann'].join('\n'))
      const broker = await RealBroker.start(cluster.binary, cluster.data, { '-c': file })
      try {
        const page = await open(new URL(broker.url).origin)
        await page.goto(`${broker.url}login?to=settings`)
        await click(page, 'link', 'Use an OAuth token')
        await fill(page, 'OAuth token', token('ann', -60))
        await click(page, 'button', 'Log in')
        await says(page, 'Invalid token')
        await look(page, 'login-token')
        await fill(page, 'OAuth token', `Bearer ${token('ann', 3600)} `)
        await click(page, 'button', 'Log in')
        await says(page, /^delegation\.token\.secret\.keyhiddenstatic/, 'tr')
        const api = new URL('../api/v1/', broker.url)
        const listed = await (await page.request.get(`${api}settings`)).text()
        ok(listed.includes('schema.registry.url') && !listed.includes('s3cret'))

        const user = async () => (await (await page.request.get(`${api}session`)).json()).user
        await until(async () => {
          await page.request.post(`${api}session`, { headers: { 'x-millrace': '1' }, data: { token: token('ben', 1) } })
          return await user() === 'ben'
        }, 'a short session')
        await until(async () => await user() === null, 'the end of the session')
      } finally {
        await broker.stop()
      }
    },
  },
  {
    name: 'connectors are listed without their configuration or stack traces',
    statuses: [503],
    async test({ cluster, open, look }) {
      const running = { state: 'RUNNING', worker_id: 'connect-1:8083' }
      const connector = (name, state) => [name, { info: { config: { password: 's3cret' } }, status: { name, type: 'sink', connector: running, tasks: [{ id: 0, ...running }, { id: 1, ...running, state, trace: 's3cret' }] } }]
      let body = Object.fromEntries([connector('archive', 'RUNNING'), connector('to <b>', 'FAILED')])
      const worker = createServer((request, response) => response.writeHead(request.url === '/connectors?expand=status' ? 200 : 404).end(JSON.stringify(body)))
      await new Promise(done => worker.listen(0, '127.0.0.1', done))
      const broker = await RealBroker.start(cluster.binary, cluster.data, { '--console-connect-url': `http://127.0.0.1:${worker.address().port}/` })
      try {
        const listing = async () => (await fetch(new URL('../api/v1/connectors', broker.url))).text()
        const page = await open()
        await page.goto(`${broker.url}connectors`)
        await says(page, 'Tasks of to <b>')
        await says(page, '1 running 1 failed', 'tr')
        await look(page, 'connectors')
        ok(!(await listing()).includes('s3cret'))
        await page.goto(`${cluster.url(0)}connectors`)
        await says(page, 'set console.connect.url')
        body = 's3cret'
        await until(async () => (await listing()).includes('not a list of connectors'), 'the error')
        ok(!(await listing()).includes('s3cret'))
      } finally {
        await broker.stop()
        worker.close().closeAllConnections()
      }
    },
  },
  {
    name: 'a queue shows its records, and its dead letters are sent back',
    async test({ cluster, open, look }) {
      const base = cluster.url(2)
      cluster.millctl('topic create jobs --partitions 3 --config delivery.delay.max.ms=86400000')
      cluster.millctl('topic create dlq.jobs --partitions 2 --config errors.deadletterqueue.group.enable=true')
      const settings = ['share.auto.offset.reset=earliest', 'share.retry.backoff.ms=600000', 'errors.deadletterqueue.topic.name=dlq.jobs', 'errors.deadletterqueue.copy.record.enable=true']
      cluster.millctl(`queue alter <workers> --config ${settings.join(' --config ')}`)
      cluster.millctl('produce jobs --key-separator =', Array.from({ length: 20 }, (_, index) => `${index}=<b>job ${index}</b>\n`).join(''))
      cluster.millctl('produce jobs --deliver-after 2h', 'later\n'.repeat(7))
      cluster.millctl('queue consume <workers> --topic jobs --ack reject --count 3 --idle 30')
      cluster.millctl('queue consume <workers> --topic jobs --ack release --count 2 --idle 30')
      const page = await open(new URL(base).origin)
      await page.goto(`${base}groups`)
      await says(page, /<workers>queue17/, 'tr')
      await click(page, 'link', 'Queues')
      await says(page, /<workers>170\d+30/, 'tr')
      await says(page, /^jobs7/, 'tr')
      await look(page, 'queues')
      await page.goto(`${base}topics/jobs/groups`)
      await says(page, /<workers>.*17/, 'tr')
      await click(page, 'link', '<workers>')
      await until(async () => await rows(page, 'Dead letters').filter({ hasText: '<b>job' }).count() === 3, 'the dead letters')
      await look(page, 'queue')
      await click(page, 'link', 'Send dead letters back')
      await says(page, "millctl queue redrive '<workers>'")
      await look(page, 'queue-redrive')
      await click(page, 'button', 'Send back')
      await says(page, 'There are no dead letters to send back.')
      await says(page, 'Waiting20', 'dl')
      await click(page, 'link', 'Reset')
      await page.getByLabel('Start', { exact: true }).selectOption('latest')
      await says(page, '--to latest')
      await click(page, 'button', 'Reset')
      await says(page, 'Waiting0', 'dl')
    },
  },
  {
    name: 'lag includes partitions without a commit, and disks list their topics',
    async test({ cluster, open, kafka, look }) {
      const base = cluster.url(1)
      cluster.millctl('topic create orders --partitions 4')
      await produce(kafka(cluster.brokers[0].kafka), 'orders', Array.from({ length: 400 }, (_, index) => ({ partition: index % 4, value: 'x'.repeat(1000) })))
      // A consumer would also commit the start offset of every partition that it has opened.
      cluster.millctl('group reset-offsets slow --topic orders:0 --to-offset 1 --execute')
      const page = await open(new URL(base).origin)
      await page.goto(`${base}groups`)
      await says(page, /slow.*399.*3 partitions not read yet/, 'tr')
      await page.goto(`${base}disks`)
      await says(page, /orders4[1-9][\d.]*.[KM]B/, 'tr')
      equal(await rows(page, 'Disks').count(), 3)
      await look(page, 'disks')
    },
  },
  {
    name: 'records are decoded by their schema, or shown as bytes with the reason',
    async test({ cluster, open, kafka, look }) {
      const registry = createServer((request, response) => {
        const schema = SCHEMAS[/^\/schemas\/ids\/(\d+)/.exec(request.url)?.[1]]
        // One subject never gets a response.
        if (!request.url.includes('silent')) response.writeHead(schema ? 200 : 404).end(JSON.stringify(schema ?? {}))
      })
      await new Promise(done => registry.listen(0, '127.0.0.1', done))
      const url = `http://127.0.0.1:${registry.address().port}`
      const broker = await RealBroker.start(cluster.binary, cluster.data, { '--schema-registry-url': url })
      try {
        const order = { key: framed(10, 6, ...Buffer.from('ann')), value: framed(8, 8, 42) }
        const others = [framed(9, 0, 8, 21, 18, 3, ...Buffer.from('<b>')), framed(11, ...Array(8).fill(128), 32, 0), framed(99, 1), 'plain']
        const client = kafka(broker.addresses.kafka)
        await broker.shell('millctl topic create typed && millctl topic create silent')
        await produce(client, 'typed', [order, ...others.map(value => ({ value }))])
        await produce(client, 'silent', [order])
        const page = await open()
        await page.goto(`${broker.url}topics/typed?at=0:0`)
        await says(page, 'Avro, schema 8', 'aside')
        await says(page, '{"qty":21,"note":"<b>"}', 'tbody')
        await look(page, 'record-decoded')
        await page.goto(`${broker.url}topics/typed?at=0:2`)
        await says(page, 'the limit on the size of decoded data', 'aside')
        await page.goto(`${broker.url}topics/typed?q=key:ann value.qty=21 or value.note~b`)
        await says(page, '2 found')
        await says(page, 'the registry has no such schema')
        const [download] = await Promise.all([page.waitForEvent('download'), click(page, 'button', 'Save results')])
        deepEqual(readFileSync(await download.path(), 'utf8').trim().split('\n').map(line => JSON.parse(line).value_schema.format), ['Protobuf', 'Avro'])
        equal(await broker.shell(`millctl consume typed --count 1 --schema-registry ${url}`), '{"id":4,"qty":21}\n')

        const failure = broker.shell(`millctl consume silent --schema-registry ${url}`).catch(error => error.message)
        await page.goto(`${broker.url}topics/silent`)
        await says(page, 'the schema registry is unavailable')
        match(await failure, /printed as bytes.*unavailable/)
        await page.goto(`${broker.url}topics/typed`)
        await says(page, '{"id":4,"qty":21}')

        // The cluster has no registry.
        await produce(kafka(cluster.brokers[0].kafka), 'orders', [{ ...order, partition: 0 }])
        await page.goto(`${cluster.url(0)}topics/orders?partition=0&at=0:100`)
        await says(page, 'set schema.registry.url', 'aside')
        ok(!/protobuf/i.test(await text(page, 'aside')))
      } finally {
        await broker.stop()
        registry.close().closeAllConnections()
      }
    },
  },
  {
    name: 'users and ACLs are edited, and the changes take effect',
    statuses: [400, 401],
    async test({ cluster, open, look }) {
      const broker = await RealBroker.start(cluster.binary, cluster.data)
      try {
        await broker.shell('millctl topic create orders')
        const page = await open(new URL(broker.url).origin)
        const status = async password => (await fetch(new URL('../api/v1/topics/orders/records', broker.url), { headers: { authorization: `Basic ${btoa(`ann:${password}`)}` } })).status
        const inRow = (table, hasText, name) => click(rows(page, table).filter({ hasText }), 'link', name)
        const submit = async name => {
          await click(page, 'button', name)
          await page.waitForURL('**/ui/access')
        }
        const password = async value => {
          for (const label of ['Password', 'Repeat the password']) await fill(page, label, value)
        }
        await page.goto(`${broker.url}access?do=create-user`)
        await fill(page, 'Name', 'admin')
        await password('first secret')
        await says(page, 'millctl user create admin --admin')
        await look(page, 'create-user')
        await click(page, 'button', 'Create the user')
        await fill(page, 'User', 'admin')
        await fill(page, 'Password', 'first secret')
        await submit('Log in')
        await click(page, 'link', 'Create user')
        await fill(page, 'Name', 'ann')
        await password('one')
        await submit('Create the user')
        equal(await status('one'), 403)
        await click(page, 'link', 'Add ACL')
        await fill(page, 'User', 'ann')
        await page.getByLabel('Pattern type').selectOption('prefixed')
        await fill(page, 'Resource name', 'ord')
        await says(page, "millctl acl add User:ann Read 'topic:ord*'")
        await look(page, 'add-acl')
        await submit('Add the ACL')
        equal(await status('one'), 200)
        await says(page, 'ann may read')
        await look(page, 'access')
        await inRow('Users', 'ann', 'Change password')
        await password('two')
        await submit('Change the password')
        deepEqual([await status('one'), await status('two')], [401, 200])
        await inRow('ACLs', 'ann may read', 'Remove')
        await submit('Remove the ACL')
        equal(await status('two'), 403)
        for (const name of ['ann', 'admin']) {
          await inRow('Users', name, 'Delete')
          await page.getByLabel('Type the user').fill(name)
          await click(page, 'button', 'Delete the user')
        }
        await says(page, 'is the last user')
        equal(await status('two'), 401)
        await page.close()
      } finally {
        await broker.stop()
      }
    },
  },
  {
    name: 'the overview names a long transaction, and a dead broker before its effects',
    async test({ cluster, open, look }) {
      const base = cluster.url(0)
      const page = await open(new URL(base).origin)
      await page.goto(base)
      await page.getByText(/Transaction <till 7> has been open in payments.*303 records in 3 partitions/).waitFor({ timeout: PROBLEM_WAIT_MS })
      for (const index of Array(5).keys()) cluster.millctl(`topic create more-${index} --replication-factor 3`)
      process.kill(cluster.brokers[2].pid, 'SIGKILL')
      await page.getByText(/other topics: .* under-replicated/).waitFor({ timeout: PROBLEM_WAIT_MS })
      match(await text(page, '.troubles'), /^Broker 3 is unavailable/)
      await look(page, 'overview-problems')
    },
  },
]
