// The tree of folders and keys. Only open folders are loaded, a page at a time.

import { listFolder } from "../../api/keys.js";
import { foldersOf, toEscaped } from "../../lib/bytes.js";
import { count, size } from "../../lib/format.js";
import { pathLink } from "../../lib/route.js";
import { Component, html } from "../../ui/html.js";
import { icon } from "../../ui/icons.js";
import { loaded } from "../../ui/load.js";
import { keyText } from "../../ui/parts.js";

const PAGE = 100;
/** A key may consist of thousands of slashes. Deeper folders open only in the detail view. */
const DEPTH_MAX = 16;
/** How many characters at the end of a name stay visible. The style sheet leaves room for them. */
const END = 8;

/**
 * A name that is shortened in its middle, because siblings often differ only at their end.
 * @param {string} name
 */
function shortened(name) {
  const characters = [...toEscaped(name)];
  if (characters.length <= END) return keyText(name);
  const [start, end] = [characters.slice(0, -END).join(""), characters.slice(-END).join("")];
  return html`<bdi class="key"><span class="start">${start}</span><span class="end">${end}</span></bdi>`;
}

/**
 * Arrow keys move through the tree, and open and close folders.
 * @param {KeyboardEvent} event
 */
function onKeyDown(event) {
  const rows = [.../** @type {Element} */ (event.currentTarget).querySelectorAll(".row")];
  const at = rows.findIndex((row) => row.contains(document.activeElement));
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  const toggled = { ArrowRight: "false", ArrowLeft: "true" }[event.key];
  if (at < 0 || event.altKey || !(step || toggled)) return;
  event.preventDefault();
  if (step) rows[at + step]?.querySelector("a")?.focus();
  else /** @type {HTMLElement | null} */ (rows[at].querySelector(`[aria-expanded=${toggled}]`))?.click();
}

/**
 * `toggled` has the folders that the user opened or closed; the others are open if they contain the selection,
 * or have no siblings.
 * @extends {Component<{ path: string, isFolder: boolean }>}
 */
export class Tree extends Component {
  /** @type {Map<string, boolean>} */
  toggled = new Map();
  /** @type {Map<string, string>} Where the page of a folder starts. */
  starts = new Map();
  selected = "";

  /**
   * @template T
   * @param {Map<string, T>} map
   * @param {string} folder
   * @param {T} value
   */
  set(map, folder, value) {
    map.set(folder, value);
    this.forceUpdate();
  }

  /**
   * @param {string} prefix
   * @param {import("../../api/keys.js").Folder["children"][number]} child
   * @param {import("../../api/keys.js").Folder} page
   * @returns {import("../../ui/html.js").Content}
   */
  row(prefix, { path, is_folder, keys, bytes }, page) {
    const name = path.slice(prefix.length) || path;
    const canOpen = is_folder && foldersOf(path).length <= DEPTH_MAX;
    const isOnlyChild = page.children.length === 1;
    const isOpen = canOpen && (this.toggled.get(path) ?? (isOnlyChild || this.props.path.startsWith(path)));
    const isCurrent = path === this.props.path && is_folder === this.props.isFolder;
    return html`
      <li key=${pathLink(path, is_folder)}>
        <div class="row">
          ${canOpen && html`<button type="button" aria-expanded=${isOpen} aria-label="Folder ${toEscaped(name)}"
            onClick=${() => this.set(this.toggled, path, !isOpen)}>${icon("chevron")}</button>`}
          <a href=${pathLink(path, is_folder)} aria-current=${isCurrent ? "true" : undefined} title=${toEscaped(path)}>
            ${icon(is_folder ? "folder" : "file")}${shortened(name)}
            ${is_folder && html`<span class="count">${count(keys)}${page.is_partial && "+"}</span>`}
            <span class="size">${bytes >= 0 && size(bytes)}</span>
          </a>
        </div>
        ${isOpen && this.children(path)}
      </li>`;
  }

  /** @param {string} prefix */
  children(prefix) {
    const start = this.starts.get(prefix) ?? "";
    const load = (/** @type {AbortSignal} */ signal) => listFolder(prefix, start, PAGE, signal);
    const pager = (/** @type {string} */ label, /** @type {string} */ to) =>
      html`<li><button type="button" class="quiet more" onClick=${() => this.set(this.starts, prefix, to)}>
        ${label}</button></li>`;
    return loaded(
      { id: [prefix, start], what: "the keys", every: 3, load },
      (page) => html`
      <ul>
        ${start && pager("Back to the first", "")}
        ${page.children.map((child) => this.row(prefix, child, page))}
        ${page.next && pager(`Next ${PAGE}`, page.next)}
      </ul>`,
    );
  }

  render() {
    const { path, isFolder } = this.props;
    if (path !== this.selected)
      for (const folder of foldersOf(path)) if (!this.toggled.get(folder)) this.toggled.delete(folder);
    this.selected = path;
    return html`
      <div class="rows" onKeyDown=${onKeyDown}>
        <div class="row root">
          <a href=${pathLink("", true)} aria-current=${isFolder && !path ? "true" : undefined}>
            <span class="key">All keys</span><span class="count">keys</span><span class="size">size</span>
          </a>
        </div>
        ${this.children("")}
      </div>`;
  }
}
