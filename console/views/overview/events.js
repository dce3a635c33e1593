// The time line of elections, restarts and alarms.

import { nameOf } from "../../api/cluster.js";
import { allEvents } from "../../api/timeline.js";
import { time } from "../../lib/format.js";
import { html } from "../../ui/html.js";
import { Card, empty } from "../../ui/parts.js";

const SHOWN = 50;
/** Equal sentences within this time are one event that several members saw, in ms. */
const SAME_WITHIN = 5000;

/**
 * @param {import("../../api/timeline.js").MemberEvent} event
 * @returns {{ tone: string, text: string, id?: string } | undefined} `id` names an event that happens only once
 */
function describe({ kind, member, member_id, term, detail }) {
  const other = nameOf(member_id) || "a removed member";
  return {
    STARTED: { tone: "", text: `${member} started.` },
    LEADER_ELECTED: { tone: "info", text: `${other} became the leader in term ${term}.`, id: `term ${term}` },
    LEADER_LOST: { tone: "warn", text: `${member} has no leader.` },
    ALARM_RAISED: { tone: "bad", text: `The alarm ${detail} was raised.` },
    ALARM_CLEARED: { tone: "good", text: `The alarm ${detail} was cleared.` },
    CONTACT_LOST: { tone: "warn", text: `The leader ${member} lost contact with ${other}.` },
    CONTACT_REGAINED: { tone: "good", text: `The leader ${member} reaches ${other} again.` },
  }[kind];
}

export function Events() {
  /** @type {Map<string, number>} */
  const seenAt = new Map();
  const lines = allEvents().flatMap((event) => {
    const line = describe(event);
    if (!line) return [];
    const before = seenAt.get(line.id ?? line.text);
    if (before !== undefined && (line.id || (event.kind.startsWith("ALARM") && event.time_ms - before < SAME_WITHIN)))
      return [];
    seenAt.set(line.id ?? line.text, event.time_ms);
    return [html`<li class=${line.tone}><span>${line.text}</span><time>${time(event.time_ms)}</time></li>`];
  });
  return html`
    <${Card} title="Events" note="newest first">
      ${lines.length
        ? html`<ol class="events" tabindex="0" aria-label="Time line">${lines.slice(-SHOWN).reverse()}</ol>`
        : empty("clock", "No events yet", "Elections, restarts and alarms appear here.")}
    <//>`;
}
