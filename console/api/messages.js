// The responses of the JSON gateway that the page reads. The gateway leaves out default values, and writes bytes in
// base64 and 64-bit numbers as strings. Each shape is both the type of a message and the rule to decode it.

/** @type {string} Bytes, see `lib/bytes.js`. */
const BYTES = "bytes";
/** @type {string} A 64-bit ID, which no number can hold; empty for 0. */
const ID = "";
/** @type {boolean} */
const FLAG = false;

const OPTIONAL = new WeakSet();
/**
 * @template {object} T
 * @param {T} shape
 * @returns {T | null}
 */
function optional(shape) {
  const copy = { ...shape };
  OPTIONAL.add(copy);
  return copy;
}

/**
 * @template T
 * @param {T} shape
 * @param {any} json
 * @returns {T}
 */
export function decode(shape, json) {
  return /** @type {T} */ (decodeAny(shape, json));
}

/**
 * @param {any} shape
 * @param {any} json
 * @returns {unknown}
 */
function decodeAny(shape, json) {
  if (shape === BYTES) return atob(json ?? "");
  if (typeof shape === "number") return Number(json ?? 0);
  if (typeof shape !== "object") return json ?? shape;
  if (Array.isArray(shape)) return (json ?? []).map((/** @type {unknown} */ item) => decodeAny(shape[0], item));
  if (!json && OPTIONAL.has(shape)) return null;
  return Object.fromEntries(Object.keys(shape).map((name) => [name, decodeAny(shape[name], json?.[name])]));
}

// etcd's API.

const header = { revision: 0 };
export const KeyValue = { key: BYTES, value: BYTES, create_revision: 0, mod_revision: 0, version: 0, lease: ID };
export const Range = { header, kvs: [KeyValue], more: FLAG, count: 0 };
export const Txn = { header, succeeded: FLAG, responses: [{ response_range: Range }] };
const deletions = { succeeded: FLAG, responses: [{ response_delete_range: { deleted: 0 } }] };
export const Deletion = {
  header, succeeded: FLAG, responses: [{ response_delete_range: { deleted: 0 }, response_txn: deletions }],
};
export const Leases = { leases: [{ ID }] };
export const Lease = { ID, TTL: 0, grantedTTL: 0, keys: [BYTES] };
export const AuthStatus = { enabled: FLAG };
export const Users = { users: [""] };
export const Roles = { roles: [""] };
export const Permission = { permType: "READ", key: BYTES, range_end: BYTES };
export const Role = { perm: [Permission] };

// kvorum.v1.Inspect.

export const Version = {
  key: BYTES, value: BYTES, value_bytes: 0, revision: 0, time_ms: 0, version: 0, lease: ID, deleted: FLAG,
  create_revision: 0, author: "", lease_expired: FLAG,
};
export const Child = { path: BYTES, is_folder: FLAG, keys: 0, value_bytes: 0, mod_revision: 0, lease: ID };
export const List = { revision: 0, children: [Child], next: BYTES, keys: 0, is_restricted: FLAG, is_partial: FLAG };
export const Match = { key: BYTES, in_value: FLAG, excerpt: BYTES, excerpt_offset: 0, value: BYTES, value_bytes: 0 };
export const Search = { revision: 0, matches: [Match], next: BYTES, searched: 0 };
export const Size = { path: BYTES, is_folder: FLAG, keys: 0, live_bytes: 0, history_bytes: 0 };
export const Usage = {
  total: Size, children: [Size], largest: [Size],
  is_history_estimated: FLAG, is_history_partial: FLAG, is_partial: FLAG, is_restricted: FLAG,
};
export const Moment = { revision: 0, time_ms: 0, oldest_revision: 0, oldest_time_ms: 0, newest_revision: 0 };
export const Versions = { versions: [Version], next_revision: 0 };
export const Changes = { changes: [Version], next: BYTES };
const Difference = { key: BYTES, before: optional(Version), after: optional(Version) };
export const UndoStep = { difference: Difference, verdict: "" };
export const Undo = { revision: 0, steps: [UndoStep], next: BYTES, is_restricted: FLAG };
export const Permits = { is_auth_enabled: FLAG, user: "", is_admin: FLAG, read_by: [""], write_by: [""] };

export const Load = { name: BYTES, calls: 0, writes: 0, bytes: 0, window_ms: 0 };
export const Top = {
  window_ms: 0, total: Load, clients: [Load], connections: [Load], users: [Load], prefixes: [Load], keys: [Load],
  holders: [{ client: "", user: "", streams: 0, watchers: 0, tokens: 0 }],
  slow_watchers: [{ member: "", client: "", user: "", key: BYTES, revisions_behind: 0 }],
  slow_requests: [{
    member: "", time_ms: 0, took_ms: 0, method: "", client: "", user: "", key: BYTES, bytes: 0, stage: "",
    is_abandoned: FLAG,
  }],
  missing: [""], is_estimated: FLAG,
};

export const Sample = {
  time_ms: 0, reads: 0, writes: 0, read_p50_us: 0, read_p99_us: 0, write_p50_us: 0, write_p99_us: 0, fsync_p99_us: 0,
  db_bytes: 0, keys: 0,
};
export const Event = { time_ms: 0, kind: "", term: 0, member_id: ID, detail: "" };
export const LogEntry = { index: 0, term: 0, kind: "", bytes: 0 };
const Status = {
  version: "", role: "", term: 0, leader_id: ID, last_index: 0, last_term: 0, persisted_index: 0, commit_index: 0,
  applied_index: 0, revision: 0, keys: 0, db_bytes: 0, db_bytes_in_use: 0, watchers: 0, uptime_ms: 0,
};
const Backup = { revision: 0, age_ms: 0, verified_age_ms: 0, error: "" };
export const Report = {
  member: { id: ID, name: "", client_urls: [""], suffrage: "" }, reach: "", waits_for: "", status: optional(Status),
  fsync_p99_us: 0, disk_free_bytes: 0, quota_bytes: 0, samples: [Sample], events: [Event], log: [LogEntry],
  backup: optional(Backup), quotas: optional({ soft_quota_bytes: 0 }),
  main_prefixes: [{ path: BYTES, is_folder: FLAG, percent: 0, is_mostly_history: FLAG }],
};
export const Finding = { code: "", severity: "", member: "", problem: "", cause: "", advice: "", command: "" };
export const Checkup = {
  member_id: ID, now_ms: 0, members: [Report], findings: [Finding], is_auth_enabled: FLAG, auth_revision: 0,
};

// kvorum.v1.Tokens.

export const ApiToken = { user: "", name: "", created_ms: 0, expires_ms: 0, is_expired: FLAG };
export const ApiTokens = { tokens: [ApiToken] };

// kvorum.v1.Site.

export const Site = {
  role: "", id: 0, writer: 0, others: [{ id: 0, urls: [""], relation: "" }], lag_ms: 0, trouble: "", is_stopped: FLAG,
  awaits_snapshot: FLAG, branch: 0,
};
