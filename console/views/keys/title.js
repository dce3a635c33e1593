// The path of a key or a folder, with a link to each folder above it.

import { foldersOf } from "../../lib/bytes.js";
import { pathLink } from "../../lib/route.js";
import { html } from "../../ui/html.js";
import { icon } from "../../ui/icons.js";
import { keyText } from "../../ui/parts.js";

const LINKS_MAX = 16;

/**
 * @param {string} path
 * @param {boolean} isFolder
 */
export function pathTitle(path, isFolder) {
  const above = foldersOf(path)
    .filter((folder) => folder !== path || !isFolder)
    .slice(0, LINKS_MAX);
  const links = above.map(
    (folder, at) => html`<a href=${pathLink(folder, true)}>${keyText(folder.slice(above[at - 1]?.length))}</a>`,
  );
  const rest = path ? keyText(path.slice(above.at(-1)?.length)) : "All keys";
  return html`<h2 class="path">${icon(isFolder ? "folder" : "file")}<span>${links}${rest}</span></h2>`;
}
