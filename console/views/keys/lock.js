// Who holds a lock or leads an election, and who waits.

import { readQueue } from "../../api/locks.js";
import { count, plural, time } from "../../lib/format.js";
import { pathLink } from "../../lib/route.js";
import { html } from "../../ui/html.js";
import { loaded } from "../../ui/load.js";
import { badge, keyLink, notice, table } from "../../ui/parts.js";
import { preview } from "../../ui/preview.js";
import { countdownOf } from "./leases.js";

/** Each new caller takes a call of its own. */
const CALLERS_SHOWN = 10;

/**
 * @param {string} folder
 * @param {number} limit
 * @returns {import("../../ui/load.js").Source<import("../../api/locks.js").Queue>}
 */
const source = (folder, limit) => ({
  id: [folder],
  what: "who holds this lock",
  every: 2,
  load: (signal, known) => readQueue(folder, limit, signal, known),
});

/** @param {string} folder */
export function lockQueue(folder) {
  return loaded(source(folder, CALLERS_SHOWN), ({ total, callers }) => {
    const holder = callers.at(0);
    if (!holder) return total > 0 && notice("info", `${count(total)} keys are too many to find the holder of a lock.`);
    const rows = callers.map((caller, at) => [
      at ? badge("", `waits #${at}`) : badge("good", "holds"),
      keyLink(caller.key, false, folder),
      preview(caller.key, caller),
      caller.since_ms ? time(caller.since_ms) : `at revision ${caller.create_revision}`,
    ]);
    return html`
      <section class="stack lock" aria-label="Lock">
        <div class="bar spread">
          <h3>Lock or election: 1 holds, ${count(total - 1)} ${total === 2 ? "waits" : "wait"}</h3>
          ${holder.lease && html`<div class="bar note">The holder's lease ${countdownOf(holder.lease)}</div>`}
        </div>
        ${!holder.lease && notice("warn", "The oldest key has no lease. It blocks the others until it is deleted.")}
        ${table("Holder and waiters", ["Place", "Key", "Value", "Asked"], rows)}
        <p class="note">${total > callers.length && `And ${plural(total - callers.length, "more waiter")}. `}
          Keys named after their leases form a lock, which the oldest holds.</p>
      </section>`;
  });
}

/**
 * The place of one key.
 * @param {string} folder
 * @param {string} key
 */
export function lockPlace(folder, key) {
  return loaded(source(folder, 1), ({ total, callers }) => {
    const holder = callers.at(0);
    const place = holder?.key === key ? badge("good", "holds") : badge("", "waits");
    return html`${holder && place}<a href=${pathLink(folder, true)}>${plural(total, "caller")}</a>`;
  });
}
