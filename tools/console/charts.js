// Tests the latency pages and the merged reports against three real brokers.

import { readFileSync } from 'node:fs'
import { deepEqual, equal, match, ok, rows, says, setHidden, sound, text, until } from './checks.js'
import { LOOKS } from './pictures.js'

const RECORDS = 300
const records = Array.from({ length: RECORDS }, (_, index) => `user-${index}=${index}\n`).join('')
const GROUP = '<i>billing'
const VIEWS = [['latency?window=start', 'Latency by stage'], ['latency/history', 'Latency over time'], ['latency/shards', 'Load per shard']]

const sum = numbers => numbers.reduce((a, b) => a + b, 0)
const api = async (cluster, path) => (await fetch(new URL(`../api/v1/${path}`, cluster.url(0)))).json()
const json = (cluster, words) => JSON.parse(cluster.millctl(`--json ${words}`))
const writes = report => sum(report.stages.find(({ stage }) => stage === 'total').counts.map(([, count]) => count))
const ids = brokers => brokers.map(({ broker }) => broker)

export const withCharts = require => [
  {
    name: 'the page, the history and millctl count the writes of all brokers',
    async test({ cluster, open }) {
      cluster.millctl('topic create orders --partitions 6 --replication-factor 3')
      cluster.millctl('produce orders --key-separator =', records)
      cluster.millctl(`consume orders --group ${GROUP} --count ${RECORDS}`)
      await api(cluster, 'history?topic=orders')
      cluster.millctl('produce orders --key-separator =', records)
      // A broker samples lag only after activity, and the step may have ended during the writes.
      cluster.millctl(`consume orders --group audit --count ${2 * RECORDS}`)
      const all = writes(json(cluster, 'hist'))
      ok(all >= 12, 'each partition was written twice')
      equal(sum([1, 2, 3].map(id => writes(json(cluster, `hist --broker-id ${id}`)))), all)
      for (const words of ['hist', 'slow', 'top --once']) match(cluster.millctl(words), /Covers brokers 1, 2, 3 \(3 of 3\)/)
      match(cluster.millctl('hist --local'), /Covers broker \d \(1 of 3\)/)
      const steps = async query => Object.values((await api(cluster, `history${query}`)).steps)
      equal(sum((await steps('')).flatMap(({ counts }) => counts)), all)
      equal(sum((await steps('?topic=orders')).map(({ traffic }) => traffic.in_records)), RECORDS)

      const page = await open(new URL(cluster.url(0)).origin)
      await page.goto(`${cluster.url(0)}latency?window=start`)
      await says(page, 'Covers brokers 1, 2, 3.')
      equal(await rows(page, 'Stages').filter({ hasText: 'total' }).locator('[data-label=Count]').innerText(), String(all))
      equal(await page.locator('.plot .series').count(), await rows(page, 'Stages').count())
      equal(await rows(page, 'Breakdown').count(), 3)
      await page.getByRole('navigation', { name: 'Broker' }).getByRole('link', { name: '2' }).click()
      await says(page, 'Covers broker 2.')
      await page.getByRole('link', { name: 'History' }).click()
      await says(page, 'Latency over time')
      // A refresh would clear the text for the pointer's position.
      await setHidden(page, true)
      await page.getByRole('link', { name: 'device' }).click()
      await page.getByRole('img', { name: 'Heat map of device' }).hover()
      match(await text(page, '.readout'), /samples?, p50 < /)
      await setHidden(page, false)
      await page.getByRole('textbox', { name: 'Topic' }).fill('orders')
      await page.keyboard.press('Enter')
      await says(page, 'Covers broker 2. A topic is recorded')
    },
  },
  {
    name: 'the pages fit and are accessible, light and dark, wide and narrow',
    async test({ cluster, open }) {
      const axe = readFileSync(require.resolve('axe-core/axe.min.js'), 'utf8')
      const page = await open(new URL(cluster.url(1)).origin)
      for (const [path, words] of VIEWS) {
        await page.goto(cluster.url(1) + path)
        await says(page, words)
        await page.evaluate(axe)
        for (const [colorScheme, width, height] of LOOKS) {
          await page.emulateMedia({ colorScheme })
          await page.setViewportSize({ width, height })
          await sound(page)
          const { violations } = await page.evaluate(() => globalThis.axe.run({ runOnly: ['wcag2a', 'wcag2aa', 'best-practice'], resultTypes: ['violations'] }))
          deepEqual(violations.map(({ id, nodes }) => `${path}: ${id}: ${nodes[0].html}`), [])
        }
      }
      equal(await page.locator('.shard-map').count(), 3)
    },
  },
  {
    name: 'lag is sampled across brokers at the end of a step',
    async test({ cluster, open }) {
      const { steps, step_ms: step } = await api(cluster, 'history')
      await new Promise(done => setTimeout(done, Math.max(0, ...Object.keys(steps).map(from => Number(from) + step - Date.now()))))
      const last = async () => Object.values((await api(cluster, 'history/lag')).groups[GROUP] ?? {}).at(-1)
      await until(async () => (await last())?.records === RECORDS, 'the lag of the second round')
      const page = await open(new URL(cluster.url(2)).origin)
      await page.goto(`${cluster.url(2)}latency/history`)
      await says(page, GROUP, 'figure[aria-label="Consumer lag"]')
    },
  },
  {
    name: 'a dead broker is reported as missing',
    async test({ cluster, open }) {
      process.kill(cluster.brokers[2].pid, 'SIGKILL')
      const page = await open(new URL(cluster.url(0)).origin)
      for (const [path] of VIEWS) {
        await page.goto(cluster.url(0) + path)
        await says(page, /Some data is missing\. Broker 3/)
      }
      for (const words of ['hist', 'slow', 'top']) {
        const { brokers } = json(cluster, `--broker ${cluster.brokers[0].quic} ${words}`)
        deepEqual([ids(brokers.covered), ids(brokers.missing)], [[1, 2], [3]])
      }
    },
  },
]
