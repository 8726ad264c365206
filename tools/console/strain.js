// A broker under strain: two people at one setting, a disk that is full, strange names, and more than a page can hold.

import { execFileSync } from 'node:child_process'
import { fileURLToPath } from 'node:url'

import { equal, match, notifies, ok, rows, says, sound, text, until } from './checks.js'
import { RealBroker } from './broker.js'

const SKIP = fileURLToPath(new URL('../skip', import.meta.url))
const STRANGE = ['-x', 'it\'s "$HOME"', 'a b;c', '--json', '<img src=x onerror=alert(1)>', '\u202egnp.exe']
const MB = 1_000_000
/** As much as `millctl` sends in one record. */
const LONGEST = 33 * MB

export const withStrain = [
  {
    name: 'two people change one setting',
    statuses: [409],
    async test({ base, broker, open }) {
      await broker.shell('millctl topic create shared')
      const [ann, ben] = [await open(), await open()]
      for (const page of [ann, ben]) await page.goto(`${base}topics/shared/settings?change=retention.ms`)
      // A conflict requires that the second page has loaded the old value.
      await ben.getByLabel('New value of retention.ms').waitFor()
      await ann.getByLabel('New value of retention.ms').fill('3 days')
      await notifies(ann, 'retention.ms is changed', () => ann.getByRole('button', { name: 'Keep shared for 3 days' }).click())
      await ben.getByLabel('New value of retention.ms').fill('1 day')
      await says(ben, 'Another user has set retention.ms to 259200000 in the meantime')
      match(await broker.shell('millctl topic describe shared'), /retention\.ms +259200000/)
      await ben.getByRole('button', { name: 'Reload' }).click()
      await until(async () => await ben.getByLabel('New value of retention.ms').inputValue() === '259200000', 'what ann has set')
      await ben.getByLabel('New value of retention.ms').fill('1 day')
      await notifies(ben, 'retention.ms is changed', () => ben.getByRole('button', { name: 'Keep shared for 1 day' }).click())
      match(await broker.shell('millctl topic describe shared'), /retention\.ms +86400000/)
      await ben.goto(base)
      await says(ben, 'shared', '.lately')
    },
  },
  {
    name: 'every command that a page shows is understood, whatever names there are',
    async test({ page, base, broker }) {
      await broker.shell('millctl topic create -- -x')
      await broker.shell('echo 1 | millctl produce -- -x')
      const quoted = text => `'${text.replace(/'/g, "'\\''")}'`
      const paths = ['', 'brokers', 'latency', 'latency?topic=-x', 'latency?window=10s', 'topics/-x/partitions']
      for (const name of STRANGE) {
        await broker.shell(`millctl consume --group=${quoted(name)} --count 1 -- -x`)
        paths.push(`group?id=${encodeURIComponent(name)}`)
      }
      const commands = new Set()
      for (const path of paths) {
        await page.goto(base + path)
        await page.locator('main h1').first().waitFor({ state: 'attached' })
        await sound(page)
        for (const command of await page.locator('.command code').allTextContents()) commands.add(command)
      }
      await page.goto(`${base}topics/-x?at=0:0`)
      commands.add(await page.getByRole('button', { name: 'Copy millctl' }).getAttribute('title'))
      ok(commands.size >= STRANGE.length + 5, [...commands].join('\n'))
      for (const command of commands) if (!command.includes('millctl certs')) await broker.shell(command)
    },
  },
  {
    name: 'a link from the command line',
    async test({ page, broker }) {
      const link = await broker.shell('millctl console-link record:-x/0@0')
      await page.goto(link.trim())
      await says(page, '0 @ 0', 'aside')
    },
  },
  {
    name: 'a record of 33 MB, a value of nothing but control characters',
    async test({ page, base, broker }) {
      await broker.shell('millctl topic create large --config max.message.bytes=60000000')
      await broker.shell(`head -c ${LONGEST} /dev/zero | tr '\\0' x | millctl produce large`)
      await broker.shell("head -c 9000 /dev/zero | tr '\\0' '\\001' | millctl produce large")
      await page.goto(`${base}topics/large`)
      await until(async () => await rows(page, 'Records').count() === 2, 'both')
      await rows(page, 'Records').first().click()
      await says(page, '\\u0001\\u0001', 'aside')
      await rows(page, 'Records').nth(1).click()
      await says(page, '33 MB', 'aside')
      equal(await page.locator('aside pre').evaluate(({ textContent }) => textContent.length), 256 * 1024)
      const [download] = await Promise.all([page.waitForEvent('download'), page.getByRole('link', { name: 'Save' }).click()])
      let size = 0
      for await (const chunk of await download.createReadStream()) size += chunk.length
      equal(size, LONGEST)
      await sound(page)
    },
  },
  {
    name: 'following a topic that gets more than can be shown',
    async test({ page, base, broker }) {
      await broker.shell('millctl topic create busy --partitions 2')
      await page.goto(`${base}topics/busy`)
      // The page shows "Following" before the broker has opened the stream.
      await Promise.all([page.waitForResponse('**/topics/busy/follow'), page.getByRole('button', { name: 'Follow' }).click()])
      await says(page, 'Following')
      const lines = Array.from({ length: 5_000 }, (_, index) => `{"id":${index}}\n`).join('')
      for (let second = 0; second < 5; second += 1) await broker.shell('millctl produce busy', lines)
      // What came before the broker's first look is not new.
      await until(async () => Number(/ of ([\d,]+) records/.exec(await text(page, '.progress'))?.[1].replaceAll(',', '')) >= 20_000, 'all are counted')
      ok(await rows(page, 'Records').count() <= 1000)
    },
  },
  {
    name: 'a group is as late as the record that waits for it, also if that is not in memory',
    async test({ broker }) {
      const quiet = await RealBroker.start(broker.binary, broker.folder)
      try {
        await quiet.shell('millctl topic create quiet --partitions 1 && echo read | millctl produce quiet && millctl consume quiet --group stopped --count 1')
        await quiet.shell('millctl produce quiet', 'waits\n')
        const written = Date.now()
        // A newer record in the same block of the log, and then a start that has not the older one in memory.
        await quiet.shell('sleep 1; millctl produce quiet', `${'newer'.repeat(4000)}\n`)
        await quiet.end()
        await quiet.run()
        await until(async () => {
          const asked = Date.now()
          const [place] = (await (await fetch(new URL('../api/v1/group?id=stopped', quiet.url))).json()).offsets ?? []
          if (place?.behind_ms > 0) ok(place.behind_ms >= asked - written, `${place.behind_ms} ms behind a record that is older than ${asked - written} ms`)
          return place?.behind_ms > 0
        }, 'how late the group is')
      } finally {
        await quiet.stop()
      }
    },
  },
  {
    name: 'a full disk',
    statuses: [500, 503],
    async test({ broker, open }) {
      const full = await RealBroker.start(broker.binary, broker.folder, {}, '64m').catch(error => error)
      // Not every machine lets its users mount something.
      if (full instanceof Error && /unshare|mount/.test(full.message)) return execFileSync(SKIP, ['console-full-disk', full.message])
      if (full instanceof Error) throw full
      try {
        const page = await open()
        await full.shell('millctl topic create logs --partitions 1 --config segment.bytes=4194304')
        await page.goto(full.url)
        await says(page, 'Healthy')
        const much = `${'x'.repeat(1000)}\n`.repeat(20_000)
        const isReported = () => page.locator('.troubles', { hasText: 'logs-0' }).isVisible()
        // On a busy machine, a round can time out before it has written all of its records.
        for (let round = 0; round < 5 || (round < 20 && !await isReported()); round += 1) await full.shell('timeout 5 millctl produce logs', much).catch(() => {})
        await says(page, 'logs-0', '.troubles')
        await sound(page)
        await page.goto(`${full.url}topics/logs`)
        await until(async () => await rows(page, 'Records').count() === 50, 'what is there can be read')
        // The day on which daylight saving time ends has 25 hours.
        await page.clock.setSystemTime(Date.now() + 25 * 3_600_000)
        await page.reload()
        await page.locator('tr.date').first().waitFor()
        equal(await rows(page, 'Records').count(), 50, 'the records on the next day')
        await page.goto(`${full.url}topics/logs/produce`)
        await page.getByLabel('Value', { exact: true }).fill('x'.repeat(60_000))
        const button = page.getByRole('button', { name: 'Produce to logs' })
        // The last file may have room for some more.
        await until(async () => {
          if (await button.isEnabled()) await button.click()
          return page.getByRole('alert').isVisible()
        }, 'a refusal')
        await page.close()
      } finally {
        await full.stop()
      }
    },
  },
]
