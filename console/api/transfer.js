// Copies or renames a key or a folder. Each transaction compares the source with what was read, and the target with
// its absence, so no write of another client is lost. A target that equals its source counts as done, so that a run
// can be repeated after an interruption.

import { toEscaped } from "../lib/bytes.js";
import { read, write } from "./gateway.js";
import { deleteOp, getKey, getOp, isAt, putOp, rangeOf } from "./keys.js";
import { CallError, failureOf, isTooLarge, messageOf } from "./member.js";
import { Range, Txn } from "./messages.js";

/**
 * @typedef {import("./keys.js").KeyValue} KeyValue
 * @typedef {{ from: string, to: string, isFolder: boolean, isRename: boolean }} Job
 * @typedef {{ done: number, skipped: number, examples: { key: string, why: string }[] }} Progress
 */

/** A rename takes two of a transaction's 128 operations for each key. */
const BATCH_KEYS = 64;
/** Well below the limit of a request. */
const BATCH_BYTES = 512 * 1024;
const ATTEMPTS = 5;
const EXAMPLES_MAX = 20;

/**
 * @param {Progress} progress
 * @param {string} key
 * @param {string} why
 */
function skip(progress, key, why) {
  progress.skipped += 1;
  if (progress.examples.length < EXAMPLES_MAX) progress.examples.push({ key, why });
}

/**
 * Transfers keys in one transaction. Returns false, with nothing written, if one of them has changed.
 *
 * @param {Job} job
 * @param {KeyValue[]} sources
 * @param {Progress} progress
 */
async function attempt({ from, to, isRename }, sources, progress) {
  const targetOf = (/** @type {KeyValue} */ source) => to + source.key.slice(from.length);
  const { responses } = await read("kv/txn", { success: sources.map((source) => getOp(targetOf(source))) }, Txn);
  const [compare, success, taken] = /** @type {[object[], object[], string[]]} */ ([[], [], []]);
  for (const [at, source] of sources.entries()) {
    const [key, target] = [targetOf(source), responses[at].response_range.kvs.at(0)];
    if (target && (target.value !== source.value || target.lease !== source.lease)) {
      taken.push(source.key);
      continue;
    }
    compare.push(isAt(source.key, source.mod_revision), isAt(key, target?.mod_revision ?? 0));
    if (!target) success.push(putOp({ ...source, key }));
    if (isRename) success.push(deleteOp(source.key));
  }
  if (success.length && !(await write("kv/txn", { compare, success }, Txn)).succeeded) return false;
  progress.done += sources.length - taken.length;
  for (const key of taken) skip(progress, key, "the target exists with another value or lease");
  return true;
}

/**
 * @param {Job} job
 * @param {KeyValue} first
 * @param {Progress} progress
 */
async function transferOne(job, first, progress) {
  /** @type {KeyValue | null} */
  let source = first;
  for (let attempts = 0; source && attempts < ATTEMPTS; attempts++) {
    try {
      if (await attempt(job, [source], progress)) return;
    } catch (error) {
      if (isTooLarge(error)) return skip(progress, first.key, `it does not fit a transaction: ${messageOf(error)}`);
      if (error instanceof CallError) error.message = `at the key ${toEscaped(first.key)}: ${error.message}`;
      throw error;
    }
    source = await getKey(first.key);
  }
  skip(progress, first.key, source ? "it keeps changing" : "it was deleted meanwhile");
}

/**
 * @param {Job} job
 * @param {KeyValue[]} sources
 * @param {Progress} progress
 */
async function transferBatch(job, sources, progress) {
  const isDone = await attempt(job, sources, progress).catch((error) => {
    // The cluster may have lower limits than the default ones. One by one, a refusal has its key.
    if (error instanceof CallError && ["refused", "denied"].includes(error.failure) && !error.isUncertain) return false;
    throw error;
  });
  if (!isDone) for (const source of sources) await transferOne(job, source, progress);
}

/**
 * The keys of a folder in batches that fit a transaction.
 *
 * @param {Job} job
 * @param {AbortSignal} signal
 */
async function* batches({ from, to }, signal) {
  for (let start = from, limit = 8; ;) {
    let page;
    try {
      page = await read("kv/range", { ...rangeOf(from, start), limit }, Range, signal);
    } catch (error) {
      // Large values may exceed what a proxy forwards.
      if (limit === 1 || failureOf(error) !== "unreachable") throw error;
      limit = 1;
      continue;
    }
    let bytes = 0;
    // A key is named twice as the source and twice as the target.
    const fits = (/** @type {KeyValue} */ { key, value }, /** @type {number} */ at) =>
      (bytes += value.length + 4 * key.length + 2 * to.length) <= BATCH_BYTES || at === 0;
    const batch = page.kvs.filter(fits);
    if (batch.length) yield batch;
    if (!page.more && batch.length === page.kvs.length) return;
    start = `${batch[batch.length - 1].key}\0`;
    limit = bytes > BATCH_BYTES / 2 ? batch.length : Math.min(BATCH_KEYS, 2 * limit);
  }
}

/**
 * @param {Job} job
 * @param {(progress: Progress) => void} onProgress
 * @param {AbortSignal} signal stops the job between two transactions
 */
export async function transfer(job, onProgress, signal) {
  const { from, to, isFolder } = job;
  if (from === to || !to) throw new Error("give another name as the target");
  if (isFolder && (from.startsWith(to) || to.startsWith(from)))
    throw new Error("one folder must not contain the other");
  /** @type {Progress} */
  const progress = { done: 0, skipped: 0, examples: [] };
  if (isFolder) {
    for await (const batch of batches(job, signal)) {
      await transferBatch(job, batch, progress);
      onProgress(progress);
    }
  } else {
    const source = await getKey(from, signal);
    if (source) await transferOne(job, source, progress);
    else skip(progress, from, "it does not exist");
  }
  return progress;
}
