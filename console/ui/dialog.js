// Dialogs and short confirmations. They live beside the views, so that no refresh takes away what the user has typed.

import { refreshes, update } from "../api/state.js";
import { AskBeforeLeaving } from "./guards.js";
import { Component, createRef, html, submitted } from "./html.js";
import { icon } from "./icons.js";
import { notice, writeFailure } from "./parts.js";

/** @typedef {import("./html.js").Content} Content */

const TOAST_MS = 10000;

/** @type {{ dialog: Content, toast: Content }} */
export const overlay = { dialog: null, toast: null };
/** @type {ReturnType<typeof setTimeout> | undefined} */
let toastTimer;

/** @param {Content} dialog */
export function openDialog(dialog) {
  overlay.dialog = dialog;
  update();
}

export const closeDialog = () => openDialog(null);

/** @param {Content} content */
export function toast(content) {
  clearTimeout(toastTimer);
  if (content) toastTimer = setTimeout(() => toast(null), TOAST_MS);
  overlay.toast =
    content &&
    html`
    <div class="toast">${icon("info")}<div>${content}</div>
      <button type="button" class="quiet" aria-label="Dismiss" onClick=${() => toast(null)}>${icon("close")}</button>
    </div>`;
  update();
}

/**
 * Ends a dialog whose write succeeded.
 * @param {Content} message
 */
export function finish(message) {
  closeDialog();
  toast(message);
  refreshes.send("now");
}

/**
 * A modal dialog. If it `isKept`, because closing would lose work, it stays after Escape, and asks before a reload.
 * @extends {Component<{ title: string, isKept?: boolean, isWide?: boolean, children?: Content }>}
 */
export class Dialog extends Component {
  /** @type {import("../vendor/preact.mjs").RefObject<HTMLDialogElement | null>} */
  element = createRef();
  isMounted = true;

  componentDidMount() {
    this.element.current?.showModal();
  }

  componentWillUnmount() {
    this.isMounted = false;
    // Returns the focus to the button that opened it.
    this.element.current?.close();
  }

  onClose = () => {
    if (!this.isMounted) return;
    if (this.props.isKept) this.element.current?.showModal();
    else closeDialog();
  };

  render() {
    const { title, isKept, isWide, children } = this.props;
    return html`
      <dialog ref=${this.element} class=${isWide ? "wide" : ""} aria-label=${title} onClose=${this.onClose}
        onCancel=${(/** @type {Event} */ event) => isKept && event.preventDefault()}>
        <h2>${title}</h2>
        ${children}
        ${isKept && html`<${AskBeforeLeaving} />`}
      </dialog>`;
  }
}

/**
 * Asks before a write that destroys something. `run` gets the fields of the dialog, and returns the confirmation.
 * @extends {Component<{ title: string, run: (fields: Record<string, string>) => Promise<Content>, isDisabled?: boolean,
 *   isWide?: boolean, children?: Content }, { isBusy?: boolean, error?: unknown }>}
 */
export class Confirm extends Component {
  confirm = async (/** @type {Record<string, string>} */ fields) => {
    this.setState({ isBusy: true, error: null });
    try {
      finish(await this.props.run(fields));
    } catch (error) {
      this.setState({ isBusy: false, error });
      refreshes.send("now");
    }
  };

  render() {
    const { isBusy, error } = this.state;
    return html`
      <${Dialog} title=${this.props.title} isWide=${this.props.isWide} isKept=${isBusy}>
        <form onSubmit=${submitted(this.confirm)}>
          ${this.props.children}
          ${error ? notice("bad", writeFailure(error)) : null}
          <footer>
            <button type="button" autofocus disabled=${isBusy} onClick=${closeDialog}>Cancel</button>
            <button type="submit" class="danger" disabled=${isBusy || this.props.isDisabled}>
              ${this.props.title}</button>
          </footer>
        </form>
      <//>`;
  }
}
