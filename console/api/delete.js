// Deletes several keys as the user has seen them: a key that another client wrote since then stays.

import { write } from "./gateway.js";
import { deleteOp, rangeOf } from "./keys.js";
import { isTooLarge } from "./member.js";
import { Deletion } from "./messages.js";

/**
 * The condition that no key of a range was written after a revision. It holds for a missing key.
 * @param {{ key: string, range_end?: string }} range
 * @param {number} revision
 */
const isUnchanged = (range, revision) => ({ ...range, target: "MOD", result: "LESS", mod_revision: revision + 1 });

/**
 * Deletes all keys of a folder, or none if one of them was written after `seenAt`.
 * @param {string} prefix
 * @param {number | null} seenAt `null`: whatever the folder holds
 */
export async function deleteFolder(prefix, seenAt) {
  const range = rangeOf(prefix);
  const compare = seenAt === null ? [] : [isUnchanged(range, seenAt)];
  const txn = { compare, success: [{ request_delete_range: range }] };
  const { header, succeeded, responses } = await write("kv/txn", txn, Deletion);
  return { succeeded, revision: header.revision, deleted: responses[0]?.response_delete_range.deleted ?? 0 };
}

/**
 * @typedef {object} Progress
 * @property {number} deleted
 * @property {string[]} kept the keys that changed
 * @property {number[]} revisions of the transactions that deleted a key
 */

/**
 * Deletes each key unless it was written after `seenAt`. It takes one transaction if the cluster's limits allow that,
 * and is safe to repeat. `progress` also tells what was done before a failure.
 *
 * @param {string[]} keys
 * @param {number} seenAt
 * @param {Progress} progress
 */
export async function deleteKeys(keys, seenAt, progress) {
  const success = keys.map((key) => ({
    request_txn: { compare: [isUnchanged({ key: btoa(key) }, seenAt)], success: [deleteOp(key)] },
  }));
  let answer;
  try {
    answer = await write("kv/txn", { success }, Deletion);
  } catch (error) {
    if (!isTooLarge(error) || keys.length === 1) throw error;
    const half = Math.ceil(keys.length / 2);
    await deleteKeys(keys.slice(0, half), seenAt, progress);
    await deleteKeys(keys.slice(half), seenAt, progress);
    return;
  }
  const results = answer.responses.map(({ response_txn }) => response_txn);
  const deleted = results.filter(({ responses }) => responses[0]?.response_delete_range.deleted).length;
  progress.deleted += deleted;
  progress.kept.push(...keys.filter((_, at) => !results[at].succeeded));
  if (deleted) progress.revisions.push(answer.header.revision);
}
