// Calls to the JSON gateway of whichever member can answer them.

import { hasNoLeader, isAnswering, leadership, members } from "./cluster.js";
import { CallError, PROBE_TIMEOUT, call, failureOf, isStatusToken } from "./member.js";
import { Permits, decode } from "./messages.js";
import { endpoints, isReadOnly, noteProbe, state, update, updates, writesGoElsewhere } from "./state.js";

/** @type {Set<{ base: string, controller: AbortController }>} */
const runningReads = new Set();
/** If no member answers, the failure that tells most is reported. */
const TELLING = ["unreachable", "unsupported", "login", "unavailable"];

/** The calls that would wait for the primary. Other sites show their own data, also while the primary is down. */
const READS_OF_KEYS = ["list", "search", "usage", "moment", "versions", "changes"].map((name) => `kvorum/${name}`);

/** The bases to try: members that follow the leader, then others that answer, then the rest. */
function candidates() {
  const { leader } = leadership(members());
  const rank = (/** @type {string} */ base) => {
    const { metrics, error } = state.probes.get(base) ?? {};
    if (metrics) return leader && metrics.leader === leader ? 0 : 1;
    // Behind a proxy, the browser may have a route only to the server of the page.
    const detour = Number(base.includes("://"));
    return detour + (error?.failure === "login" ? 2 : !error ? 4 : error.failure === "unreachable" ? 8 : 6);
  };
  return endpoints()
    .map(({ base }) => base)
    .sort((a, b) => rank(a) - rank(b));
}

/** Waits for the first probe that a member answers, so that no call begins with a silent one. */
async function firstSignOfLife() {
  const isAwaited = () => {
    const probes = endpoints().map(({ base }) => state.probes.get(base));
    return probes.includes(undefined) && !probes.some((probe) => probe?.metrics || probe?.error?.failure === "login");
  };
  if (!isAwaited()) return;
  const { promise, resolve } = Promise.withResolvers();
  const unsubscribe = updates.subscribe(() => isAwaited() || resolve(null));
  const timer = setTimeout(resolve, PROBE_TIMEOUT);
  await promise;
  unsubscribe();
  clearTimeout(timer);
}

/**
 * Moves the reads that wait for a silent member to another one, if there is one.
 * @param {string} base
 */
export function abandonReads(base) {
  if (!isAnswering()) return;
  for (const read of runningReads) if (read.base === base) read.controller.abort();
}

/**
 * @param {string} base
 * @param {string} path
 * @param {import("./member.js").Options} options
 * @param {AbortSignal} [signal]
 */
async function callOne(base, path, options, signal) {
  const read = { base, controller: new AbortController() };
  const cancel = () => read.controller.abort();
  if (!options.isWrite) runningReads.add(read);
  signal?.addEventListener("abort", cancel);
  try {
    return await call(base, `/v3/${path}`, { ...options, controller: read.controller });
  } finally {
    runningReads.delete(read);
    signal?.removeEventListener("abort", cancel);
  }
}

/**
 * Tries one member after the other. A write that may have been applied is never sent again.
 *
 * @param {string} path
 * @param {import("./member.js").Options} options
 * @param {AbortSignal} [signal]
 */
async function callAny(path, options, signal) {
  const { session = state.session } = options;
  let telling = null;
  for (const base of candidates()) {
    try {
      if (signal?.aborted) break;
      return await callOne(base, path, { ...options, session }, signal);
    } catch (error) {
      if (!(error instanceof CallError) || !TELLING.includes(error.failure)) throw error;
      // The next attempt of the user should not go to the same member.
      if (error.isUncertain && error.failure === "unreachable") noteProbe(base, { error }, Date.now());
      if (error.isUncertain) throw error;
      if (!telling || TELLING.indexOf(error.failure) > TELLING.indexOf(telling.failure)) telling = error;
      // Without a leader, every member would wait as long for the same answer.
      if (error.failure === "unavailable" && hasNoLeader()) break;
    }
  }
  if (signal?.aborted) throw new CallError("cancelled", "stopped");
  if (telling?.failure === "login" && session === state.session) update({ isLoginWanted: true });
  throw telling ?? new CallError("unreachable", "there is no member to call");
}

/** The member gives up before the page does, and can then say whether a write was applied. */
const DEADLINE = { "grpc-timeout": "8S" };

/**
 * A linearizable read. Without a leader it is a local read, and the page says so.
 *
 * @template T
 * @param {string} path below `/v3/`
 * @param {object} json
 * @param {T} shape
 * @param {AbortSignal} [signal]
 * @param {Record<string, string>} [metadata]
 */
export async function read(path, json, shape, signal, metadata) {
  await firstSignOfLife();
  const headers = { ...DEADLINE, ...metadata };
  const local = { ...headers, "kvorum-consistency": "local" };
  const options = hasNoLeader()
    ? { json: { ...json, serializable: true }, headers: local }
    : { json, headers: writesGoElsewhere() && READS_OF_KEYS.includes(path) ? local : headers };
  return decode(shape, await callAny(path, options, signal));
}

/**
 * Exchanges a password for a token. The call does not carry the old token, which members may reject.
 * If no member has a leader, the token is good only for the state of the members.
 *
 * @param {string} name
 * @param {string} password
 */
export async function authenticate(name, password) {
  const path = "auth/authenticate";
  const headers = { ...DEADLINE, "Grpc-Metadata-Kvorum-Status-Login": "true" };
  const options = { json: { name, password }, headers, session: null };
  await firstSignOfLife();
  const first = await callAny(path, options);
  const running = candidates().filter((base) => state.probes.get(base)?.error?.failure !== "unreachable");
  if (!isStatusToken(first.token) || running.length < 2) return String(first.token);
  // That member may only be cut off from the others.
  const answers = await Promise.all(running.map((base) => callOne(base, path, options).catch(() => first)));
  return String((answers.find(({ token }) => !isStatusToken(token)) ?? first).token);
}

/**
 * The user of an API token; empty if authentication is off. It needs no leader.
 * @param {string} token
 */
export async function userOfToken(token) {
  const options = { json: {}, headers: { ...DEADLINE, "kvorum-consistency": "local" }, session: { user: "", token } };
  await firstSignOfLife();
  return decode(Permits, await callAny("kvorum/permits", options)).user;
}

/**
 * Ends the token of a login at all members. They refuse that for an API token and a JWT.
 * Resolves to `false` if none answers.
 * @param {import("./member.js").Session} session
 */
export async function endToken(session) {
  if (isStatusToken(session.token)) return true;
  for (const base of candidates()) {
    const options = { method: "POST", headers: DEADLINE, session };
    const failure = await call(base, "/v1/logout", options).then(() => null, failureOf);
    if (failure !== "unreachable" && failure !== "unavailable") return true;
  }
  return false;
}

/**
 * @template T
 * @param {string} path below `/v3/`
 * @param {object} json
 * @param {T} shape
 * @param {Record<string, string>} [metadata]
 */
export async function write(path, json, shape, metadata) {
  if (isReadOnly()) throw new CallError("refused", "the console is read-only");
  return decode(shape, await callAny(path, { json, headers: { ...DEADLINE, ...metadata }, isWrite: true }));
}
