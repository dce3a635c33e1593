// What the page knows about the members. It has two sources: its own probe of each member, and the checkup of one
// member, which asks the others. A fact counts only while it is fresh, and of two facts the newer one wins.

import { PROBE_TIMEOUT } from "./member.js";
import { endpoints, state } from "./state.js";

/**
 * @typedef {import("./member.js").Metrics} Metrics
 * @typedef {import("./state.js").Report} Report
 * @typedef {import("./state.js").Probe} Probe
 * @typedef {{ name: string, address: string, base: string | null }} Route `base` is `null` if the page cannot call it
 * @typedef {"up" | "leaderless" | "waiting" | "silent" | "locked" | "unchecked"} Standing A member that is `up` knows
 *   the leader. One that is `waiting` runs, but serves no clients. One that is `locked` wants a login.
 * @typedef {object} Facts
 * @property {Standing} standing
 * @property {Metrics | undefined} metrics of a member that is up or leaderless
 * @property {Report | undefined} report missing if it is old, or older than a change that the probes have seen
 * @property {Probe | undefined} probe missing if it is old
 * @typedef {Route & Facts} Member
 */

/** A fact is fresh for one refresh interval and this time, in which the next probe ends. */
const GRACE_MS = PROBE_TIMEOUT + 1000;

/**
 * While the refresh is paused, the page keeps its last facts, and the heading tells their time.
 * @param {number} at
 */
const isFresh = (at) => !state.settings.interval || Date.now() - at < state.settings.interval + GRACE_MS;

/** @param {string | null} base */
function freshProbe(base) {
  const probe = base === null ? undefined : state.probes.get(base);
  return probe && isFresh(probe.at) ? probe : undefined;
}

/** Whether any member has just told the page its state. */
export const isAnswering = () => [...state.probes.keys()].some((base) => freshProbe(base)?.metrics);

/** The checkup, unless it is old. */
export function currentCheckup() {
  const { checkup, checkupError } = state;
  return checkup && !checkupError && isFresh(checkup.at) && isAnswering() ? checkup : null;
}

const addressOf = (url = "") => url.replace(/^\w+:\/\//, "").replace(/\/$/, "");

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
    peers: [],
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
  [...state.balanced].map((base) => freshProbe(base)?.metrics).find((metrics) => metrics?.name === name);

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
 * The addresses that the page has, each under the name that it has last answered with.
 * @returns {Route[]}
 */
const routes = () =>
  endpoints()
    .map(withoutBalancer)
    .map((route) => ({ ...route, name: (route.base !== null && state.probes.get(route.base)?.name) || route.name }));

/** The members as the cluster lists them. The page's own list counts only until a member answers. */
function roster() {
  const listed = state.checkup?.members.map(({ member }) => member);
  if (listed) return listed.map(({ name, client_urls }) => ({ name, address: addressOf(client_urls[0]) }));
  const told = [...state.probes.values()].find(({ metrics }) => metrics)?.metrics;
  const names = told ? [told.name, ...told.peers].sort() : routes().map(({ name }) => name);
  return [...new Set(names)].map((name) => ({ name, address: "" }));
}

/**
 * @param {Route} route
 * @param {{ name: string, address: string }} member
 */
const leadsTo = (route, { name, address }) => route.name === name || route.address === address;

/** The addresses of the page's list that lead to no member of the cluster. */
export function strays() {
  const listed = roster();
  const others = routes().filter((route) => !listed.some((member) => leadsTo(route, member)));
  return others.map((route) => ({ ...route, probe: freshProbe(route.base) }));
}

/**
 * Why there are no metrics of a member.
 * @param {Probe | undefined} probe
 * @param {Report | undefined} report
 * @returns {Standing}
 */
function absence(probe, report) {
  if (probe?.error?.failure === "unavailable" || report?.waits_for) return "waiting";
  if (probe?.error?.failure === "login") return "locked";
  // The browser may have no route to a member that is well, which the first checkup will tell.
  const isCheckupAwaited = !state.checkup && !state.checkupError && isAnswering();
  return report || (probe && !isCheckupAwaited) ? "silent" : "unchecked";
}

/**
 * @param {{ name: string, address: string }} listed
 * @param {Route[]} all
 */
function factsOf(listed, all) {
  const { name } = listed;
  const own = all.filter((route) => leadsTo(route, listed));
  const route = own.find(({ base }) => freshProbe(base)?.metrics) ?? own.at(0) ?? { ...listed, base: null };
  const probe = freshProbe(route.base);
  const checkup = currentCheckup();
  const isNewer = checkup && checkup.askedAt >= (probe?.since ?? 0);
  const report = isNewer ? checkup.members.find(({ member }) => member.name === name) : undefined;
  const isRefusing = probe?.error?.failure === "unavailable";
  const metrics = isRefusing ? undefined : (probe?.metrics ?? reportedMetrics(report) ?? metricsThroughBalancer(name));
  return { ...route, name, probe, report, metrics };
}

/** @returns {Member[]} */
export function members() {
  const known = routes();
  const all = roster().map((listed) => factsOf(listed, known));
  const { leader } = leadership(all);
  return all.map((facts) => {
    const { metrics, probe, report } = facts;
    if (!metrics) return { ...facts, standing: absence(probe, report) };
    return { ...facts, standing: leader && metrics.leader === leader ? "up" : "leaderless" };
  });
}

/**
 * The leader of the newest term that any member names.
 * @param {{ metrics: Metrics | undefined }[]} all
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

/** Whether the page has asked, and has no sign of life from any member. */
export function isAllSilent() {
  const standings = members().map(({ standing }) => standing);
  const isAwaited = endpoints().some(({ base }) => !freshProbe(base));
  return !isAwaited && standings.every((standing) => standing === "silent" || standing === "unchecked");
}

/**
 * What a member that waits gives as its reason.
 * @param {Member} member
 */
export const reasonOf = ({ report, probe }) => report?.waits_for || (probe?.error?.message ?? "");

/** One member rejects tokens from before its restart. That is no reason to ask while the others accept them. */
export function needsLogin() {
  const probes = endpoints().map(({ base }) => state.probes.get(base));
  const isLockedOut =
    probes.some((probe) => probe?.error?.failure === "login") && !probes.some((probe) => probe?.metrics);
  return state.isLoginWanted || (isLockedOut && (!state.session || probes.every(Boolean)));
}
