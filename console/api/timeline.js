// What the members reported while the page was open. It outlives the death of a member, and has a fixed size.

/**
 * @typedef {typeof import("./messages.js").Sample} Sample
 * @typedef {typeof import("./messages.js").Event & { member: string }} MemberEvent
 * @typedef {{ samples: Sample[], events: MemberEvent[], report?: import("./state.js").Report }} Past
 */

export const SAMPLE_MS = 10000;
export const HOUR_MS = 3600000;
const EVENTS_MAX = 200;
const TERMS_MAX = 20;

/** @type {Map<string, Past>} By member name. `report` is the last one with a log. */
export const timeline = new Map();

/** @type {{ term: number, index: number }[]} Committed entries, each the earliest that was reported of its term. */
export const termStarts = [];

export function forgetTimeline() {
  timeline.clear();
  termStarts.length = 0;
}

/** @param {import("./state.js").Report} report */
function recordTermStarts({ log, status }) {
  for (const { term, index } of log) {
    if (index <= (status?.commit_index ?? 0) && term > (termStarts.at(-1)?.term ?? 0)) termStarts.push({ term, index });
  }
  termStarts.splice(0, termStarts.length - TERMS_MAX);
}

/**
 * The time after which the next checkup should include samples: the oldest of the members' newest samples.
 * @param {import("./state.js").Report[]} reports of the last checkup
 */
export function samplesWantedAfter(reports) {
  const newest = reports
    .filter(({ status }) => status)
    .map(({ member }) => timeline.get(member.name)?.samples.at(-1)?.time_ms ?? 1);
  return newest.length ? Math.min(...newest) : 1;
}

/**
 * @template {{ time_ms: number }} T
 * @param {T[]} known
 * @param {T[]} reported in order; replaces what is known since its first item
 * @param {number} limit
 */
function merged(known, reported, limit) {
  if (!reported.length) return known;
  return [...known.filter(({ time_ms }) => time_ms < reported[0].time_ms), ...reported].slice(-limit);
}

/** @param {import("./state.js").Report[]} reports of all members */
export function record(reports) {
  for (const name of timeline.keys()) if (!reports.some(({ member }) => member.name === name)) timeline.delete(name);
  for (const report of reports) {
    recordTermStarts(report);
    const member = report.member.name;
    const past = timeline.get(member) ?? { samples: [], events: [] };
    timeline.set(member, {
      samples: merged(past.samples, report.samples, HOUR_MS / SAMPLE_MS),
      events: merged(
        past.events,
        report.events.map((event) => ({ ...event, member })),
        EVENTS_MAX,
      ),
      report: report.log.length ? report : past.report,
    });
  }
}

/** The events of all members, the oldest first. */
export const allEvents = () =>
  [...timeline.values()].flatMap(({ events }) => events).sort((a, b) => a.time_ms - b.time_ms);
