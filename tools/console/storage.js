// A real broker with three data directories and a store, which fail one after the other.

import { mkdirSync, mkdtempSync, renameSync, rmSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { RealBroker } from './broker.js'
import { equal, match, rows, says, until } from './checks.js'

const RECORDS = `${'x'.repeat(1000)}\n`.repeat(300)

async function scenario({ broker, path, open, look }) {
  const status = async () => JSON.parse(await broker.shell('millctl storage status --json'))
  const tiering = async () => (await status()).brokers[0].tiering
  const refusal = command => broker.shell(command).then(() => 'no error', String)
  await broker.shell('millctl topic create events --partitions 2 --config remote.storage.enable=true')
  await broker.shell('millctl produce events --partition 0', RECORDS)
  await until(async () => (await tiering()).remote_bytes > 0 && (await tiering()).backlog_bytes === 0, 'the upload')
  match(await broker.shell(`millctl storage move events --to ${path('b')} --wait`), /events-1 on broker \d+ is in .*\/b\n/)
  match(await refusal(`millctl storage move events --to ${path('c')}`), /is cordoned/)
  match(await broker.shell('millctl storage status'), /\/b +online +2 [^]*\/c +online, cordoned +0 [^]*PUT.*\n.*bucket\/? +[1-9][^]* remote, 0 B not uploaded/)

  await broker.end()
  broker.settings['--replica-alter-log-dirs-io-max-bytes-per-second'] = 0
  await broker.run()
  match(await broker.shell(`millctl storage move events --partition 0 --to ${path('a')}`), /is moving to/)
  const page = await open(new URL(broker.url).origin)
  await page.goto(`${broker.url}disks`)
  await says(page, /events-0.*\/a(queued|copying)/, 'tr')
  await says(page, /\/bonline2/, 'tr')
  await says(page, /\/conlinecordoned0/, 'tr')
  await says(page, /bucket\/?online\d/, 'tr')
  await says(page, /Remote[1-9].*Not uploaded0/, 'dl')
  equal(await rows(page, 'Disks').count(), 3)

  for (const name of ['c', 'bucket']) renameSync(path(name), path(`${name}.away`))
  await broker.shell('millctl produce events', RECORDS)
  const problems = /directory \S+\/c is offline[^]*cannot be used[^]*uploads are stalled/
  await until(async () => problems.test((await status()).problems), 'the problems')
  match(await broker.shell('! millctl cluster health'), problems)
  match(await broker.shell('millctl doctor --seconds 1'), /Faulty directory[^]*Failing store[^]*Stalled uploads/)
  const metrics = await (await fetch(new URL('/metrics', broker.url))).text()
  for (const sample of [/\/c",state="offline"} 1/, /_remote_failing_stores 1/, /_remote_backlog_bytes [1-9]/, /operation="\w+"} [1-9]/]) match(metrics, sample)
  await page.goto(broker.url)
  await says(page, 'uploads are stalled')
  await page.goto(`${broker.url}disks`)
  await says(page, /\/coffline/, 'tr')
  await says(page, /events-\d+stalled.*store/, 'tr')
  await look(page, 'storage')
  await page.close()
}

export const storageTest = {
  name: 'directories, stores and backlogs are shown with their faults',
  async test({ cluster, open, look }) {
    const root = resolve(mkdtempSync(join(cluster.data, 'storage-')))
    const path = name => join(root, name)
    for (const name of ['a', 'b', 'c', 'bucket']) mkdirSync(path(name))
    const broker = await RealBroker.start(cluster.binary, root, {
      '--data-dir': path('a'),
      '--data-dirs': ['a', 'b', 'c'].map(path).join(),
      '--cordoned-log-dirs': path('c'),
      '--remote-storage-url': `file://${path('bucket')}`,
      '--remote-storage-upload-interval-ms': 100,
      '--remote-storage-disk-limit-percent': 100,
      '--remote-storage-commit-interval-ms': 20,
    })
    try {
      await scenario({ broker, path, open, look })
    } finally {
      await broker.stop()
      rmSync(root, { recursive: true })
    }
  },
}
