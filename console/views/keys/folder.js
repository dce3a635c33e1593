// A folder, or any other prefix: its contents, and the tabs and buttons that work on all its keys.

import { readBeginnings } from "../../api/beginnings.js";
import { read } from "../../api/gateway.js";
import { isOnlySlash, listFolder } from "../../api/keys.js";
import { lockOf } from "../../api/locks.js";
import { failureOf } from "../../api/member.js";
import { List } from "../../api/messages.js";
import { mayWriteFolder, mayWriteSomewhere } from "../../api/rights.js";
import { state } from "../../api/state.js";
import { count, plural, size } from "../../lib/format.js";
import { link } from "../../lib/route.js";
import { openDialog } from "../../ui/dialog.js";
import { html } from "../../ui/html.js";
import { loaded } from "../../ui/load.js";
import { badge, empty, keyLink, meter, notice, table, tabs } from "../../ui/parts.js";
import { preview } from "../../ui/preview.js";
import { sampleButton } from "../demo.js";
import { Changes } from "./changes.js";
import { DeleteFolder } from "./delete.js";
import { lockQueue } from "./lock.js";
import { SizeMap } from "./map.js";
import { Search } from "./search.js";
import { pathTitle } from "./title.js";
import { transferButtons } from "./transfer.js";
import { Undo } from "./undo.js";

/**
 * @typedef {{ path: string, params: import("../../lib/route.js").Params }} Props
 * @typedef {import("../../api/keys.js").Folder & { beginnings: import("../../api/beginnings.js").Beginnings }} Page
 */

const PAGE = 100;

/**
 * The buttons that work on all keys, unless the user may not see the folder.
 * @param {string} path
 */
function buttons(path) {
  const bar = html`
    <div class="bar">
      ${transferButtons(path, true)}
      ${mayWriteFolder(path) && html`<button type="button" class="risky"
        onClick=${() => openDialog(html`<${DeleteFolder} path=${path} />`)}>Delete</button>`}
    </div>`;
  if (!state.session) return bar;
  const load = (/** @type {AbortSignal} */ signal) =>
    read("kvorum/list", { prefix: btoa(path), limit: 1 }, List, signal).then(
      () => true,
      (error) => failureOf(error) !== "denied",
    );
  const source = { id: [path, state.session.user], what: "the permission", every: 10, isQuiet: true, load };
  return loaded(source, (isPermitted) => isPermitted && bar);
}

/**
 * @param {string} path
 * @param {number} revision of the store, which is 1 until the first key is written
 */
const nothingIn = (path, revision) =>
  path || revision > 1
    ? empty(
        "folder",
        "No keys here",
        html`<p>Were they deleted? <a href=${link("keys", { path, tab: "changes" })}>Changes</a> can bring them back.
          </p>${!path && sampleButton()}`,
      )
    : empty(
        "key",
        "No keys yet",
        html`<p>Choose “New key”, or run <code>kvorum put app/greeting hello</code>
          . A <code>/</code> makes a folder.</p>${sampleButton()}`,
      );

/** @param {Props} props */
function Contents({ path, params: { start = "" } }) {
  const list = async (/** @type {AbortSignal} */ signal) => {
    const page = await listFolder(path, start, PAGE, signal);
    return isOnlySlash(path, page.children) && !start && !page.next ? listFolder("/", "", PAGE, signal) : page;
  };
  const load = async (/** @type {AbortSignal} */ signal, /** @type {Page | undefined} */ known) => {
    const folder = await list(signal);
    return { ...folder, beginnings: await readBeginnings(folder, signal, known?.beginnings) };
  };
  return loaded(
    { id: [path, start], what: "these keys", every: 2, load },
    ({ prefix, revision, children, keys, next, is_restricted, is_partial, areSizesPartial, beginnings }) => {
      const largest = Math.max(...children.map(({ bytes }) => bytes || 0));
      const rows = children.map((child) => [
        html`${keyLink(child.path, child.is_folder, path)} ${child.lease && badge("", "lease")}`,
        preview(child.path, { value: beginnings.get(child.path)?.value ?? "", value_bytes: child.value_bytes }),
        child.is_folder ? `${count(child.keys)}${is_partial ? "+" : ""}` : "",
        child.bytes >= 0
          ? html`<span class="sized">${size(child.bytes)}${child.is_folder && areSizesPartial && "+"}
              ${meter(child.bytes / largest)}</span>`
          : "–",
        child.is_folder ? "" : child.mod_revision,
      ]);
      // A user who sees only some of the keys cannot tell which is the oldest.
      const isLock = !is_restricted && children.some((child) => lockOf(child.path, child.lease) === prefix);
      return html`
      ${is_restricted && notice("info", "You see only the keys that your roles allow.")}
      ${isLock && lockQueue(prefix)}
      ${rows.length || next
        ? table("Contents", ["Name", "Value", "#Keys", "#Size", "#Revision"], rows)
        : nothingIn(path, revision)}
      <div class="bar">
        ${!start && keys > 0 && html`<span class="note">${is_partial && "At least "}${plural(keys, "key")} in all
          </span>`}
        ${(is_partial || areSizesPartial) && html`<span class="note">+ at least: the member stopped counting</span>`}
        ${start && html`<a class="button" href=${link("keys", { path })}>First page</a>`}
        ${next && html`<a class="button" href=${link("keys", { path: prefix, start: next })}>Next page</a>`}
      </div>`;
    },
  );
}

/** @type {[tab: string, title: string, view: unknown][]} */
const TABS = [
  ["", "Contents", Contents],
  ["map", "Size map", SizeMap],
  ["changes", "Changes", Changes],
  ["undo", "Undo", Undo],
];

/** @param {Props} props */
export function FolderView({ path, params }) {
  const View = params.q ? Search : (TABS.find(([tab]) => tab === params.tab)?.[2] ?? Contents);
  /** @type {[string, string, boolean][]} */
  const links = TABS.map(([tab, title, view]) => [title, link("keys", { path, tab }), view === View]);
  // Beside search results, they would seem to work on the matches.
  const hasButtons = path && !params.q && mayWriteSomewhere();
  return html`
    <header>
      ${pathTitle(path, true)}
      ${hasButtons && buttons(path)}
    </header>
    ${tabs("Folder", params.q ? [...links, ["Search results", link("keys", params), true]] : links)}
    <${View} key=${link("", params)} path=${path} params=${params} />`;
}
