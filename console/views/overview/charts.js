// Rates and latencies of the last hour, from the samples that the members keep.

import { currentCheckup } from "../../api/cluster.js";
import { HOUR_MS, SAMPLE_MS, timeline } from "../../api/timeline.js";
import { latency, listed, rounded, size } from "../../lib/format.js";
import { Chart } from "../../ui/chart.js";
import { Component, html } from "../../ui/html.js";
import { Card, choice, empty } from "../../ui/parts.js";

/** @typedef {import("../../api/timeline.js").Sample} Sample */

/** @type {Record<string, number>} */
const SPANS = { "5 min": HOUR_MS / 12, "15 min": HOUR_MS / 4, "1 hour": HOUR_MS };

/** The samples of all members as one: the sum of their requests, and the latency of the slowest. */
function clusterSamples() {
  /** @type {Map<number, Sample>} */
  const byTime = new Map();
  for (const sample of [...timeline.values()].flatMap(({ samples }) => samples)) {
    const sum = byTime.get(sample.time_ms);
    byTime.set(
      sample.time_ms,
      !sum
        ? sample
        : {
            ...sum,
            reads: sum.reads + sample.reads,
            writes: sum.writes + sample.writes,
            read_p99_us: Math.max(sum.read_p99_us, sample.read_p99_us),
            write_p99_us: Math.max(sum.write_p99_us, sample.write_p99_us),
          },
    );
  }
  return [...byTime.values()].sort((a, b) => a.time_ms - b.time_ms);
}

/**
 * Names the members that lack some of the cluster's samples: a member loses them in a restart, and reports none while
 * it is unreachable.
 * @param {Sample[]} shown
 */
function gapNote(shown) {
  // The members end the newest sample at slightly different times.
  const ended = shown.slice(0, Math.max(1, shown.length - 1));
  const lacking = [...timeline].filter(([, { samples }]) => {
    const times = new Set(samples.map(({ time_ms }) => time_ms));
    return ended.some(({ time_ms }) => !times.has(time_ms));
  });
  return lacking.length > 0 && html`<p class="note">Samples of ${listed(lacking.map(([name]) => name))} are missing in
    ${" "}this time span, so the requests per second may be too low.</p>`;
}

/** The last ten seconds of the cluster, if they are known. Members end a sample at slightly different times. */
export function lastSample() {
  const checkup = currentCheckup();
  if (!checkup) return undefined;
  const ends = checkup.members
    .map(({ member, status }) => (status && timeline.get(member.name)?.samples.at(-1)?.time_ms) ?? 0)
    .filter((end) => end > checkup.now_ms - 1.5 * SAMPLE_MS);
  return clusterSamples().find(({ time_ms }) => time_ms === Math.min(...ends));
}

/**
 * @param {string} name
 * @param {Sample[]} samples
 * @param {(sample: Sample) => number} valueOf NaN leaves a gap
 */
const series = (name, samples, valueOf) => ({
  name,
  points: samples.map((sample) => [sample.time_ms, valueOf(sample)]).filter(([, value]) => !Number.isNaN(value)),
});

/** @param {(sample: Sample) => number} valueOf */
const byMember = (valueOf) => [...timeline].map(([name, { samples }]) => series(name, samples, valueOf));

/** @extends {Component<{ now: number }, { span?: string }>} */
export class Charts extends Component {
  render() {
    const all = clusterSamples();
    if (!all.length)
      return html`<${Card} title="Load">${empty("clock", "No samples yet", "Members take one every 10 seconds.")}<//>`;
    const to = Math.max(all[all.length - 1].time_ms, (Math.floor(this.props.now / SAMPLE_MS) - 1) * SAMPLE_MS);
    const span = this.state.span ?? Object.keys(SPANS).find((name) => SPANS[name] >= to - all[0].time_ms) ?? "1 hour";
    const times = { from: to - SPANS[span], to };
    const seconds = SAMPLE_MS / 1000;
    return html`
      <${Card} title="Load"
        note=${choice("Time span", Object.keys(SPANS), span, (chosen) => this.setState({ span: chosen }))}>
        <div class="charts">
          <${Chart} title="Requests per second" ...${times} format=${rounded}
            series=${[series("reads", all, (s) => s.reads / seconds),
              series("writes", all, (s) => s.writes / seconds)]} />
          <${Chart} title="Latency, 99th percentile" ...${times} format=${latency}
            series=${[series("reads", all, (s) => s.read_p99_us || NaN),
              series("writes", all, (s) => s.write_p99_us || NaN)]} />
          <${Chart} title="Fsync, 99th percentile" ...${times} format=${latency}
            series=${byMember((s) => s.fsync_p99_us || NaN)} />
          <${Chart} title="Size of the store" ...${times} format=${size} base=${1024}
            series=${byMember((s) => s.db_bytes)} />
        </div>
        ${gapNote(all.filter(({ time_ms }) => time_ms >= times.from))}
      <//>`;
  }
}
