// The ends of the members' logs side by side, with one sentence for each entry.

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
    isLive: Boolean(status || (probed && probed.lastIndex === last?.status?.last_index)),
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
 * @param {Log[]} logs
 * @param {Stage[]} stages of one entry in each log
 */
function explain(logs, stages) {
  const names = (/** @type {Stage[]} */ ...wanted) =>
    logs.filter((_, at) => wanted.includes(stages[at])).map(({ name }) => name);
  const [applied, stale, lacking] = [names("applied"), names("stale"), names("missing")];
  if (applied.length === logs.length) return "Every member has applied it.";
  if (stale.length) return `The entry on ${listed(stale)} is from a deposed leader and will be replaced.`;
  if (names("applied", "committed").length) {
    if (lacking.length) return `A majority has it, so it is committed without ${listed(lacking)}.`;
    return applied.length
      ? `It is committed, and applied on ${listed(applied)}.`
      : "It is committed and about to be applied.";
  }
  const voters = logs.filter(({ isVoter }) => isVoter);
  const holders = voters.filter(({ name }) => names("replicating").includes(name)).length;
  const majority = Math.floor(voters.length / 2) + 1;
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
    const row = [count(index), ...cells, explain(logs, stages)];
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
    <//>`;
}
