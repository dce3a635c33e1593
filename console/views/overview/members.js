// The table of members.

import { call } from "../../api/member.js";
import { count, duration, latency, size } from "../../lib/format.js";
import { html } from "../../ui/html.js";
import { loaded } from "../../ui/load.js";
import { Card, badge, table } from "../../ui/parts.js";

/** @typedef {import("../../api/cluster.js").Member} Member */

/** @type {Record<string, string>} */
const TONES = { leader: "info", follower: "good", candidate: "warn", locked: "warn", down: "bad" };

/** @param {Member} member */
export const roleBadge = ({ role }) => badge(`role ${TONES[role] ?? ""}`, role);

/**
 * How far a member's applied index is behind the highest commit index.
 * @param {Member} member
 * @param {Member[]} all
 */
export function lagOf(member, all) {
  // The reports of one checkup are from nearly the same moment; the page's probes are not.
  const applied = member.report?.status?.applied_index ?? member.metrics?.applied;
  if (applied === undefined) return "–";
  const commits = all.map(
    ({ report, metrics }) => (member.report?.status ? report?.status?.commit_index : metrics?.commit) ?? 0,
  );
  const behind = Math.max(...commits) - applied;
  return behind > 0 ? `${count(behind)} behind` : "in sync";
}

/**
 * What is wrong with the way to a member; empty if nothing is.
 * @param {Member} member
 */
export function troubleOf({ probe, report, metrics }) {
  if (probe?.error?.failure === "login") return "does not accept this login";
  if (!metrics) return probe?.error ? `${probe.error.message}, for ${duration(Date.now() - (probe.since ?? 0))}` : "";
  return report?.reach === "UNREACHABLE" ? "other members cannot reach it" : "";
}

/**
 * Members without reports tell their version on a route of its own, which pages of other origins may not read.
 * @param {string} base
 */
const versionAt = (base) =>
  loaded(
    { id: [base], what: "the version", every: 30, load: () => call(base, "/version", {}).catch(() => ({})) },
    (answer) => answer.kvorum ?? "–",
  );

/**
 * @param {Member} member
 * @param {Member[]} all
 */
function row(member, all) {
  const { name, address, base, report, probe } = member;
  const status = report?.status;
  const trouble = troubleOf(member);
  return [
    html`<strong>${name}</strong> <span class="note">${address}</span>
      ${trouble && html`<p class="note">${trouble}</p>`}`,
    roleBadge(member),
    lagOf(member, all),
    status?.version ?? (base !== null && !base.includes("://") && probe?.metrics ? versionAt(base) : "–"),
    report?.fsync_p99_us ? latency(report.fsync_p99_us) : "–",
    status ? size(status.db_bytes) : "–",
    status ? size(report.disk_free_bytes) : "–",
    status ? duration(status.uptime_ms) : "–",
  ];
}

/** @param {{ all: Member[] }} props */
export const Members = ({ all }) => html`
  <${Card} title="Members" note=${html`<a href="#/raft">See their Raft logs</a>`}>
    ${table("Members", ["Member", "Role", "Lag", "Version", "#Fsync p99", "#Store", "#Disk free", "#Uptime"],
      all.map((member) => row(member, all)))}
  <//>`;
