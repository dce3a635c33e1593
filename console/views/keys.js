// The keys: a tree on the left, and a folder, a key, a search or the leases on the right.

import { mayWriteSomewhere } from "../api/rights.js";
import { foldersOf, fromEscaped, toEscaped } from "../lib/bytes.js";
import { go, link, pathLink } from "../lib/route.js";
import { openDialog } from "../ui/dialog.js";
import { Component, createRef, html, submitted } from "../ui/html.js";
import { icon } from "../ui/icons.js";
import { Editor } from "./keys/editor.js";
import { FolderView } from "./keys/folder.js";
import { KeyView } from "./keys/key.js";
import { Leases } from "./keys/leases.js";
import { Tree } from "./keys/tree.js";

const open = submitted(({ path }, form) => {
  go(pathLink(fromEscaped(path), !path || path.endsWith("/")));
  form.reset();
});

/**
 * The key `/` leads into this field, unless the user types it into a field or a dialog is open.
 * @extends {Component<{ text: string, where: string }>}
 */
class SearchField extends Component {
  /** @type {import("../vendor/preact.mjs").RefObject<HTMLInputElement | null>} */
  field = createRef();

  onKeyDown = (/** @type {KeyboardEvent} */ event) => {
    const isTyping = event.target instanceof Element && event.target.matches("input:not([type=checkbox]), textarea");
    const isSlash = event.key === "/" && !event.ctrlKey && !event.metaKey;
    if (!isSlash || isTyping || document.querySelector("dialog[open]")) return;
    event.preventDefault();
    this.field.current?.focus();
    this.field.current?.select();
  };

  componentDidMount() {
    addEventListener("keydown", this.onKeyDown);
  }

  componentWillUnmount() {
    removeEventListener("keydown", this.onKeyDown);
  }

  render() {
    const { text, where } = this.props;
    return html`
      <div class="search-field">
        ${icon("search")}
        <input ref=${this.field} type="search" name="text" aria-label="Search" aria-keyshortcuts="/"
          placeholder="Search ${where}" autocomplete="off" defaultValue=${text} />
        <kbd aria-hidden="true">/</kbd>
      </div>`;
  }
}

/** @extends {Component<{ params: import("../lib/route.js").Params }, { searches?: number }>} */
export class Keys extends Component {
  search = submitted(({ text }) => {
    const { params } = this.props;
    const q = fromEscaped(text);
    // The same search has the same URL, and runs again nevertheless.
    if (q && q === params.q && !params.key) this.setState({ searches: (this.state.searches ?? 0) + 1 });
    else go(link("keys", { ...(params.q && params), path: params.key ? "" : params.path, q }));
  });

  render() {
    const { params } = this.props;
    const { key, path = "", tab, q = "" } = params;
    const folder = key ? (foldersOf(key).at(-1) ?? "") : path;
    const where = key || !path ? "all keys and values" : `in ${toEscaped(path)}`;
    let detail = html`<${FolderView} key=${this.state.searches} path=${path} params=${params} />`;
    if (key) detail = html`<${KeyView} name=${key} params=${params} />`;
    else if (tab === "leases") detail = html`<${Leases} />`;
    return html`
      <div class="bar toolbar">
        <form role="search" class="search" key=${link("", { q })} onSubmit=${this.search}>
          <${SearchField} text=${toEscaped(q)} where=${where} />
          <button type="submit">Search</button>
        </form>
        <a class="button" href=${link("keys", { tab: "leases" })}>${icon("clock")}Leases</a>
        ${mayWriteSomewhere() && html`
          <button type="button" class="primary" onClick=${() => openDialog(html`<${Editor} name=${folder} />`)}>
            ${icon("plus")}New key</button>`}
      </div>
      <div class="browser">
        <nav class="card tree" aria-label="Key tree">
          <form onSubmit=${open}>
            <input name="path" aria-label="Go to a key or folder" placeholder="Go to a key or folder/"
              autocomplete="off" spellcheck=${false} />
          </form>
          <${Tree} path=${key ?? path} isFolder=${!key} />
        </nav>
        <section class="card detail" aria-label="Details">${detail}</section>
      </div>`;
  }
}
