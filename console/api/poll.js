// The page's one refresh timer, and what it always asks for: the member list, a probe of each member, a checkup,
// the state of the site, and the user's rights.

import { members, needsLogin, noteBalancer, strays } from "./cluster.js";
import { abandonReads, read } from "./gateway.js";
import { CallError, call, failureOf, messageOf, probe } from "./member.js";
import { Checkup, Site, decode } from "./messages.js";
import { ALL_KEYS, rightsOf } from "./rights.js";
import { noteRights, useCertificate } from "./session.js";
import { endpoints, noteProbe, refreshes, state, update } from "./state.js";
import { record, samplesWantedAfter } from "./timeline.js";

/** How often the member list is read again while it differs from the cluster's, in ms. */
const CONFIG_EVERY = 10000;
/** How often the rights of the user are read again at most, in ms. */
const RIGHTS_EVERY = 10000;
/** A member waits for the reports of the others for half of this time. */
const CHECKUP_DEADLINE = { "grpc-timeout": "3S" };

/** @type {Set<string>} */
const running = new Set();
let configReadAt = 0;
/**
 * When the rights were last asked for, and at which URL and revision of the accounts they were read.
 * @type {{ at: number, hash?: string, revision?: number }}
 */
let rightsRead = { at: 0 };
/** @type {ReturnType<typeof setTimeout> | undefined} */
let timer;

/**
 * Runs a task unless it still runs, so that calls to a slow member do not pile up. The task gets a function that tells
 * whether its result still belongs to the present login.
 *
 * @param {string} name
 * @param {(isCurrent: () => boolean) => Promise<void>} task
 */
async function alone(name, task) {
  const [epoch, id] = [state.epoch, `${state.epoch} ${name}`];
  if (running.has(id)) return;
  running.add(id);
  try {
    await task(() => epoch === state.epoch);
  } finally {
    running.delete(id);
  }
}

async function readConfig() {
  configReadAt = Date.now();
  const known = state.config;
  try {
    const config = await call("", "config.json", {});
    update({ config, configError: "" });
    if (known) return;
    if (!state.session && !state.settings.members) useCertificate();
    refreshes.send("now");
  } catch (error) {
    if (!known) update({ configError: messageOf(error) });
  }
}

/** @param {string} name */
const isListed = (name) => state.config?.members.some((endpoint) => endpoint.name === name);

function isConfigOutdated() {
  if (state.settings.members || Date.now() - configReadAt < CONFIG_EVERY) return false;
  // Authentication may have been enabled since, so that a certificate now names a user.
  if (needsLogin()) return true;
  if (!state.checkup) return false;
  return strays().length > 0 || members().some(({ name, base }) => base === null && !isListed(name));
}

/**
 * @param {string} base
 * @param {() => boolean} isCurrent
 */
async function probeMember(base, isCurrent) {
  const askedAt = Date.now();
  const result = await probe(base, state.session).catch((/** @type {CallError} */ error) => error);
  if (!isCurrent()) return;
  const before = state.probes.get(base);
  if (result instanceof CallError) {
    noteProbe(base, { error: result }, askedAt);
    if (result.failure === "unreachable") abandonReads(base);
    return update();
  }
  noteBalancer(base, result.name);
  noteProbe(base, { metrics: result }, askedAt);
  // Reads that have found no better member may wait for one that is still silent.
  if (!before?.metrics) {
    for (const [other, { error }] of state.probes) if (error?.failure === "unreachable") abandonReads(other);
  }
  // A member that was locked answers again: authentication was disabled.
  const isUnlocked = before?.error?.failure === "login";
  update({ isLoginWanted: state.isLoginWanted && !isUnlocked });
  if (isUnlocked) refreshes.send("now");
}

/** @param {() => boolean} isCurrent */
async function checkUp(isCurrent) {
  const { view } = state;
  const request = {
    samples_after_ms: view === "overview" ? samplesWantedAfter(state.checkup?.members ?? []) : 0,
    with_events: view === "overview" || view === "raft",
    with_log: view === "raft",
  };
  try {
    const askedAt = Date.now();
    const checkup = await read("kvorum/checkup", request, Checkup, undefined, CHECKUP_DEADLINE);
    if (!isCurrent()) return;
    record(checkup.members);
    update({ checkup: { ...checkup, askedAt, at: Date.now() }, checkupError: null });
    checkRights();
  } catch (error) {
    if (isCurrent() && failureOf(error) !== "login") update({ checkupError: error });
  }
}

/**
 * Asks a member for its log directly, because the other members cannot reach it.
 * @param {string} base
 * @param {() => boolean} isCurrent
 */
async function checkUpCutOff(base, isCurrent) {
  const options = { json: { with_log: true, with_events: true }, session: state.session };
  const { member_id, members } = decode(Checkup, await call(base, "/v3/kvorum/checkup", options).catch(() => null));
  const own = members.find(({ member }) => member.id === member_id);
  if (!own || !isCurrent() || !state.checkup) return;
  record(state.checkup.members.map((report) => (report.member.id === member_id ? own : report)));
  update();
}

/**
 * After a failure the last answer stays, so that a standby does not offer writes meanwhile.
 * @param {() => boolean} isCurrent
 */
async function readSite(isCurrent) {
  try {
    const site = await read("kvorum/site", {}, Site);
    if (isCurrent() && (site.role || state.site)) update({ site: site.role ? site : null });
  } catch (error) {
    if (isCurrent() && state.site && failureOf(error) === "unsupported") update({ site: null });
  }
}

/** @param {() => boolean} isCurrent */
async function readRights(isCurrent) {
  const [user, revision] = [state.session?.user ?? "", state.checkup?.auth_revision];
  const rights = await rightsOf(user).catch(() => null);
  if (!isCurrent()) return;
  rightsRead = rights ? { at: Date.now(), hash: location.hash, revision } : { at: Date.now() };
  // If the members cannot tell, the page offers every write, and they refuse what is not permitted.
  noteRights(rights ?? state.rights ?? { writable: ALL_KEYS, grants: null });
}

/**
 * The audit log records each call about users and roles, so the page asks only after the checkup has shown a change of
 * them. Members of 0.7.0 do not show that, so it also asks when the user goes to another view.
 */
function checkRights() {
  if (!state.session || needsLogin()) return;
  const hasChanged = rightsRead.hash !== undefined && rightsRead.revision !== state.checkup?.auth_revision;
  const hasMoved = location.hash !== rightsRead.hash && Date.now() - rightsRead.at >= RIGHTS_EVERY;
  if (!state.rights || hasChanged || hasMoved) alone("rights", readRights);
}

export async function readDemo() {
  /** @type {{ members: { name: string, state: string }[], pause: typeof state.demoPause, recover: string } | null} */
  const answer = await call("", "demo/members", {}).catch(() => null);
  const demo = new Map(answer?.members.map((member) => [member.name, member.state]));
  update({ demo, demoPause: answer?.pause ?? null, demoRecover: answer?.recover ?? "" });
}

function poll() {
  if (!state.config || isConfigOutdated()) alone("config", readConfig);
  if (!state.config) return;
  for (const { base } of [...endpoints(), ...members()]) {
    if (base !== null) alone(`probe ${base}`, (isCurrent) => probeMember(base, isCurrent));
  }
  if (state.config.demo) alone("demo", readDemo);
  if (needsLogin()) return;
  alone(`checkup ${state.view}`, checkUp);
  alone("site", readSite);
  checkRights();
  for (const { base, probe, report } of state.view === "raft" ? members() : []) {
    if (base === null || !probe?.metrics || report?.reach !== "UNREACHABLE") continue;
    alone(`log ${base}`, (isCurrent) => checkUpCutOff(base, isCurrent));
  }
}

/** Starts the refresh interval anew. A hidden page asks for nothing. */
export function schedule() {
  clearTimeout(timer);
  const interval = state.config ? state.settings.interval : 2000;
  if (!interval || document.hidden) return;
  timer = setTimeout(() => {
    schedule();
    refreshes.send("tick");
  }, interval);
}

export function startPolling() {
  refreshes.subscribe(() => {
    poll();
    // Facts grow old although no call returns.
    update();
  });
  document.addEventListener("visibilitychange", () => {
    schedule();
    if (!document.hidden && state.settings.interval) refreshes.send("now");
  });
  refreshes.subscribe((cause) => cause === "now" && schedule());
  refreshes.send("now");
}
