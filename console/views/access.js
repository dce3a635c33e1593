// Users, roles, API tokens, and whether a user may read and write a key.

import { read } from "../api/gateway.js";
import { failureOf } from "../api/member.js";
import { ApiTokens, AuthStatus, Permits, Role, Roles, Users } from "../api/messages.js";
import { state } from "../api/state.js";
import { fromEscaped, fromText, prefixEnd, toEscaped, toText } from "../lib/bytes.js";
import { count, duration, listed, time } from "../lib/format.js";
import { go, link } from "../lib/route.js";
import { Component, changed, html, submitted } from "../ui/html.js";
import { loaded } from "../ui/load.js";
import { Card, badge, empty, field, keyText, notice, table } from "../ui/parts.js";

/** Each row takes a call of its own. */
const ROWS_MAX = 30;
/** @type {Record<string, string>} */
const RIGHTS = { READ: "read", WRITE: "write", READWRITE: "read, write" };

/** @type {(name: string, signal: AbortSignal) => Promise<string[]>} */
const rolesOf = async (name, signal) => (await read("auth/user/get", { name }, Roles, signal)).roles;

/**
 * All users and roles for an administrator. Other users see themselves and their roles.
 * @param {AbortSignal} signal
 */
async function loadNames(signal) {
  const { enabled } = await read("auth/status", {}, AuthStatus, signal);
  try {
    const { users } = await read("auth/user/list", {}, Users, signal);
    return { enabled, isAdmin: true, users, roles: (await read("auth/role/list", {}, Roles, signal)).roles };
  } catch (error) {
    if (failureOf(error) !== "denied" || !state.session) throw error;
    return { enabled, isAdmin: false, users: [state.session.user], roles: await rolesOf(state.session.user, signal) };
  }
}

/** @param {typeof import("../api/messages.js").Permission} permission */
function describe({ permType, key, range_end }) {
  let keys = html`from ${keyText(key)} up to ${keyText(range_end)}`;
  if (!range_end) keys = html`the key ${keyText(key)}`;
  else if (range_end === "\0") keys = key > "\0" ? html`all keys from ${keyText(key)}` : html`all keys`;
  else if (range_end === prefixEnd(key)) keys = html`keys that begin with ${keyText(key)}`;
  return html`<p>${badge(permType === "READ" ? "good" : "info", RIGHTS[permType])} ${keys}</p>`;
}

/** @type {(name: string, signal: AbortSignal) => Promise<import("../ui/html.js").Content>} */
async function roleCell(role, signal) {
  if (role === "root") return html`<p>${badge("warn", "everything")} all keys, and administration</p>`;
  const { perm } = await read("auth/role/get", { role }, Role, signal);
  return perm.length ? perm.map(describe) : html`<span class="note">nothing</span>`;
}

/** @type {typeof roleCell} */
async function userCell(name, signal) {
  const roles = await rolesOf(name, signal);
  return roles.length
    ? html`<div class="bar">${roles.map((role) => badge("", role))}</div>`
    : html`<span class="note">none</span>`;
}

/**
 * @extends {Component<{ noun: string, column: string, names: string[], cell: typeof roleCell }, { filter?: string }>}
 */
class Named extends Component {
  render() {
    const { noun, column, names, cell } = this.props;
    const matching = names.filter((name) => name.includes(this.state.filter ?? ""));
    const shown = matching.slice(0, ROWS_MAX);
    const load = (/** @type {AbortSignal} */ signal) =>
      Promise.all(
        shown.map(async (name) => [html`<strong>${toEscaped(fromText(name))}</strong>`, await cell(name, signal)]),
      );
    const lower = noun.toLowerCase();
    return html`
      <${Card} title="${noun}s"
        note=${matching.length > ROWS_MAX ? `${ROWS_MAX} of ${count(matching.length)}` : count(matching.length)}>
        ${names.length > ROWS_MAX &&
          field(`Find a ${lower}`, { type: "search",
            onInput: changed(({ value }) => this.setState({ filter: value })) })}
        ${names.length
          ? loaded({ id: shown, what: `the ${lower}s`, every: 10, load }, (rows) =>
            table(`All ${lower}s`, [noun, column], rows))
          : empty("lock", `No ${lower}s`, html`Add one with <code>kvorum ${lower} add NAME</code>.`)}
      <//>`;
  }
}

/** @param {typeof import("../api/messages.js").ApiToken} token */
const tokenRow = ({ user, name, created_ms, expires_ms, is_expired }) => [
  html`<strong>${toEscaped(fromText(user))}</strong>`,
  name,
  time(created_ms),
  html`${time(expires_ms)}${" "}
    ${is_expired ? badge("bad", "expired") : badge("", `in ${duration(expires_ms - Date.now())}`)}`,
];

/** Only administrators may list them. */
function Tokens() {
  const load = (/** @type {AbortSignal} */ signal) =>
    read("kvorum/token/list", {}, ApiTokens, signal).catch((error) => {
      // Members of 0.7.0 have none.
      if (failureOf(error) === "unsupported") return { tokens: [] };
      throw error;
    });
  return html`
    <${Card} title="API tokens" note=${html`<code>kvorum token list</code>`}>
      ${loaded({ id: [], what: "the API tokens", every: 5, load }, ({ tokens }) => tokens.length
        ? table("All API tokens", ["User", "Name", "Created", "Expires"], tokens.map(tokenRow))
        : empty("key", "No API tokens", html`Create one with <code>kvorum token create USER --name NAME</code>.`))}
    <//>`;
}

/**
 * @param {string} user
 * @param {string} key
 */
function verdict(user, key) {
  const load = (/** @type {AbortSignal} */ signal) => read("kvorum/permits", { user, key: btoa(key) }, Permits, signal);
  return loaded({ id: [user, key], what: "this user's permissions", every: 5, load }, (permits) => {
    const line = (/** @type {string} */ verb, /** @type {string[]} */ roles) =>
      roles.length
        ? notice(
            "good",
            html`<strong>${user} may ${verb}</strong> ${keyText(key)} through the ${roles.length > 1 ? "roles"
              : "role"} ${listed(roles)}.`,
          )
        : notice("warn", html`<strong>${user} may not ${verb}</strong> ${keyText(key)}: none of its roles allows it.`);
    return html`${line("read", permits.read_by)}${line("write", permits.write_by)}
      ${!permits.is_auth_enabled && html`<p class="note">This holds once authentication is enabled.</p>`}`;
  });
}

/** @param {{ params: import("../lib/route.js").Params }} props */
export function Access({ params: { user: userBytes = "", key = "" } }) {
  const user = toText(userBytes) ?? "";
  const check = submitted((fields) =>
    go(link("access", { user: fromText(fields.user), key: fromEscaped(fields.key) })),
  );
  return loaded(
    { id: [], what: "users and roles", every: 5, load: loadNames },
    ({ enabled, isAdmin, users, roles }) => html`
    ${!enabled && notice("warn",
      html`<strong>Authentication is off:</strong> every client may read and write every key. To turn it on, run
      ${" "}<code>kvorum user add root</code>
        , <code>kvorum user grant-role root root</code> and <code>kvorum auth enable</code>.`)}
    ${!isAdmin && notice("info", "You see your own user and roles. Only administrators see the others.")}
    <${Card} title="May this user read this key?">
      <form class="bar fields" key=${link("", { user: userBytes, key })} onSubmit=${check}>
        ${field("User", { name: "user", list: "users", required: true, defaultValue: user || state.session?.user })}
        <datalist id="users">${users.slice(0, 1000).map((name) => html`<option value=${name} />`)}</datalist>
        ${field("Key", { name: "key", required: true, placeholder: "app/config", defaultValue: toEscaped(key) })}
        <button type="submit" class="primary">Check</button>
      </form>
      <div class="stack verdict" role="status">${user && key && verdict(user, key)}</div>
    <//>
    <div class="columns even">
      <${Named} noun="User" column="Roles" names=${users} cell=${userCell} />
      <${Named} noun="Role" column="Permissions" names=${roles} cell=${roleCell} />
    </div>
    ${isAdmin && html`<${Tokens} />`}`,
  );
}
