// Runs the tests, some at once. Each has a browser context of its own, and fails as well if its page asks another host
// for something, breaks the policy, writes an error to the console, or leaves one unanswered.

import { createRequire } from 'node:module'
import { resolve } from 'node:path'
import { parseArgs } from 'node:util'
import { NOW } from './answers.js'
import { withCharts } from './charts.js'
import { accessible, LONGEST_WAIT_MS, sound } from './checks.js'
import { measure } from './measure.js'
import { start } from './mock.js'
import { withOperations } from './operations.js'
import { LOOKS, overview, pictures, REAL, RECORDED } from './pictures.js'
import { RealBroker, withBroker } from './broker.js'
import { RealCluster, withCluster } from './cluster.js'
import { recorded } from './recorded.js'
import { stage } from './scene.js'
import { withStrain } from './strain.js'

const { values: options } = parseArgs({ options: { modules: { type: 'string' }, 'broker-binary': { type: 'string' }, only: { type: 'string', default: '' }, pictures: { type: 'string' }, overview: { type: 'string' }, measure: { type: 'boolean' }, 'save-pages': { type: 'boolean' } } })
const require = createRequire(resolve(options.modules, 'package.json'))
const { chromium } = require('playwright-core')
const AT_ONCE = 3

// An emulated GPU is more expensive than drawing without one.
const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, args: ['--no-sandbox', '--disable-gpu', '--disable-software-rasterizer', '--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1'] })

async function open({ faults = [], fixed = true, statuses = [], origin, ...more } = {}) {
  // A slow screen fades in, and has too little contrast until the transition ends.
  const context = await browser.newContext({ reducedMotion: 'reduce', timezoneId: 'Europe/Berlin', locale: 'en-GB', permissions: ['clipboard-read', 'clipboard-write'], ...more })
  context.setDefaultTimeout(LONGEST_WAIT_MS)
  const page = await context.newPage()
  if (fixed) await page.clock.install({ time: NOW })
  page.on('pageerror', error => faults.push(`error: ${error.stack ?? error}`))
  page.on('console', message => {
    if (!['error', 'warning'].includes(message.type())) return
    // The browser notes each refused request; a test says which it provokes.
    const [, status] = /status of (\d+)/.exec(message.text()) ?? []
    if (statuses.includes(Number(status)) || (statuses.includes(0) && /ERR_|Failed to load/.test(message.text()))) return
    faults.push(`${message.type()}: ${message.text()}`)
  })
  page.on('request', request => {
    if (origin && !request.url().startsWith(origin) && !request.url().startsWith('data:')) faults.push(`asks another host: ${request.url()}`)
  })
  return page
}

async function attempt(name, { statuses, browser: browserOptions, fixed }, work) {
  const began = performance.now()
  const faults = []
  const pages = []
  const opener = async (origin, more = {}) => {
    const page = await open({ faults, statuses, fixed, origin, ...browserOptions, ...more })
    pages.push(page)
    return page
  }
  try {
    await work(opener)
  } catch (error) {
    faults.unshift(error.stack ?? String(error))
    await pages.find(page => !page.isClosed())?.screenshot({ path: resolve(options.modules, `${name.replace(/\W+/g, '-')}.png`) }).catch(() => {})
  }
  for (const page of pages) await page.context().close()
  console.log(`${faults.length ? 'FAILED' : 'ok    '} ${name} (${Math.round(performance.now() - began)} ms)`)
  for (const fault of faults) console.log(`       ${fault.replace(/\n/g, '\n       ')}`)
  return faults.length === 0
}

function kafka(address) {
  process.env.KAFKAJS_NO_PARTITIONER_WARNING = '1'
  const { Kafka, logLevel } = require('kafkajs')
  return new Kafka({ clientId: 'checkout', brokers: [address], logLevel: logLevel.NOTHING, connectionTimeout: LONGEST_WAIT_MS, retry: { retries: 10 } })
}

/** Checks the page in both themes and widths. `--save-pages` saves a screenshot of each. */
async function look(page, name) {
  for (const [colorScheme, width, height] of LOOKS.toReversed()) {
    await page.emulateMedia({ colorScheme })
    await page.setViewportSize({ width, height })
    if (options['save-pages']) await page.screenshot({ path: resolve(options.modules, 'pages', `${name}-${colorScheme}-${width}.png`) })
    await sound(page)
  }
  await accessible(page, require)
}

let failed = 0
if (options.pictures && options.overview) {
  await overview(more => open({ fixed: false, ...more }), options.overview, options.pictures)
} else if (options.pictures && options['broker-binary']) {
  const cluster = RealCluster.start(resolve(options['broker-binary']), options.modules)
  let end
  try {
    end = stage(cluster)
    await pictures(more => open({ fixed: false, ...more }), cluster.url(0), options.pictures, REAL)
  } finally {
    end?.()
    cluster.stop()
  }
} else if (options.pictures) {
  const mock = await start()
  await pictures(more => open(more), mock.url, options.pictures, RECORDED)
  await mock.stop()
} else if (options.measure) {
  await measure(() => open({ fixed: false }), resolve(options['broker-binary']), options.modules)
} else {
  const all = recorded(require).filter(({ name }) => `recorded: ${name}`.includes(options.only))
  const run = async ({ name, scene, prefix, test, ...more }) => {
    const mock = await start({ scene, prefix })
    if (!await attempt(`recorded: ${name}`, more, async opener => test({ page: await opener(new URL(mock.url).origin), mock, base: mock.url }))) failed += 1
    await mock.stop()
  }
  // All pages of a browser have one clipboard.
  const [alone, together] = [true, false].map(clipboard => all.filter(test => Boolean(test.clipboard) === clipboard))
  await Promise.all(Array.from({ length: AT_ONCE }, async () => { while (together.length > 0) await run(together.shift()) }))
  for (const test of alone) await run(test)
  // Each goes on with what those before it have left, so these run as well.
  const series = [
    ['broker', withBroker, folder => RealBroker.start(binary, folder)],
    ['strain', withStrain, folder => RealBroker.start(binary, folder)],
    ['charts', withCharts(require), folder => RealCluster.start(binary, folder)],
    ['cluster', withCluster, folder => RealCluster.start(binary, folder)],
    ['operations', withOperations, folder => RealCluster.start(binary, folder)],
  ]
  const binary = options['broker-binary'] && resolve(options['broker-binary'])
  for (const [kind, tests, begin] of binary ? series : []) {
    const last = tests.findLastIndex(({ name }) => `${kind}: ${name}`.includes(options.only))
    if (last < 0) continue
    const real = await begin(options.modules)
    try {
      for (const { name, test, ...more } of tests.slice(0, last + 1)) {
        const given = async open => (real instanceof RealCluster ? { cluster: real, open, kafka, look } : { broker: real, base: real.url, open, page: await open(new URL(real.url).origin) })
        if (!await attempt(`${kind}: ${name}`, { fixed: false, ...more }, async opener => test(await given(opener)))) failed += 1
      }
    } finally {
      await real.stop()
    }
  }
}
await browser.close()
if (failed > 0) console.log(`${failed} failed; pictures of them are in ${resolve(options.modules)}`)
process.exit(failed > 0 ? 1 : 0)
