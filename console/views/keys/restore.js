// The dialog that writes an old version of a key again. It compares that version with what the key holds now, and
// writes only if the key still holds that.

import { getKey, swap } from "../../api/keys.js";
import { Confirm } from "../../ui/dialog.js";
import { Difference } from "../../ui/difference.js";
import { Component, html } from "../../ui/html.js";
import { keyText, skeleton, unavailable } from "../../ui/parts.js";
import { leaseChoice, loadLease } from "./leases.js";

/**
 * @typedef {{ present: import("../../api/keys.js").KeyValue | null, isLeaseAlive: boolean }} Seen
 * @typedef {{ name: string, version: import("../../api/history.js").Version }} Props `version` has its whole value
 */

/** @extends {Component<Props, { seen?: Seen, error?: unknown }>} */
export class Restore extends Component {
  componentDidMount() {
    this.look();
  }

  async look() {
    const { name, version } = this.props;
    try {
      const isLeaseAlive = Boolean(version.lease) && (await loadLease(version.lease, false)).endsAt > 0;
      this.setState({ seen: { present: await getKey(name), isLeaseAlive } });
    } catch (error) {
      this.setState({ seen: undefined, error });
    }
  }

  run = async (/** @type {Record<string, string>} */ { lease = "" }) => {
    const { name: key, version: { value, revision } } = this.props;
    const seenAt = this.state.seen?.present?.mod_revision ?? 0;
    if ((await swap(key, seenAt, { value, lease })).isDone) return `Restored the value of revision ${revision}.`;
    await this.look();
    throw new Error("the key has changed meanwhile: check the new difference, and confirm again");
  };

  /** @param {Seen} seen */
  effects({ present, isLeaseAlive }) {
    const { value, lease } = this.props.version;
    return html`
      <p class="note">${present
        ? `Compared with the present value, of revision ${present.mod_revision}, which stays in the history.`
        : "The key does not exist now."}</p>
      ${present?.value === value
        ? html`<p>The key has this value already.</p>`
        : html`<${Difference} before=${present?.value ?? ""} after=${value} />`}
      ${isLeaseAlive && leaseChoice(lease)}
      ${lease && !isLeaseAlive && html`<p>The lease of that version has ended, so the key gets none.</p>`}
      ${present?.lease && !isLeaseAlive && html`<p>The key loses its present lease, and will not expire.</p>`}
      ${present?.lease && html`<label class="check" key=${present.lease}>
        <input type="checkbox" name="leased" required />
        Overwrite it although it has a live lease, and may be a held lock</label>`}`;
  }

  render() {
    const { name, version } = this.props;
    const { seen, error } = this.state;
    return html`
      <${Confirm} title="Restore" isWide run=${this.run} isDisabled=${!seen}>
        <p>This writes the value of revision ${version.revision} to ${keyText(name)} again.</p>
        ${seen ? this.effects(seen) : error ? unavailable(error, "the present value") : skeleton()}
      <//>`;
  }
}
