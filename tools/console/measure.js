// What the console costs: sizes, times and memory on a real broker, with little in it and with much. Prints a table for `tools/console/README.md`.

import { spawn } from 'node:child_process'
import { readdirSync, readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { rows, says, text, until } from './checks.js'
import { RealBroker } from './broker.js'

/** Almost as many as a cluster may have. */
const TOPICS = 9_900
const AT_ONCE = 24
const IDLE_MS = 20_000
const A_SECOND = 10_000
const FOLLOWED_MS = 60_000

const rest = ms => new Promise(done => setTimeout(done, ms))
const figure = (what, value) => console.log(`${what.padEnd(64)} ${value}`)
const mib = kib => `${(kib / 1024).toFixed(1)} MiB`

/** Memory of a process that is its own, in KiB. */
const memory = ({ pid }) => Number(/^RssAnon:\s+(\d+)/m.exec(readFileSync(`/proc/${pid}/status`, 'utf8'))[1])
/** How often its threads have gone to sleep. */
const naps = ({ pid }) => readdirSync(`/proc/${pid}/task`).reduce((sum, task) => sum + Number(/^voluntary_ctxt_switches:\s+(\d+)/m.exec(readFileSync(`/proc/${pid}/task/${task}/status`, 'utf8'))[1]), 0)

async function idle(broker) {
  await rest(3000)
  const before = naps(broker.process)
  await rest(IDLE_MS)
  return { memory: memory(broker.process), naps: (naps(broker.process) - before) / (IDLE_MS / 1000) }
}

/** Opens a page: how long until it says something, what came meanwhile, and how much memory the page has. */
async function look(page, url, what, ready) {
  const sizes = []
  const note = response => sizes.push(response.body().then(body => body.length, () => 0))
  page.on('response', note)
  const begun = performance.now()
  await page.goto(url)
  await ready()
  const took = performance.now() - begun
  await rest(500)
  page.off('response', note)
  const bytes = (await Promise.all(sizes)).reduce((sum, size) => sum + size, 0)
  const client = await page.context().newCDPSession(page)
  await client.send('HeapProfiler.collectGarbage')
  const { usedSize } = await client.send('Runtime.getHeapUsage')
  figure(what, `${Math.round(took)} ms, ${Math.round(bytes / 1000)} KB, page ${(usedSize / 2 ** 20).toFixed(1)} MiB`)
}

/** The median time until the first page says how the cluster is, by the browser's own clock, with nothing in its cache. */
async function shownAfter(open, url) {
  const times = []
  for (let round = 0; round < 11; round += 1) {
    const page = await open()
    await page.addInitScript(() => new MutationObserver(() => { if (document.querySelector('.well, .troubles')) window.shownAt ??= performance.now() }).observe(document, { childList: true, subtree: true }))
    await page.goto(url)
    times.push(await (await page.waitForFunction(() => window.shownAt)).jsonValue())
    await page.context().close()
  }
  return times.sort((a, b) => a - b)[5]
}

async function answered(broker, path, what = path) {
  const url = new URL(`../api/v1/${path}`, broker.url)
  const times = []
  let size = 0
  for (let round = 0; round < 5; round += 1) {
    const begun = performance.now()
    size = (await (await fetch(url)).arrayBuffer()).byteLength
    times.push(performance.now() - begun)
  }
  figure(`GET ${what}`, `${times.sort((a, b) => a - b)[2].toFixed(1)} ms, ${(size / 1000).toFixed(1)} KB`)
}

export async function measure(open, binary, folder) {
  const without = await RealBroker.start(binary, folder, { '--http': 'none' })
  const bare = await idle(without)
  await without.stop()
  const broker = await RealBroker.start(binary, folder)
  try {
    const own = await idle(broker)
    figure('idle, http = none', `${mib(bare.memory)}, ${bare.naps.toFixed(1)} naps a second`)
    figure('idle, with the console', `${mib(own.memory)}, ${own.naps.toFixed(1)} naps a second`)
    figure('first page, shown after', `${Math.round(await shownAfter(open, broker.url))} ms`)
    const page = await open()
    const shown = () => page.locator('.well, .troubles').first().waitFor()
    await look(page, broker.url, 'first page, first look', shown)
    await look(page, broker.url, 'first page, again', shown)
    await page.goto('about:blank')
    const after = await idle(broker)
    figure('idle, after somebody has looked', `${mib(after.memory)}, ${after.naps.toFixed(1)} naps a second`)

    const names = Array.from({ length: TOPICS }, (_, index) => `tenant-${String(index).padStart(5, '0')}.events`)
    const create = async () => {
      for (let name = names.pop(); name; name = names.pop()) {
        const answer = await fetch(new URL('../api/v1/topics', broker.url), { method: 'POST', headers: { 'Content-Type': 'application/json', 'X-Millrace': '1' }, body: JSON.stringify({ name, partitions: 3 }) })
        if (!answer.ok) throw new Error(await answer.text())
      }
    }
    await Promise.all(Array.from({ length: AT_ONCE }, create))
    figure(`with ${TOPICS} topics of 3 partitions`, mib(memory(broker.process)))
    for (const path of ['topics', 'topics?sort=rate&limit=6', 'topics?match=9999', 'cluster', 'groups']) await answered(broker, path)
    await look(page, broker.url, 'first page', shown)
    await look(page, `${broker.url}topics`, 'topics', () => until(async () => await rows(page, 'Topics').count() === 100, 'topics'))

    await broker.shell('millctl topic create large --config max.message.bytes=60000000')
    await broker.shell("head -c 33000000 /dev/zero | tr '\\0' x | millctl produce large")
    await answered(broker, 'topics/large/records', 'topics/NAME/records with one of 33 MB')
    await answered(broker, 'topics/large/records/0/0', 'topics/NAME/records/P/OFFSET of 33 MB')
    await look(page, `${broker.url}topics/large?at=0:0`, 'a record of 33 MB, opened', () => says(page, '33 MB', 'aside'))
    figure('the broker then', mib(memory(broker.process)))

    await broker.shell('millctl topic create busy --partitions 3')
    await page.goto(`${broker.url}topics/busy`)
    await page.getByRole('button', { name: 'Follow' }).click()
    const env = { ...process.env, MILLRACE_BROKER: broker.addresses.quic, MILLRACE_KNOWN_BROKERS: join(broker.data, 'known') }
    const producer = spawn(join(dirname(binary), 'millctl'), ['produce', 'busy'], { env, stdio: ['pipe', 'ignore', 'ignore'] })
    const begun = Date.now()
    for (let sent = 0; Date.now() - begun < FOLLOWED_MS;) {
      const due = ((Date.now() - begun) / 1000) * A_SECOND
      let lines = ''
      for (; sent < due; sent += 1) lines += `{"id":${sent},"text":"${'x'.repeat(80)}"}\n`
      if (!producer.stdin.write(lines || '\n')) await new Promise(done => producer.stdin.once('drain', done))
      await rest(100)
    }
    producer.stdin.end()
    await rest(1000)
    const client = await page.context().newCDPSession(page)
    await client.send('HeapProfiler.collectGarbage')
    const { usedSize } = await client.send('Runtime.getHeapUsage')
    figure(`${A_SECOND} records a second, followed for a minute`, `page ${(usedSize / 2 ** 20).toFixed(1)} MiB, broker ${mib(memory(broker.process))}; ${await text(page, '.progress')}`)
  } finally {
    await broker.stop()
  }
}
