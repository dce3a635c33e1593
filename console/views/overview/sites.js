// The role of the cluster among its sites.

import { state, writesGoElsewhere } from "../../api/state.js";
import { count, duration, latency, sentence } from "../../lib/format.js";
import { html } from "../../ui/html.js";
import { Card, badge, notice, table, withCode } from "../../ui/parts.js";

/**
 * @typedef {typeof import("../../api/messages.js").Site} Site
 * @typedef {[tone: import("../../ui/parts.js").Tone | "", text: string]} Label
 */

/** As in `deploy/alerts.yaml`. */
const LAG_MAX_MS = 10000;

/** @type {Record<string, Label>} */
const LABELS = {
  SITE_ROLE_WRITER: ["good", "primary"],
  SITE_ROLE_STANDBY: ["info", "standby"],
  SITE_ROLE_SEALED: ["warn", "sealed"],
  SITE_ROLE_FENCED: ["bad", "fenced"],
  SITE_RELATION_UNKNOWN: ["", "unknown"],
  SITE_RELATION_REPLACED: ["warn", "not fenced yet"],
  SITE_RELATION_RIVAL: ["bad", "split brain"],
};
/** @type {Record<string, string>} */
const MEANINGS = {
  SITE_RELATION_UNKNOWN: "It has not answered since the promotion.",
  SITE_RELATION_REPLACED: "It may still take writes.",
  SITE_RELATION_RIVAL: "It takes writes, too.",
};

/** @param {number} id */
const siteName = (id) => id.toString(16).padStart(8, "0");

/** @param {string} roleOrRelation */
const label = (roleOrRelation) => badge(...(LABELS[roleOrRelation] ?? ["", "takes no writes"]));

/** @param {Site} site */
function ownState({ role, lag_ms, trouble, is_stopped, awaits_snapshot, branch }) {
  if (role === "SITE_ROLE_WRITER") return "It takes the writes.";
  if (role === "SITE_ROLE_SEALED") return "It has stopped its writes for a switchover.";
  if (role === "SITE_ROLE_FENCED") return `The primary lacks its changes after revision ${count(branch)}.`;
  const lag = lag_ms > LAG_MAX_MS ? badge("warn", duration(lag_ms)) : latency(lag_ms * 1000);
  const cause = trouble && sentence(`${is_stopped ? "It has stopped copying" : "It cannot copy"}: ${trouble}`);
  return html`${lag} behind. ${withCode(cause || (awaits_snapshot ? "It copies a new snapshot." : ""))}`;
}

/** @param {{ site: Site }} props */
export function Sites({ site }) {
  const others = site.others.map(({ id, urls, relation }) => [
    html`<code>${siteName(id)}</code>`,
    label(id === site.writer ? "SITE_ROLE_WRITER" : relation),
    urls.join(", "),
    id === site.writer ? "" : (MEANINGS[relation] ?? ""),
  ]);
  const own = [html`<code>${siteName(site.id)}</code>`, label(site.role), "this cluster", ownState(site)];
  return html`
    <${Card} title="Sites" note=${html`<code>kvorum standby list</code>`}>
      ${table("Sites", ["Site", "Role", "Address", "State"], [own, ...others])}
    <//>`;
}

/** Tells why the page offers no writes. */
export function writerNotice() {
  const { site } = state;
  if (!site || !writesGoElsewhere()) return null;
  const urls = site.others.find(({ id }) => id === site.writer)?.urls.slice(0, 3) ?? [];
  const [tone, role] = LABELS[site.role] ?? ["info", "not the primary"];
  return notice(tone || "info", html`
    <strong>This cluster is ${role === "standby" ? "a standby" : role}, and takes no writes.</strong>
    ${" "}They go to site ${siteName(site.writer)}${urls.length ? ` at ${urls.join(", ")}` : ""}.
    ${" "}The keys shown here may be out of date.`);
}
