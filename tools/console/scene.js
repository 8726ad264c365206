// A real cluster with what the screens of `pictures.js` name, and producers and consumers at work: for pictures of what brokers answer.

import { spawn } from 'node:child_process'

const EVERY_MS = 50
const ITEMS = ['lamp', 'kettle', 'chair', 'rug']

const lines = (count, line) => Array.from({ length: count }, (_, index) => `${line(index)}\n`).join('')
const order = id => `user-${id % 40}=${JSON.stringify({ id, total: (id * 37 % 2000) / 10, items: [{ name: ITEMS[id % ITEMS.length], count: 1 + id % 3 }] })}`

/** Fills the cluster; returns what ends the work. */
export function stage(cluster) {
  for (const topic of ['orders --partitions 12', 'payments --partitions 6 --config retention.ms=259200000', 'sensors.raw --partitions 200', 'audit']) cluster.millctl(`topic create ${topic}`)
  cluster.millctl('produce orders --key-separator = --header source=web --compression zstd', lines(3000, order))
  cluster.millctl('produce audit --key-separator = --header <b>=</b>', `<img src=x onerror=alert(1)>=<script>alert(1)</script>\n\u202egnp.exe=\u0007\u001b[31mred\nlong=${'x'.repeat(900_000)}\n`)
  cluster.millctl('consume orders --group billing --count 1000')
  const start = words => spawn(cluster.program, words.split(' '), { env: cluster.environment(), stdio: ['pipe', 'ignore', 'ignore'] })
  const all = ['produce orders --key-separator = --header source=web', 'produce payments', 'consume orders --group reports --follow'].map(start)
  const [orders, payments] = all
  let next = 3000
  const timer = setInterval(() => {
    orders.stdin.write(lines(10, () => order(next++)))
    payments.stdin.write(`{"order":${next},"paid":true}\n`)
  }, EVERY_MS)
  return () => {
    clearInterval(timer)
    for (const each of all) each.kill('SIGKILL')
  }
}
