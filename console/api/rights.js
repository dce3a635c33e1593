// What the user may write, so that the page offers no write that the members would refuse. The members still decide.

import { prefixEnd } from "../lib/bytes.js";
import { read } from "./gateway.js";
import { isStatusToken } from "./member.js";
import { Permits, Role, Roles } from "./messages.js";
import { isReadOnly, state, writesGoElsewhere } from "./state.js";

/**
 * @typedef {{ start: string, end: string }} Span the keys from `start` up to, but without, `end`
 * @typedef {object} Rights
 * @property {Span[]} writable sorted by `start`
 * @property {string | null} grants differs whenever the permissions do; `null` if they are not known
 */

/** Sorts behind every key, because a byte is at most `\xff`. */
const BEHIND_ALL = "\u0100";
/** @type {Span[]} */
export const ALL_KEYS = [{ start: "\0", end: BEHIND_ALL }];

/**
 * @param {string} key
 * @param {string} rangeEnd as in etcd: empty for the one key, a zero byte for all keys from it on
 * @returns {Span}
 */
const spanOf = (key, rangeEnd) => ({
  start: key || "\0",
  end: rangeEnd === "\0" ? BEHIND_ALL : rangeEnd || `${key}\0`,
});

/**
 * Every user may read its own roles and their permissions.
 * @param {string} user
 * @returns {Promise<Rights>}
 */
export async function rightsOf(user) {
  const permits = await read("kvorum/permits", {}, Permits);
  if (permits.is_admin || !permits.is_auth_enabled) return { writable: ALL_KEYS, grants: "all" };
  const { roles } = await read("auth/user/get", { name: user }, Roles);
  const granted = await Promise.all(roles.map((role) => read("auth/role/get", { role }, Role)));
  const permissions = granted.flatMap(({ perm }) => perm);
  const writable = permissions
    .filter(({ permType }) => permType !== "READ")
    .map(({ key, range_end }) => spanOf(key, range_end))
    .sort((a, b) => Number(a.start > b.start) - Number(a.start < b.start));
  return { writable, grants: JSON.stringify(permissions) };
}

/** Nothing until the rights of a user are known, so that no button shows and then goes. */
function writable() {
  if (isReadOnly() || writesGoElsewhere() || isStatusToken(state.session?.token)) return [];
  if (!state.session || state.checkup?.is_auth_enabled === false) return ALL_KEYS;
  return state.rights?.writable ?? [];
}

/**
 * Several permissions may cover a span together.
 * @param {Span} wanted
 * @param {Span[]} [spans]
 */
function covers(wanted, spans = writable()) {
  let reached = wanted.start;
  for (const { start, end } of spans) if (start <= reached && end > reached) reached = end;
  return reached >= wanted.end;
}

/** @param {string} key */
export const mayWrite = (key) => covers(spanOf(key, ""));

/**
 * Like `mayWrite`, but also while the page or the site takes no writes.
 * @param {string} key
 */
export const hasWritePermission = (key) => covers(spanOf(key, ""), state.rights?.writable ?? ALL_KEYS);

/** @param {string} prefix */
export const mayWriteFolder = (prefix) => covers(spanOf(prefix, prefixEnd(prefix)));

export const mayWriteSomewhere = () => writable().length > 0;
