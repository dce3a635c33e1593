// One key: its value and its history.

import { deleteOp, getKey, swap } from "../../api/keys.js";
import { isReadOnly } from "../../api/state.js";
import { link, pathLink } from "../../lib/route.js";
import { Value } from "../../ui/code.js";
import { Confirm, openDialog } from "../../ui/dialog.js";
import { html } from "../../ui/html.js";
import { loaded } from "../../ui/load.js";
import { empty, facts, keyText, tabs } from "../../ui/parts.js";
import { Editor } from "./editor.js";
import { History } from "./history.js";
import { leaseOf } from "./leases.js";
import { pathTitle } from "./title.js";
import { transferButtons } from "./transfer.js";

/** @typedef {import("../../api/keys.js").KeyValue} KeyValue */

/** @param {KeyValue} record */
function confirmDelete({ key, mod_revision }) {
  const run = async () => {
    const { succeeded, current } = await swap(key, mod_revision, deleteOp(key));
    if (!succeeded && current)
      throw new Error("the key has changed meanwhile: cancel, and look at its new value first");
    return html`Deleted the key. <a href=${link("keys", { key, tab: "history" })}>Its history</a> can restore it.`;
  };
  openDialog(html`<${Confirm} title="Delete key" run=${run}><p>This deletes ${keyText(key)}.</p><//>`);
}

/** @param {KeyValue} record */
const buttons = (record) => html`
  <div class="bar">
    <button type="button" class="primary" onClick=${() =>
      openDialog(html`<${Editor} name=${record.key} record=${record} />`)}>Edit</button>
    ${transferButtons(record.key, false)}
    <button type="button" class="risky" onClick=${() => confirmDelete(record)}>Delete</button>
  </div>`;

/** @param {KeyValue} record */
const current = ({ value, mod_revision, create_revision, version, lease }) => html`
  ${facts([
    ["Changed at revision", mod_revision], ["Created at revision", create_revision], ["Version", version],
    ["Lease", lease ? leaseOf(lease) : "none"],
  ])}
  <${Value} bytes=${value} />`;

/** @param {string} key */
const absent = (key) =>
  empty(
    "search",
    "This key does not exist",
    html`
  <p>See <a href=${link("keys", { key, tab: "history" })}>its history</a>
    , or the <a href=${pathLink(key, true)}>keys that begin with it</a>.</p>
  ${!isReadOnly() &&
    html`<button type="button" onClick=${() => openDialog(html`<${Editor} name=${key} />`)}>Create it</button>`}`,
  );

/** @param {{ name: string, params: import("../../lib/route.js").Params }} props */
export function KeyView({ name: key, params }) {
  const isHistory = params.tab === "history";
  /** @type {(signal: AbortSignal, known?: KeyValue | null) => Promise<KeyValue | null>} */
  const load = (signal, known) => getKey(key, signal, known);
  return loaded(
    { id: [key], what: "this key", load },
    (record) => html`
    <header>${pathTitle(key, false)}${record && !isReadOnly() && buttons(record)}</header>
    ${tabs("Key", [["Value", link("keys", { key }), !isHistory],
      ["History", link("keys", { key, tab: "history" }), isHistory]])}
    ${isHistory ? html`<${History} name=${key} params=${params} />` : record ? current(record) : absent(key)}`,
  );
}
