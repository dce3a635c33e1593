// A line chart over time. It is SVG, so that the style sheet colours it, and its legend is text for screen readers.

import { SAMPLE_MS } from "../api/timeline.js";
import { clock } from "../lib/format.js";
import { Component, html } from "./html.js";

/**
 * @typedef {{ name: string, points: [time: number, value: number][] }} Series
 * @typedef {{ title: string, series: Series[], from: number, to: number, format: (value: number) => string,
 *   base?: number }} Props
 */

/**
 * A round number that is at least `value`, and whose half is round too.
 * @param {number} value
 * @param {number} base of the unit: 1,000 or 1,024
 */
function ceiling(value, base) {
  const unit = base ** Math.max(0, Math.floor(Math.log(value || 1) / Math.log(base)));
  return unit * ([1, 2, 4, 6, 10, 20, 40, 60, 100, 200, 400, 600].find((step) => step * unit >= value) ?? base);
}

/**
 * The points in runs without a missing sample.
 * @param {Series["points"]} points
 */
function runsOf(points) {
  /** @type {Series["points"][]} */
  const runs = [];
  for (const [at, point] of points.entries()) {
    if (at === 0 || point[0] - points[at - 1][0] > SAMPLE_MS) runs.push([]);
    runs[runs.length - 1].push(point);
  }
  return runs;
}

/** @extends {Component<Props, { pointed?: number }>} */
export class Chart extends Component {
  point = (/** @type {PointerEvent} */ event) => {
    const { left, width } = /** @type {Element} */ (event.currentTarget).getBoundingClientRect();
    const time = this.props.from + ((event.clientX - left) / width) * (this.props.to - this.props.from);
    this.setState({ pointed: Math.round(time / SAMPLE_MS) * SAMPLE_MS });
  };

  render() {
    const { title, from, to, format, base = 1000 } = this.props;
    const series = this.props.series.map(({ name, points }) => ({
      name,
      points: points.filter(([time]) => time >= from),
    }));
    const peak = Math.max(0, ...series.flatMap(({ points }) => points.map(([, value]) => value)));
    // An empty chart still needs a scale whose labels differ.
    const top = ceiling(peak || (format(1) === format(0) ? base : 1), base);
    const x = (/** @type {number} */ time) => (((time - from) / (to - from)) * 1000).toFixed(1);
    const lines = (/** @type {Series["points"]} */ run) =>
      run.map(([time, value]) => `L${x(time)} ${(100 - (value / top) * 100).toFixed(1)}`);
    const stroke = (/** @type {Series["points"]} */ run) => `M${lines(run).join("").slice(1)}h0.01`;
    const area = (/** @type {Series["points"]} */ run) => `M${x(run[0][0])} 100${lines(run).join("")}V100z`;
    const { pointed } = this.state;
    const shown = (/** @type {Series["points"]} */ points) =>
      points.findLast(([time]) => (pointed ? time === pointed : time >= to - SAMPLE_MS))?.[1];
    return html`
      <figure class="chart">
        <figcaption><strong>${title}</strong><span class="note">${pointed ? clock(pointed) : ""}</span></figcaption>
        <div class="y" aria-hidden="true">${[top, top / 2, 0].map((value) => html`<span>${format(value)}</span>`)}</div>
        <svg viewBox="0 0 1000 100" preserveAspectRatio="none" role="img" aria-label="${title}, at most ${format(peak)}"
          onPointerMove=${this.point} onPointerLeave=${() => this.setState({ pointed: 0 })}>
          <path class="grid" d="M0 0H1000M0 50H1000M0 100H1000${pointed ? `M${x(pointed)} 0V100` : ""}" />
          ${series.map(({ points }, at) => html`
            <g class="series-${at % 6}">
              ${at === 0 && html`<path class="area" d=${runsOf(points).map(area).join("")} />`}
              <path class="line" d=${runsOf(points).map(stroke).join("")} />
              <path class="line dots" d=${runsOf(points).filter((run) => run.length === 1).map(stroke).join("")} />
            </g>`)}
        </svg>
        <div class="x" aria-hidden="true">
          ${[from, (from + to) / 2, to].map((time) => html`<span>${clock(time).slice(0, 5)}</span>`)}</div>
        <ul class="legend">
          ${series.map(({ name, points }, at) => {
            const value = shown(points);
            return html`<li><i class="series-${at % 6}"></i>
              ${name} <strong>${value === undefined ? "–" : format(value)}</strong></li>`;
          })}
        </ul>
      </figure>`;
  }
}
