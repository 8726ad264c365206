// Every page and every action, against recorded answers.

import { readdirSync, readFileSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import * as answers from './answers.js'
import { accessible, copied, copyWith, deepEqual, equal, match, notifies, ok, replacing, rows, says, setHidden, sound, text, until } from './checks.js'
import { LOOKS, SCREENS } from './pictures.js'

const ASSETS = fileURLToPath(new URL('../../engine/reports/console/assets/', import.meta.url))
const FIRST_PAGE_BYTES = 200_000
const ALL_BYTES = 400_000
/** The parts of screens that are loaded after the heading. */
const LATE_PARTS = {
  records: ['.timeline svg'],
  record: ['.timeline svg', 'aside h2'],
  search: ['.timeline svg', '.chip', '.pages button'],
  produce: ['.command'],
  reset: ['table[aria-label="What would change"]'],
  strangers: ['.timeline svg'],
}

const changes = mock => mock.requests.filter(({ plan }) => !plan)

export const recorded = require => [
  {
    name: 'files are small and name no other host',
    async test() {
      let sum = 0
      for (const name of readdirSync(ASSETS)) {
        sum += statSync(join(ASSETS, name)).size
        const hosts = readFileSync(join(ASSETS, name), 'utf8').match(/https?:\/\/[\w.]+/g) ?? []
        deepEqual(hosts.filter(host => host !== 'http://www.w3.org'), [], name)
      }
      ok(sum < ALL_BYTES, `all files have ${sum} bytes`)
      // The browser asks for all of them at once, not for each when another one names it.
      // The only exceptions are the screens that are loaded on first use.
      const index = readFileSync(join(ASSETS, 'index.html'), 'utf8')
      const lazy = [...readFileSync(join(ASSETS, 'main.js'), 'utf8').matchAll(/lazy\('\.\/([\w.]+)'/g)].map(match => match[1])
      deepEqual(readdirSync(ASSETS).filter(name => name.endsWith('.js') && !index.includes(`"${name}"`)).sort(), lazy.sort())
    },
  },
  {
    name: 'the first page is small',
    async test({ page, base }) {
      const sizes = []
      page.on('response', response => sizes.push(response.body().then(body => body.length, () => 0)))
      await page.goto(base)
      await says(page, 'Busiest topics')
      const sum = (await Promise.all(sizes)).reduce((a, b) => a + b)
      ok(sum < FIRST_PAGE_BYTES, `it has ${sum} bytes`)
    },
  },
  // Wide and light, narrow and dark: what is wrong in one of the others is wrong in these.
  ...[LOOKS[0], LOOKS[3]].map(([colorScheme, width, height]) => ({
    name: `every screen is whole and open to everybody, ${width} px, ${colorScheme}`,
    browser: { viewport: { width, height }, colorScheme },
    async test({ page, base }) {
      for (const [name, path] of Object.entries(SCREENS)) {
        await page.goto(base + path)
        // A refresh would change the screen while axe examines it.
        await setHidden(page, true)
        for (const part of ['main h1', ...LATE_PARTS[name] ?? []]) await page.locator(part).first().waitFor({ state: 'attached' })
        await sound(page)
        // A few rows are as good as a hundred.
        await page.evaluate(() => document.querySelectorAll('tbody tr:nth-child(n + 9), .setting:nth-child(n + 5)').forEach(row => row.remove()))
        await accessible(page, require)
      }
    },
  })),
  {
    name: 'overview: troubles first, then figures',
    async test({ page, base }) {
      await page.goto(base)
      await says(page, 'payments: 2 of 12 partitions')
      match(await text(page, '.figures'), /brokers 2 of 3 responding topics 10,012 .* 41.2 MB\/s .* 1.08 ms/)
      match(await text(page, 'table[aria-label="Groups with lag"]'), /billing 4.1 million 12 min behind, growing/)
      await page.getByRole('link', { name: 'View', exact: true }).first().click()
      await says(page, '2 of 12 partitions need attention')
      equal(new URL(page.url()).pathname, '/ui/topics/payments/partitions')
    },
  },
  {
    name: 'a new broker says how to begin',
    scene: 'new',
    async test({ page, base }) {
      await page.goto(base)
      await says(page, 'kafka-console-producer.sh --bootstrap-server 127.0.0.1:9092 --topic')
      for (const [path, words] of [['topics', 'No topics yet'], ['groups', 'No groups'], ['latency', 'Nothing was written'], ['brokers', 'One broker']]) {
        await page.goto(base + path)
        await says(page, words)
        await sound(page)
      }
    },
  },
  {
    name: 'listeners and permissions: named listeners are shown',
    async test({ page, base }) {
      await page.goto(`${base}brokers`)
      await says(page, 'kafka-1.example.com:9093')
      await says(page, 'OUTSIDE · SASL_SSL')
      await says(page, '10.0.0.10:9092')
      await sound(page)
    },
  },
  {
    name: 'listeners and permissions: a topic keeps its tabs if its records may not be read',
    statuses: [403],
    async test({ page, base }) {
      const error = { code: 'TOPIC_AUTHORIZATION_FAILED', message: 'alice is not authorized to read it' }
      await page.route(/\/api\/v1\/topics\/orders\/(records|timeline)/, route => route.fulfill({ status: 403, json: { error } }))
      await page.goto(`${base}topics/orders`)
      await says(page, 'not authorized to read it')
      ok(await page.getByRole('link', { name: 'Partitions' }).isVisible())
    },
  },
  {
    name: 'one of 10,000 topics',
    async test({ page, base }) {
      await page.goto(`${base}topics`)
      await until(async () => await rows(page, 'Topics').count() === 100, '100 topics')
      await page.getByRole('link', { name: 'Next 100' }).click()
      await says(page, 'tenant-0150.events')
      await page.goBack()
      await says(page, '__consumer_offsets')
      await page.getByRole('link', { name: 'Size' }).click()
      await until(async () => (await text(page, 'main tbody tr')).startsWith('orders'), 'the largest first')
      const field = page.getByLabel('Filter by name')
      await field.fill('ordr')
      await says(page, 'Similar: orders')
      await field.fill('0417')
      await until(async () => await rows(page, 'Topics').count() === 1, 'one row')
      match(page.url(), /match=0417/)
      await field.press('Enter')
      await page.waitForURL('**/topics/tenant-0417.events')
    },
  },
  {
    name: 'newest records at once; one opened',
    clipboard: true,
    async test({ page, base }) {
      await page.goto(`${base}topics/orders`)
      await until(async () => await rows(page, 'Records').count() === 50, '50 records')
      await page.getByRole('button', { name: 'Older records' }).click()
      await until(async () => await rows(page, 'Records').count() === 100, 'older records')
      await rows(page, 'Records').nth(1).click()
      await says(page, '9007199254741054', '.tree')
      match(page.url(), /at=8:91204118/)
      await page.getByRole('button', { name: 'Text', exact: true }).click()
      await says(page, '{"id":9007199254741054,', 'aside pre')
      await page.getByRole('button', { name: 'Hex', exact: true }).click()
      await says(page, '000000 7b 22 69 64', 'aside pre')
      equal(await copyWith(page, 'Copy millctl'), 'millctl consume orders --partition 8 --from 91204118 --count 1')
      equal(await copyWith(page, 'Copy link'), `${base}topics/orders?from=8:91204118&at=8:91204118`)
      await page.getByRole('button', { name: 'Before' }).click()
      await page.waitForURL('**at=8:9120396*')
      await page.keyboard.press('Escape')
      await until(async () => !await page.locator('aside').isVisible(), 'closed')
    },
  },
  {
    name: 'a field becomes a filter',
    async test({ page, base }) {
      await page.goto(`${base}topics/orders?at=3:91204131`)
      await says(page, 'items', '.tree')
      await page.getByTitle('Search for value.items[0].sku=').first().click()
      await page.waitForURL('**q=value.items*')
      match(new URL(page.url()).searchParams.get('q'), /^value\.items\[0\]\.sku=B-\d+$/)
    },
  },
  {
    name: 'records from a time and from an offset',
    async test({ page, base }) {
      await page.goto(`${base}topics/orders`)
      const asked = []
      page.on('request', request => asked.push(decodeURIComponent(request.url())))
      await replacing(page.getByLabel('From', { exact: true }), field => field.selectOption('@15m'))
      await until(() => asked.some(url => url.includes('records?from=@15m')), '15 minutes')
      await page.getByLabel('From', { exact: true }).selectOption('offset')
      await page.getByLabel('Partition', { exact: true }).selectOption('3')
      await page.goto(`${base}topics/orders`)
      await page.getByLabel('From', { exact: true }).selectOption('offset')
      await page.getByLabel('Offset').fill('91,204,000')
      await replacing(page.getByRole('button', { name: 'Search' }), button => button.click())
      await until(() => asked.some(url => url.includes('records?from=0:91204000')), 'an offset')
      await page.getByLabel('From', { exact: true }).selectOption('time')
      await page.getByLabel('Time, UTC+1').fill('2026-12-21T13:22:05')
      await page.getByRole('button', { name: 'Search' }).click()
      await until(() => asked.some(url => url.includes(`records?from=@${Date.parse('2026-12-21T12:22:05Z')}`)), 'a time in the zone of the page')
    },
  },
  {
    name: 'text of strangers stays text',
    async test({ page, base }) {
      await page.goto(`${base}topics/audit`)
      await says(page, '<img src=x onerror=alert(1)>')
      await says(page, 'invoice\\u202egnp.exe')
      equal(await page.locator('main img, main script').count(), 0)
      const expected = ['<script>alert(', 'invoice\\u202egnp.exe', 'testing', 'schema 42 of a registry', 'null: deletes its key', 'empty', 'deep', 'Cut here', 'ff fe fd fc', 'null\\u0000escape\\u001b[31m']
      for (const [index, words] of expected.entries()) {
        await rows(page, 'Records').filter({ hasText: `0 @ ${answers.strangers[index].offset}` }).click()
        await says(page, answers.strangers[index].offset, 'aside h2')
        await says(page, words, 'aside')
        await sound(page)
      }
      await page.goto(`${base}groups`)
      await page.getByRole('link', { name: 'scan' }).click()
      await says(page, '<img src=x', 'h1')
      await page.goto(`${base}group?id=${encodeURIComponent('warehouse/eu')}`)
      await says(page, 'warehouse/eu', 'h1')
    },
  },
  {
    name: 'search: found, gone on with, none, stopped, a fault marked',
    async test({ page, base }) {
      await page.goto(`${base}topics/orders`)
      const field = page.getByLabel('Search in the records')
      await field.fill('key:user-17')
      await says(page, 'key is user-17', '.chips')
      await field.press('Enter')
      await says(page, '60 found in the 38 % that were read')
      await page.getByRole('button', { name: 'Continue' }).click()
      await says(page, 'All 8,412,090 records were read')
      await field.fill('nothing')
      await field.press('Enter')
      await says(page, 'None. All 8,412,090 records were read.')
      await field.fill('slow')
      await field.press('Enter')
      await says(page, 'Looked at')
      await page.getByRole('button', { name: 'Stop', exact: true }).click()
      await says(page, 'Stopped. None in the')
      await field.fill('key:a ((')
      await says(page, 'A word cannot begin with a bracket', '.chips')
      equal(await page.locator('.chips mark').innerText(), '((')
    },
  },
  {
    name: 'following',
    async test({ page, base, mock }) {
      await page.goto(`${base}topics/orders`)
      await says(page, 'user-17')
      await page.locator('.timeline svg').waitFor()
      const records = rows(page, 'Records')
      const holdsNewRecords = async count => {
        mock.liveRecords += 5
        await says(page, '5 new', '.progress button')
        await page.clock.runFor(500)
        equal(await records.count(), count)
      }
      mock.liveRecords = 35
      await page.keyboard.press('f')
      await until(async () => await records.count() === 85, 'new rows')
      await says(page, 'Showing 5 of 1,200 records')
      await records.nth(2).hover()
      await holdsNewRecords(85)
      await page.mouse.move(0, 0)
      await until(async () => await records.count() === 90, 'the rows that were held during the hover')
      await records.nth(2).click()
      await says(page, '91204237', 'aside h2')
      await page.mouse.move(0, 0)
      await holdsNewRecords(90)
      await page.locator('.progress button').click()
      await until(async () => await records.count() === 95, 'the rows that were held for the open record')
      // A page that is hidden for a minute closes its stream, and resumes when it is shown.
      equal(mock.followers, 1)
      await setHidden(page, true)
      await page.clock.fastForward(61_000)
      await until(() => mock.followers === 0, 'its connection is given back')
      await setHidden(page, false)
      await until(() => mock.followers === 1, 'it goes on')
      await page.keyboard.press('Escape')
      await says(page, 'Stopped following')
      await until(() => mock.followers === 0, 'the stream is closed')
    },
  },
  {
    name: 'a thousand partitions',
    async test({ page, base }) {
      await page.goto(`${base}topics/sensors.raw/partitions`)
      await says(page, 'All 1,000 partitions are healthy')
      equal(await page.locator('.map path').count(), 1)
      equal(await rows(page, 'Partitions').count(), 100)
      await page.getByRole('button', { name: '100 more' }).click()
      await until(async () => await rows(page, 'Partitions').count() === 200, 'more')
    },
  },
  {
    name: 'a setting is changed, with its command',
    async test({ page, base, mock }) {
      await page.goto(`${base}topics/orders/settings`)
      await page.getByRole('link', { name: 'Change retention.ms' }).click()
      await page.getByLabel('New value of retention.ms').fill('3 days')
      await says(page, 'millctl topic alter orders --config retention.ms=259200000')
      equal(changes(mock).length, 0)
      await page.getByRole('button', { name: 'Keep orders for 3 days' }).click()
      await until(() => changes(mock).length === 1, 'the change')
      const [{ method, path, body, headers }] = changes(mock)
      deepEqual([method, path, body], ['PATCH', 'topics/orders', { id: answers.topics.find(({ name }) => name === 'orders').id, configs: { 'retention.ms': '259200000' }, seen: { 'retention.ms': '604800000' } }])
      deepEqual([headers['x-millrace'], headers['content-type'], headers.origin], ['1', 'application/json', new URL(base).origin])
      await says(page, '259200000', '.settings')
    },
  },
  {
    name: 'partitions are added',
    async test({ page, base, mock }) {
      await page.goto(`${base}topics/orders/settings?change=partitions`)
      await page.getByLabel('Partitions').fill('24')
      await page.getByRole('button', { name: 'Grow to 24 partitions' }).click()
      await until(() => changes(mock).length === 1, 'the change')
      equal(changes(mock)[0].body.partitions, 24)
    },
  },
  {
    name: 'a record is produced',
    async test({ page, base, mock }) {
      await page.goto(`${base}topics/orders/produce`)
      await page.getByLabel('Key', { exact: true }).fill('user-1')
      await page.getByLabel('Value', { exact: true }).fill('{"id":9007199254740993}')
      await page.getByLabel('Headers').fill('source=by hand\ntrace=a=b')
      await page.getByRole('button', { name: 'Produce to orders' }).click()
      await says(page, 'Stored as offset 91204132 of partition 3')
      deepEqual(changes(mock)[0].body, { partition: null, key: 'user-1', value: '{"id":9007199254740993}', headers: { source: 'by hand', trace: 'a=b' } })
    },
  },
  {
    name: 'a topic is created',
    statuses: [409],
    async test({ page, base, mock }) {
      await page.goto(`${base}topics`)
      await page.getByRole('link', { name: 'Create topic' }).click()
      await page.getByLabel('Name', { exact: true }).fill('orders')
      await says(page, 'There is a topic orders already.')
      ok(await page.getByRole('button', { name: 'Create orders' }).isDisabled())
      await page.getByLabel('Name', { exact: true }).fill('refunds')
      await page.getByLabel('Partitions').fill('6')
      await says(page, 'millctl topic create refunds --partitions 6 --replication-factor 3')
      await page.getByLabel('Retention').selectOption('-1')
      await page.getByRole('button', { name: 'Create refunds' }).click()
      await until(() => changes(mock).length === 1, 'the topic')
      deepEqual(changes(mock)[0].body, { name: 'refunds', partitions: 6, replication_factor: 3, configs: { 'retention.ms': '-1' } })
    },
  },
  {
    name: 'a topic is deleted by its name',
    async test({ page, base, mock }) {
      await page.goto(`${base}topics/returns/settings`)
      await page.getByRole('link', { name: 'Delete returns' }).click()
      const button = page.getByRole('button', { name: 'Delete returns permanently' })
      const field = page.getByLabel('Type the topic')
      await field.fill('return')
      await page.clock.runFor(300)
      ok(await button.isDisabled())
      await field.fill('returns')
      await says(page, 'millctl topic delete returns')
      await field.press('Enter')
      equal(changes(mock).length, 0)
      await button.click()
      await page.waitForURL('**/ui/topics')
      equal(changes(mock)[0].body.name, 'returns')
    },
  },
  {
    name: 'groups: the worst on top; offsets reset by their plan',
    async test({ page, base, mock }) {
      await page.goto(`${base}groups`)
      match(await text(page, 'main tbody tr'), /billing 12 min .* lag growing/)
      await rows(page, 'Groups').first().click()
      await says(page, '12 minutes behind and falling further')
      match(await text(page, 'main tbody tr'), /orders 3 lag growing 12 min 4,104,331 87,099,800 91,204,131 billing-2 10.0.0.15/)
      await page.getByRole('link', { name: 'Reset offsets' }).click()
      await says(page, 'Stop its 5 members first')
      ok(await page.getByRole('button', { name: 'Reset 12 partitions of billing' }).isDisabled())
      await page.goto(`${base}group?id=nightly&do=reset`)
      await says(page, 'Reset 12 partitions of nightly')
      await page.getByLabel('Partitions').fill('3, 7')
      await page.getByLabel('the latest offset').check()
      await page.getByRole('button', { name: 'Reset 2 partitions of nightly' }).click()
      await page.waitForURL('**/group?id=nightly')
      deepEqual(changes(mock)[0].body, { topic: 'orders', partitions: [3, 7], to: 'latest', plan: 'f3a9' })
      await page.getByRole('link', { name: 'Delete' }).click()
      await page.getByLabel('Type the group').fill('nightly')
      await page.getByRole('button', { name: 'Delete nightly' }).click()
      await page.waitForURL('**/groups')
      equal(changes(mock)[1].method, 'DELETE')
    },
  },
  {
    name: 'a strip shows when records came, and leads there',
    async test({ page, base }) {
      await page.goto(`${base}topics/orders`)
      // A refresh would reset the text for the pointer's position.
      await setHidden(page, true)
      const strip = page.locator('.timeline svg')
      const { x, y, width } = await strip.boundingBox()
      await page.mouse.move(x + width / 2, y + 9)
      await says(page, /\d\d:\d\d:\d\d: [\d,]+ records in \d/, '.scale')
      await page.mouse.down()
      await page.mouse.move(x + width / 4, y + 9)
      await page.mouse.up()
      await page.waitForURL(/from=@\d+&over=\d+$/)
      const { searchParams: query } = new URL(page.url())
      ok(Math.abs(Number(query.get('over')) - 150_000) < 15_000, page.url())
      await until(async () => await rows(page, 'Records').count() === 50, 'records from there on')
      await page.goto(`${base}topics/returns-dead-letters`)
      await says(page, 'Nothing was written here yet')
      equal(await strip.count(), 0)
    },
  },
  {
    name: 'who may do what, and who has changed what',
    async test({ page, base }) {
      await page.goto(`${base}brokers`)
      await says(page, '2 partitions being reassigned')
      await page.getByRole('link', { name: 'Users and ACLs' }).click()
      await says(page, 'ben may read each topic that begins with orders')
      await page.goto(base)
      await says(page, 'Settings changed: topic "orders": retention.ms by ann at 10.0.0.31')
    },
  },
  {
    name: 'what other brokers know is said to be missing',
    scene: 'partial',
    async test({ page, base }) {
      // On the first page the second one is named as away.
      for (const [path, who] of [['', 'Broker 1'], ['groups', 'Brokers 1, 2']]) {
        await page.goto(base + path)
        await says(page, `Some data is missing. ${who}: they have another release, which does not tell others.`)
      }
    },
  },
  {
    name: 'latency: a sentence, a bar, a row for each stage',
    async test({ page, base }) {
      await page.goto(`${base}latency`)
      await says(page, 'The device stage takes 97 % of that')
      equal(await rows(page, 'Stages').count(), 8)
      match(await text(page, 'table[aria-label="Slowest batches"] tbody tr'), /^14:01:09.100 5.\d+ ms device/)
      await page.getByRole('link', { name: 'since the start' }).click()
      await page.waitForURL('**window=start')
    },
  },
  {
    name: 'login and logout',
    scene: 'locked',
    statuses: [401],
    async test({ page, base }) {
      await page.goto(`${base}topics/orders`)
      await page.getByRole('link', { name: 'Log in to change' }).click()
      await page.getByLabel('User').fill('ann')
      await page.getByLabel('Password').fill('wrong')
      await page.getByRole('button', { name: 'Log in' }).click()
      await says(page, 'Name or password is wrong')
      await page.getByLabel('Password').fill('right')
      await page.getByLabel('Password').press('Enter')
      await page.waitForURL('**/topics/orders')
      await page.getByRole('link', { name: 'Produce' }).waitFor()
      await page.getByRole('link', { name: 'ann' }).click()
      await page.getByRole('button', { name: 'Log out' }).click()
      await page.getByRole('button', { name: 'Log in' }).waitFor()
    },
  },
  {
    name: 'behind a proxy with a path',
    prefix: '/tools/millrace',
    async test({ page, base }) {
      await page.goto(`${base}topics/orders/partitions`)
      await says(page, 'All 12 partitions are healthy')
      await page.getByRole('link', { name: 'Groups' }).first().click()
      await says(page, 'billing')
      ok(page.url().startsWith(base), page.url())
      await page.reload()
      await says(page, 'billing')
    },
  },
  {
    name: 'a broker that goes away and comes back',
    statuses: [0],
    fixed: false,
    async test({ page, base, mock }) {
      await page.goto(base)
      await says(page, 'Busiest topics')
      mock.down = true
      await says(page, 'The broker is not responding. Showing data from', '#stale')
      await says(page, '10,012')
      mock.down = false
      await until(async () => !await page.locator('#stale').isVisible(), 'it is back')
      mock.down = true
      await page.getByRole('link', { name: 'Latency' }).click()
      await says(page, 'The broker is not responding')
      mock.down = false
      await says(page, 'Latency by stage')
    },
  },
  {
    name: 'by keyboard alone',
    clipboard: true,
    async test({ page, base }) {
      await page.goto(base)
      await says(page, 'Busiest topics')
      // The second key of a shortcut must follow within 1.5 s.
      await page.clock.setFixedTime(answers.NOW)
      await page.keyboard.press('g')
      await page.keyboard.press('t')
      await says(page, '__consumer_offsets')
      await page.keyboard.press('Escape')
      for (const key of 'jjj') await page.keyboard.press(key)
      await page.keyboard.press('k')
      await page.keyboard.press('Enter')
      await page.waitForURL('**/topics/audit')
      await page.keyboard.press('/')
      await page.keyboard.type('orders/3@91204131')
      await page.keyboard.press('Enter')
      await page.waitForURL('**/topics/orders?from=3:91204131&at=3:91204131')
      await says(page, '9007199254740993', '.tree')
      await page.keyboard.press('/')
      await page.keyboard.type('billing')
      await says(page, 'group', '#found')
      await page.keyboard.press('Enter')
      await page.waitForURL('**/group?id=billing')
      equal(await page.locator('#zone').innerText(), 'UTC+1')
      await page.keyboard.press('z')
      equal(await page.locator('#zone').innerText(), 'UTC')
      await notifies(page, 'The address is copied', () => page.keyboard.press('y'))
      equal(await copied(page), page.url())
      await page.keyboard.press('?')
      await page.getByLabel('Enable shortcuts').uncheck()
      await page.getByRole('button', { name: 'Close' }).click()
      await page.keyboard.press('z')
      equal(await page.locator('#zone').innerText(), 'UTC')
    },
  },
  {
    name: 'Enter in the global search waits for a slow response',
    async test({ page, base }) {
      await page.goto(`${base}brokers`)
      await says(page, '10.0.0.10:9092')
      let respond
      const delay = new Promise(done => { respond = done })
      await page.route(/match=billing/, route => delay.then(() => route.continue()))
      await page.clock.pauseAt(answers.NOW + 3_600_000)
      await page.locator('#find').fill('billing')
      await page.keyboard.press('Enter')
      await page.clock.runFor(200)
      respond()
      await page.waitForURL('**/group?id=billing')
    },
  },
  {
    name: 'what is not there',
    statuses: [404],
    async test({ page, base }) {
      await page.goto(`${base}nowhere`)
      await says(page, 'There is no such page')
      await page.goto(`${base}topics/gone`)
      await says(page, 'There is no topic gone.')
      await page.goto(`${base}topics/orders?at=0:1`)
      await says(page, 'This offset is gone: the log starts at 81,000,000.')
      await page.goto(`${base}topics/returns-dead-letters`)
      await says(page, 'Nothing was written here yet')
    },
  },
]
