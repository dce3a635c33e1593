// The beginning of a value on one line, as all lists show it.

import { toEscaped, withoutCutCharacter } from "../lib/bytes.js";
import { looksSecret } from "../lib/secrets.js";
import { html } from "./html.js";

/** Less is shown than is searched for signs of a secret. */
const SHOWN_BYTES = 120;

/**
 * Shows `content`, unless the value looks like a secret.
 *
 * @param {string} key
 * @param {string[]} pieces of the value: its beginning, and what else `content` shows
 * @param {import("./html.js").Content} content
 */
export const unlessSecret = (key, pieces, content) =>
  pieces.some((piece) => piece && looksSecret(key, piece)) ? html`<span class="preview">(hidden)</span>` : content;

/**
 * @param {string} key
 * @param {{ value: string, value_bytes: number }} beginning `value` has the first `BEGINNING_BYTES`
 */
export function preview(key, { value, value_bytes }) {
  if (!value) return "";
  const isCut = value_bytes > SHOWN_BYTES;
  const shown = isCut ? withoutCutCharacter(value.slice(0, SHOWN_BYTES)) : value;
  return unlessSecret(key, [value], value.includes("\0")
    ? html`<span class="preview">(binary)</span>`
    : html`<bdi class="preview">${toEscaped(shown.replace(/\n[ \t\r\n]*/g, " "))}${isCut && "…"}</bdi>`);
}
