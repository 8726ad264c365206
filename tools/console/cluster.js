// Three real brokers: whichever of them a browser has reached, it sees the whole cluster, and what becomes of it when one is gone.

import { execFileSync } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { equal, match, ok, rows, says, sound, text, until } from './checks.js'

const PARTITIONS = 6
const RECORDS = 300

/** A cluster on this machine, made by `millctl` of the same build. */
export class RealCluster {
  static start(binary, folder) {
    const cluster = new RealCluster()
    cluster.data = mkdtempSync(join(folder, 'cluster-'))
    cluster.binary = binary
    cluster.program = join(dirname(binary), 'millctl')
    cluster.environment = () => ({ ...process.env, MILLRACE_BIN: binary, ...(cluster.brokers && { MILLRACE_BROKER: cluster.brokers.map(({ quic }) => quic).join(',') }), MILLRACE_KNOWN_BROKERS: join(cluster.data, 'known') })
    cluster.millctl = (words, input = '') => execFileSync(cluster.program, words.split(' '), { input, env: cluster.environment(), encoding: 'utf8', stdio: 'pipe' })
    cluster.brokers = JSON.parse(cluster.millctl(`cluster up --detach --json --dir ${cluster.data}`))
    return cluster
  }

  url(index) {
    return `http://${this.brokers[index].http}/ui/`
  }

  stop() {
    this.millctl(`cluster down --json --dir ${this.data}`)
    rmSync(this.data, { recursive: true, force: true })
  }
}

export const withCluster = [
  {
    name: 'every broker shows all records, groups and figures',
    async test({ cluster, open }) {
      cluster.millctl(`topic create orders --partitions ${PARTITIONS} --replication-factor 1 --config min.insync.replicas=1`)
      cluster.millctl('produce orders --key-separator =', Array.from({ length: RECORDS }, (_, index) => `user-${index}={"id":${index}}\n`).join(''))
      for (const group of ['billing', 'audit', 'reports', 'mail']) cluster.millctl(`consume orders --group ${group} --count ${RECORDS}`)
      for (const index of cluster.brokers.keys()) {
        const base = cluster.url(index)
        const page = await open(new URL(base).origin)
        await page.goto(`${base}topics/orders?q=value.id>=0`)
        await says(page, `${RECORDS} found. All ${RECORDS} records were read.`)
        await page.goto(`${base}topics/orders?partition=${index}`)
        await until(async () => await rows(page, 'Records').count() > 0, 'records of this partition')
        await rows(page, 'Records').first().click()
        await says(page, 'billing', 'aside')
        await page.goto(`${base}groups`)
        await until(async () => await rows(page, 'Groups').count() === 4, 'all groups')
        for (const path of ['', 'topics', 'topics/orders', 'topics/orders/partitions', 'topics/orders/groups', 'groups', 'group?id=billing', 'group?id=audit', 'latency', 'brokers']) {
          await page.goto(base + path)
          await page.locator('main h1').first().waitFor({ state: 'attached' })
          // One that was busy is heard at the next look.
          await until(async () => !(await text(page)).includes('Some data is missing'), `all of ${path}`)
          await sound(page)
        }
        equal(await rows(page, 'Brokers').count(), 3)
        await page.close()
      }
    },
  },
  {
    name: 'what another broker holds is changed from here',
    async test({ cluster, open }) {
      const base = cluster.url(1)
      const page = await open(new URL(base).origin)
      for (const partition of Array(PARTITIONS).keys()) {
        await page.goto(`${base}topics/orders/produce`)
        await page.getByLabel('Value', { exact: true }).fill(`by hand ${partition}`)
        await page.getByLabel('Partition', { exact: true }).selectOption(String(partition))
        await page.getByRole('button', { name: 'Produce to orders' }).click()
        await says(page, `of partition ${partition}.`)
      }
      for (const group of ['billing', 'audit', 'reports']) {
        await page.goto(`${base}group?id=${group}&do=reset`)
        await page.getByLabel('the latest offset').check()
        await page.getByRole('button', { name: `Reset ${PARTITIONS} partitions of ${group}` }).click()
        await page.waitForURL(`**/group?id=${group}`)
        ok(cluster.millctl(`--json group describe ${group}`).includes('"lag":0'))
      }
    },
  },
  {
    name: 'a broker dies under an open page',
    async test({ cluster, open }) {
      const base = cluster.url(0)
      const page = await open(new URL(base).origin)
      await page.goto(base)
      await says(page, '3 of 3')
      process.kill(cluster.brokers[2].pid, 'SIGKILL')
      await says(page, 'Broker 3 is unavailable')
      await says(page, '2 of 3')
      await page.goto(`${base}topics/orders`)
      await until(async () => await rows(page, 'Records').count() === 50, 'what others have')
      match(await text(page, '.progress'), /Some data is missing/)
      await page.goto(`${base}topics`)
      await says(page, 'no leader')
      await sound(page)
    },
  },
]
