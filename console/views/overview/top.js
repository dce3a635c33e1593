// `kvorum top`: the busiest clients and keys, what clients hold, slow watchers and slow requests.

import { read } from "../../api/gateway.js";
import * as messages from "../../api/messages.js";
import { toEscaped } from "../../lib/bytes.js";
import { count, duration, latency, listed, rounded, size, time } from "../../lib/format.js";
import { Component, html } from "../../ui/html.js";
import { loaded } from "../../ui/load.js";
import { Card, choice, empty, keyLink, keyText, meter, notice, table } from "../../ui/parts.js";

const TABLES = /** @type {const} */ (["clients", "connections", "users", "prefixes", "keys"]);

/**
 * @param {typeof messages.Top} top
 * @param {(typeof TABLES)[number]} name
 */
function busiest(top, name) {
  if (!top[name].length) return empty("clock", `No ${name} in the last minute`);
  const perSecond = (/** @type {typeof messages.Load} */ load, /** @type {"calls" | "writes" | "bytes"} */ field) =>
    load[field] / Math.max(1, (load.window_ms || top.window_ms) / 1000);
  const mark = top.is_estimated ? "~" : "";
  const named = (/** @type {string} */ bytes) => {
    if (!bytes) return html`<span class="note">none</span>`;
    return name === "keys" || name === "prefixes"
      ? keyLink(bytes, name === "prefixes" || bytes.endsWith("/"))
      : keyText(bytes);
  };
  return table(
    `Busiest ${name}`,
    ["Name", "Share", "#Calls/s", "#Writes/s", "#Bytes/s"],
    top[name].map((load) => [
      html`<span class="clip" title=${toEscaped(load.name)}>${named(load.name)}</span>`,
      meter(load.calls / top.total.calls),
      mark + rounded(perSecond(load, "calls")),
      mark + rounded(perSecond(load, "writes")),
      mark + size(Math.round(perSecond(load, "bytes"))),
    ]),
  );
}

/** @param {typeof messages.Top} top */
function held({ holders }) {
  return holders.length > 0 && html`<h3>Held now</h3>
    ${table("Held now", ["Client", "#Streams", "#Watchers", "#Tokens"], holders.map((holder) => [
      html`<span class="clip" title=${holder.client}>${holder.client}</span><p class="note">${holder.user}</p>`,
      count(holder.streams), count(holder.watchers), count(holder.tokens),
    ]))}`;
}

/** @param {typeof messages.Top} top */
function slow({ slow_watchers, slow_requests }) {
  const caller = (/** @type {{ client: string, user: string, member: string }} */ { client, user, member }) =>
    html`${client}<p class="note">${user && `${user} `}on ${member}</p>`;
  if (!slow_watchers.length && !slow_requests.length)
    return html`<p class="note foot">No slow watchers and no slow requests.</p>`;
  return html`
    ${slow_watchers.length > 0 && html`<h3>Slow watchers</h3>
      ${table("Slow watchers", ["Client", "Key", "#Revisions behind"], slow_watchers.map((watcher) => [
        caller(watcher), keyText(watcher.key), count(watcher.revisions_behind),
      ]))}`}
    ${slow_requests.length > 0 && html`<h3>Slow requests</h3>
      ${table("Slow requests", ["Time", "Request", "Client", "#Size", "#Took"],
        slow_requests.slice(0, 10).map((request) => [
        time(request.time_ms), html`${request.method.replace(/^\/.*\//, "")}<p class="clip">${keyText(request.key)}</p>`, caller(request),
          size(request.bytes),
        html`${latency(request.took_ms * 1000)}
          <p class="note">${request.stage}${request.is_abandoned && ", client gave up"}</p>`,
      ]))}`}`;
}

/** @extends {Component<{}, { name?: (typeof TABLES)[number] }>} */
export class Top extends Component {
  render() {
    const { name = "clients" } = this.state;
    const load = (/** @type {AbortSignal} */ signal) => read("kvorum/top", { limit: 8 }, messages.Top, signal);
    return html`
      <${Card} title="Busiest" note=${html`<code>kvorum top</code>`}>
        ${loaded({ id: [], what: "the busiest clients", every: 2, load }, (top) => html`
          <div class="bar">
            ${choice("Table", [...TABLES], name, (chosen) => this.setState({ name: chosen }))}
            <span class="note">last ${duration(top.window_ms)}</span>
          </div>
          ${top.missing.length > 0 && notice("warn", `Not counted: ${listed(top.missing)}.`)}
          ${busiest(top, name)}
          ${top.is_estimated && html`<p class="note">~ estimated: under this load, the members count a sample</p>`}
          ${held(top)}
          ${slow(top)}`)}
      <//>`;
  }
}
