// What all views share: the settings, the login, and the last answers of the members.

import { keptLogin, keptSettings } from "../lib/storage.js";

/**
 * @typedef {import("./member.js").Endpoint} Endpoint
 * @typedef {typeof import("./messages.js").Report} Report
 * @typedef {object} Config
 * @property {Endpoint[]} members
 * @property {string} [own_url] the client URL of the member that serves the page
 * @property {string} [certificate_user]
 * @property {boolean} [read_only]
 * @property {boolean} [demo]
 * @typedef {object} Probe what a member last said to the page
 * @property {string} [name]
 * @property {import("./member.js").Metrics} [metrics]
 * @property {import("./member.js").CallError} [error]
 * @property {number} at when the page got this result
 * @property {number} since when the page asked for the first result of this kind
 */

/** @template T */
class Channel {
  /** @type {Set<(value: T) => void>} */
  #listeners = new Set();

  /**
   * Returns the function that ends the subscription.
   * @param {(value: T) => void} listener
   */
  subscribe(listener) {
    this.#listeners.add(listener);
    return () => void this.#listeners.delete(listener);
  }

  /** @param {T} value */
  send(value) {
    for (const listener of [...this.#listeners]) listener(value);
  }
}

/** @type {Channel<void>} `state` has changed. */
export const updates = new Channel();
/**
 * @type {Channel<"tick" | "now">} Views load their data again: by the refresh interval, or after a write or a login.
 */
export const refreshes = new Channel();

export const state = {
  /** @type {Config | null} */
  config: null,
  configError: "",
  /** @type {{ members: Endpoint[] | null, interval: number, theme: string, readOnly: boolean }} */
  settings: { members: null, interval: 1000, theme: "system", readOnly: false, ...keptSettings.read() },
  /** @type {import("./member.js").Session | null} */
  session: keptLogin.read().session ?? null,
  /** @type {import("./rights.js").Rights | null} Those of the user who was last logged in. */
  rights: null,
  /** A call failed for want of a login, although the probes may succeed. */
  isLoginWanted: false,
  /** Rises when `api/session.js` drops what a login has loaded. Views and dialogs then start anew. */
  epoch: 0,
  /** The view that is shown, which decides what a checkup includes. */
  view: "",
  /** @type {Map<string, Probe>} By base. */
  probes: new Map(),
  /** @type {Set<string>} The bases at which several members answer, as behind a balancer. */
  balanced: new Set(),
  /** @type {(typeof import("./messages.js").Checkup & { askedAt: number, at: number }) | null} The last one. */
  checkup: null,
  /** @type {unknown} Why the newest checkup has failed. */
  checkupError: null,
  /** @type {typeof import("./messages.js").Site | null} `null` unless the cluster is one of several sites. */
  site: null,
  /** @type {Map<string, string>} In `kvorum demo`: what was done to each member. */
  demo: new Map(),
  /** @type {{ member: string, message: string } | null} In `kvorum demo`: what a client saw of the last disturbance. */
  demoPause: null,
  /** In `kvorum demo`: the command that recovers its cluster. */
  demoRecover: "",
};

/** @param {Partial<typeof state>} [changes] */
export function update(changes) {
  Object.assign(state, changes);
  updates.send();
}

/** @param {Partial<typeof state.settings>} changes */
export function changeSettings(changes) {
  keptSettings.write(changes);
  update({ settings: { ...state.settings, ...changes } });
}

/**
 * @param {string} base
 * @param {Pick<Probe, "metrics" | "error">} result
 * @param {number} askedAt
 */
export function noteProbe(base, result, askedAt) {
  const before = state.probes.get(base);
  const since = before && before.error?.failure === result.error?.failure ? before.since : askedAt;
  state.probes.set(base, { ...result, name: result.metrics?.name ?? before?.name, at: Date.now(), since });
}

/** The members that the page calls. */
export function endpoints() {
  const listed = state.config?.members ?? [];
  // Only the server of the page accepts the user of a certificate.
  const hasCertificate = state.session?.token === "";
  return state.settings.members ?? listed.filter(({ base }) => !hasCertificate || !base.includes("://"));
}

export const isReadOnly = () => Boolean(state.config?.read_only || state.settings.readOnly);

/** The cluster is a standby, or is sealed or fenced. */
export const writesGoElsewhere = () => state.site !== null && state.site.role !== "SITE_ROLE_WRITER";
