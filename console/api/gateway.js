// Calls to the JSON gateway of whichever member can answer them.

import { hasNoLeader, leadership, members } from "./cluster.js";
import { CallError, call, isStatusToken } from "./member.js";
import { decode } from "./messages.js";
import { endpoints, isReadOnly, state, update, writesGoElsewhere } from "./state.js";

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
    const probe = state.probes.get(base);
    // Behind a proxy, the browser may have a route only to the server of the page.
    if (!probe?.metrics) return (probe ? 4 : 2) + Number(base.includes("://"));
    return leader && probe.metrics.leader === leader ? 0 : 1;
  };
  return endpoints()
    .map(({ base }) => base)
    .sort((a, b) => rank(a) - rank(b));
}

/**
 * Moves the reads that wait for a silent member to another one.
 * @param {string} base
 */
export function abandonReads(base) {
  if (![...state.probes.values()].some(({ metrics }) => metrics)) return;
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
      if (error.isUncertain && error.failure === "unreachable") {
        state.probes.set(base, { name: state.probes.get(base)?.name, error, since: Date.now() });
      }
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
  const first = await callAny(path, options);
  const running = candidates().filter((base) => state.probes.get(base)?.error?.failure !== "unreachable");
  if (!isStatusToken(first.token) || running.length < 2) return String(first.token);
  // That member may only be cut off from the others.
  const answers = await Promise.all(running.map((base) => callOne(base, path, options).catch(() => first)));
  return String((answers.find(({ token }) => !isStatusToken(token)) ?? first).token);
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
