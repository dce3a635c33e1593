// The keys: a tree on the left, and a folder, a key, a search or the leases on the right.

import { isReadOnly } from "../api/state.js";
import { foldersOf, fromEscaped, toEscaped } from "../lib/bytes.js";
import { go, link, pathLink } from "../lib/route.js";
import { openDialog } from "../ui/dialog.js";
import { html, submitted } from "../ui/html.js";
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

/** @param {{ params: import("../lib/route.js").Params }} props */
export function Keys({ params }) {
  const { key, path = "", tab, q = "" } = params;
  const folder = key ? (foldersOf(key).at(-1) ?? "") : path;
  const search = submitted(({ text }) =>
    go(link("keys", { ...(q && params), path: key ? "" : path, q: fromEscaped(text) })),
  );
  const where = key || !path ? "all keys and values" : `in ${toEscaped(path)}`;
  let detail = html`<${FolderView} path=${path} params=${params} />`;
  if (key) detail = html`<${KeyView} name=${key} params=${params} />`;
  else if (tab === "leases") detail = html`<${Leases} />`;
  return html`
    <div class="bar toolbar">
      <form role="search" class="search" key=${link("", { q })} onSubmit=${search}>
        ${icon("search")}
        <input type="search" name="text" aria-label="Search" placeholder="Search ${where}" autocomplete="off"
          defaultValue=${toEscaped(q)} />
        <button type="submit">Search</button>
      </form>
      <a class="button" href=${link("keys", { tab: "leases" })}>${icon("clock")}Leases</a>
      ${!isReadOnly() && html`
        <button type="button" class="primary" onClick=${() => openDialog(html`<${Editor} name=${folder} />`)}>
          ${icon("plus")}New key</button>`}
    </div>
    <div class="browser">
      <nav class="card tree" aria-label="Key tree">
        <form onSubmit=${open}>
          <input name="path" aria-label="Go to a key or folder" placeholder="Go to a key or folder/" autocomplete="off"
            spellcheck=${false} />
        </form>
        <${Tree} path=${key ?? path} isFolder=${!key} />
      </nav>
      <section class="card detail" aria-label="Details">${detail}</section>
    </div>`;
}
