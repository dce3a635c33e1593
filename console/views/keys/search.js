// Search in keys and values. It goes on from call to call until it has a page of matches, or the user stops it.

import { read } from "../../api/gateway.js";
import { failureOf } from "../../api/member.js";
import * as messages from "../../api/messages.js";
import { mayWrite } from "../../api/rights.js";
import { toEscaped, withoutCase } from "../../lib/bytes.js";
import { count, plural, size } from "../../lib/format.js";
import { go, link, pathLink } from "../../lib/route.js";
import { BEGINNING_BYTES } from "../../lib/secrets.js";
import { Component, changed, html } from "../../ui/html.js";
import { choice, empty, skeleton, table, unavailable } from "../../ui/parts.js";
import { unlessSecret } from "../../ui/preview.js";
import { confirmDeleteMatches } from "./delete.js";

/**
 * @typedef {import("../../lib/route.js").Params} Params
 * @typedef {{ matches: (typeof messages.Match)[], searched: number, isRunning: boolean, error?: unknown }} State
 */

const PAGE = 100;

/**
 * @param {string} bytes
 * @param {Params} params
 */
function marked(bytes, { q = "", case: exact }) {
  const at = exact ? bytes.indexOf(q) : withoutCase(bytes).indexOf(withoutCase(q));
  if (at < 0) return toEscaped(bytes);
  return html`${toEscaped(bytes.slice(0, at))}<mark>${toEscaped(bytes.slice(at, at + q.length))}</mark>
    ${toEscaped(bytes.slice(at + q.length))}`;
}

/**
 * @param {typeof messages.Match} match
 * @param {Params} params
 */
function excerptOf({ key, excerpt, excerpt_offset, value, value_bytes }, params) {
  const text = html`<bdi class="key">${excerpt_offset > 0 && "…"}${marked(excerpt.replace(/[\n\t]/g, " "), params)}${
    excerpt_offset + excerpt.length < value_bytes && "…"}</bdi>`;
  return unlessSecret(key, [value, excerpt], text);
}

/** @extends {Component<{ path: string, params: Params }, State>} */
export class Search extends Component {
  /** @type {State} */
  state = { matches: [], searched: 0, isRunning: true };
  isMounted = true;
  controller = new AbortController();
  position = { start: "", revision: 0, isEnd: false };
  /** Where the matches on the screen begin, and how many keys were searched before. */
  shownFrom = { start: "", searched: 0 };

  componentDidMount() {
    this.run();
  }

  componentWillUnmount() {
    this.isMounted = false;
    this.controller.abort();
  }

  run = async () => {
    const { signal } = (this.controller = new AbortController());
    const { path, params } = this.props;
    const request = {
      prefix: btoa(path),
      text: btoa(params.q ?? ""),
      ignore_case: !params.case,
      in_keys: params.in === "keys",
      in_values: params.in === "values",
      value_bytes_max: BEGINNING_BYTES,
    };
    let { matches, searched } = this.state;
    if (matches.length >= PAGE) {
      matches = [];
      this.shownFrom = { start: this.position.start, searched };
    }
    this.setState({ matches, isRunning: true, error: null });
    try {
      while (!this.position.isEnd && matches.length < PAGE) {
        const { start, revision } = this.position;
        const page = await read(
          "kvorum/search",
          { ...request, start: btoa(start), revision, limit: PAGE - matches.length },
          messages.Search,
          signal,
        );
        this.position = { start: page.next, revision: page.revision, isEnd: !page.next };
        [matches, searched] = [[...matches, ...page.matches], searched + page.searched];
        this.setState({ matches, searched });
      }
    } catch (error) {
      if (failureOf(error) !== "cancelled") this.setState({ error });
    }
    this.setState({ isRunning: false });
  };

  /** Searches again from the first match on the screen, at the newest revision. */
  repeat = () => {
    if (!this.isMounted || this.state.isRunning) return;
    this.position = { start: this.shownFrom.start, revision: 0, isEnd: false };
    this.setState({ matches: [], searched: this.shownFrom.searched, isRunning: true }, this.run);
  };

  deleteButton() {
    const { matches } = this.state;
    const keys = matches.map(({ key }) => key).filter(mayWrite);
    const shown = {
      path: this.props.path,
      keys,
      revision: this.position.revision,
      forbidden: matches.length - keys.length,
      isComplete: this.position.isEnd && !this.shownFrom.start,
    };
    return keys.length > 0 && html`
      <button type="button" class="risky" onClick=${() => confirmDeleteMatches(shown, this.repeat)}>
        Delete ${plural(keys.length, "key")}</button>`;
  }

  render() {
    const { params } = this.props;
    const { matches, searched, isRunning, error } = this.state;
    const refine = (/** @type {Params} */ changes) => go(link("keys", { ...params, ...changes }));
    const rows = matches.map((match) => [
      html`<a href=${pathLink(match.key, false)}><bdi class="key">${marked(match.key, params)}</bdi></a>`,
      match.in_value && excerptOf(match, params),
      size(match.value_bytes),
    ]);
    const { isEnd } = this.position;
    return html`
      <div class="bar">
        ${choice("Search in", ["both", "keys", "values"], params.in ?? "both", (chosen) => refine({ in: chosen }))}
        <label class="check">
          <input type="checkbox" checked=${Boolean(params.case)}
            onChange=${changed(({ checked }) => refine({ case: checked ? "1" : "" }))} />Match case
        </label>
        <span class="note found" role="status">
          ${count(matches.length)} shown, ${plural(searched, "key")} searched${isRunning && " …"}</span>
        ${isRunning && html`<button type="button" onClick=${() => this.controller.abort()}>Stop</button>`}
        ${!isRunning && !isEnd && html`<button type="button" onClick=${this.run}>
          ${matches.length >= PAGE ? "Next matches" : "Continue"}</button>`}
        ${!isRunning && this.deleteButton()}
      </div>
      ${error ? unavailable(error, "search results") : null}
      ${rows.length ? table("Matches", ["Key", "Match in the value", "#Size"], rows) : isRunning ? skeleton() : isEnd &&
        empty("search", "No matches")}`;
  }
}
