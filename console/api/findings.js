// What is wrong, and the cluster in one line. Findings about who answers and who leads follow from `cluster.js`, so
// they agree with the table of members. They have the words of `kvorum doctor` where the checkup finds the same.

import { listed, plural, sentence } from "../lib/format.js";
import { currentCheckup, isAllSilent, leadership, members, needsLogin, reasonOf, strays } from "./cluster.js";
import { messageOf } from "./member.js";
import { state } from "./state.js";

/**
 * @typedef {typeof import("./messages.js").Finding} Finding
 * @typedef {import("./cluster.js").Member} Member
 */

/** The codes of the checkup's findings that count only where the page agrees. */
const ABOUT_REACH = ["no-leader", "member-down", "cut-off"];
const BRING_BACK = "Start the members that are down, or repair the network.";

/**
 * @param {"CRITICAL" | "WARNING"} severity
 * @param {string[]} texts the problem, its cause and the advice
 * @returns {Finding}
 */
const finding = (severity, [problem, cause, advice]) =>
  ({ code: "", severity, member: "", problem, cause, advice, command: "kvorum status" });

/**
 * @param {string} code
 * @param {string} [name] of a member
 */
const reported = (code, name = "") =>
  currentCheckup()?.findings.find((found) => found.code === code && found.member === name);

function allSilent() {
  const chosen = state.settings.members?.map(({ address }) => address);
  return finding("CRITICAL", chosen
    ? ["No member answers.", `This page calls only the addresses in its Settings: ${listed([...new Set(chosen)])}.`,
      "Correct them, or choose “Use the cluster's list” there."]
    : ["No member answers.", "They are stopped or hang, or this browser cannot reach them.", BRING_BACK]);
}

const noLeader = () =>
  reported("no-leader") ??
  finding("CRITICAL", [
    "No member knows a leader, so writes fail.",
    "An election is in progress, or fewer than a majority of the members reach each other.",
    BRING_BACK,
  ]);

/**
 * @param {Member} member
 * @param {boolean} hasLeader
 */
function ofMember(member, hasLeader) {
  const { name, standing, report, probe } = member;
  const severity = report?.member.suffrage === "SUFFRAGE_LEARNER" ? "WARNING" : "CRITICAL";
  if (standing === "waiting") {
    const problem = `${name} runs, but takes no part in the cluster.`;
    const cause = sentence(reasonOf(member), false);
    return finding(severity, [problem, cause, "Do what its message says, or read its log."]);
  }
  if (standing === "silent" && !reported("idle-learner", name)) {
    const cause = sentence(probe?.error?.message ?? "it is stopped or hangs");
    const own = finding(severity, [`${name} does not answer.`, cause, "Start it, or repair the network."]);
    return (report && reported("member-down", name)) ?? own;
  }
  if (standing !== "leaderless" || !hasLeader) return null;
  const [problem, cause] = [`${name} is cut off from the majority.`, "It runs, but does not hear the leader."];
  return reported("cut-off", name) ?? finding(severity, [problem, cause, "Repair the network."]);
}

/**
 * A member that the page reaches and the checkup does not, while it still knows the leader.
 * @param {Member} member
 */
function unreached({ name, standing, report }) {
  if (standing !== "up" || report?.reach !== "UNREACHABLE") return null;
  const cause = "It answers this page, but has not answered the member that checked the cluster.";
  return finding("WARNING", [`${name} was not checked.`, cause, "If that lasts, check the members' network."]);
}

/** @param {ReturnType<typeof strays>[number]} stray */
function ofStray({ address, probe }) {
  if (!probe) return null;
  const list = state.settings.members ? "the Settings of this page" : "the endpoints of this page";
  const cause = probe.metrics ? `It answers as ${probe.metrics.name}.` : sentence(messageOf(probe.error));
  return finding("WARNING", [`${address} leads to no member of this cluster.`, cause, `Correct it in ${list}.`]);
}

function oldCheckup() {
  if (!state.checkup || currentCheckup()) return null;
  const cause = state.checkupError ? sentence(messageOf(state.checkupError)) : "No member has answered the last check.";
  return finding("WARNING", ["The checks are out of date.", cause, "The page keeps trying."]);
}

/** The most severe first. */
export function findings() {
  if (needsLogin()) return [];
  const all = members();
  const [isAnyUp, hasLeader] = [all.some(({ metrics }) => metrics), Boolean(leadership(all).leader)];
  const ofReach = isAllSilent()
    ? [allSilent()]
    : [
        isAnyUp && !hasLeader ? noLeader() : null,
        ...all.map((member) => ofMember(member, hasLeader) ?? unreached(member)),
        ...strays().map(ofStray),
        isAnyUp ? oldCheckup() : null,
      ];
  const others = state.checkup?.findings.filter(({ code }) => !ABOUT_REACH.includes(code)) ?? [];
  const rank = (/** @type {Finding} */ { severity }) => Number(severity !== "CRITICAL");
  return [...ofReach.filter((found) => found !== null), ...others].sort((a, b) => rank(a) - rank(b));
}

/** Whether all checks have just passed. */
export const isHealthy = () =>
  Boolean(currentCheckup()) && members().every(({ standing }) => standing === "up") && findings().length === 0;

/** @param {Member[]} all */
function census(all) {
  const named = (/** @type {import("./cluster.js").Standing} */ wanted) =>
    all.filter(({ standing }) => standing === wanted).map(({ name }) => name);
  const [up, apart, waiting, unchecked] = [named("up"), named("leaderless"), named("waiting"), named("unchecked")];
  const { term, leader } = leadership(all);
  const counts = [
    `${up.length + apart.length} of ${plural(all.length, "member")} up`,
    waiting.length && `${waiting.length} waiting`,
    unchecked.length && `${unchecked.length} not checked yet`,
  ].filter(Boolean).join(", ");
  // Only a member that is up reports whether there is a leader.
  if (!leader) return apart.length ? `${counts} · no leader` : counts;
  return `${counts} · ${leader} leads in term ${term}${apart.length ? `, without ${listed(apart)}` : ""}`;
}

/**
 * The cluster in one line, and its worst finding.
 * @returns {{ tone: string, text: string, worst?: Finding }}
 */
export function summary() {
  if (state.configError) return { tone: "bad", text: `Cannot read the list of members: ${state.configError}` };
  if (needsLogin()) return { tone: "warn", text: "Log in to see this cluster" };
  if (state.config && isAllSilent()) return { tone: "bad", text: "No member answers" };
  const all = members();
  const isAnyRunning = all.some(({ metrics, standing }) => metrics || standing === "waiting");
  if (!isAnyRunning) return { tone: "", text: "Connecting …" };
  const worst = findings().at(0);
  if (worst) return { tone: worst.severity === "CRITICAL" ? "bad" : "warn", text: census(all), worst };
  return { tone: isHealthy() && state.settings.interval ? "good" : "", text: census(all) };
}
