// A value on the screen, in a form of the user's choice.

import { count, size } from "../lib/format.js";
import { copyOf, readValue } from "../lib/value.js";
import { Component, html } from "./html.js";
import { choice } from "./parts.js";
import { copyText, download } from "./save.js";

/** @typedef {import("../lib/value.js").Form} Form */

/** Browsers take seconds to lay out a megabyte, so more is shown only on request. */
const CHARACTERS_SHOWN = 40000;

/** @type {Partial<Record<Form, RegExp>>} The groups are a name, a string and another literal. */
const SYNTAX = {
  JSON: /("(?:[^"\\]|\\.)*"(?=:))|("(?:[^"\\]|\\.)*")|(-?\d[\d.eE+-]*|true|false|null)/g,
  YAML: /(?<=^[ -]{0,200})([\w"'][^:\n]{0,200}(?=:(?: |$)))|(?<=[:-] )(?:(["'].*$)|((?:-?[\d.]+|true|false|null)$))/gm,
};

/**
 * @param {string} text
 * @param {Form} form
 */
function highlighted(text, form) {
  const syntax = SYNTAX[form];
  if (!syntax || text.length > CHARACTERS_SHOWN) return text;
  const kinds = ["", "name", "string", "literal"];
  return text
    .split(syntax)
    .map((part, at) => (part && at % 4 ? html`<span class=${kinds[at % 4]}>${part}</span>` : part));
}

/**
 * `name` is the key, after which a download is named.
 * @extends {Component<{ name: string, bytes: string }, import("../lib/value.js").Wanted & { form?: Form,
 *   isWhole?: boolean }>}
 */
export class Value extends Component {
  /** @type {(props: Value["props"], state: Value["state"]) => boolean} */
  shouldComponentUpdate = (props, state) => props.bytes !== this.props.bytes || state !== this.state;

  /**
   * @param {"secrets" | "managedFields"} part
   * @param {string} name
   */
  toggle(part, name) {
    return html`<button type="button" onClick=${() => this.setState({ [part]: !this.state[part] })}>
      ${this.state[part] ? "Hide" : "Show"} ${name}</button>`;
  }

  render() {
    const { name, bytes } = this.props;
    const { kind, best, forms, isSecret, hasManagedFields } = readValue(bytes, this.state);
    const form = this.state.form && forms[this.state.form] ? this.state.form : best;
    const text = forms[form]?.() ?? "";
    const isCut = !this.state.isWhole && text.length > CHARACTERS_SHOWN;
    const isHidden = isSecret && !this.state.secrets;
    const offered = /** @type {Form[]} */ (["Text", "JSON", "YAML", "Hex"]).filter((name) => forms[name]);
    return html`
      <div class="value">
        <div class="bar">
          ${choice("Show as", offered, form, (chosen) => this.setState({ form: chosen, isWhole: false }))}
          <span class="note">${text ? kind : "empty"} · ${size(bytes.length)}</span>
          <div class="bar actions">
            ${isSecret && this.toggle("secrets", "secret")}
            ${hasManagedFields && (form === "JSON" || form === "YAML") && this.toggle("managedFields", "managedFields")}
            ${!isHidden && html`<${CopyButton} shown=${text} copy=${() => copyOf(bytes, form, text)} />`}
            <button type="button" title="The stored bytes, as a file" onClick=${() => download(name, bytes)}>
              Download</button>
          </div>
        </div>
        <pre class="code ${form.toLowerCase()}" tabindex="0" role="group" aria-label="Value">${
          highlighted(isCut ? text.slice(0, CHARACTERS_SHOWN) : text, form)}</pre>
        ${isCut && html`<div class="bar">
          <span class="note">The first ${count(CHARACTERS_SHOWN)} of ${count(text.length)} characters</span>
          <button type="button" onClick=${() => this.setState({ isWhole: true })}>Show all</button></div>`}
      </div>`;
  }
}

/**
 * The result stands beside the button, because a dialog would cover a toast. It goes when `shown` changes.
 * @extends {Component<{ shown: string, copy: () => ReturnType<typeof copyOf> }, { copied?: string, result?: string }>}
 */
class CopyButton extends Component {
  copy = async () => {
    const copied = this.props.shown;
    const { text, as } = this.props.copy();
    const result = (await copyText(text)) ? `Copied as ${as}.` : "The browser refuses to copy. Use Download.";
    this.setState({ copied, result });
  };

  render() {
    return html`
      <span class="note" role="status">${this.state.copied === this.props.shown && this.state.result}</span>
      <button type="button" onClick=${this.copy}>Copy value</button>`;
  }
}
