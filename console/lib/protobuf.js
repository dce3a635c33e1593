// Reads protobuf messages with a partial schema, or with none. Fields outside the schema appear under their number.

import { toEscaped, toPlainText } from "./bytes.js";

/**
 * Field number to name and type. A name that ends with `[]` is a repeated field.
 * @typedef {{ [field: number]: [string, Type?] }} Schema
 * @typedef {Schema | "text" | "bool" | "time" | "map"} Type
 * @typedef {{ field: number, value: bigint | string }} Field
 */

/** Deeper messages are shown as bytes, so that a crafted value cannot exhaust the stack. */
const DEPTH_MAX = 24;

/**
 * The fields of a message; `null` if the bytes are none.
 * @param {string} bytes
 * @returns {Field[] | null}
 */
export function fieldsOf(bytes) {
  let at = 0;
  const varint = () => {
    let number = 0n;
    for (let shift = 0n; shift < 70n && at < bytes.length; shift += 7n) {
      const byte = bytes.charCodeAt(at++);
      number |= BigInt(byte & 0x7f) << shift;
      if (byte < 0x80) return number;
    }
    return null;
  };
  const take = (/** @type {bigint | null} */ length) =>
    length === null || length > bytes.length - at ? null : bytes.slice(at, (at += Number(length)));
  /** @type {Record<number, () => bigint | string | null>} */
  const readers = { 0: varint, 1: () => take(8n), 2: () => take(varint()), 5: () => take(4n) };
  const fields = [];
  while (at < bytes.length) {
    const tag = varint();
    if (tag === null || tag < 8n || tag >= 2n ** 32n) return null;
    const value = readers[Number(tag & 7n)]?.() ?? null;
    if (value === null) return null;
    fields.push({ field: Number(tag >> 3n), value });
  }
  return fields;
}

/**
 * @param {Field[] | null} fields
 * @param {number} number
 */
export const fieldOf = (fields, number) => fields?.findLast(({ field }) => field === number)?.value;

/** @param {bigint | string | undefined} value */
const textOf = (value = "") => toPlainText(String(value)) ?? toEscaped(String(value), "\n\t");

/**
 * @param {bigint | string} value
 * @param {Type | undefined} type
 * @param {number} depth
 * @returns {unknown}
 */
function decodeValue(value, type, depth) {
  if (typeof value === "bigint") {
    const signed = BigInt.asIntN(64, value);
    return type === "bool" ? value !== 0n : Number.isSafeInteger(Number(signed)) ? Number(signed) : String(signed);
  }
  if (type === "text" || depth > DEPTH_MAX) return textOf(value);
  // A message whose first field is a string starts with a line feed, and can look like text.
  if (!type && !value.startsWith("\n") && toPlainText(value) !== null) return textOf(value);
  const fields = fieldsOf(value);
  if (!fields) return textOf(value);
  if (type === "time") return new Date(Number(fieldOf(fields, 1)) * 1000).toJSON()?.replace(".000", "") ?? "";
  return decodeMessage(fields, typeof type === "object" ? type : {}, depth + 1);
}

/**
 * @param {Field[]} fields
 * @param {Schema} schema
 * @param {number} [depth]
 */
export function decodeMessage(fields, schema, depth = 0) {
  /** @type {Map<number, (bigint | string)[]>} */
  const byNumber = new Map();
  for (const { field, value } of fields) (byNumber.get(field) ?? byNumber.set(field, []).get(field))?.push(value);
  /** @type {Record<string, unknown>} */
  const message = {};
  for (const [field, values] of byNumber) {
    const [name, type] = schema[field] ?? [`field ${field}`];
    if (type === "map") {
      const entries = values.map((value) => fieldsOf(String(value)));
      message[name] = Object.fromEntries(entries.map((entry) => [1, 2].map((part) => textOf(fieldOf(entry, part)))));
    } else if (name.endsWith("[]") || values.length > 1) {
      message[name.replace("[]", "")] = values.map((value) => decodeValue(value, type, depth));
    } else if (values[0] !== "") {
      // Kubernetes writes fields that are not set as empty ones.
      message[name] = decodeValue(values[0], type, depth);
    }
  }
  return message;
}
