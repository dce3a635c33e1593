// Leases, their keys, and the time that they have left.

import { read } from "../../api/gateway.js";
import { lockOf } from "../../api/locks.js";
import * as messages from "../../api/messages.js";
import { count, duration, leaseName, plural } from "../../lib/format.js";
import { pathLink } from "../../lib/route.js";
import { Component, html } from "../../ui/html.js";
import { icon } from "../../ui/icons.js";
import { loaded } from "../../ui/load.js";
import { empty, keyLink, meter, table } from "../../ui/parts.js";

/** @typedef {{ id: string, endsAt: number, granted: number, keys: string[], keyCount: number }} Lease */

/** Each lease takes a call of its own. */
const PAGE = 20;
const KEYS_SHOWN = 3;

/**
 * @param {string} id
 * @param {boolean} withKeys
 * @param {AbortSignal} [signal]
 * @returns {Promise<Lease>}
 */
export async function loadLease(id, withKeys, signal) {
  const { TTL, grantedTTL, keys } = await read("lease/timetolive", { ID: id, keys: withKeys }, messages.Lease, signal);
  // The TTL is rounded down.
  const endsAt = TTL < 0 ? 0 : Date.now() + TTL * 1000 + 500;
  return { id, endsAt, granted: grantedTTL * 1000, keys: keys.sort().slice(0, KEYS_SHOWN), keyCount: keys.length };
}

/** @extends {Component<{ lease: Lease }>} */
class Countdown extends Component {
  /** @type {ReturnType<typeof setInterval> | undefined} */
  timer;

  componentDidMount() {
    this.timer = setInterval(() => this.forceUpdate(), 1000);
  }

  componentWillUnmount() {
    clearInterval(this.timer);
  }

  render() {
    const { endsAt, granted } = this.props.lease;
    const left = Math.min(granted, endsAt - Date.now());
    return html`<span class="countdown">${meter(left / granted)}${endsAt ? `${duration(left)} left` : "ended"}</span>`;
  }
}

/** @param {string} id */
export const countdownOf = (id) =>
  loaded({ id: [id], what: "the lease", every: 2, load: (signal) => loadLease(id, false, signal) }, (lease) =>
    html`<${Countdown} lease=${lease} />`);

/** @param {string} id */
export const leaseOf = (id) => html`<code>${leaseName(id)}</code>${countdownOf(id)}`;

/**
 * Asks whether a write gives its key a lease. The form gets the field `lease`, with the ID or empty.
 *
 * @param {string} id
 * @param {boolean} [isExpected] the user knows of the lease, so it is chosen at first
 */
export const leaseChoice = (id, isExpected = false) => html`
  <fieldset class="stack" key=${id}>
    <legend>Expiry</legend>
    <div class="bar">
      <label class="check"><input type="radio" name="lease" value=${id} required defaultChecked=${isExpected} />
        Delete the key when its lease ends</label>
      <div class="bar note">${leaseOf(id)}</div>
    </div>
    <label class="check"><input type="radio" name="lease" value="" />Keep the key for good</label>
  </fieldset>`;

/**
 * @param {string} key
 * @param {string} id
 */
function leasedKey(key, id) {
  const lock = lockOf(key, id);
  return html`<p>${keyLink(key)} ${lock && html`<a href=${pathLink(lock, true)}>Who holds it?</a>`}</p>`;
}

/** @extends {Component<{}, { page?: number }>} */
export class Leases extends Component {
  render() {
    const { page = 0 } = this.state;
    const load = async (/** @type {AbortSignal} */ signal) => {
      const ids = (await read("lease/leases", {}, messages.Leases, signal)).leases.map(({ ID }) => ID).sort();
      const leases = await Promise.all(
        ids.slice(page * PAGE, (page + 1) * PAGE).map((id) => loadLease(id, true, signal)),
      );
      return { total: ids.length, leases };
    };
    const row = (/** @type {Lease} */ lease) => [
      html`<code>${leaseName(lease.id)}</code>`,
      html`<${Countdown} lease=${lease} />`,
      duration(lease.granted),
      html`${lease.keys.map((key) => leasedKey(key, lease.id))}
        <p class="note">${lease.keyCount > KEYS_SHOWN ? `and ${count(lease.keyCount - KEYS_SHOWN)} more`
          : !lease.keyCount && "none"}</p>`,
    ];
    return html`
      <header><h2 class="path">${icon("clock")}Leases</h2></header>
      <p class="note">When a lease ends, its keys are deleted. A client that keeps it alive resets the countdown.</p>
      ${loaded({ id: [page], what: "all leases", every: 3, load }, ({ total, leases }) => html`
        ${total ? table("Leases", ["ID", "Time left", "Granted for", "Keys"], leases.map(row))
          : empty("clock", "No leases", "A new key with an expiry gets one.")}
        <div class="bar">
          ${total > 0 && html`<span class="note">${plural(total, "lease")}</span>`}
          ${page > 0 && html`<button type="button" onClick=${() => this.setState({ page: page - 1 })}>
            Previous page</button>`}
          ${total > (page + 1) * PAGE &&
            html`<button type="button" onClick=${() => this.setState({ page: page + 1 })}>Next page</button>`}
        </div>`)}`;
  }
}
