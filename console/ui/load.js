// Data that a view loads and keeps fresh.

import { failureOf, messageOf } from "../api/member.js";
import { refreshes } from "../api/state.js";
import { Component, h, html } from "./html.js";
import { notice, skeleton, unavailable } from "./parts.js";

/**
 * @template T
 * @typedef {object} Source
 * @property {unknown[]} id what is loaded; another ID starts anew
 * @property {string} what in words, for error messages
 * @property {(signal: AbortSignal, known: T | undefined) => Promise<T>} load
 * @property {number} [every] refresh intervals between two loads; 0: load once
 * @property {boolean} [isQuiet] no placeholder shows while it loads
 */

/** The longest pause after a slow load, in ms. */
const REST_MAX = 10000;
/** Data stays on the screen through these failures. */
const PASSING = ["unreachable", "unavailable", "login"];

/**
 * @template T
 * @extends {Component<Source<T> & { show: (data: T) => import("./html.js").Content }, { data?: T, error?: unknown }>}
 */
class Load extends Component {
  unmounted = new AbortController();
  unsubscribe = () => {};
  isRunning = false;
  isOutdated = false;
  ticks = 0;
  restsUntil = 0;

  componentDidMount() {
    this.unsubscribe = refreshes.subscribe((cause) => {
      const { every = 1 } = this.props;
      const isPassing = PASSING.includes(failureOf(this.state.error) ?? "");
      if (!every && !isPassing) return;
      const isDue = ++this.ticks >= every && Date.now() >= this.restsUntil;
      // A load that began before a write may miss it.
      this.isOutdated ||= cause === "now";
      if (cause === "now" || isPassing || isDue) this.load();
    });
    this.load();
  }

  componentWillUnmount() {
    this.unsubscribe();
    this.unmounted.abort();
  }

  async load() {
    if (this.isRunning) return;
    [this.isRunning, this.isOutdated] = [true, false];
    const [{ signal }, start] = [this.unmounted, Date.now()];
    try {
      const data = await this.props.load(signal, this.state.data);
      if (!signal.aborted) this.setState({ data, error: undefined });
    } catch (error) {
      const data = PASSING.includes(failureOf(error) ?? "") ? this.state.data : undefined;
      if (!signal.aborted) this.setState({ data, error });
    }
    [this.isRunning, this.ticks] = [false, 0];
    // An expensive call must not keep a member busy.
    this.restsUntil = Date.now() + Math.min(REST_MAX, 4 * (Date.now() - start));
    if (this.isOutdated && !signal.aborted) this.load();
  }

  render() {
    const { data, error } = this.state;
    if (data === undefined) return error ? unavailable(error, this.props.what) : !this.props.isQuiet && skeleton();
    return html`${error ? notice("warn", `This may be out of date: ${messageOf(error)}.`) : null}
      ${this.props.show(data)}`;
  }
}

/**
 * Shows data once it is loaded, and a placeholder or the failure until then.
 *
 * @template T
 * @param {Source<T>} source
 * @param {(data: T) => import("./html.js").Content} show
 */
export const loaded = (source, show) =>
  h(Load, /** @type {any} */ ({ ...source, show, key: JSON.stringify([source.what, source.id]) }));
