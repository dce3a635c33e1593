// The cluster at a glance: its size and load, what is wrong, its members, and who uses it.

import { currentCheckup, members } from "../api/cluster.js";
import { read } from "../api/gateway.js";
import { List } from "../api/messages.js";
import { state, writesGoElsewhere } from "../api/state.js";
import { SAMPLE_MS } from "../api/timeline.js";
import { clock, count, duration, rounded, size } from "../lib/format.js";
import { html } from "../ui/html.js";
import { loaded } from "../ui/load.js";
import { Card, keyLink, meter, notice, skeleton, unavailable } from "../ui/parts.js";
import { DemoCard, isDemo } from "./demo.js";
import { Charts, lastSample } from "./overview/charts.js";
import { Events } from "./overview/events.js";
import { Findings } from "./overview/findings.js";
import { Members } from "./overview/members.js";
import { Sites } from "./overview/sites.js";
import { Top } from "./overview/top.js";

/**
 * @param {string} name
 * @param {import("../ui/html.js").Content} value
 * @param {import("../ui/html.js").Content} note
 */
const tile = (name, value, note) =>
  html`<div class="card"><dt>${name}</dt><dd>${value}</dd><dd class="note">${note}</dd></div>`;

function readableKeys() {
  const load = (/** @type {AbortSignal} */ signal) =>
    read("kvorum/list", { limit: 1 }, List, signal).then(
      ({ keys, is_partial }) => count(keys) + (is_partial ? "+" : ""),
      () => "–",
    );
  return loaded({ id: [], what: "the number of keys", every: 5, load }, (text) => text);
}

/** As the member sees it that knows the newest moment, unless any member reports a failure. */
function backupTile() {
  const backups = (state.checkup?.members ?? []).flatMap(({ backup }) => backup ?? []);
  if (backups.length === 0) return null;
  const failing = backups.find(({ error }) => error);
  if (failing) return tile("Age of the backup", "fails", "see the findings");
  const newest = backups.filter(({ revision }) => revision > 0).toSorted((a, b) => a.age_ms - b.age_ms).at(0);
  if (!newest) return tile("Age of the backup", "–", "none is known yet");
  // The members learn of a verification one after the other.
  const ages = backups.map(({ verified_age_ms }) => verified_age_ms).filter(Boolean);
  const verified = ages.length ? `verified ${duration(Math.min(...ages))} ago` : "never verified";
  return tile("Age of the backup", duration(newest.age_ms), verified);
}

/** @param {import("../api/state.js").Report["main_prefixes"][number] | undefined} main the largest prefix */
function spaceNotice(main) {
  const culprit = main && html`${keyLink(main.path, main.is_folder)} holds ${main.percent}% of the store, mostly as
    ${" "}${main.is_mostly_history ? "history" : "live keys"}.`;
  const isFull = state.checkup?.findings.some(({ code, severity }) => code === "quota" && severity === "CRITICAL");
  if (isFull) return notice("bad", html`The store is full, so puts are refused. ${culprit}`);
  return culprit && notice("warn", html`Space is low. ${culprit}`);
}

function Tiles() {
  const all = members();
  const isCurrent = currentCheckup() !== null;
  const isGone = (/** @type {string} */ name) => isCurrent && !all.find((member) => member.name === name)?.metrics;
  const reports = (state.checkup?.members ?? []).flatMap(({ member, status, quota_bytes, quotas, main_prefixes }) =>
    status && !isGone(member.name) ? [{ ...status, quota_bytes, quotas, main_prefixes }] : [],
  );
  const newest = reports.toSorted((a, b) => b.revision - a.revision).at(0);
  const fullest = reports.toSorted((a, b) => b.db_bytes_in_use - a.db_bytes_in_use).at(0);
  if (!newest || !fullest) return null;
  const last = lastSample();
  const rate = (/** @type {number | undefined} */ calls) =>
    calls === undefined ? "–" : rounded(calls / (SAMPLE_MS / 1000));
  // Members tell the number of all keys only to administrators.
  const isHidden = newest.keys === 0 && state.checkup?.is_auth_enabled;
  const isPartial = reports.length < all.length;
  const counted = isPartial ? `on ${reports.length} of ${all.length} members` : "on all members";
  const sampled = isPartial ? `in the last 10 s, ${counted}` : "requests in the last 10 s";
  const used = fullest.db_bytes_in_use;
  const softQuota = fullest.quotas?.soft_quota_bytes;
  const quota = softQuota || fullest.quota_bytes;
  const limit = softQuota ? `${size(quota)} (soft)` : size(quota);
  return html`
    ${newest.keys === 0 && !isHidden && !writesGoElsewhere() &&
      notice("info", html`The store is empty. <a href="#/keys">Create a key</a>.`)}
    ${spaceNotice(fullest.main_prefixes.at(0))}
    <dl class="tiles ${isCurrent ? "" : "old"}">
      ${isHidden
        ? tile("Keys", readableKeys(), "that you may read")
        : tile("Keys", count(newest.keys), `at revision ${count(newest.revision)}`)}
      ${tile("Store", size(used), quota ? html`${meter(used / quota)} of ${limit}` : "no quota")}
      ${tile("Reads per second", rate(last?.reads), sampled)}
      ${tile("Writes per second", rate(last?.writes), sampled)}
      ${tile("Watchers", count(reports.reduce((sum, { watchers }) => sum + watchers, 0)), counted)}
      ${backupTile()}
    </dl>`;
}

/** @param {number} at when the last checkup arrived */
const ageNotice = (at) =>
  notice("warn", `The figures on this page are from ${clock(at)}, ${duration(Date.now() - at)} ago.`);

export function Overview() {
  const { checkup, checkupError, site } = state;
  const missing = checkupError ? unavailable(checkupError, "findings, charts and events") : skeleton();
  return html`
    ${isDemo() && html`<${DemoCard} />`}
    ${checkup && !currentCheckup() && ageNotice(checkup.at)}
    <${Tiles} />
    <${Findings} />
    ${site && html`<${Sites} site=${site} />`}
    <${Members} all=${members()} />
    ${checkup ? html`<${Charts} now=${checkup.now_ms} />` : html`<${Card} title="Health and load">${missing}<//>`}
    ${checkup && html`<div class="columns"><${Top} /><${Events} /></div>`}`;
}
