// One member as the page calls it: the HTTP request, the meaning of its failures, and the REST routes.

import { keptSecret } from "../lib/storage.js";

/**
 * @typedef {{ user: string, token: string }} Session a user who is logged in; the user of a certificate has no token
 * @typedef {{ name: string, address: string, base: string }} Endpoint a member, and the prefix of its URLs
 * @typedef {Awaited<ReturnType<typeof probe>>} Metrics
 * @typedef {"unreachable" | "unavailable" | "login" | "denied" | "unsupported" | "missing" | "cancelled" |
 *   "refused"} Failure
 * @typedef {object} Options
 * @property {string} [method]
 * @property {unknown} [json] the body
 * @property {Record<string, string>} [headers]
 * @property {number} [timeout] in ms
 * @property {Session | null} [session]
 * @property {AbortController} [controller] cancels the call
 * @property {boolean} [isWrite]
 */

/** A member that has not answered for so long is silent, in ms. */
export const PROBE_TIMEOUT = 2000;
/** A member that is not ready gives up in time to say why. */
const PROBE_DEADLINE = { "grpc-timeout": "1S" };
/** How long other calls may take, in ms. The member gives up earlier and says why. */
const CALL_TIMEOUT = 10000;
/** What a member without a leader shows to a user whose login it has checked alone. */
const STATUS_PATHS = ["/status", "/raft/info", "/version", "/v3/kvorum/checkup"];

/** @param {string} [token] */
export const isStatusToken = (token) => Boolean(token?.startsWith("status:"));

/** The secret from this page's URL, for a browser without storage. */
let ownSecret = "";

/**
 * Sends the secret from the URL of `kvorum ui` with all further calls to the page's own server.
 *
 * @param {string} secret
 */
export function useSecret(secret) {
  if (!/^[0-9a-f]{32}$/.test(secret)) return;
  ownSecret = secret;
  keptSecret.write({ secret });
}

export class CallError extends Error {
  /**
   * @param {Failure} failure
   * @param {string} message
   * @param {boolean} [isUncertain] the call is a write that may have been applied
   */
  constructor(failure, message, isUncertain = false) {
    super(message);
    this.failure = failure;
    this.isUncertain = isUncertain;
  }
}

/** @param {unknown} error */
export const failureOf = (error) => (error instanceof CallError ? error.failure : null);
/** @param {unknown} error */
export const messageOf = (error) => (error instanceof Error ? error.message : String(error));

/**
 * Whether a request was refused for its size, by a member or by a proxy.
 * @param {unknown} error
 */
export const isTooLarge = (error) =>
  error instanceof CallError && !error.isUncertain && /too many|large/i.test(error.message);

/**
 * @param {Response} response
 * @param {string} message
 * @param {Options} options
 */
function refusal({ status, headers }, message, { session, isWrite = false }) {
  const needsLogin = status === 401 || headers.has("kvorum-login");
  if (needsLogin || /revision of auth store is old|user name is empty/.test(message)) {
    return new CallError("login", "log in first");
  }
  if (message === "etcdserver: permission denied") {
    return new CallError("denied", `${session?.user || "this user"} has no permission for this`);
  }
  if (message.includes("pages of other origins cannot write")) {
    const advice = `start them with --cors ${location.origin}, or offer this page with HTTPS`;
    return new CallError("refused", `the members do not know this address: ${advice}`);
  }
  if (message.includes("start `kvorum ui` with --cors")) {
    const advice = `start kvorum ui with --cors ${location.origin}, and let the proxy pass on the header Host`;
    return new CallError("refused", `this address is unknown: ${advice}`);
  }
  if (message.includes("URL that `kvorum ui` printed")) return new CallError("refused", message.replaceAll("`", ""));
  const outcome = headers.get("kvorum-outcome");
  const isUncertain = isWrite && (outcome ? outcome === "unknown" : status >= 500);
  const text = message
    .replace(/^(etcdserver|kvorum): /, "")
    .replace(/^mvcc: database space exceeded/, "the store is full (the overview says what to do)");
  if (status === 404 && message === "Not Found")
    return new CallError("unsupported", "the member does not know this call");
  if (status >= 502 && headers.get("content-type")?.startsWith("text/html"))
    return new CallError("unreachable", `cannot reach the member: a proxy answers ${status}`, isUncertain);
  // 502 comes from a proxy, such as `kvorum ui`.
  if (status === 502) return new CallError("unreachable", `cannot reach the member: ${text}`, isUncertain);
  if (status === 404) return new CallError("missing", text);
  const isUnavailable = status === 503 || status === 504 || message.includes("not supported for learner");
  return new CallError(isUnavailable ? "unavailable" : "refused", text, isUncertain);
}

/**
 * A proxy may offer the page's server below a path, which then also leads to its other routes. A member serves the
 * page in `console/`, and `kvorum ui` at its top. A `path` without a leading slash belongs to the page.
 *
 * @param {string} base
 * @param {string} path
 */
function urlOf(base, path) {
  if (base.includes("://") || !path.startsWith("/")) return base + path;
  const folder = location.pathname.replace(/\/[^/]*$/, "");
  const top = base ? folder : (/^(.*)\/console$/.exec(folder)?.[1] ?? "");
  return location.origin + top + base + path;
}

/**
 * The headers that name the user. Members of every release know those for a token.
 *
 * @param {Session} session
 * @param {string} base
 * @param {string} path
 * @returns {Record<string, string>}
 */
function credentials({ token }, base, path) {
  if (base.includes("://")) return token ? { Authorization: `Bearer ${token}` } : {};
  if (!token) return { "Kvorum-Certificate-User": "true" };
  // A proxy in front of the page may need `Authorization` for a login of its own.
  return { [path.startsWith("/v3/") ? "Grpc-Metadata-Token" : "Token"]: token };
}

/**
 * Calls the member at `base` and returns its JSON. Rejects with a `CallError`.
 *
 * @param {string} base
 * @param {string} path
 * @param {Options} options
 * @returns {Promise<any>}
 */
export async function call(base, path, options) {
  const { json, session, timeout = CALL_TIMEOUT, controller = new AbortController() } = options;
  if (isStatusToken(session?.token) && !STATUS_PATHS.includes(path)) {
    throw new CallError("unavailable", "without a leader, a login shows only the state of the members");
  }
  const headers = { ...options.headers, ...(session && credentials(session, base, path)) };
  // Asks for 403 in place of 401, after which a browser forgets the password of a proxy in front of the page.
  if (!base.includes("://")) headers["Kvorum-Console"] = "true";
  const secret = keptSecret.read().secret ?? ownSecret;
  if (secret && !base.includes("://")) headers["Kvorum-Secret"] = secret;
  if (json) headers["Content-Type"] = "application/json";
  const method = options.method ?? (json ? "POST" : "GET");
  const timer = setTimeout(() => controller.abort("late"), timeout);
  let response, text;
  try {
    const body = json ? JSON.stringify(json) : undefined;
    // When the browser's connections to a proxy are used up, the probes get the next free one.
    const priority = path.startsWith("/v3/") ? "low" : "high";
    const { signal } = controller;
    response = await fetch(urlOf(base, path), { method, headers, body, cache: "no-store", priority, signal });
    text = await response.text();
  } catch {
    const isLate = controller.signal.reason === "late";
    const message = isLate ? `no answer within ${timeout / 1000} s` : "cannot reach the member";
    throw new CallError("unreachable", message, options.isWrite);
  } finally {
    clearTimeout(timer);
  }
  let answer = null;
  try {
    answer = JSON.parse(text);
  } catch {
    // A proxy or another program answered; its text is shown as it is.
  }
  if (!response.ok) {
    const isUnknownPath = response.status === 404 && path.startsWith("/v3/") && !answer;
    const message = isUnknownPath ? "Not Found" : answer?.message || text.trim().slice(0, 500);
    throw refusal(response, message || `HTTP ${response.status}`, options);
  }
  if (answer === null) throw new CallError("unreachable", "the answer is not from a kvorum member", options.isWrite);
  return answer;
}

/**
 * The Raft state of a member, from routes that every release has.
 *
 * @param {string} base
 * @param {Session | null} session
 */
export async function probe(base, session) {
  // One after the other: behind a proxy, all members share the browser's six connections.
  const options = { timeout: PROBE_TIMEOUT, headers: PROBE_DEADLINE, session };
  const status = await call(base, "/status", options);
  const info = await call(base, "/raft/info", options);
  // Behind a balancer, two members may have answered. The role must belong to the name.
  return {
    name: String(status.node_id),
    /** @type {string[]} */
    peers: status.peers ?? [],
    leader: String(status.leader_id ?? ""),
    role: String(status.state),
    term: Number(status.current_term),
    commit: Number(info.commitIndex),
    applied: Number(info.lastApplied),
    lastIndex: Number(info.lastLogIndex),
    lastTerm: Number(info.lastLogTerm),
  };
}

/**
 * Members from lines `URL` or `NAME=URL`; throws an `Error` that names the bad line.
 *
 * @param {string} text
 * @returns {Endpoint[]}
 */
export function parseEndpoints(text) {
  const lines = text
    .split("\n")
    .map((line) => line.trim())
    .filter(Boolean);
  if (lines.length === 0) throw new Error("give at least one member");
  return lines.map((line) => {
    const [, name, address] = /** @type {RegExpMatchArray} */ (line.match(/^(?:([^=/]+)=)?(.*)$/));
    const url = address.includes("://") ? address : `http://${address}`;
    let parsed;
    try {
      parsed = new URL(url);
    } catch {
      throw new Error(`“${line}” is not an address such as 127.0.0.1:7401`);
    }
    if (!["http:", "https:"].includes(parsed.protocol)) throw new Error(`“${line}” is neither http nor https`);
    return { name: name || parsed.host, address: parsed.host, base: parsed.origin };
  });
}
