// The difference of two values. What is equal is shortened, and a change only until the user asks for all of it.

import { count, plural } from "../lib/format.js";
import { comparable, readValue } from "../lib/value.js";
import { diffArrays } from "../vendor/diff/diff/array.mjs";
import { Component, html } from "./html.js";

/** @typedef {{ kind: "added" | "removed" | "same" | "gap", text: string }} Line */

const [LINES_SHOWN, CHARACTERS_SHOWN] = [1000, 2000];
const [CONTEXT_LINES, CONTEXT_CHARACTERS] = [3, 100];
const TIMEOUT_MS = 500;

/**
 * A long line without most of the start and the end that it shares with its counterpart.
 * @param {string} text
 * @param {string} [other]
 */
function aroundChange(text, other = "") {
  if (text.length <= CHARACTERS_SHOWN) return text;
  const shorter = Math.min(text.length, other.length);
  let [start, end] = [0, 0];
  while (start < shorter && text[start] === other[start]) start++;
  while (start + end < shorter && text.at(-1 - end) === other.at(-1 - end)) end++;
  const [before, after] = [start, end].map((equal) => Math.max(0, equal - CONTEXT_CHARACTERS));
  const gap = (/** @type {number} */ length) => (length ? `[… ${plural(length, "equal character")}]` : "");
  return gap(before) + text.slice(before, text.length - after).toWellFormed() + gap(after);
}

/**
 * @param {string} before
 * @param {string} after
 * @returns {Line[]}
 */
function differingLines(before, after) {
  const [old, now] = comparable(before, after).map((text) => (text ? text.split("\n") : []));
  const parts = diffArrays(old, now, { timeout: TIMEOUT_MS }) ?? [
    { value: old, removed: true, added: false },
    { value: now, removed: false, added: true },
  ];
  return parts.flatMap(({ value, added, removed }, at) => {
    if (added || removed) {
      const neighbour = parts[added ? at - 1 : at + 1];
      const others = neighbour?.added || neighbour?.removed ? neighbour.value : [];
      return value.map((text, row) => ({ kind: added ? "added" : "removed", text: aroundChange(text, others[row]) }));
    }
    /** @type {Line[]} */
    const lines = value.map((text) => ({ kind: "same", text }));
    if (lines.length <= 2 * CONTEXT_LINES + 1) return lines;
    const gap = `… ${plural(lines.length - 2 * CONTEXT_LINES, "equal line")}`;
    return [...lines.slice(0, CONTEXT_LINES), { kind: "gap", text: gap }, ...lines.slice(-CONTEXT_LINES)];
  });
}

/**
 * @param {Line} line
 * @param {boolean} [isWhole]
 */
function drawn({ kind, text }, isWhole) {
  const isCut = text.length > CHARACTERS_SHOWN && (!isWhole || kind === "same");
  const shown = isCut ? `${text.slice(0, CHARACTERS_SHOWN)} … (${count(text.length)} characters)` : text;
  if (kind === "added") return html`<ins>${`+ ${shown}`}</ins>`;
  return kind === "removed" ? html`<del>${`- ${shown}`}</del>` : html`<span class=${kind}>${`  ${shown}`}</span>`;
}

/** @extends {Component<{ before: string, after: string }, { isRevealed?: boolean, isWhole?: boolean }>} */
export class Difference extends Component {
  /** @type {(props: Difference["props"], state: Difference["state"]) => boolean} */
  shouldComponentUpdate = ({ before, after }, state) =>
    before !== this.props.before || after !== this.props.after || state !== this.state;

  render() {
    const { before, after } = this.props;
    const { isRevealed, isWhole } = this.state;
    if (!isRevealed && [before, after].some((bytes) => readValue(bytes).isSecret)) {
      return html`<div class="bar"><button type="button" onClick=${() => this.setState({ isRevealed: true })}>
        Show the difference of the secret</button></div>`;
    }
    const lines = differingLines(before, after);
    const isLong = (/** @type {Line} */ { kind, text }) => kind !== "same" && text.length > CHARACTERS_SHOWN;
    const isCut = !isWhole && (lines.length > LINES_SHOWN || lines.some(isLong));
    return html`
      <pre class="code difference" tabindex="0" role="group" aria-label="Difference">
        ${(isWhole ? lines : lines.slice(0, LINES_SHOWN)).map((line) => drawn(line, isWhole))}
      </pre>
      ${isCut && html`<div class="bar"><span class="note">More has changed than is shown.</span>
        <button type="button" onClick=${() => this.setState({ isWhole: true })}>Show all changes</button></div>`}`;
  }
}
