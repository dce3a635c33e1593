// The kept versions of a key, what each changed, and the way back to one.

import { versionsOf } from "../../api/history.js";
import { mayWrite } from "../../api/rights.js";
import { size, time } from "../../lib/format.js";
import { link } from "../../lib/route.js";
import { Value } from "../../ui/code.js";
import { openDialog } from "../../ui/dialog.js";
import { Difference } from "../../ui/difference.js";
import { html } from "../../ui/html.js";
import { loaded } from "../../ui/load.js";
import { authorNote, badge, empty } from "../../ui/parts.js";
import { Restore } from "./restore.js";

/** @typedef {import("../../api/history.js").Version} Version */

const PAGE = 30;
const WHOLE_VALUE = 2 ** 31;

/** @param {Version} version */
export const changeBadge = ({ deleted, version }) =>
  deleted ? badge("bad", "deleted") : version === 1 ? badge("good", "created") : badge("info", "changed");

/**
 * One version, what it changed, and the button that restores it.
 *
 * @param {string} key
 * @param {number} revision
 * @param {number} newest the revision of the key's newest version
 */
function versionAt(key, revision, newest) {
  // Two calls, so that two large values need not fit one response.
  const at = async (/** @type {number} */ revision, /** @type {AbortSignal} */ signal) =>
    versionsOf(key, { revision, limit: 1, value_bytes_max: WHOLE_VALUE }, signal);
  const load = async (/** @type {AbortSignal} */ signal) => {
    const { versions, next_revision } = await at(revision, signal);
    return [versions.at(0), next_revision ? (await at(next_revision, signal)).versions.at(0) : undefined];
  };
  return loaded({ id: [key, revision], what: "this version", every: 0, load }, ([version, before]) => {
    if (!version) return empty("clock", `No version of revision ${revision} is kept`);
    // A deletion offers the version before it.
    const target = version.deleted ? before : version;
    const restore = () => openDialog(html`<${Restore} name=${key} version=${target} />`);
    return html`
      <div class="bar spread">
        <h3>Revision ${version.revision}${version.revision === newest && " (newest)"}</h3>
        ${target && target.revision !== newest && mayWrite(key) && html`<button type="button" onClick=${restore}>
          ${version.deleted ? "Undo this deletion" : "Restore this version"}</button>`}
      </div>
      ${before && !before.deleted && html`
        <p class="note">What it changed since revision ${before.revision}</p>
        <${Difference} before=${before.value} after=${version.value} />`}
      ${!version.deleted && html`<${Value} name=${key} bytes=${version.value} />`}`;
  });
}

/** @param {{ name: string, params: import("../../lib/route.js").Params }} props */
export function History({ name: key, params }) {
  const from = Number(params.from) || 0;
  const load = async (/** @type {AbortSignal} */ signal) => {
    const page = await versionsOf(key, { revision: from, limit: PAGE }, signal);
    const first = from ? await versionsOf(key, { revision: 0, limit: 1 }, signal) : page;
    return { ...page, newest: first.versions.at(0)?.revision ?? 0 };
  };
  const here = (/** @type {Record<string, number>} */ changes) =>
    link("keys", { key, tab: "history", from, ...changes });
  return loaded({ id: [key, from], what: "the history", every: 2, load }, ({ versions, next_revision, newest }) => {
    if (!versions.length)
      return empty("clock", "No versions are kept", "The key never existed, or its history was compacted.");
    // It need not be among the versions of this page.
    const chosen = Number(params.revision) || versions[0].revision;
    return html`
      <div class="history">
        <nav aria-label="Versions">
          ${from > 0 && html`<a href=${here({ from: 0 })}>Newest versions</a>`}
          ${versions.map((version) => html`
            <a href=${here({ revision: version.revision })}
              aria-current=${version.revision === chosen ? "true" : undefined}>
              <strong>${version.revision}</strong>${changeBadge(version)}
              <span class="note">${time(version.time_ms)}${!version.deleted && ` · ${size(version.value_bytes)}`}</span>
              ${authorNote(version)}
            </a>`)}
          ${next_revision > 0 && html`<a href=${here({ from: next_revision })}>Older versions</a>`}
        </nav>
        <div class="stack">${versionAt(key, chosen, newest)}</div>
      </div>`;
  });
}
