// The same pages on a real broker, from its first start on: each test goes on with what those before it have left.

import { execFile, spawn } from 'node:child_process'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { copyWith, equal, match, notifies, ok, replacing, rows, says, sound, text, until } from './checks.js'

const READY_MS = 90_000
const STOP_MS = 20_000
const RECORDS = 500
const LONG = 900_000

/** A broker with data of its own, and `millctl` of the same build. */
export class RealBroker {
  /** `room` is all that its disk has, as `64m`. */
  static async start(binary, folder, settings = {}, room = null) {
    const broker = new RealBroker()
    Object.assign(broker, { folder, room })
    broker.settings = settings
    broker.binary = binary
    broker.data = mkdtempSync(join(folder, 'data-'))
    await broker.run()
    return broker
  }

  async run(ports = {}) {
    const settings = { '--data-dir': this.data, '--cores': 1, '--shard-pinned': false, '--quic': `127.0.0.1:${ports.quic ?? 0}`, '--http': `127.0.0.1:${ports.http ?? 0}`, '--kafka': `127.0.0.1:${ports.kafka ?? 0}`, '--group-initial-rebalance-delay-ms': 0, ...this.settings }
    const words = [this.binary, ...Object.entries(settings).flat().map(String)]
    // A file system of its own, which is gone with the broker.
    if (this.room) words.unshift('unshare', '--user', '--map-root-user', '--mount', 'bash', '-c', `mount -t tmpfs -o size=${this.room} none "$0" && exec "$@"`, this.data)
    this.process = spawn(words[0], words.slice(1), { stdio: ['ignore', 'pipe', 'pipe'] })
    let said = ''
    this.process.stderr.on('data', data => { said = (said + data).slice(-4000) })
    const line = await new Promise((done, failed) => {
      let text = ''
      const timer = setTimeout(() => failed(new Error(`the broker was not ready in time: ${said}`)), READY_MS)
      this.process.on('exit', () => failed(new Error(`the broker ended: ${said}`)))
      this.process.stdout.on('data', data => {
        text += data
        if (!text.includes('\n')) return
        clearTimeout(timer)
        done(text)
      })
    })
    this.addresses = Object.fromEntries(line.trim().split(/\s+/).filter(word => word.includes('=')).map(word => word.split('=')))
    this.url = `http://${this.addresses.http}/ui/`
  }

  async end(signal = 'SIGTERM') {
    if (this.process.exitCode !== null || this.process.signalCode !== null) return
    const gone = new Promise(done => this.process.once('exit', done))
    this.process.kill(signal)
    const timer = setTimeout(() => this.process.kill('SIGKILL'), STOP_MS)
    await gone
    clearTimeout(timer)
  }

  async stop() {
    await this.end()
    rmSync(this.data, { recursive: true, force: true })
  }

  /** Runs a command as the console shows it. */
  shell(command, input = '') {
    const env = { ...process.env, PATH: `${dirname(this.binary)}:${process.env.PATH}`, MILLRACE_BROKER: this.addresses.quic, MILLRACE_KNOWN_BROKERS: join(this.data, 'known') }
    return new Promise((done, failed) => {
      const child = execFile('bash', ['-c', command], { env, maxBuffer: 64 << 20 }, (error, stdout, stderr) => (error ? failed(new Error(`${command}: ${stderr}`)) : done(stdout)))
      child.stdin.on('error', () => {})
      child.stdin.end(input)
    })
  }
}

export const withBroker = [
  {
    name: 'first start, first topic, first record',
    async test({ page, base, broker }) {
      await page.goto(base)
      await says(page, `kafka-console-producer.sh --bootstrap-server ${broker.addresses.kafka}`)
      await sound(page)
      await page.getByRole('link', { name: 'Create a topic' }).click()
      await page.getByLabel('Name', { exact: true }).fill('orders')
      await page.getByLabel('Partitions').fill('3')
      await says(page, 'millctl topic create orders --partitions 3')
      await page.getByRole('button', { name: 'Create orders' }).click()
      await says(page, 'Nothing was written here yet')
      await page.getByRole('link', { name: 'Produce' }).click()
      await page.getByLabel('Key', { exact: true }).fill('user-17')
      await page.getByLabel('Value', { exact: true }).fill('{"id":9007199254740993,"text":"<b>\u202eturned</b>"}')
      await page.getByLabel('Headers').fill('source=by hand')
      await page.getByRole('button', { name: 'Produce to orders' }).click()
      await page.getByRole('link', { name: 'Show it' }).click()
      await says(page, '9007199254740993', '.tree')
      await says(page, '<b>\\u202eturned</b>', '.tree')
      await says(page, 'by hand', 'aside')
      await sound(page)
    },
  },
  {
    name: 'newest records; the commands do what they say',
    async test({ page, base, broker }) {
      const lines = Array.from({ length: RECORDS }, (_, index) => `user-${index % 50}={"id":${index},"total":${index}.5}\n`).join('')
      await broker.shell('millctl produce orders --key-separator =', lines)
      await page.goto(`${base}topics/orders`)
      await until(async () => await rows(page, 'Records').count() === 50, '50 records')
      await page.getByRole('button', { name: 'Older records' }).click()
      await until(async () => await rows(page, 'Records').count() === 100, 'older records')
      await rows(page, 'Records').first().click()
      await says(page, 'total', '.tree')
      const shown = await text(page, '.tree')
      const printed = JSON.parse(await broker.shell(await copyWith(page, 'Copy millctl')))
      match(shown, new RegExp(`^id: ${printed.id}\\b`))
      await replacing(page.getByLabel('From', { exact: true }), field => field.selectOption('oldest'))
      await until(async () => page.url().includes('from=oldest') && await rows(page, 'Records').count() === 50, 'the oldest')
      await replacing(page.getByLabel('From', { exact: true }), field => field.selectOption('@15m'))
      await until(async () => page.url().includes('from=@15m') && await rows(page, 'Records').count() === 50, 'of the last 15 minutes')
    },
  },
  {
    name: 'long and binary values',
    async test({ page, base, broker }) {
      await broker.shell('millctl topic create odd --partitions 1')
      await broker.shell('millctl produce odd', `${'x'.repeat(LONG)}\n`)
      await broker.shell("printf '\\x08\\x96\\x01\\x12\\x07testing\\n' | millctl produce odd")
      await page.goto(`${base}topics/odd`)
      await until(async () => await rows(page, 'Records').count() === 2, 'both')
      await rows(page, 'Records').first().click()
      await says(page, 'protobuf', 'aside')
      await says(page, 'testing', '.tree')
      await rows(page, 'Records').nth(1).click()
      await says(page, `text, ${LONG / 1000} KB`, 'aside')
      await page.getByRole('button', { name: 'KB more' }).click()
      await until(async () => await page.locator('aside pre').count() === 2, 'the next piece')
      equal(await page.locator('aside pre').evaluateAll(all => all.reduce((sum, { textContent }) => sum + textContent.length, 0)), 2 * 256 * 1024)
      const [download] = await Promise.all([page.waitForEvent('download'), page.getByRole('link', { name: 'Save' }).click()])
      let size = 0
      for await (const chunk of await download.createReadStream()) size += chunk.length
      equal(size, LONG)
    },
  },
  {
    name: 'search finds by key and by path, and says when there is none',
    async test({ page, base }) {
      await page.goto(`${base}topics/orders?q=key:user-7`)
      await says(page, '10 found. All 501 records were read.')
      await page.goto(`${base}topics/orders?q=value.total>490`)
      await says(page, '10 found')
      await page.goto(`${base}topics/orders?q=nowhere`)
      await says(page, 'None. All 501 records were read.')
    },
  },
  {
    name: 'following shows what comes',
    async test({ page, base, broker }) {
      await page.goto(`${base}topics/orders`)
      await until(async () => await rows(page, 'Records').count() === 50, '50 records')
      await page.getByRole('button', { name: 'Follow' }).click()
      await says(page, 'Following')
      await until(async () => {
        await broker.shell('millctl produce orders', 'just now\n')
        return (await text(page, 'table[aria-label=Records] tbody')).includes('just now')
      }, 'the new record')
    },
  },
  {
    name: 'following reports omitted partitions and ends with the topic',
    async test({ page, base, broker }) {
      await broker.shell('millctl topic create wide --partitions 66')
      await page.goto(`${base}topics/wide`)
      await page.getByRole('button', { name: 'Follow' }).click()
      await says(page, '2 partitions: too many partitions')
      await broker.shell('millctl topic delete wide')
      await page.getByRole('button', { name: 'Stop following' }).waitFor({ state: 'detached' })
    },
  },
  {
    name: 'a group, its lag, its offsets reset',
    async test({ page, base, broker }) {
      await broker.shell('millctl consume orders --group audit --count 100')
      await page.goto(`${base}group?id=audit`)
      await says(page, 'orders')
      await sound(page)
      // What a broker knows of the groups is two seconds old at most.
      await until(async () => {
        await page.goto(`${base}topics/orders/groups`)
        await page.locator('main h1').waitFor()
        return (await text(page, 'main')).includes('audit')
      }, 'the group')
      await page.goto(`${base}group?id=audit`)
      await page.getByRole('link', { name: 'Reset offsets' }).click()
      await page.getByLabel('the latest offset').check()
      // At once: it is the new plan that is carried out, not the one that was shown before.
      await page.getByRole('button', { name: /Reset \d partitions? of audit/ }).click()
      await page.waitForURL('**/group?id=audit')
      const groups = JSON.parse(await broker.shell('millctl --json group describe audit'))
      ok(JSON.stringify(groups).includes('"lag":0'), JSON.stringify(groups))
    },
  },
  {
    name: 'settings are changed, partitions added',
    async test({ page, base, broker }) {
      await page.goto(`${base}topics/orders/settings?change=retention.ms`)
      await page.getByLabel('New value of retention.ms').fill('3 days')
      await notifies(page, 'retention.ms is changed', () => page.getByRole('button', { name: 'Keep orders for 3 days' }).click())
      match(await broker.shell('millctl topic describe orders'), /retention\.ms +259200000/)
      await page.getByRole('link', { name: 'Add partitions' }).click()
      await page.getByRole('button', { name: 'Grow to 4 partitions' }).click()
      await says(page, '4 partitions, 1 replica')
    },
  },
  {
    name: 'every other screen is whole',
    async test({ page, base }) {
      for (const [path, words] of [['', 'Healthy'], ['topics', 'orders'], ['topics/orders/partitions', 'partitions are healthy'], ['groups', 'audit'], ['latency', 'Latency by stage'], ['brokers', 'One broker'], ['doctor?seconds=1', 'Observed broker'], ['topics?match=ordr', 'Similar']]) {
        await page.goto(base + path)
        await says(page, words)
        await sound(page)
      }
    },
  },
  {
    name: 'a topic is deleted by its name',
    async test({ page, base, broker }) {
      await page.goto(`${base}topics/odd/delete`)
      await page.getByLabel('Type the topic').fill('odd')
      await page.getByRole('button', { name: 'Delete odd permanently' }).click()
      await page.waitForURL('**/ui/topics')
      ok(!(await broker.shell('millctl topic list')).includes('odd'))
    },
  },
  {
    name: 'where clients have to log in, so does the browser',
    statuses: [401],
    async test({ broker, open }) {
      const secret = join(broker.data, 'secret')
      writeFileSync(secret, 'admin:one more secret', { mode: 0o600 })
      const closed = await RealBroker.start(broker.binary, dirname(broker.data), { '--security': 'required', '--bootstrap-user-file': secret })
      try {
        const page = await open(new URL(closed.url).origin)
        await page.goto(`${closed.url}topics?sort=rate`)
        await page.getByLabel('User').fill('admin')
        await page.getByLabel('Password').fill('wrong')
        await page.getByRole('button', { name: 'Log in' }).click()
        await page.getByRole('alert').waitFor()
        await page.getByLabel('Password').fill('one more secret')
        await page.getByLabel('Password').press('Enter')
        await page.waitForURL('**/ui/topics?sort=rate')
        await page.getByRole('link', { name: 'Create topic' }).click()
        await page.getByLabel('Name', { exact: true }).fill('mine')
        await page.getByRole('button', { name: 'Create mine' }).click()
        await says(page, 'Nothing was written here yet')
        await page.getByRole('link', { name: 'admin' }).click()
        await page.getByRole('button', { name: 'Log out' }).click()
        await page.getByLabel('User').waitFor()
        await page.goto(closed.url)
        await page.getByLabel('User').waitFor()
        await page.waitForLoadState('networkidle')
      } finally {
        await closed.stop()
      }
    },
  },
  {
    name: 'the broker is killed under an open page, and started again',
    statuses: [0],
    async test({ page, base, broker }) {
      await page.goto(base)
      await says(page, 'topics')
      const ports = Object.fromEntries(['quic', 'http', 'kafka'].map(name => [name, broker.addresses[name].split(':').at(-1)]))
      await broker.end('SIGKILL')
      await says(page, 'The broker is not responding', '#stale')
      await broker.run(ports)
      await until(async () => !await page.locator('#stale').isVisible(), 'it is back')
      await sound(page)
    },
  },
]
