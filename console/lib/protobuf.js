// Reads protobuf messages with a partial schema, or with none. Fields outside the schema appear under their number.

import { toEscaped, toPlainText } from "./bytes.js";

/**
 * @typedef {{ field: number, value: bigint | string }} Field
 * @typedef {Map<number, Declaration>} Schema by field number
 * @typedef {(fields: Field[]) => unknown} Reader turns a message into a value, such as a time; `undefined`: not set
 * @typedef {Schema | Reader | "text" | "int" | "bool"} Type
 * @typedef {{ name: string, type?: Type, form?: string }} Declaration `form` is the mark after the name
 */

const DECLARATION = /^(\d+)=(\w*)(\[\]|\{\}|\?|\*)?(?::(\w+))?$/;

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
export const textOf = (value = "") => toPlainText(String(value)) ?? toEscaped(String(value), "\n\t");

/**
 * Schemas from a table of messages, in the notation that `kubernetes-fields.js` explains.
 * @param {Record<string, string>} table
 * @param {Record<string, Reader>} readers
 */
export function schemasOf(table, readers) {
  /** @type {Record<string, Schema>} */
  const schemas = Object.fromEntries(Object.keys(table).map((name) => [name, new Map()]));
  /** @type {Record<string, Type>} */
  const types = { text: "text", int: "int", bool: "bool", ...readers, ...schemas };
  for (const [message, declarations] of Object.entries(table)) {
    for (const declaration of declarations.match(/\S+/g) ?? []) {
      const [, number, name, form, type = "text"] = DECLARATION.exec(declaration) ?? [];
      if (!number || !types[type]) throw new Error(`cannot read ${declaration} in the schema of ${message}`);
      schemas[message].set(Number(number), { name, form, type: types[type] });
    }
  }
  return schemas;
}

/** @param {bigint} value */
export function integerOf(value) {
  const signed = BigInt.asIntN(64, value);
  return Number.isSafeInteger(Number(signed)) ? Number(signed) : String(signed);
}

/**
 * @param {bigint | string} value
 * @param {Type | undefined} type
 * @param {number} depth
 * @returns {unknown}
 */
function decodeValue(value, type, depth) {
  if (typeof value === "bigint") return type === "bool" ? value !== 0n : integerOf(value);
  if (typeof type === "string" || depth > DEPTH_MAX) return textOf(value);
  // A message whose first field is a string starts with a line feed, and can look like text.
  if (!type && !value.startsWith("\n") && toPlainText(value) !== null) return textOf(value);
  const fields = fieldsOf(value);
  if (!fields) return textOf(value);
  return typeof type === "function" ? type(fields) : decodeMessage(fields, type ?? new Map(), depth + 1);
}

/**
 * The declaration of a field, unless its values contradict it: a wrong name would be worse than a number.
 * @param {Schema} schema
 * @param {number} field
 * @param {(bigint | string)[]} values
 * @returns {Declaration}
 */
function declarationOf(schema, field, values) {
  const declared = schema.get(field);
  const isNumber = declared?.type === "int" || declared?.type === "bool";
  const fits = values.every((value) => (typeof value === "bigint") === isNumber);
  return declared && fits ? declared : { name: `field ${field}` };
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
    const { name, type, form } = declarationOf(schema, field, values);
    const decode = (/** @type {bigint | string} */ value) => decodeValue(value, type, depth);
    if (form === "{}") {
      const entries = values.map((value) => fieldsOf(String(value)));
      message[name] = Object.fromEntries(
        entries.map((entry) => [textOf(fieldOf(entry, 1)), decode(fieldOf(entry, 2) ?? "")]),
      );
    } else if (form === "[]" || values.length > 1) {
      message[name || `field ${field}`] = values.map(decode);
    } else {
      const value = decode(values[0]);
      // Kubernetes writes fields that are not set as empty ones.
      if (value === undefined || value === "" || (form === "?" && !value)) continue;
      if (form === "*" && typeof value === "object") Object.assign(message, value);
      else message[name || `field ${field}`] = value;
    }
  }
  return message;
}
