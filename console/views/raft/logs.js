// The ends of the members' logs side by side, with one sentence for each entry.

import { state } from "../../api/state.js";
import { termStarts, timeline } from "../../api/timeline.js";
import { count, listed } from "../../lib/format.js";
import { html } from "../../ui/html.js";
import { Card, skeleton, table } from "../../ui/parts.js";

/**
 * @typedef {import("../../api/state.js").Report} Report
 * @typedef {{ name: string, isLive: boolean, isVoter: boolean, status: Report["status"], entries: Report["log"] }} Log
 * @typedef {"applied" | "committed" | "replicating" | "stale" | "missing" | "unknown"} Stage
 */

/** Entries shown at the end of the longest log, and at the end of each other one. */
const [HEAD, TAIL] = [10, 2];
const KINDS =
  "A “session” entry registers a client, so that a retry of its write applies only once. A “clock” entry records the " +
  "time, by which the history is searched.";
const DEMO_KINDS = " To measure each pause, the demo's own client deletes a key that does not exist.";
/** @type {Record<Stage, string>} */
const WORDS = {
  applied: "applied",
  committed: "committed",
  replicating: "not committed",
  stale: "to be replaced",
  missing: "missing",
  unknown: "unknown",
};

/**
 * @param {Report} report
 * @param {import("../../api/cluster.js").Member[]} all
 * @returns {Log}
 */
function logOf({ member, status }, all) {
  const last = timeline.get(member.name)?.report;
  // The page may reach a member that the other members do not.
  const probed = all.find(({ name }) => name === member.name)?.metrics;
  return {
    name: member.name,
    isLive: Boolean(probed && (status || probed.lastIndex === last?.status?.last_index)),
    isVoter: member.suffrage !== "SUFFRAGE_LEARNER",
    status: status ?? last?.status ?? null,
    // A restarted member may have replaced the entries that it reported before.
    entries: last && (!status || status.last_term === last.status?.last_term) ? last.log : [],
  };
}

/**
 * @param {Log} log
 * @param {number} index
 */
const entryAt = ({ entries }, index) => entries.find((entry) => entry.index === index);

/**
 * @param {Log} log
 * @param {number} index
 * @returns {Stage}
 */
function stageOf(log, index) {
  if (!log.status) return "unknown";
  if (index > log.status.last_index) return log.isLive ? "missing" : "unknown";
  if (index <= log.status.applied_index) return "applied";
  if (index <= log.status.commit_index) return "committed";
  // Terms never fall along the committed log.
  const term = entryAt(log, index)?.term ?? Infinity;
  return termStarts.some((start) => start.term > term && start.index <= index) ? "stale" : "replicating";
}

/**
 * The most voters that are shown with the same entry at an index. Entries are the same if their terms are, or if both
 * are committed.
 *
 * @param {Log[]} logs
 * @param {Stage[]} stages of the index in each log
 * @param {number} index
 */
function holdersOf(logs, stages, index) {
  const copies = logs.flatMap((log, at) =>
    log.isVoter && stages[at] !== "missing" && stages[at] !== "unknown"
      ? [{ term: entryAt(log, index)?.term, isCommitted: stages[at] === "applied" || stages[at] === "committed" }]
      : []);
  const committed = copies.filter(({ isCommitted }) => isCommitted);
  /** @type {(one: (typeof copies)[number], other: (typeof copies)[number]) => boolean} */
  const isSame = (one, other) =>
    one === other || (one.isCommitted && other.isCommitted) || (one.term !== undefined && one.term === other.term);
  const meant = committed.length ? committed : copies;
  return Math.max(0, ...meant.map((one) => copies.filter((other) => isSame(one, other)).length));
}

/**
 * @param {Log[]} logs
 * @param {Stage[]} stages of one index in each log
 * @param {number} index
 */
function explain(logs, stages, index) {
  const names = (/** @type {Stage[]} */ ...wanted) =>
    logs.filter((_, at) => wanted.includes(stages[at])).map(({ name }) => name);
  const [applied, stale, lacking] = [names("applied"), names("stale"), names("missing")];
  if (applied.length === logs.length) return "Every member has applied it.";
  if (stale.length) return `The entry on ${listed(stale)} is from a deposed leader and will be replaced.`;
  const voters = logs.filter(({ isVoter }) => isVoter);
  const [holders, majority] = [holdersOf(logs, stages, index), Math.floor(voters.length / 2) + 1];
  if (names("applied", "committed").length) {
    // The logs were read at slightly different times, so a committed entry may show on fewer members than have it.
    if (lacking.length && holders >= majority)
      return `A majority has it, so it is committed without ${listed(lacking)}.`;
    return applied.length
      ? `It is committed, and applied on ${listed(applied)}.`
      : "It is committed and about to be applied.";
  }
  if (holders >= majority) return "A majority has it; it is committed when a leader has their confirmation.";
  return `It is being replicated: it is on ${holders} of ${voters.length} voters, and a commit needs ${majority}.`;
}

/**
 * The indexes around the ends of all logs, the highest first.
 * @param {Log[]} logs
 */
function indexesOf(logs) {
  const heads = logs.flatMap(({ status }) => status?.last_index ?? []);
  const below = (/** @type {number} */ head) =>
    Array.from({ length: head === Math.max(...heads) ? HEAD : TAIL }, (_, at) => head - at);
  return [...new Set(heads.flatMap(below))].filter((index) => index > 0).sort((a, b) => b - a);
}

/** @param {{ reports: Report[], all: import("../../api/cluster.js").Member[] }} props */
export function Logs({ reports, all }) {
  const logs = reports.map((report) => logOf(report, all));
  const indexes = indexesOf(logs);
  const rows = indexes.flatMap((index, at) => {
    const stages = logs.map((log) => stageOf(log, index));
    // Applied entries are the same on all members, so another member can describe one from before a restart.
    const applied = logs
      .map((log, column) => (stages[column] === "applied" ? entryAt(log, index) : undefined))
      .find(Boolean);
    const cells = logs.map((log, column) => {
      const stage = stages[column];
      const entry = entryAt(log, index) ?? (stage === "applied" ? applied : undefined);
      const what =
        stage !== "missing" &&
        stage !== "unknown" &&
        html`<b>${entry?.kind ?? "entry"}</b>${entry && html`<small>term ${entry.term}</small>`}`;
      return html`<span class="entry ${stage}">${what}<em>${WORDS[stage]}</em></span>`;
    });
    const row = [count(index), ...cells, explain(logs, stages, index)];
    const skipped = at ? indexes[at - 1] - index - 1 : 0;
    return skipped
      ? [["⋮", ...logs.map(() => ""), html`<span class="note">${count(skipped)} more</span>`], row]
      : [row];
  });
  const headings = logs.map(({ name, isLive, status }) =>
    isLive ? name : `${name} (${status ? "last seen" : "no report"})`,
  );
  return html`
    <${Card} title="Logs" note="newest entry first">
      <div class="logs">
        ${rows.length ? table("Log entries", ["#Index", ...headings, "What happens"], rows) : skeleton()}</div>
      <p class="note">${KINDS}${state.config?.demo && DEMO_KINDS}</p>
    <//>`;
}
