// Keys and values are bytes. The page holds them as strings with one character per byte, as `atob` returns them: such
// strings compare in the store's order and work as keys of a `Map`. Only the functions here turn them into text.

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** Characters that are invisible, or that change how their neighbours are drawn. */
const UNPRINTABLE = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu;
/** A well-formed UTF-8 sequence of several bytes (Unicode, table 3-7), or else one byte above ASCII. */
const SEQUENCE = new RegExp(
  "[\xc2-\xdf][\x80-\xbf]|(?:\xe0[\xa0-\xbf]|[\xe1-\xec\xee\xef][\x80-\xbf]|\xed[\x80-\x9f])[\x80-\xbf]" +
    "|(?:\xf0[\x90-\xbf]|[\xf1-\xf3][\x80-\xbf]|\xf4[\x80-\x8f])[\x80-\xbf]{2}|[\x80-\xff]",
  "g",
);

/** @param {string} byte */
export const hexOf = (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0");
/** @param {string} digits */
const byteOf = (digits) => String.fromCharCode(parseInt(digits, 16));
/** @param {string} bytes */
const escapeAll = (bytes) => Array.from(bytes, (byte) => `\\x${hexOf(byte)}`).join("");

/** @param {string} text */
export function fromText(text) {
  const array = encoder.encode(text);
  let bytes = "";
  for (let at = 0; at < array.length; at += 8192) bytes += String.fromCharCode(...array.subarray(at, at + 8192));
  return bytes;
}

/** @param {string} bytes */
export function toArray(bytes) {
  const array = new Uint8Array(bytes.length);
  for (let at = 0; at < bytes.length; at++) array[at] = bytes.charCodeAt(at);
  return array;
}

/**
 * The text that the bytes encode; `null` if they are not UTF-8.
 * @param {string} bytes
 */
export function toText(bytes) {
  if (!/[\x80-\xff]/.test(bytes)) return bytes;
  try {
    return decoder.decode(toArray(bytes));
  } catch {
    return null;
  }
}

/**
 * Like `toText`, but also `null` for text that a text field would hide or change, such as a carriage return.
 * @param {string} bytes
 */
export function toPlainText(bytes) {
  const text = toText(bytes);
  return text === null || text.replace(/[\n\t]/g, "").search(UNPRINTABLE) >= 0 ? null : text;
}

/**
 * Any bytes as printable text, with `\xNN` for other bytes and `\\` for a backslash. `fromEscaped` reverses it.
 * @param {string} bytes
 * @param {string} [kept] control characters that stay as they are
 */
export function toEscaped(bytes, kept = "") {
  const doubled = bytes.replaceAll("\\", "\\\\");
  const text =
    toText(doubled) ?? doubled.replace(SEQUENCE, (found) => (found.length > 1 && toText(found)) || escapeAll(found));
  return text.replace(UNPRINTABLE, (found) => (kept.includes(found) ? found : escapeAll(fromText(found))));
}

/**
 * A backslash that starts neither `\xNN` nor `\\` stands for itself.
 * @param {string} text
 */
export function fromEscaped(text) {
  return fromText(text).replace(/\\(?:\\|x([0-9a-fA-F]{2}))/g, (_, digits) => (digits ? byteOf(digits) : "\\"));
}

/**
 * The beginning of a text without the character that its end has cut in half.
 * @param {string} bytes
 */
export const withoutCutCharacter = (bytes) =>
  bytes.replace(/(?:[\xc2-\xdf]|[\xe0-\xef][\x80-\xbf]?|[\xf0-\xf4][\x80-\xbf]{0,2})$/, "");

/**
 * Bytes without the case of their letters, as the members' search compares them. Each byte keeps its offset.
 * @param {string} bytes
 */
export function withoutCase(bytes) {
  const fold = (/** @type {string} */ sequence) => {
    const lower = [...(toText(sequence)?.toUpperCase().toLowerCase() ?? "")];
    return lower.length === 1 && fromText(lower[0]).length === sequence.length ? fromText(lower[0]) : sequence;
  };
  return bytes.replace(/[A-Z]/g, fold).replace(SEQUENCE, fold);
}

/** @param {string} bytes */
export function toHex(bytes) {
  return bytes.replace(/[^]/g, (byte, at) => hexOf(byte) + (at % 16 === 15 ? "\n" : " ")).trimEnd();
}

/** @param {string} text */
export function fromHex(text) {
  const digits = text.replace(/\s/g, "");
  if (digits.length % 2 || /[^0-9a-f]/i.test(digits)) throw new Error("hex needs two digits 0-9 or a-f for each byte");
  return digits.replace(/../g, byteOf);
}

/**
 * The first key behind all keys with this prefix; a zero byte, as in etcd, if there is none.
 * @param {string} prefix
 */
export function prefixEnd(prefix) {
  const head = prefix.replace(/\xff+$/, "");
  return head ? head.slice(0, -1) + String.fromCharCode(head.charCodeAt(head.length - 1) + 1) : "\0";
}

/**
 * The folders that contain a path, the outermost first. A folder contains itself.
 * @param {string} path
 */
export function foldersOf(path) {
  return [...path.matchAll(/\//g)].map(({ index }) => path.slice(0, index + 1));
}
