// The members and the health of the cluster, from the page's own probes and from the checkup of one member.

import { listed, plural } from "../lib/format.js";
import { endpoints, state } from "./state.js";

/**
 * @typedef {import("./member.js").Metrics} Metrics
 * @typedef {import("./state.js").Report} Report
 * @typedef {object} Member
 * @property {string} name
 * @property {string} address
 * @property {string | null} base `null` if the page has no address for it
 * @property {string} role a Raft role, or `learner`, `down`, `locked` or `connecting`
 * @property {Metrics | undefined} metrics
 * @property {Report | undefined} report
 * @property {import("./state.js").Probe | undefined} probe
 */

const addressOf = (url = "") => url.replace(/^\w+:\/\//, "");

/** @param {string} id */
export const nameOf = (id) => state.checkup?.members.find(({ member }) => member.id === id)?.member.name ?? "";

/**
 * @param {Report | undefined} report
 * @returns {Metrics | undefined}
 */
function reportedMetrics(report) {
  if (!report?.status) return undefined;
  const { role, term, leader_id, commit_index, applied_index, last_index, last_term } = report.status;
  return {
    name: report.member.name,
    leader: nameOf(leader_id),
    role: role.replace(/^ROLE_(PRE_)?/, "").toLowerCase(),
    term,
    commit: commit_index,
    applied: applied_index,
    lastIndex: last_index,
    lastTerm: last_term,
  };
}

/**
 * Without a checkup, the page knows at least the member that a balancer chose last.
 * @param {string} name
 */
const metricsThroughBalancer = (name) =>
  [...state.balanced].map((base) => state.probes.get(base)?.metrics).find((metrics) => metrics?.name === name);

/**
 * Notes a balancer: another member of the cluster has answered at the address of this one.
 * @param {string} base
 * @param {string} answered the name in the answer
 */
export function noteBalancer(base, answered) {
  const known = state.config?.members ?? [];
  const own = known.find((endpoint) => endpoint.base === base);
  // The user's list has names of the user's choice, and `kvorum ui` names an unknown member after its address.
  if (state.settings.members || !own || own.name === own.address || own.name === answered) return;
  const names = [...known, ...(state.checkup?.members.map(({ member }) => member) ?? [])].map(({ name }) => name);
  if (names.includes(answered)) state.balanced.add(base);
}

/**
 * A balancer's address belongs to no member. The member that is listed with it is called at its own URL, like the
 * others. Where the page cannot do that, it is shown as they report it.
 * @param {import("./member.js").Endpoint} endpoint
 */
function withoutBalancer(endpoint) {
  if (state.settings.members || !state.balanced.has(endpoint.base)) return endpoint;
  const ownUrl = state.config?.own_url;
  const reported = state.checkup?.members.find(({ member }) => member.name === endpoint.name)?.member.client_urls[0];
  const isCallable = ownUrl && ownUrl !== location.origin && state.session?.token !== "";
  return { name: endpoint.name, address: addressOf(ownUrl || reported), base: isCallable ? ownUrl : null };
}

/**
 * @param {{ name: string, address: string, base: string | null }} endpoint
 * @returns {Member}
 */
function describe({ name: givenName, address, base }) {
  const probe = base === null ? undefined : state.probes.get(base);
  const name = probe?.name ?? givenName;
  const report = state.checkup?.members.find(({ member }) => member.name === name);
  // The browser may have no route to a member that is well.
  const metrics = probe?.metrics ?? reportedMetrics(report) ?? metricsThroughBalancer(name);
  const isLearner = metrics && report?.member.suffrage === "SUFFRAGE_LEARNER";
  const silence = probe?.error?.failure === "login" ? "locked" : probe || base === null ? "down" : "connecting";
  return { name, address, base, probe, report, metrics, role: isLearner ? "learner" : (metrics?.role ?? silence) };
}

export function members() {
  const called = endpoints().map(withoutBalancer).map(describe);
  const others = (state.settings.members ? [] : (state.checkup?.members ?? []))
    .filter(({ member }) => !called.some(({ name }) => name === member.name))
    .map(({ member }) => describe({ name: member.name, address: addressOf(member.client_urls[0]), base: null }));
  return [...called, ...others];
}

/**
 * The leader of the newest term that any member names.
 * @param {Member[]} all
 */
export function leadership(all) {
  const up = all.flatMap(({ metrics }) => metrics ?? []);
  const term = Math.max(0, ...up.map((metrics) => metrics.term));
  return { term, leader: up.find((metrics) => metrics.term === term && metrics.leader)?.leader ?? "" };
}

export function hasNoLeader() {
  const all = members();
  return all.some(({ metrics }) => metrics) && !leadership(all).leader;
}

/** One member rejects tokens from before its restart. That is no reason to ask while the others accept them. */
export function needsLogin() {
  const probes = endpoints().map(({ base }) => state.probes.get(base));
  const isLockedOut =
    probes.some((probe) => probe?.error?.failure === "login") && !probes.some((probe) => probe?.metrics);
  return state.isLoginWanted || (isLockedOut && (!state.session || probes.every(Boolean)));
}

/** The cluster in one line. */
export function summary() {
  if (state.configError) return { tone: "bad", text: `Cannot read the list of members: ${state.configError}` };
  const all = members();
  const up = all.filter(({ metrics }) => metrics).length;
  if (!up && needsLogin()) return { tone: "warn", text: "Log in to see this cluster" };
  if (!all.length || all.some(({ role }) => role === "connecting")) return { tone: "", text: "Connecting …" };
  if (!up) return { tone: "bad", text: "No member answers" };
  // Behind a proxy, only the checkup tells of the other members.
  const isCheckupAwaited = !state.checkup && !state.checkupError && !needsLogin();
  if (up < all.length && isCheckupAwaited) return { tone: "", text: "Connecting …" };
  const { term, leader } = leadership(all);
  const text = `${up} of ${plural(all.length, "member")} up`;
  if (!leader) return { tone: "bad", text: `${text} · no leader` };
  const apart = all.filter(({ metrics }) => metrics && metrics.leader !== leader).map(({ name }) => name);
  const rest = apart.length ? `, without ${listed(apart)}` : "";
  return {
    tone: up === all.length && !rest ? "good" : "warn",
    text: `${text} · ${leader} leads in term ${term}${rest}`,
  };
}
