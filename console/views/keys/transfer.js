// The dialog that copies or renames a key or a folder.

import { countKeys } from "../../api/keys.js";
import { CallError } from "../../api/member.js";
import { mayWrite, mayWriteFolder, mayWriteSomewhere } from "../../api/rights.js";
import { refreshes } from "../../api/state.js";
import { transfer } from "../../api/transfer.js";
import { fromEscaped, toEscaped } from "../../lib/bytes.js";
import { count, plural } from "../../lib/format.js";
import { go, pathLink } from "../../lib/route.js";
import { Dialog, closeDialog, finish, openDialog, toast } from "../../ui/dialog.js";
import { Component, html, submitted } from "../../ui/html.js";
import { field, keyText, notice, table, writeFailure } from "../../ui/parts.js";

/**
 * @typedef {{ from: string, isFolder: boolean, isRename: boolean }} Props
 * @typedef {{ isBusy?: boolean, total?: number, handled?: number, error?: string,
 *   report?: import("../../ui/html.js").Content }} State
 */

/** @extends {Component<Props, State>} */
class Transfer extends Component {
  controller = new AbortController();
  isUnfinished = false;

  componentWillUnmount() {
    this.controller.abort();
    if (this.isUnfinished) toast("The job stopped before its end. Run it again to finish it.");
  }

  run = submitted(async (fields) => {
    const { from, isFolder, isRename } = this.props;
    const { signal } = (this.controller = new AbortController());
    const typed = fromEscaped(fields.to);
    const to = from.endsWith("/") && isFolder && !typed.endsWith("/") ? `${typed}/` : typed;
    this.setState({ isBusy: true, handled: 0, error: "", report: null });
    try {
      this.setState({ total: isFolder ? (await countKeys(from, signal)).keys : 1 });
      const onProgress = (/** @type {{ done: number, skipped: number }} */ sofar) =>
        this.setState({ handled: sofar.done + sofar.skipped });
      this.isUnfinished = true;
      const running = transfer({ from, to, isFolder, isRename }, onProgress, signal);
      const { done, skipped, examples } = await running.finally(() => (this.isUnfinished = false));
      // Keys that were created behind the job's position are still in the folder.
      const left = isFolder && isRename ? (await countKeys(from, signal)).keys : skipped;
      const result = `${isRename ? "Renamed" : "Copied"} ${plural(done, "key")}.`;
      if (!left && !skipped) {
        go(pathLink(to, isFolder));
        return finish(result);
      }
      const rest =
        isRename && isFolder ? `The old folder still has ${plural(left, "key")}.` : `Skipped ${count(skipped)}.`;
      const rows = examples.map(({ key, why }) => [keyText(key), why]);
      this.setState({
        report: html`${notice("warn", `${result} ${rest}`)}
          ${rows.length > 0 && table("Skipped keys", ["Key", "Why"], rows)}`,
      });
    } catch (error) {
      const isInterrupted = isFolder && error instanceof CallError;
      const progress = `It stopped after ${plural(this.state.handled ?? 0, "key")}.`;
      this.setState({
        error: isInterrupted
          ? `${writeFailure(error, progress)} It is safe to run it again.`
          : writeFailure(error),
      });
    }
    this.setState({ isBusy: false });
    refreshes.send("now");
  });

  render() {
    const { from, isFolder, isRename } = this.props;
    const { isBusy, total, handled, error, report } = this.state;
    const verb = isRename ? "Rename" : "Copy";
    return html`
      <${Dialog} title="${verb} ${isFolder ? "folder" : "key"}" isKept=${isBusy}>
        <form onSubmit=${this.run}>
          <p>From ${keyText(from)}</p>
          ${field("To", { name: "to", required: true, autofocus: true, readonly: isBusy,
            defaultValue: toEscaped(from) })}
          <p class="note">Existing keys are never overwritten, and leases are kept.
            ${isFolder && " A large folder takes several transactions, so clients can see it half done."}</p>
          ${isBusy && html`<progress aria-label="Progress" max=${total} value=${handled} />`}
          ${error && notice("bad", error)}${report}
          <footer>
            <button type="button" onClick=${isBusy ? () => this.controller.abort() : closeDialog}>${isBusy ? "Stop"
              : report ? "Close" : "Cancel"}</button>
            <button type="submit" class="primary" disabled=${isBusy}>${verb}</button>
          </footer>
        </form>
      <//>`;
  }
}

/**
 * Those of Copy and Rename that the user's rights allow.
 * @param {string} from
 * @param {boolean} isFolder
 */
export function transferButtons(from, isFolder) {
  const button = (/** @type {boolean} */ isRename) => html`
    <button type="button"
      onClick=${() => openDialog(html`<${Transfer} from=${from} isFolder=${isFolder} isRename=${isRename} />`)}>
      ${isRename ? "Rename" : "Copy"}
    </button>`;
  return [mayWriteSomewhere() && button(false), (isFolder ? mayWriteFolder(from) : mayWrite(from)) && button(true)];
}
