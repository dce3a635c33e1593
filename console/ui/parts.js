// The small pieces that all views are made of.

import { CallError, failureOf, messageOf } from "../api/member.js";
import { toEscaped } from "../lib/bytes.js";
import { sentence } from "../lib/format.js";
import { pathLink } from "../lib/route.js";
import { html } from "./html.js";
import { icon } from "./icons.js";

/**
 * @typedef {import("./html.js").Content} Content
 * @typedef {"good" | "warn" | "bad" | "info"} Tone
 */

/** @param {{ title: string, note?: Content, children: Content }} props */
export const Card = ({ title, note, children }) => html`
  <section class="card" aria-label=${title}>
    <header><h2>${title}</h2>${note && html`<div class="note">${note}</div>`}</header>
    ${children}
  </section>`;

/**
 * @param {string} tone
 * @param {Content} text
 */
export const badge = (tone, text) => html`<span class="badge ${tone}">${text}</span>`;

/**
 * @param {Tone} tone
 * @param {Content} content
 */
export const notice = (tone, content) => html`
  <div class="notice ${tone}" role=${tone === "bad" ? "alert" : undefined}>${icon(tone)}<div>${content}</div></div>`;

/**
 * Fills the place of something that is not there, and says what to do.
 * @param {import("./icons.js").Icon} picture
 * @param {string} title
 * @param {Content} [advice]
 */
export const empty = (picture, title, advice) => html`
  <div class="empty">${icon(picture)}<p class="title">${title}</p>${advice && html`<div>${advice}</div>`}</div>`;

/**
 * The members' messages mark commands with backticks.
 * @param {string} text
 */
export const withCode = (text) => text.split("`").map((part, at) => (at % 2 ? html`<code>${part}</code>` : part));

export const skeleton = () =>
  html`<div class="skeleton" role="status" aria-label="Loading"><i></i><i></i><i></i></div>`;

/**
 * Why something cannot be shown.
 * @param {unknown} error
 * @param {string} what
 */
export function unavailable(error, what) {
  switch (failureOf(error)) {
    case "denied":
      return empty(
        "lock",
        `No permission to see ${what}`,
        html`<a href="#/access">Access</a> shows what your roles allow.`,
      );
    case "login":
      return empty("lock", `Log in to see ${what}`);
    case "unsupported":
      return empty(
        "info",
        `The members cannot show ${what}`,
        "Their JSON gateway is disabled.",
      );
    case "unreachable":
      return empty("bad", `Cannot load ${what}`, "No member answers. The page keeps trying.");
    default:
      return empty("warn", `Cannot show ${what}`, withCode(sentence(messageOf(error))));
  }
}

/**
 * Why a write failed, and whether it may have happened.
 * @param {unknown} error
 * @param {string} [otherwise] what holds if it did not
 */
export function writeFailure(error, otherwise = "Nothing was changed.") {
  const isUncertain = error instanceof CallError && error.isUncertain;
  return `${sentence(messageOf(error))} ${isUncertain ? "The write may have been applied." : otherwise}`;
}

/**
 * A key or a part of it. `bdi` keeps right-to-left text from reordering its neighbours.
 * @param {string} bytes
 */
export const keyText = (bytes) => html`<bdi class="key">${toEscaped(bytes)}</bdi>`;

/**
 * @param {string} path
 * @param {boolean} [isFolder]
 * @param {string} [below] a prefix that is left out
 */
export const keyLink = (path, isFolder = false, below = "") => html`
  <a class="path" href=${pathLink(path, isFolder)}>
    ${icon(isFolder ? "folder" : "file")}${keyText(path.slice(below.length) || path)}</a>`;

/** @param {number} share from 0 to 1 */
export const meter = (share) =>
  html`<span class="meter" aria-hidden="true"><i style=${{ width: `${Math.min(1, share || 0) * 100}%` }}></i></span>`;

/**
 * A table that scrolls sideways in a narrow window. A heading that starts with `#` belongs to a column of numbers.
 * @param {string} label
 * @param {string[]} headings
 * @param {Content[][]} rows
 */
export function table(label, headings, rows) {
  const kinds = headings.map((heading) => (heading.startsWith("#") ? "number" : undefined));
  const names = headings.map((heading) => heading.replace("#", ""));
  return html`
    <div class="scroll" tabindex="0" role="group" aria-label=${label}>
      <table aria-label=${label}>
        <thead><tr>${names.map((name, at) => html`<th scope="col" class=${kinds[at]}>${name}</th>`)}</tr></thead>
        <tbody>${rows.map((row) => html`<tr>${row.map((cell, at) =>
          html`<td class=${kinds[at]} data-heading=${names[at]}>${cell}</td>`)}</tr>`)}</tbody>
      </table>
    </div>`;
}

/** @param {[string, Content][]} pairs */
export const facts = (pairs) =>
  html`<dl class="facts">${pairs.map(([name, value]) => html`<div><dt>${name}</dt><dd>${value}</dd></div>`)}</dl>`;

/**
 * Links to the parts of a view.
 * @param {string} label
 * @param {[text: string, href: string, isCurrent: boolean][]} links
 */
export const tabs = (label, links) => html`
  <nav class="tabs" aria-label=${label}>
    ${links.map(([text, href, isCurrent]) =>
      html`<a href=${href} aria-current=${isCurrent ? "page" : undefined}>${text}</a>`)}
  </nav>`;

/**
 * Buttons of which one is pressed.
 * @template {string} T
 * @param {string} label
 * @param {T[]} options
 * @param {T} current
 * @param {(option: T) => void} onChoose
 */
export const choice = (label, options, current, onChoose) => html`
  <div class="choice" role="group" aria-label=${label}>
    ${options.map((option) =>
      html`<button type="button" aria-pressed=${option === current} onClick=${() => onChoose(option)}>
        ${option}</button>`)}
  </div>`;

/**
 * A labelled field for names and keys. It holds its own text, so that a refresh does not disturb typing.
 * @param {string} label
 * @param {Record<string, unknown>} attributes
 */
export const field = (label, attributes) => html`
  <label class="field"><span>${label}</span>
    <input autocomplete="off" autocapitalize="off" spellcheck=${false} ...${attributes} /></label>`;

/**
 * Who wrote a version, if the cluster has recorded that.
 * @param {{ author: string, lease_expired: boolean } | null | undefined} version
 */
export function authorNote(version) {
  if (version?.lease_expired) return html`<p class="note">lease expired</p>`;
  return version?.author ? html`<p class="note">by <bdi>${version.author}</bdi></p>` : null;
}
