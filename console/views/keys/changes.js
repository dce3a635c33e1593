// The latest changes below a prefix, as they happen.

import { isAnswering } from "../../api/cluster.js";
import { describeMoment, recentChanges } from "../../api/history.js";
import { state } from "../../api/state.js";
import { count, plural, time } from "../../lib/format.js";
import { link } from "../../lib/route.js";
import { html } from "../../ui/html.js";
import { loaded } from "../../ui/load.js";
import { authorNote, badge, empty, keyText, table } from "../../ui/parts.js";
import { preview } from "../../ui/preview.js";
import { changeBadge } from "./history.js";

/**
 * @param {string} path
 * @param {import("../../api/history.js").Change} change
 */
function row(path, { revision, time_ms, puts, deletes, examples }) {
  const total = [puts && `${plural(puts, "key")} written`, deletes && `${plural(deletes, "key")} deleted`]
    .filter(Boolean)
    .join(", ");
  return [
    revision,
    html`${time(time_ms)}${authorNote(examples[0])}`,
    html`
      ${examples.map((version) => html`
        <p class="change">${changeBadge(version)}
          <a href=${link("keys", { key: version.key, tab: "history", revision })}>${keyText(version.key)}</a>
            ${preview(version.key, version)}
        </p>`)}
      ${puts + deletes > examples.length && html`<p><strong>${total}</strong> in all</p>`}`,
    html`<a href=${link("keys", { path, tab: "undo", to: revision - 1, until: revision })}
      aria-label="Undo revision ${revision}">Undo…</a>`,
  ];
}

/** @param {{ path: string, params: import("../../lib/route.js").Params }} props */
export function Changes({ path, params }) {
  const from = Number(params.from) || 0;
  /** @type {import("../../ui/load.js").Source<import("../../api/history.js").Feed>} */
  const source = {
    id: [path, from],
    what: "the changes",
    every: from ? 0 : 1,
    load: (signal, known) => recentChanges(path, from, known, signal),
  };
  return loaded(
    source,
    ({ changes, newest, olderFrom, moment }) => html`
    <div class="bar">
      ${!from && (state.settings.interval && isAnswering() ? badge("good live", "live") : badge("", "paused"))}
      <a href=${link("keys", { path, tab: "changes", from: from ? 0 : newest })}>${from ? "Go live" : "Hold"}</a>
      <span class="note">
        The history reaches back to ${describeMoment({ revision: moment.oldest_revision,
          time_ms: moment.oldest_time_ms })}.</span>
    </div>
    ${changes.length
      ? table("Changes", ["#Revision", "Time", "Change", "#Action"], changes.map((change) => row(path, change)))
      : empty("clock", olderFrom ? `No changes after revision ${count(olderFrom)}` : "No changes", !from &&
        "New ones appear here as they happen.")}
    <div class="bar">
      ${olderFrom > 0 &&
        html`<a class="button" href=${link("keys", { path, tab: "changes", from: olderFrom })}>Older</a>`}
    </div>`,
  );
}
