// Reads and writes of keys and folders. Every write of a single key is a compare-and-swap.

import { prefixEnd } from "../lib/bytes.js";
import { read, write } from "./gateway.js";
import { Lease, List, Range, Txn, Usage } from "./messages.js";

/**
 * @typedef {typeof import("./messages.js").KeyValue} KeyValue
 * @typedef {typeof import("./messages.js").Child} Child
 */

/**
 * The range of a prefix, from `start` on.
 * @param {string} prefix
 * @param {string} [start]
 */
export const rangeOf = (prefix, start) => ({ key: btoa(start || prefix || "\0"), range_end: btoa(prefixEnd(prefix)) });

/**
 * The condition that a key was last written at this revision; 0: that it does not exist.
 * @param {string} key
 * @param {number} revision
 */
export const isAt = (key, revision) => ({ key: btoa(key), target: "MOD", result: "EQUAL", mod_revision: revision });

/** @param {string} key */
export const getOp = (key) => ({ request_range: { key: btoa(key) } });
/** @param {string} key */
export const deleteOp = (key) => ({ request_delete_range: { key: btoa(key) } });
/** @param {{ key: string, value: string, lease: string }} record */
export const putOp = ({ key, value, lease }) => ({
  request_put: { key: btoa(key), value: btoa(value), lease: lease || 0 },
});

/**
 * @param {string} key
 * @param {AbortSignal} [signal]
 * @param {KeyValue | null} [known] is returned if it is still current, which saves loading its value again
 * @returns {Promise<KeyValue | null>}
 */
export async function getKey(key, signal, known) {
  const head = known && (await read("kv/range", { key: btoa(key), keys_only: true }, Range, signal)).kvs.at(0);
  if (head && head.mod_revision === known.mod_revision) return known;
  return (await read("kv/range", { key: btoa(key) }, Range, signal)).kvs[0] ?? null;
}

/**
 * Gives a key a state if it is still at `revision`. Otherwise `current` is what the key holds now. It also `isDone` if
 * that is the wanted state, which an earlier attempt with an unknown outcome may have written.
 *
 * @param {string} key
 * @param {number} revision
 * @param {{ value: string, lease: string } | null} wanted `null` deletes the key
 * @returns {Promise<{ isDone: boolean, current: KeyValue | null }>}
 */
export async function swap(key, revision, wanted) {
  const operation = wanted ? putOp({ key, ...wanted }) : deleteOp(key);
  const txn = { compare: [isAt(key, revision)], success: [operation], failure: [getOp(key)] };
  const { succeeded, responses } = await write("kv/txn", txn, Txn);
  const current = responses[0]?.response_range.kvs.at(0) ?? null;
  return { isDone: succeeded || (current?.value === wanted?.value && current?.lease === wanted?.lease), current };
}

/**
 * @param {string} prefix
 * @param {AbortSignal} [signal]
 */
export async function countKeys(prefix, signal) {
  const { count, header } = await read("kv/range", { ...rangeOf(prefix), count_only: true }, Range, signal);
  return { keys: count, revision: header.revision };
}

/** @param {number} seconds */
export const grantLease = async (seconds) => (await write("lease/grant", { TTL: seconds }, Lease)).ID;

/**
 * @param {string} prefix
 * @param {number} limit
 * @param {AbortSignal} signal
 */
export const usage = (prefix, limit, signal) => read("kvorum/usage", { prefix: btoa(prefix), limit }, Usage, signal);

/**
 * A page of the children of a prefix. `bytes` is NaN where it is not known.
 *
 * @param {string} prefix
 * @param {string} start
 * @param {number} limit
 * @param {AbortSignal} signal
 */
export async function listFolder(prefix, start, limit, signal) {
  const request = { prefix: btoa(prefix), start: btoa(start), limit };
  const page = await read("kvorum/list", request, List, signal);
  // The names are useful without the sizes.
  const hasFolders = page.children.some((child) => child.is_folder);
  // Usage lists the largest children, also those that have only history.
  const wanted = start || page.next ? 1000 : page.children.length + 100;
  const sizes = hasFolders ? await usage(prefix, wanted, signal).catch(() => null) : null;
  const folderBytes = new Map(sizes?.children.map((child) => [child.path, child.live_bytes]));
  const bytesOf = (/** @type {Child} */ child) =>
    child.is_folder ? (folderBytes.get(child.path) ?? NaN) : child.path.length + child.value_bytes;
  const children = page.children.map((child) => ({ ...child, bytes: bytesOf(child) }));
  return { ...page, prefix, children, areSizesPartial: Boolean(sizes?.is_partial) };
}

/**
 * Where all keys begin with a slash, the top level has only that folder. Views then show what is in it.
 * @param {string} prefix
 * @param {{ path: string }[]} children
 */
export const isOnlySlash = (prefix, children) => !prefix && children.length === 1 && children[0].path === "/";

/** @typedef {Awaited<ReturnType<typeof listFolder>>} Folder */
