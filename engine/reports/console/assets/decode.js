// Decodes record values as JSON with exact numbers, schemaless protobuf, text or bytes.

/** The recursion limit. Values that are nested more deeply are shown as text. */
const DEEPEST = 200

/**
 * Parses JSON into `{ kind: 'object' | 'array' | 'string' | 'number' | 'word', ... }`. Numbers
 * remain strings, because they may exceed JavaScript's precision. Truncated input yields a
 * partial tree marked `cut`. Returns null for other invalid input.
 */
export function parseJson(text, cutShort = false) {
  let at = 0
  let cut = false
  class Wrong extends Error {}
  const space = /[ \t\n\r]*/y
  const token = /"(?:[^"\\\u0000-\u001f]|\\(?:["\\/bfnrt]|u[0-9a-fA-F]{4}))*"|-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?|true|false|null/y
  const skip = () => {
    space.lastIndex = at
    space.test(text)
    at = space.lastIndex
  }
  const ended = () => {
    if (!cutShort) throw new Wrong()
    cut = true
    return null
  }
  const value = depth => {
    if (depth > DEEPEST) throw new Wrong()
    skip()
    if (at >= text.length) return ended()
    const open = text[at]
    if (open === '{' || open === '[') {
      at += 1
      const items = []
      const close = open === '{' ? '}' : ']'
      skip()
      if (text[at] === close) {
        at += 1
        return { kind: open === '{' ? 'object' : 'array', items }
      }
      const whole = { kind: open === '{' ? 'object' : 'array', items }
      for (;;) {
        skip()
        let name = null
        if (open === '{') {
          const key = leaf()
          if (key === null) return whole
          if (key.kind !== 'string') throw new Wrong()
          name = key.text
          skip()
          if (at >= text.length) return ended() ?? whole
          if (text[at] !== ':') throw new Wrong()
          at += 1
        }
        const item = value(depth + 1)
        if (item) items.push({ name: name ?? String(items.length), value: item })
        if (cut) return whole
        skip()
        if (at >= text.length) return ended() ?? whole
        if (text[at] === close) {
          at += 1
          return whole
        }
        if (text[at] !== ',') throw new Wrong()
        at += 1
      }
    }
    return leaf()
  }
  const leaf = () => {
    token.lastIndex = at
    const found = token.exec(text)
    if (!found) {
      if (cutShort && /^(?:"|-?\d*$|[tfn][a-z]*$)/.test(text.slice(at, at + 20))) return ended()
      throw new Wrong()
    }
    at = token.lastIndex
    const [raw] = found
    if (raw[0] === '"') return { kind: 'string', text: JSON.parse(raw) }
    return { kind: /^[tfn]/.test(raw) ? 'word' : 'number', text: raw }
  }
  try {
    const whole = value(0)
    skip()
    if (!whole || (at < text.length && !cut)) return null
    return { ...whole, cut }
  } catch (error) {
    if (error instanceof Wrong) return null
    throw error
  }
}

export const fromHex = hex => Uint8Array.from(hex.match(/../g) ?? [], pair => parseInt(pair, 16))

const utf8 = new TextDecoder('utf-8', { fatal: true })
function asText(bytes) {
  try {
    const text = utf8.decode(bytes)
    return BINARY.test(text) ? null : text
  } catch {
    return null
  }
}

/**
 * Parses protobuf without a schema into a `parseJson` tree keyed by field number. Returns null
 * for invalid input.
 */
export function parseProtobuf(bytes, depth = 0) {
  if (bytes.length === 0 || depth > 20) return null
  const items = []
  let at = 0
  const varint = () => {
    let value = 0n
    for (let shift = 0n; shift < 70n; shift += 7n) {
      if (at >= bytes.length) return null
      const byte = bytes[at++]
      value |= BigInt(byte & 127) << shift
      if (byte < 128) return value
    }
    return null
  }
  while (at < bytes.length) {
    const tag = varint()
    if (tag === null || tag < 8n || tag >> 3n > 536_870_911n) return null
    const name = String(tag >> 3n)
    const wire = Number(tag & 7n)
    if (wire === 0) {
      const value = varint()
      if (value === null) return null
      items.push({ name, value: { kind: 'number', text: String(value) } })
    } else if (wire === 1 || wire === 5) {
      const size = wire === 1 ? 8 : 4
      if (at + size > bytes.length) return null
      const view = new DataView(bytes.buffer, bytes.byteOffset + at, size)
      items.push({ name, value: { kind: 'number', text: String(wire === 1 ? view.getFloat64(0, true) : Math.fround(view.getFloat32(0, true))) } })
      at += size
    } else if (wire === 2) {
      const size = varint()
      if (size === null || size > BigInt(bytes.length - at)) return null
      const inside = bytes.subarray(at, at + Number(size))
      at += Number(size)
      const text = asText(inside)
      const nested = text === null || inside[0] < 32 ? parseProtobuf(inside, depth + 1) : null
      items.push({ name, value: nested ?? (text !== null ? { kind: 'string', text } : { kind: 'bytes', text: hexOf(inside) }) })
    } else return null
  }
  return { kind: 'object', items }
}

export const hexOf = bytes => Array.from(bytes, byte => byte.toString(16).padStart(2, '0')).join('')

// Control characters that indicate binary data. Short protobuf messages are often valid UTF-8.
export const BINARY = /[\u0000-\u0008\u000e-\u001a\u001c-\u001f]/

/** Detects the format of a value and returns `{ name, tree, text, bytes(), why }`. */
export function recognise({ value, value_hex: hex, value_cut: cut, value_schema: schema }) {
  if (schema) {
    const raw = typeof value === 'string' ? new TextEncoder().encode(value) : fromHex(hex)
    if (schema.error) return binary(raw, cut, schema)
    const tree = /^\s*[[{]/.test(schema.json) ? parseJson(schema.json, schema.cut) : null
    return { name: `${schema.format}, schema ${schema.id}`, tree, text: schema.json, bytes: () => raw, why: schema.cut && 'The decoded value is truncated. `millctl consume --schema-registry URL` prints all of it.' }
  }
  if (typeof value === 'string') {
    const bytes = () => new TextEncoder().encode(value)
    if (value === '') return { name: 'empty', text: '', bytes }
    if (BINARY.test(value)) return { text: value, ...binary(bytes(), cut) }
    const tree = /^\s*[[{]/.test(value) ? parseJson(value, cut) : null
    return { name: tree ? 'JSON' : 'text', tree, text: value, bytes }
  }
  if (typeof hex !== 'string') return { name: 'null', text: null, bytes: () => new Uint8Array() }
  return { text: null, ...binary(fromHex(hex), cut) }
}

function binary(raw, cut, schema) {
  const bytes = () => raw
  const id = raw.length >= 5 && raw[0] === 0 ? new DataView(raw.buffer).getInt32(1) : 0
  if (schema || id > 0) {
    // Avro and Protobuf cannot be told apart without the schema.
    const why = schema ? `Not decoded with schema ${schema.id}: ${schema.error}.` : `The first bytes may name schema ${id} of a registry. To decode the value, set \`schema.registry.url\` on the brokers.`
    const text = id > 0 && asText(raw.subarray(5))
    const tree = text && /^\s*[[{]/.test(text) && parseJson(text, cut)
    return tree ? { name: `JSON, schema ${id} of a registry`, tree, text, bytes, why: schema && why } : { name: 'bytes', text: null, bytes, why }
  }
  if (raw.length === 8 && raw[0] === 0) return { name: `bytes (${new DataView(raw.buffer).getBigInt64(0)} as a 64-bit integer)`, text: null, bytes }
  const tree = cut ? null : parseProtobuf(raw)
  return { name: tree ? 'protobuf, by field numbers' : 'bytes', tree, bytes }
}
