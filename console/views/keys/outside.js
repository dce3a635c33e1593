// What an undo leaves out: keys of other folders that were changed in the same transactions.

import { changedOutside } from "../../api/history.js";
import { foldersOf } from "../../lib/bytes.js";
import { plural } from "../../lib/format.js";
import { link } from "../../lib/route.js";
import { html } from "../../ui/html.js";
import { keyText, notice } from "../../ui/parts.js";

const EXAMPLES = 3;

/**
 * Empty if the plan covers its changes.
 *
 * @param {import("../../api/history.js").UndoJob} job
 * @param {import("../../api/history.js").UndoResult} plan
 * @param {AbortSignal} signal
 */
export async function outsideNotice({ prefix, to, until }, plan, signal) {
  if (!prefix) return null;
  const { keys, isComplete } = await changedOutside(prefix, plan, signal);
  const path = foldersOf(prefix).findLast((folder) => folder !== prefix && keys.every((key) => key.startsWith(folder)));
  const wider = html`<a href=${link("keys", { path, tab: "undo", to, until })}>
    Preview the undo ${path ? html`in ${keyText(path)}` : "of all keys"}</a>`;
  if (!keys.length) {
    return !isComplete &&
      html`<p class="note">Some of these changes may also have written keys outside this folder. ${wider}.</p>`;
  }
  const examples = keys.slice(0, EXAMPLES).map((key, at) => html`${at > 0 && ", "}${keyText(key)}`);
  return notice("warn", html`
    <strong>This undoes only a part of the change.</strong>
    ${" "}It also changed ${!isComplete && "at least "}${plural(keys.length, "key")} outside this folder, which
    ${" "}would stay as they are: ${examples}${keys.length > EXAMPLES && ", …"}. ${wider}.`);
}
