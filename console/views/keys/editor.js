// Creates or edits a key. It saves only if the key is still as it was read; otherwise it shows both versions.

import { grantLease, swap } from "../../api/keys.js";
import { messageOf } from "../../api/member.js";
import { unsaved } from "../../api/session.js";
import { fromEscaped, fromHex, fromText, toEscaped, toHex, toPlainText, toText } from "../../lib/bytes.js";
import { sentence } from "../../lib/format.js";
import { indentedJson } from "../../lib/json.js";
import { go, pathLink } from "../../lib/route.js";
import { Value } from "../../ui/code.js";
import { Dialog, closeDialog, finish } from "../../ui/dialog.js";
import { Difference } from "../../ui/difference.js";
import { Component, changed, html, submitted } from "../../ui/html.js";
import { choice, field, keyText, notice, writeFailure } from "../../ui/parts.js";
import { leaseChoice } from "./leases.js";

/**
 * @typedef {import("../../api/keys.js").KeyValue} KeyValue
 * @typedef {"Text" | "Escaped" | "Hex"} Encoding
 * @typedef {{ key: string, mine: string, theirs: KeyValue | null }} Conflict
 * @typedef {{ name: string, seconds: string, encoding: Encoding, text: string, isDirty?: boolean }} Draft what is typed
 * @typedef {Draft & { isBusy?: boolean, error?: string, conflict?: Conflict }} State
 */

/**
 * @type {Record<Encoding, { write: (bytes: string) => string | null, read: (text: string) => string, hint: string }>}
 */
const ENCODINGS = {
  Text: { write: toPlainText, read: fromText, hint: "UTF-8" },
  Escaped: {
    write: (bytes) => toEscaped(bytes, "\n\t"),
    read: fromEscaped,
    hint: "\\xNN is any byte, \\\\ a backslash",
  },
  Hex: { write: toHex, read: fromHex, hint: "two digits for each byte" },
};

/**
 * @param {string} key
 * @param {string} bytes
 * @returns {Draft}
 */
function firstDraft(key, bytes) {
  const encoding = /** @type {Encoding} */ (
    toPlainText(bytes) !== null ? "Text" : toText(bytes) !== null ? "Escaped" : "Hex"
  );
  return { name: toEscaped(key), seconds: "", encoding, text: ENCODINGS[encoding].write(bytes) ?? "" };
}

/**
 * @param {Conflict} conflict
 * @param {string} cause why the key has another value, if it has one
 */
const bothVersions = ({ key, mine, theirs }, cause) =>
  !theirs
    ? notice(
        "bad",
        "The key was deleted while you edited it. Nothing was saved. If you create it again, it has no lease.",
      )
    : html`
  ${notice("bad", `${cause} at revision ${theirs.mod_revision}. Nothing was saved.`)}
  <div class="columns even">
    <div class="stack theirs"><h3>Stored now</h3><${Value} name=${key} bytes=${theirs.value} /></div>
    <div class="stack mine"><h3>Yours</h3><${Value} name=${key} bytes=${mine} /></div>
  </div>
  <h3>What overwriting would change</h3>
  <${Difference} before=${theirs.value} after=${mine} />`;

/**
 * Without a `record`, `name` is a suggestion.
 * @extends {Component<{ name: string, record?: KeyValue, draft?: Draft }, State>}
 */
export class Editor extends Component {
  /** @type {State} */
  state = this.props.draft ?? firstDraft(this.props.name, this.props.record?.value ?? "");
  wasJson = /^\s*[[{]/.test(this.state.text) && indentedJson(this.state.text) !== null;
  /** The lease of a new key. A second attempt uses it again, and so recognizes its own write. */
  granted = { seconds: 0, lease: "" };

  /** The editor for after the next login. It has what the user has typed, but no conflict. */
  successor = () => {
    const { name, seconds, encoding, text, isDirty } = this.state;
    const draft = { name, seconds, encoding, text, isDirty };
    const dialog = html`<${Editor} ...${this.props} key=${draft} draft=${draft} />`;
    return isDirty ? { dialog, key: this.props.record?.key } : null;
  };

  componentDidMount() {
    unsaved.save = this.successor;
  }

  componentWillUnmount() {
    if (unsaved.save === this.successor) unsaved.save = null;
  }

  /** @param {Encoding} encoding */
  convert(encoding) {
    try {
      const text = ENCODINGS[encoding].write(ENCODINGS[this.state.encoding].read(this.state.text));
      this.setState(
        text === null
          ? { error: "These bytes are not plain text. Use Escaped or Hex." }
          : { encoding, text, error: "" },
      );
    } catch (error) {
      this.setState({ error: sentence(messageOf(error)) });
    }
  }

  /** @param {number} seconds */
  async leaseFor(seconds) {
    if (seconds !== this.granted.seconds) this.granted = { seconds, lease: seconds ? await grantLease(seconds) : "" };
    return this.granted.lease;
  }

  /** What the user has seen of the key that a save replaces. */
  base() {
    return this.state.conflict ? this.state.conflict.theirs : this.props.record;
  }

  save = submitted(async (fields) => {
    const { name, seconds, encoding, text } = this.state;
    const key = this.props.record?.key ?? fromEscaped(name);
    this.setState({ isBusy: true, error: "" });
    try {
      const value = ENCODINGS[encoding].read(text);
      const lease = (await this.leaseFor(Number(seconds))) || (fields.lease ?? "");
      const { isDone, current } = await swap(key, this.base()?.mod_revision ?? 0, { value, lease });
      if (isDone) {
        go(pathLink(key, false));
        return finish("Saved.");
      }
      this.setState({ isBusy: false, conflict: { key, mine: value, theirs: current } });
    } catch (error) {
      if (messageOf(error).includes("lease not found")) this.granted = { seconds: 0, lease: "" };
      this.setState({ isBusy: false, error: writeFailure(error) });
    }
  });

  fields() {
    const { record } = this.props;
    const { name, seconds, encoding, text } = this.state;
    return html`
      ${!record && html`
        <div class="bar fields">
          ${field("Key", { name: "key", required: true, autofocus: true, placeholder: "app/config",
            value: name, onInput: changed(({ value }) => this.setState({ name: value })) })}
          ${field("Expires after (seconds)", { name: "seconds", type: "number", min: 1, placeholder: "never",
            value: seconds, onInput: changed(({ value }) => this.setState({ seconds: value })) })}
        </div>`}
      <div class="bar">
        ${choice("Edit as", ["Text", "Escaped", "Hex"], encoding, (chosen) => this.convert(chosen))}
        <span class="note">${ENCODINGS[encoding].hint}</span>
      </div>
      <textarea aria-label="Value" name="value" rows="14" spellcheck=${false} autofocus=${Boolean(record)} value=${text}
        onInput=${changed(({ value }) => this.setState({ text: value, isDirty: true }))} />
      ${this.wasJson && encoding === "Text" && indentedJson(text) === null &&
        notice("warn", "The value was JSON, and this text is not.")}`;
  }

  /** What becomes of the lease that the key has now. */
  expiry() {
    const [lease, expected] = [this.base()?.lease, this.props.record?.lease];
    const { seconds, conflict } = this.state;
    if (conflict && seconds) return html`<p>The key gets a new lease, and is deleted after ${seconds} s.</p>`;
    if (lease) return leaseChoice(lease, lease === expected);
    return conflict?.theirs && expected && html`<p>The key has no lease any more, and will not expire.</p>`;
  }

  render() {
    const { record } = this.props;
    const { conflict, error, isBusy, isDirty } = this.state;
    const key = record?.key ?? conflict?.key;
    const cause = record ? "Another client wrote this key" : "This key already exists. It was last written";
    return html`
      <${Dialog} title=${record ? "Edit key" : "New key"} isWide isKept=${isDirty || isBusy}>
        <form onSubmit=${this.save}>
          ${key && html`<p>${keyText(key)}</p>`}
          <div class="stack" hidden=${Boolean(conflict)}>${this.fields()}</div>
          ${conflict && bothVersions(conflict, cause)}
          ${this.expiry()}
          ${error && notice("bad", error)}
          <footer>
            <button type="button" disabled=${isBusy} onClick=${closeDialog}>${isDirty ? "Discard" : "Cancel"}</button>
            ${conflict && html`<button type="button" onClick=${() => this.setState({ conflict: undefined })}>
              Back to editing</button>`}
            <button type="submit" key=${conflict} class=${conflict ? "danger" : "primary"} disabled=${isBusy}>
              ${!conflict ? "Save" : conflict.theirs ? "Overwrite" : "Create again"}
            </button>
          </footer>
        </form>
      <//>`;
  }
}
