// A real broker that mirrors another, which then stops.

import { writeFileSync } from 'node:fs'
import { resolve } from 'node:path'
import { RealBroker } from './broker.js'
import { equal, says, until } from './checks.js'

export const mirrorTest = {
  name: 'a mirror is shown with its lag and its faults',
  async test({ cluster, open, look }) {
    const file = resolve(cluster.data, 'old.properties')
    const source = await RealBroker.start(cluster.binary, cluster.data)
    writeFileSync(file, `bootstrap.servers=${source.addresses.kafka}`)
    const target = await RealBroker.start(cluster.binary, cluster.data, { '--mirror-sources': `old=${file}` })
    try {
      const page = await open(new URL(target.url).origin)
      const shows = async (...expected) => {
        await page.goto(`${target.url}mirrors`)
        await says(page, ...expected)
      }
      await shows('A mirror copies the topics of another cluster')
      await source.shell('millctl topic create orders --partitions 1 && millctl produce orders', 'a\nb\nc\n')
      await target.shell('millctl mirror create old --topics orders')
      await until(async () => (await target.shell('millctl mirror status')).includes('caught up'), 'the copy')
      await target.shell('millctl mirror pause old')
      await source.shell('millctl produce orders', 'd\ne\n')
      await shows(/^orderspaused132/, 'tr')
      await source.end()
      await target.shell('millctl mirror resume old')
      await shows(/^ordersmirroring13unknown/, 'tr')
      await says(page, 'cannot connect to')
      await look(page, 'mirrors')
      equal((await fetch(new URL('../api/v1/mirror?name=new', target.url))).status, 404)
      await page.close()
    } finally {
      await Promise.all([source.stop(), target.stop()])
    }
  },
}
