// The kept versions of a key, what each changed, and the way back to one.

import { isLeased, undo, versionsOf } from "../../api/history.js";
import { mayWrite } from "../../api/rights.js";
import { size, time } from "../../lib/format.js";
import { link } from "../../lib/route.js";
import { Difference, Value } from "../../ui/code.js";
import { Confirm, openDialog } from "../../ui/dialog.js";
import { html } from "../../ui/html.js";
import { loaded } from "../../ui/load.js";
import { authorNote, badge, empty, keyText } from "../../ui/parts.js";
import { VERDICTS } from "./undo.js";

/** @typedef {import("../../api/history.js").Version} Version */

const PAGE = 30;
const WHOLE_VALUE = 2 ** 31;

/** @param {Version} version */
export const changeBadge = ({ deleted, version }) =>
  deleted ? badge("bad", "deleted") : version === 1 ? badge("good", "created") : badge("info", "changed");

/**
 * @param {string} key
 * @param {Version} version
 * @param {number} to the last revision at which `version` was current; its own may be compacted
 * @param {number} newest the revision of the newest version that the user has seen
 * @param {boolean} includeLeased that version has a lease, so the dialog asks for consent
 */
function confirmRestore(key, version, to, newest, includeLeased) {
  const run = async () => {
    const job = { prefix: key, is_key: true, to, until: 0, revision: newest, force: true, includeLeased };
    const { others, reverts } = await undo("apply", job, new AbortController().signal);
    if (others.length) throw new Error(`cannot restore the key: ${VERDICTS[others[0].verdict]}`);
    return reverts.length ? `Restored the value of revision ${version.revision}.` : "The key has this value already.";
  };
  openDialog(html`
    <${Confirm} title="Restore" run=${run}>
      <p>This writes the value of revision ${version.revision} to ${keyText(key)} again.</p>
      <p class="note">The history keeps the present value.</p>
      ${includeLeased && html`<label class="check"><input type="checkbox" name="leased" required />
        Overwrite it although it has a live lease, and may be a held lock</label>`}
    <//>`);
}

/**
 * @param {string} key
 * @param {number} revision
 */
function whatChanged(key, revision) {
  // Two calls, so that two large values need not fit one response.
  const at = async (/** @type {number} */ revision, /** @type {AbortSignal} */ signal) =>
    versionsOf(key, { revision, limit: 1, value_bytes_max: WHOLE_VALUE }, signal);
  const load = async (/** @type {AbortSignal} */ signal) => {
    const { versions, next_revision } = await at(revision, signal);
    return [versions.at(0), next_revision ? (await at(next_revision, signal)).versions.at(0) : undefined];
  };
  return loaded(
    { id: [key, revision], what: "this version", every: 0, load },
    ([version, before]) => html`
    ${version && before && !before.deleted && html`
      <p class="note">Compared with revision ${before.revision}</p>
        <${Difference} before=${before.value} after=${version.value} />`}
    ${version && !version.deleted && html`<${Value} name=${key} bytes=${version.value} />`}`,
  );
}

/** @param {{ name: string, params: import("../../lib/route.js").Params }} props */
export function History({ name: key, params }) {
  const from = Number(params.from) || 0;
  const load = async (/** @type {AbortSignal} */ signal) => {
    const page = await versionsOf(key, { revision: from, limit: PAGE }, signal);
    const first = from ? await versionsOf(key, { revision: 0, limit: 1 }, signal) : page;
    return { ...page, newest: first.versions.at(0)?.revision ?? 0, leased: isLeased(first.versions.at(0)) };
  };
  const here = (/** @type {Record<string, number>} */ changes) =>
    link("keys", { key, tab: "history", from, ...changes });
  return loaded({ id: [key, from], what: "the history", every: 2, load }, (page) => {
    const { versions, next_revision, newest, leased } = page;
    if (!versions.length)
      return empty("clock", "No versions are kept", "The key never existed, or its history was compacted.");
    const at = Math.max(
      0,
      versions.findIndex(({ revision }) => revision === Number(params.revision)),
    );
    const chosen = versions[at];
    // The newest version of a deleted key offers the one before it.
    const target = chosen.deleted ? at + 1 : at;
    const canRestore = versions[target] && versions[target].revision !== newest && mayWrite(key);
    const restore = () =>
      confirmRestore(key, versions[target], target ? versions[target - 1].revision - 1 : from, newest, leased);
    return html`
      <div class="history">
        <nav aria-label="Versions">
          ${from > 0 && html`<a href=${here({ from: 0 })}>Newest versions</a>`}
          ${versions.map((version) => html`
            <a href=${here({ revision: version.revision })} aria-current=${version === chosen ? "true" : undefined}>
              <strong>${version.revision}</strong>${changeBadge(version)}
              <span class="note">${time(version.time_ms)}${!version.deleted && ` · ${size(version.value_bytes)}`}</span>
              ${authorNote(version)}
            </a>`)}
          ${next_revision > 0 && html`<a href=${here({ from: next_revision })}>Older versions</a>`}
        </nav>
        <div class="stack">
          <div class="bar spread">
            <h3>Revision ${chosen.revision}${chosen.revision === newest && " (newest)"}</h3>
            ${canRestore && html`<button type="button" onClick=${restore}>
              ${chosen.deleted ? "Undo this deletion" : "Restore this version"}</button>`}
          </div>
          ${whatChanged(key, chosen.revision)}
        </div>
      </div>`;
  });
}
