// Logging in and out. The password goes no further than into the one call.

import { keptLogin } from "../lib/storage.js";
import { authenticate } from "./gateway.js";
import { failureOf, messageOf } from "./member.js";
import { forgetTimeline } from "./timeline.js";
import { changeSettings, refreshes, state, update } from "./state.js";

/**
 * @param {import("./member.js").Session | null} session
 * @param {boolean} isSameUser views, and with them an unsaved edit, stay
 */
function become(session, isSameUser) {
  // After a reload, the page learns anew whether it has a certificate.
  keptLogin.write({ session: session?.token ? session : null });
  if (!isSameUser) forgetTimeline();
  const forgotten = isSameUser
    ? {}
    : { epoch: state.epoch + 1, wasOpen: false, checkup: null, checkupError: null, rights: null, site: null };
  update({ session, isLoginWanted: false, probes: new Map(), ...forgotten });
  refreshes.send("now");
}

export const logOut = () => become(null, false);

/** Continues as the user of the client certificate that the browser or `kvorum ui` presents, if there is one. */
export function useCertificate() {
  const user = state.config?.certificate_user;
  if (user) become({ user, token: "" }, !state.session || state.session.user === user);
}

/**
 * @param {string} name
 * @param {string} password
 */
export async function logIn(name, password) {
  try {
    const token = await authenticate(name, password);
    become({ user: name, token }, !state.session || state.session.user === name);
  } catch (error) {
    if (messageOf(error).includes("authentication is not enabled")) return become(null, true);
    if (failureOf(error) === "unavailable") {
      throw new Error(`${messageOf(error)}; check that a majority of the members run`, { cause: error });
    }
    throw messageOf(error).includes("authentication failed") ? new Error("wrong user or password") : error;
  }
}

/** @param {import("./member.js").Endpoint[] | null} chosen `null`: the cluster's own list */
export function chooseMembers(chosen) {
  // What the server of this page reaches by itself is called through it.
  const own = (/** @type {string} */ address) => state.config?.members.find((member) => member.address === address);
  changeSettings({
    members: chosen?.map((member) => ({ ...member, base: own(member.address)?.base ?? member.base })) ?? null,
  });
  // They may belong to another cluster, which must not get the token.
  logOut();
}
