// One key: its value and its history.

import { changeTimeOf } from "../../api/history.js";
import { getKey, swap } from "../../api/keys.js";
import { lockOf } from "../../api/locks.js";
import { mayWrite } from "../../api/rights.js";
import { size, time } from "../../lib/format.js";
import { link, pathLink } from "../../lib/route.js";
import { Value } from "../../ui/code.js";
import { Confirm, openDialog } from "../../ui/dialog.js";
import { html } from "../../ui/html.js";
import { loaded } from "../../ui/load.js";
import { empty, facts, keyText, tabs } from "../../ui/parts.js";
import { Editor } from "./editor.js";
import { History } from "./history.js";
import { leaseOf } from "./leases.js";
import { lockPlace } from "./lock.js";
import { pathTitle } from "./title.js";
import { transferButtons } from "./transfer.js";

/**
 * @typedef {import("../../api/keys.js").KeyValue} KeyValue
 * @typedef {import("../../api/history.js").ChangeTime} ChangeTime
 * @typedef {{ record: KeyValue | null, changed: ChangeTime | null }} Shown
 */

/** @param {KeyValue} record */
function confirmDelete({ key, mod_revision }) {
  const run = async () => {
    if (!(await swap(key, mod_revision, null)).isDone)
      throw new Error("the key has changed meanwhile: cancel, and look at its new value first");
    return html`Deleted the key. <a href=${link("keys", { key, tab: "history" })}>Its history</a> can restore it.`;
  };
  openDialog(html`<${Confirm} title="Delete key" run=${run}><p>This deletes ${keyText(key)}.</p><//>`);
}

/** @param {KeyValue} record */
const buttons = (record) => html`
  <div class="bar">
    ${mayWrite(record.key) && html`<button type="button" class="primary" onClick=${() =>
      openDialog(html`<${Editor} name=${record.key} record=${record} />`)}>Edit</button>`}
    ${transferButtons(record.key, false)}
    ${mayWrite(record.key) &&
      html`<button type="button" class="risky" onClick=${() => confirmDelete(record)}>Delete</button>`}
  </div>`;

/**
 * @param {KeyValue} record
 * @param {ChangeTime | null} changed
 */
function current({ key, value, mod_revision, create_revision, version, lease }, changed) {
  const when = changed?.time_ms ? `${changed.isEarlier ? "before " : ""}${time(changed.time_ms)}` : "unknown";
  /** @type {[string, import("../../ui/html.js").Content][]} */
  const pairs = [
    ["Last change", when], ["Changed at revision", mod_revision], ["Created at revision", create_revision],
    ["Version", version], ["Size with its name", size(key.length + value.length)],
    ["Lease", lease ? leaseOf(lease) : "none"],
  ];
  const lock = lockOf(key, lease);
  if (lock) pairs.push(["Lock or election", lockPlace(lock, key)]);
  return html`${facts(pairs)}<${Value} name=${key} bytes=${value} />`;
}

/** @param {string} key */
const absent = (key) =>
  empty(
    "search",
    "This key does not exist",
    html`
  <p>See <a href=${link("keys", { key, tab: "history" })}>its history</a>
    , or the <a href=${pathLink(key, true)}>keys that begin with it</a>.</p>
  ${mayWrite(key) &&
    html`<button type="button" onClick=${() => openDialog(html`<${Editor} name=${key} />`)}>Create it</button>`}`,
  );

/** @param {{ name: string, params: import("../../lib/route.js").Params }} props */
export function KeyView({ name: key, params }) {
  const isHistory = params.tab === "history";
  /** @type {(signal: AbortSignal, known?: Shown) => Promise<Shown>} */
  const load = async (signal, known) => {
    const record = await getKey(key, signal, known?.record);
    if (known?.changed && record === known.record) return known;
    // The value is useful without its time.
    return { record, changed: record && (await changeTimeOf(record, signal).catch(() => null)) };
  };
  return loaded(
    { id: [key], what: "this key", load },
    ({ record, changed }) => html`
    <header>${pathTitle(key, false)}${record && buttons(record)}</header>
    ${tabs("Key", [["Value", link("keys", { key }), !isHistory],
      ["History", link("keys", { key, tab: "history" }), isHistory]])}
    ${isHistory ? html`<${History} name=${key} params=${params} />` : record ? current(record, changed) : absent(key)}`,
  );
}
