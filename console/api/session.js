// The login, and the life of all that it has loaded. That goes when the login ends, and when the user or the
// permissions change. Only an unsaved edit stays, out of sight. The password goes no further than into the one call.

import { keptLogin } from "../lib/storage.js";
import { needsLogin } from "./cluster.js";
import { authenticate, endToken, userOfToken } from "./gateway.js";
import { failureOf, messageOf } from "./member.js";
import { changeSettings, refreshes, state, update, updates } from "./state.js";
import { forgetTimeline } from "./timeline.js";

/** @typedef {{ dialog: import("../ui/html.js").Content, key?: string }} Edit the dialog shows the value of `key` */

/**
 * An open editor sets `save` to a function that returns what the user has typed, if anything. That edit is `kept` until
 * the same user can go on.
 * @type {{ save: (() => Edit | null) | null, kept: Edit | null }}
 */
export const unsaved = { save: null, kept: null };

/** Tells the other tabs of this console who has logged out. */
const tabs = new BroadcastChannel(`kvorum-logout ${location.pathname.replace(/[^/]*$/, "")}`);

/**
 * The views and dialogs hold the rest, and start anew with the epoch.
 * @param {Partial<typeof state>} changes
 * @param {boolean} [keepsEdit]
 */
function forget(changes, keepsEdit = true) {
  unsaved.kept = keepsEdit ? (unsaved.kept ?? unsaved.save?.() ?? null) : null;
  unsaved.save = null;
  forgetTimeline();
  update({ epoch: state.epoch + 1, checkup: null, checkupError: null, rights: null, site: null, ...changes });
  refreshes.send("now");
}

/** @param {import("./member.js").Session | null} session */
function become(session, keepsEdit = !state.session || state.session.user === session?.user) {
  // After a reload, the page learns anew whether it has a certificate.
  keptLogin.write({ session: session?.token ? session : null });
  forget({ session, isLoginWanted: false, probes: new Map() }, keepsEdit);
}

/** @param {import("./rights.js").Rights} rights just read */
export function noteRights(rights) {
  const before = state.rights?.grants;
  if (before && before !== rights.grants) forget({ rights });
  else update({ rights });
}

/** Resolves to whether the members have ended the token, or have no means to. */
function leave() {
  const { session } = state;
  const ended = session?.token ? endToken(session) : Promise.resolve(true);
  become(null, false);
  return ended;
}

/** Logs the user out in all tabs. Resolves to `false` if the token stays valid, because no member could end it. */
export function logOut() {
  if (state.session) tabs.postMessage(state.session.user);
  return leave();
}

export function watchLogin() {
  tabs.addEventListener("message", ({ data: user }) => user === state.session?.user && leave());
  let wasLoggedOut = false;
  updates.subscribe(() => {
    const hasEnded = needsLogin() && !wasLoggedOut;
    wasLoggedOut = needsLogin();
    if (hasEnded) forget({});
  });
}

/** Continues as the user of the client certificate that the browser or `kvorum ui` presents, if there is one. */
export function useCertificate() {
  const user = state.config?.certificate_user;
  if (user) become({ user, token: "" });
}

/**
 * @param {string} name
 * @param {string} password
 */
export async function logIn(name, password) {
  try {
    become({ user: name, token: await authenticate(name, password) });
  } catch (error) {
    if (messageOf(error).includes("authentication is not enabled")) return become(null, true);
    if (failureOf(error) === "unavailable") {
      throw new Error(`${messageOf(error)}; check that a majority of the members run`, { cause: error });
    }
    throw messageOf(error).includes("authentication failed") ? new Error("wrong user or password") : error;
  }
}

/** @param {string} token an API token */
export async function logInWithToken(token) {
  const refusal = new Error("the cluster does not know this token, or it has expired");
  // Other characters cannot be sent in a header.
  if (!/^[!-~]+$/.test(token)) throw refusal;
  try {
    const user = await userOfToken(token);
    if (user) become({ user, token });
    else become(null, true);
  } catch (error) {
    throw failureOf(error) === "login" ? refusal : error;
  }
}

/** @param {import("./member.js").Endpoint[] | null} chosen `null`: the cluster's own list */
export function chooseMembers(chosen) {
  // What the server of this page reaches by itself is called through it.
  const own = (/** @type {string} */ address) => state.config?.members.find((member) => member.address === address);
  // They may belong to another cluster, which must not get the token.
  leave();
  changeSettings({
    members: chosen?.map((member) => ({ ...member, base: own(member.address)?.base ?? member.base })) ?? null,
  });
  become(null, false);
}
