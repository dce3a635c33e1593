// The dialogs that delete a folder, or the matches of a search.

import { deleteFolder, deleteKeys } from "../../api/delete.js";
import { countKeys } from "../../api/keys.js";
import { CallError, messageOf } from "../../api/member.js";
import { count, plural } from "../../lib/format.js";
import { link } from "../../lib/route.js";
import { Confirm, openDialog } from "../../ui/dialog.js";
import { Component, changed, html } from "../../ui/html.js";
import { keyText, skeleton, unavailable } from "../../ui/parts.js";

const UNDO_NOTE = "You can undo it until the history is compacted.";

/**
 * @param {string} path
 * @param {number} until
 * @param {number} [to]
 */
const undoLink = (path, until, to = until - 1) =>
  html`<a href=${link("keys", { path, tab: "undo", to, until })}>Undo</a>`;

/**
 * The count does not refresh by itself: it is what the user confirms.
 * @extends {Component<{ path: string }, { seen?: { keys: number, revision: number }, error?: unknown,
 *   isChanging?: boolean, isForced?: boolean }>}
 */
export class DeleteFolder extends Component {
  componentDidMount() {
    this.count();
  }

  async count() {
    try {
      this.setState({ seen: await countKeys(this.props.path) });
    } catch (error) {
      this.setState({ seen: undefined, error });
    }
  }

  run = async () => {
    const { path } = this.props;
    const { seen = { keys: 0, revision: 0 }, isForced } = this.state;
    // An attempt without a response may have deleted the keys, or another client.
    const gone = (/** @type {number} */ now) =>
      html`The folder is gone. ${seen.keys > 0 && undoLink(path, now, seen.revision)}`;
    let result;
    try {
      result = await deleteFolder(path, isForced ? null : seen.revision);
    } catch (error) {
      const left = error instanceof CallError && error.isUncertain ? await countKeys(path).catch(() => null) : null;
      if (left?.keys === 0) return gone(left.revision);
      throw error;
    }
    const { succeeded, deleted, revision } = result;
    if (deleted) return html`Deleted ${plural(deleted, "key")}. ${undoLink(path, revision)}`;
    if (succeeded) return gone(revision);
    await this.count();
    this.setState({ isChanging: true });
    throw new Error("another client has written to this folder meanwhile: check the new count, and confirm again");
  };

  render() {
    const { seen, error, isChanging, isForced } = this.state;
    const missing = error ? unavailable(error, "the number of keys") : skeleton();
    return html`
      <${Confirm} title="Delete all" run=${this.run} isDisabled=${!seen}>
        ${seen
          ? html`<p>This deletes <strong>${plural(seen.keys, "key")}</strong> below ${keyText(this.props.path)}.</p>`
          : missing}
        <p class="note">${UNDO_NOTE}</p>
        ${isChanging && html`<label class="check"><input type="checkbox" name="force" checked=${isForced}
          onChange=${changed(({ checked }) => this.setState({ isForced: checked }))} />
          Also delete keys that are written after this count</label>`}
      <//>`;
  }
}

/**
 * @param {object} matches
 * @param {string} matches.path the folder of the search
 * @param {string[]} matches.keys those that are shown, and that the user may write
 * @param {number} matches.revision of the search
 * @param {number} matches.forbidden how many others are shown
 * @param {boolean} matches.isComplete the search has no other matches
 * @param {() => void} onDone
 */
export function confirmDeleteMatches({ path, keys, revision, forbidden, isComplete }, onDone) {
  /** @type {import("../../api/delete.js").Progress} It outlasts a failed attempt. */
  const progress = { deleted: 0, kept: [], revisions: [] };
  const run = async () => {
    progress.kept = [];
    try {
      await deleteKeys(keys, revision, progress);
    } catch (error) {
      if (!progress.deleted) throw error;
      return `Deleted at least ${count(progress.deleted)} of ${plural(keys.length, "key")}, then: ${messageOf(error)}.`;
    } finally {
      onDone();
    }
    const { deleted, kept, revisions } = progress;
    const gone = keys.length - deleted - kept.length;
    const back = revisions.length === 1 && !gone
      ? undoLink(path, revisions[0])
      : html`<a href=${link("keys", { path, tab: "changes" })}>Changes</a>`;
    return html`${deleted > 0 && `Deleted ${plural(deleted, "key")}. `}
      ${gone > 0 && `${plural(gone, "key")} had been deleted already. `}
      ${kept.length > 0 && `Kept ${count(kept.length)} that changed after the search. `}${deleted + gone > 0 && back}`;
  };
  openDialog(html`
    <${Confirm} title="Delete matches" run=${run}>
      <p>This deletes <strong>${plural(keys.length, "key")}</strong>:</p>
      <ul class="code doomed" tabindex="0" aria-label="Keys to delete">
        ${keys.map((key) => html`<li>${keyText(key)}</li>`)}</ul>
      <p class="note">A key that has changed since the search stays.
        ${!isComplete && " So do the matches that are not shown."}
        ${forbidden > 0 && ` You may not delete ${count(forbidden)} of the matches.`}${" "}${UNDO_NOTE}</p>
    <//>`);
}
