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
 * Scrolls the tree, and not the page, to a row that has become the selection.
 * @param {HTMLElement | null} row
 */
function reveal(row) {
  // The row is not in the document yet.
  queueMicrotask(() => {
    const rows = row?.closest(".rows");
    if (!row || !rows) return;
    const [inner, outer] = [row.getBoundingClientRect(), rows.getBoundingClientRect()];
    if (inner.top >= outer.top && inner.bottom <= outer.bottom) return;
    rows.scrollTop += inner.top - outer.top - outer.height / 2;
  });
}

/** What the arrow keys move between: the rows, and the buttons that turn a page. */
const STOPS = ".row > a, .more";

/**
 * The row of the folder that contains a stop.
 * @param {Element} stop
 * @returns {HTMLElement | null | undefined}
 */
const parentOf = (stop) => stop.closest("ul")?.closest("li, .rows")?.querySelector("a");

/**
 * The keys of a tree in WAI-ARIA's practices. Right opens a folder, then enters it; Left closes it, then leaves it.
 * @param {KeyboardEvent} event
 */
function onKeyDown(event) {
  if (event.altKey || event.ctrlKey || event.metaKey || event.shiftKey) return;
  const tree = /** @type {Element} */ (event.currentTarget);
  const stops = [.../** @type {NodeListOf<HTMLElement>} */ (tree.querySelectorAll(STOPS))];
  const at = stops.findIndex((stop) => stop.parentElement?.contains(document.activeElement));
  if (at < 0) return;
  /** @type {HTMLElement | null | undefined} */
  const toggle = stops[at].parentElement?.querySelector("[aria-expanded]");
  const isOpen = toggle?.getAttribute("aria-expanded") === "true";
  const next = stops.at(at + 1);
  /** @type {Record<string, (() => void) | undefined>} */
  const moves = {
    ArrowDown: () => next?.focus(),
    ArrowUp: () => stops[at - 1]?.focus(),
    Home: () => stops[0].focus(),
    End: () => stops.at(-1)?.focus(),
    ArrowRight: () => (next && parentOf(next) === stops[at] ? next.focus() : !isOpen && toggle?.click()),
    ArrowLeft: () => (isOpen ? toggle?.click() : parentOf(stops[at])?.focus()),
  };
  if (!moves[event.key]) return;
  event.preventDefault();
  moves[event.key]?.();
}

/**
 * Tab stops only at the top and at the selection, so that it passes a long tree quickly.
 *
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
          ${canOpen && html`<button type="button" tabindex="-1" aria-expanded=${isOpen}
            aria-label="Folder ${toEscaped(name)}" onClick=${() => this.set(this.toggled, path, !isOpen)}>
            ${icon("chevron")}</button>`}
          <a href=${pathLink(path, is_folder)} aria-current=${isCurrent ? "true" : undefined} title=${toEscaped(path)}
            tabindex=${isCurrent ? 0 : -1} ref=${isCurrent ? reveal : undefined}>
            ${icon(is_folder ? "folder" : "file")}${shortened(name)}
            ${is_folder && html`<span class="count">${count(keys)}${page.is_partial && "+"}</span>`}
            <span class="size">${bytes >= 0 && size(bytes) + (is_folder && page.areSizesPartial ? "+" : "")}</span>
          </a>
        </div>
        ${isOpen && this.children(path)}
      </li>`;
  }

  /** @param {string} prefix */
  children(prefix) {
    const start = this.starts.get(prefix) ?? "";
    const load = (/** @type {AbortSignal} */ signal) => listFolder(prefix, start, PAGE, signal);
    const turn = (/** @type {Event} */ event, /** @type {string} */ to) => {
      // The button goes with its page, and would take the focus with it.
      parentOf(/** @type {Element} */ (event.currentTarget))?.focus();
      this.set(this.starts, prefix, to);
    };
    const pager = (/** @type {string} */ label, /** @type {string} */ to) => html`
      <li><button type="button" class="quiet more" tabindex="-1"
        onClick=${(/** @type {Event} */ event) => turn(event, to)}>${label}</button></li>`;
    const { path } = this.props;
    const child = foldersOf(path).find(({ length }) => length > prefix.length) ?? path;
    const selected = path.startsWith(prefix) ? child : "";
    return loaded(
      { id: [prefix, start], what: "the keys", every: 3, load },
      (page) => html`
      <ul>
        ${selected > prefix && selected < start && this.rowOutsidePage(prefix, selected)}
        ${start && pager("Back to the first", "")}
        ${page.children.map((child) => this.row(prefix, child, page))}
        ${page.next && pager(`Next ${PAGE}`, page.next)}
        ${page.next && selected >= page.next && this.rowOutsidePage(prefix, selected)}
      </ul>`,
    );
  }

  /**
   * The selection shows whichever page its folder is at.
   * @param {string} prefix
   * @param {string} path
   */
  rowOutsidePage(prefix, path) {
    const load = (/** @type {AbortSignal} */ signal) => listFolder(prefix, path, 1, signal).catch(() => null);
    const source = { id: [prefix, path], what: "the selection", every: 3, isQuiet: true, load };
    return loaded(source, (page) => page?.children[0]?.path === path && this.row(prefix, page.children[0], page));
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
