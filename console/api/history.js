// The past of keys: moments, recent changes, and undo.

import { time } from "../lib/format.js";
import { BEGINNING_BYTES } from "../lib/secrets.js";
import { read, write } from "./gateway.js";
import { failureOf } from "./member.js";
import { Changes, Moment, Undo, Versions } from "./messages.js";

/**
 * @typedef {typeof import("./messages.js").Version} Version
 * @typedef {typeof import("./messages.js").UndoStep} UndoStep
 * @typedef {{ revision: number, time_ms: number, puts: number, deletes: number, examples: Version[] }} Change
 * @typedef {{ prefix: string, to: number, until: number, revision?: number, force?: boolean,
 *   includeLeased?: boolean }} UndoJob
 * @typedef {object} UndoResult
 * @property {number} revision
 * @property {Record<string, number>} counts by verdict
 * @property {Record<string, Record<string, number>>} actions counts by action, then by verdict
 * @property {UndoStep[]} reverts
 * @property {UndoStep[]} others
 * @property {Set<number>} revisions the first few that created or last wrote the keys, and one more if there are others
 * @property {number} expiring how many keys would get back a lease that has not ended
 * @property {boolean} [hasLeased] some key has a live lease
 * @property {boolean} [isRepeated] a page was sent again; keys that its first attempt reverted are not counted
 */

const CHANGES_SHOWN = 50;
const EXAMPLES_MAX = 3;
const STEPS_SHOWN = 50;
/** For how long a page of an undo is tried again, and the pause between two attempts, in ms. */
const [RETRY_FOR, RETRY_PAUSE] = [15000, 300];
/** A time of day may be this far ahead and still mean today, as for the commands, in ms. */
const CLOCK_TOLERANCE = 60000;
/** So many revisions of an undo are searched for changes outside its folder. */
const REVISIONS_CHECKED = 20;
/** @type {Record<string, number>} */
const UNIT_MS = { s: 1000, m: 60000, h: 3600000, d: 86400000 };
const REVISION = /^(?:(?:at )?revision )?([1-9]\d{0,14}|[1-9]\d{0,2}(?:,\d{3}){1,4})(?: \(.*\))?$/i;
const AGO = /^(\d+(?:\.\d+)?) *(s|secs?|seconds?|m|mins?|minutes?|h|hours?|d|days?)(?: +ago)?$/i;

/**
 * When the clock has last shown a time such as `14:05`.
 * @param {string} text
 */
function lastTimeOfDay(text) {
  const day = new Date();
  const at = () => Date.parse(`${day.toDateString()} ${text}`);
  if (at() > Date.now() + CLOCK_TOLERANCE) day.setDate(day.getDate() - 1);
  return at();
}

/**
 * The revision that a user means by `1234`, `10 minutes ago`, `14:05` or `2030-01-31 14:05`, in local time.
 *
 * @param {string} text
 * @param {AbortSignal} signal
 */
export function momentOf(text, signal) {
  const ask = (/** @type {object} */ request) => read("kvorum/moment", request, Moment, signal);
  const revision = REVISION.exec(text);
  if (revision) return ask({ revision: revision[1].replace(/,/g, "") });
  const ago = AGO.exec(text);
  if (ago) return ask({ ago_ms: Math.round(Number(ago[1]) * UNIT_MS[ago[2][0].toLowerCase()]) });
  const time_ms = /^\d\d?:\d\d(:\d\d)?$/.test(text)
    ? lastTimeOfDay(text)
    : Date.parse(/^\d{4}-\d\d-\d\d[ T]\d/.test(text) ? text.replace(" ", "T") : "");
  if (time_ms > 0) return ask({ time_ms });
  throw new Error(`“${text}” is not a revision or a time: write 1234, 10 minutes ago, 14:05 or 2030-01-31 14:05`);
}

/** @param {{ revision: number, time_ms: number }} moment */
export const describeMoment = ({ revision, time_ms }) => `revision ${revision}${time_ms ? ` (${time(time_ms)})` : ""}`;

/**
 * @param {string} key
 * @param {{ revision: number, limit: number, value_bytes_max?: number }} request
 * @param {AbortSignal} signal
 */
export const versionsOf = (key, request, signal) =>
  read("kvorum/versions", { key: btoa(key), ...request }, Versions, signal);

/**
 * When a key was last written. A compaction drops the times of old revisions: the change then `isEarlier` than the
 * oldest time that is kept. `time_ms` is 0 if the members have no time for it.
 *
 * @typedef {{ time_ms: number, isEarlier: boolean }} ChangeTime
 * @param {{ mod_revision: number }} record
 * @param {AbortSignal} signal
 * @returns {Promise<ChangeTime>}
 */
export async function changeTimeOf({ mod_revision }, signal) {
  try {
    const { time_ms } = await read("kvorum/moment", { revision: mod_revision }, Moment, signal);
    return { time_ms, isEarlier: false };
  } catch (error) {
    if (failureOf(error) !== "refused") throw error;
    const { oldest_revision, oldest_time_ms } = await read("kvorum/moment", {}, Moment, signal);
    if (mod_revision >= oldest_revision) throw error;
    return { time_ms: oldest_time_ms, isEarlier: true };
  }
}

/**
 * The last revisions in a span that changed a prefix, the newest first.
 *
 * @param {string} prefix
 * @param {number} after
 * @param {number} revision
 * @param {AbortSignal} signal
 */
async function changesIn(prefix, after, revision, signal) {
  /** @type {Change[]} */
  const changes = [];
  let start = "";
  do {
    const request = {
      prefix: btoa(prefix),
      after,
      revision,
      start: btoa(start),
      limit: 5000,
      value_bytes_max: BEGINNING_BYTES,
    };
    const page = await read("kvorum/changes", request, Changes, signal);
    for (const version of page.changes) {
      if (changes[0]?.revision !== version.revision) {
        changes.unshift({ revision: version.revision, time_ms: version.time_ms, puts: 0, deletes: 0, examples: [] });
        changes.splice(CHANGES_SHOWN);
      }
      changes[0][version.deleted ? "deletes" : "puts"] += 1;
      if (changes[0].examples.length < EXAMPLES_MAX) changes[0].examples.push(version);
    }
    start = page.next;
  } while (start);
  return changes;
}

/**
 * The newest changes of a prefix. The server lists changes from old to new, so this reads growing spans of revisions
 * backwards until it has enough. `olderFrom` is the revision at which to go on, or 0 at the end of the history.
 *
 * @typedef {{ changes: Change[], newest: number, olderFrom: number, moment: typeof Moment }} Feed
 * @param {string} prefix
 * @param {number} upTo 0: the newest revision
 * @param {Feed | undefined} known an earlier result, to which only newer changes are added
 * @param {AbortSignal} signal
 * @returns {Promise<Feed>}
 */
export async function recentChanges(prefix, upTo, known, signal) {
  const moment = await read("kvorum/moment", {}, Moment, signal);
  const newest = Math.max(known?.newest ?? 0, Math.min(upTo || Infinity, moment.newest_revision));
  const floor = Math.max(1, moment.oldest_revision, known?.newest ?? 0);
  /** @type {Change[]} */
  let changes = [];
  let reached = newest;
  for (let round = 0; round < 12 && reached > floor && changes.length < CHANGES_SHOWN; round++) {
    const after = Math.max(floor, reached - Math.min(64 * 4 ** round, 20000));
    changes.push(...(await changesIn(prefix, after, reached, signal)));
    reached = after;
  }
  if (known && reached <= known.newest) [changes, reached] = [[...changes, ...known.changes], known.olderFrom];
  if (changes.length >= CHANGES_SHOWN) reached = changes[CHANGES_SHOWN - 1].revision - 1;
  const olderFrom = reached > Math.max(1, moment.oldest_revision) ? reached : 0;
  return { changes: changes.slice(0, CHANGES_SHOWN), newest, olderFrom, moment };
}

/** @param {Version | null | undefined} version */
export const isLeased = (version) => Boolean(Number(version?.lease));

/**
 * What an undo does to a key.
 * @param {UndoStep} step
 */
export function actionOf({ difference: { before, after } }) {
  if (!before || before.deleted) return "delete";
  return after && !after.deleted ? "revert" : "restore";
}

/**
 * Applies a page of a plan, through another member if one fails. With the revision of the plan, a repetition is safe.
 *
 * @param {object} request
 * @param {Record<string, string> | undefined} metadata
 * @param {AbortSignal} signal
 * @param {() => void} onRepeat
 */
async function applyPage(request, metadata, signal, onRepeat) {
  for (let deadline = 0; ; ) {
    try {
      return await write("kvorum/undo", request, Undo, metadata);
    } catch (error) {
      deadline ||= Date.now() + RETRY_FOR;
      if (!["unreachable", "unavailable"].includes(failureOf(error) ?? "") || Date.now() >= deadline) throw error;
      await new Promise((resolve) => setTimeout(resolve, RETRY_PAUSE));
      if (signal.aborted) throw error;
      onRepeat();
    }
  }
}

/**
 * Plans an undo, or applies it, page by page. Counts all steps by verdict, and keeps the first ones.
 *
 * @param {"plan" | "apply"} mode
 * @param {UndoJob} job
 * @param {AbortSignal} signal
 * @param {(result: UndoResult) => void} [onProgress]
 */
export async function undo(mode, { includeLeased, ...job }, signal, onProgress) {
  const metadata = includeLeased ? { "kvorum-include-leased": "true" } : undefined;
  /** @type {UndoResult} */
  const result = { revision: job.revision ?? 0, counts: {}, actions: { restore: {}, revert: {}, delete: {} },
    reverts: [], others: [], revisions: new Set(), expiring: 0 };
  let start = "";
  do {
    if (signal.aborted) throw new Error("stopped");
    const request = {
      ...job,
      prefix: btoa(job.prefix),
      revision: result.revision,
      start: btoa(start),
      value_bytes_max: BEGINNING_BYTES,
    };
    const page = await (mode === "plan"
      ? read("kvorum/plan-undo", request, Undo, signal, metadata)
      : applyPage(request, metadata, signal, () => (result.isRepeated = true)));
    result.revision ||= page.revision;
    for (const step of page.steps) {
      const { before, after } = step.difference;
      for (const revision of after ? [after.create_revision, after.revision] : []) {
        if (revision > job.to && result.revisions.size <= REVISIONS_CHECKED) result.revisions.add(revision);
      }
      if (isLeased(before) && step.verdict !== "LEASE_ENDED") result.expiring += 1;
      if (isLeased(after)) {
        result.hasLeased = true;
        // The protocol has no verdict for a key that its lease protects.
        step.verdict ||= "LEASED";
      }
      result.counts[step.verdict] = (result.counts[step.verdict] ?? 0) + 1;
      const ofAction = result.actions[actionOf(step)];
      ofAction[step.verdict] = (ofAction[step.verdict] ?? 0) + 1;
      const shown = step.verdict === "REVERT" ? result.reverts : result.others;
      if (shown.length < STEPS_SHOWN) shown.push(step);
    }
    onProgress?.(result);
    start = page.next;
  } while (start);
  return result;
}

/**
 * The keys outside a prefix that the revisions of a plan have changed as well, as a rename does.
 *
 * @param {string} prefix
 * @param {UndoResult} plan
 * @param {AbortSignal} signal
 * @returns {Promise<{ keys: string[], isComplete: boolean }>}
 */
export async function changedOutside(prefix, { revisions }, signal) {
  const [keys, checked] = [new Set(), [...revisions].slice(0, REVISIONS_CHECKED)];
  let isComplete = checked.length === revisions.size;
  for (const revision of checked) {
    const page = await read("kvorum/changes", { after: revision - 1, revision, limit: 10000 }, Changes, signal);
    for (const { key } of page.changes) if (!key.startsWith(prefix)) keys.add(key);
    isComplete &&= !page.next;
  }
  return { keys: [...keys].sort(), isComplete };
}
