// The table of members.

import { call } from "../../api/member.js";
import { count, duration, latency, size } from "../../lib/format.js";
import { html } from "../../ui/html.js";
import { loaded } from "../../ui/load.js";
import { Card, badge, table } from "../../ui/parts.js";

/** @typedef {import("../../api/cluster.js").Member} Member */

/** @type {Record<import("../../api/cluster.js").Standing, string>} */
const TONES = { up: "good", leaderless: "warn", waiting: "warn", silent: "bad", locked: "warn", unchecked: "" };

/**
 * The Raft role of a member that is up, and the standing of any other.
 * @param {Member} member
 */
function roleOf({ standing, metrics, report }) {
  if (!metrics) return standing;
  return report?.member.suffrage === "SUFFRAGE_LEARNER" ? "learner" : metrics.role;
}

/** @param {Member} member */
const toneOf = (member) => (member.standing === "up" && roleOf(member) === "leader" ? "info" : TONES[member.standing]);

/** @param {Member} member */
export const roleBadge = (member) => badge(`role ${toneOf(member)}`, roleOf(member));

/**
 * How far a member's applied index is behind the highest commit index.
 * @param {Member} member
 * @param {Member[]} all
 */
export function lagOf(member, all) {
  // Without the leader, a member cannot know how far the cluster is.
  if (member.standing !== "up") return "–";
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
 * What is wrong with a member, in a few words; empty if nothing is. The findings say more.
 * @param {Member} member
 */
export function troubleOf({ standing, probe, report }) {
  if (probe?.error?.failure === "login") return "does not accept this login";
  if (standing === "waiting") return "runs, but serves no clients";
  if (standing === "silent") return probe ? `no answer for ${duration(Date.now() - probe.since)}` : "no answer";
  if (standing === "leaderless") return "has no leader";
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
