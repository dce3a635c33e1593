// Locks and elections, as etcd's clients and the members keep them: each caller has the key `NAME/LEASE`, with its
// lease in hex. The oldest key below `NAME/` holds the lock, or is the leader; the others wait, the oldest first.

import { BEGINNING_BYTES } from "../lib/secrets.js";
import { read } from "./gateway.js";
import { versionsOf } from "./history.js";
import { countKeys, rangeOf } from "./keys.js";
import { Range } from "./messages.js";

/**
 * @typedef {import("./keys.js").KeyValue & { value_bytes: number, since_ms: number }} Caller `value` is only its start
 * @typedef {{ total: number, callers: Caller[] }} Queue the oldest callers; none if there are too many to sort
 */

/** The member reads all keys of a folder to find the oldest. */
const SORTED_MAX = 100000;

/**
 * The folder of the lock that a key belongs to; `null` for another key.
 * @param {string} key
 * @param {string} lease
 */
export function lockOf(key, lease) {
  const name = lease && BigInt(lease).toString(16);
  return name && key.endsWith(`/${name}`) ? key.slice(0, -name.length) : null;
}

/**
 * Adds the start of the value, which names the candidate in an election, and the time of the request.
 * @param {import("./keys.js").KeyValue} record
 * @param {AbortSignal} signal
 * @returns {Promise<Caller>}
 */
async function describe(record, signal) {
  // The order is useful without these, and a member may lack the call or the version.
  const at = (/** @type {number} */ revision) =>
    versionsOf(record.key, { revision, limit: 1, value_bytes_max: BEGINNING_BYTES }, signal).then(
      ({ versions }) => versions.at(0),
      () => undefined,
    );
  const last = await at(0);
  const first = record.version === 1 ? last : await at(record.create_revision);
  const since_ms = first?.revision === record.create_revision ? first.time_ms : 0;
  return { ...record, value: last?.value ?? "", value_bytes: last?.value_bytes ?? 0, since_ms };
}

/**
 * @param {string} folder
 * @param {number} limit
 * @param {AbortSignal} signal
 * @param {Queue} [known] its callers are not described again
 * @returns {Promise<Queue>}
 */
export async function readQueue(folder, limit, signal, known) {
  const total = (await countKeys(folder, signal)).keys;
  if (total > SORTED_MAX) return { total, callers: [] };
  const request = { ...rangeOf(folder), keys_only: true, sort_target: "CREATE", sort_order: "ASCEND", limit };
  const { kvs, count } = await read("kv/range", request, Range, signal);
  const callers = kvs.map(
    (record) =>
      known?.callers.find(({ key, mod_revision }) => key === record.key && mod_revision === record.mod_revision) ??
      describe(record, signal),
  );
  return { total: count, callers: await Promise.all(callers) };
}
