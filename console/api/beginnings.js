// The beginnings of the values in a page of a folder. A value is read again only after it has changed.

import { BEGINNING_BYTES } from "../lib/secrets.js";
import { read } from "./gateway.js";
import { versionsOf } from "./history.js";
import { Range } from "./messages.js";

/**
 * @typedef {import("./keys.js").Child} Child
 * @typedef {import("./keys.js").Folder} Folder
 * @typedef {{ key: string, value: string, mod_revision: number }} Beginning
 * @typedef {Map<string, Beginning>} Beginnings by their keys
 */

/** A range returns whole values, so each larger one is read by a call that shortens it. */
const WHOLE_BYTES_MAX = 8192;
/** After this time, the remaining values wait for the next refresh, so that they do not hold up the names. */
const READING_MS = 300;

const isSmall = (/** @type {Child} */ child) => child.value_bytes <= WHOLE_BYTES_MAX;

/**
 * The keys that are not known, in runs of neighbours that one call can read.
 * @param {Folder} folder
 * @param {Beginnings} known
 */
function missingRuns({ children, is_restricted }, known) {
  /** @type {Child[][]} */
  const runs = [];
  let isOpen = false;
  for (const child of children) {
    const isMissing = !child.is_folder && !known.has(child.path);
    // The range between two permitted keys may be forbidden.
    const mayJoin = isMissing && isSmall(child) && !is_restricted;
    if (isOpen && mayJoin) runs[runs.length - 1].push(child);
    else if (isMissing) runs.push([child]);
    isOpen = mayJoin;
  }
  return runs;
}

/**
 * @param {Child[]} run
 * @param {number} revision
 * @param {AbortSignal} signal
 * @returns {Promise<Beginning[]>}
 */
async function readRun(run, revision, signal) {
  const { path: key, mod_revision } = run[0];
  if (!isSmall(run[0])) {
    const { versions } = await versionsOf(key, { revision, limit: 1, value_bytes_max: BEGINNING_BYTES }, signal);
    return versions.map(({ value }) => ({ key, value, mod_revision }));
  }
  const end = run.length > 1 ? `${run[run.length - 1].path}\0` : "";
  const { kvs } = await read("kv/range", { key: btoa(key), range_end: btoa(end), revision }, Range, signal);
  return kvs.map((record) => ({ ...record, value: record.value.slice(0, BEGINNING_BYTES) }));
}

/**
 * Leaves out the values that cannot be read, because the names are useful without them.
 * @param {Folder} folder
 * @param {AbortSignal} signal
 * @param {Beginnings} [earlier] the result of the last call
 */
export async function readBeginnings(folder, signal, earlier) {
  /** @type {Beginnings} */
  const known = new Map();
  for (const { path, mod_revision } of folder.children) {
    const beginning = earlier?.get(path);
    if (beginning?.mod_revision === mod_revision) known.set(path, beginning);
  }
  const deadline = Date.now() + READING_MS;
  for (const run of missingRuns(folder, known)) {
    if (Date.now() > deadline) break;
    const found = await readRun(run, folder.revision, signal).catch(() => []);
    for (const beginning of found) known.set(beginning.key, beginning);
  }
  return known;
}
