// One member: its Raft state, and Get, Set and Del sent to exactly this member.

import { CallError, call, failureOf, messageOf } from "../../api/member.js";
import { mayWriteSomewhere } from "../../api/rights.js";
import { state, update } from "../../api/state.js";
import { fromText, toEscaped, toPlainText } from "../../lib/bytes.js";
import { Component, html, submitted } from "../../ui/html.js";
import { badge, facts, field } from "../../ui/parts.js";
import { demoButtons } from "../demo.js";
import { lagOf, roleBadge, troubleOf } from "../overview/members.js";

/**
 * @typedef {import("../../api/cluster.js").Member} Member
 * @typedef {{ tone: string, text: string, value?: string }} Result
 */

/**
 * Uses the REST routes, which work without the JSON gateway, and for a user who may only write.
 *
 * @param {string} base
 * @param {string} operation
 * @param {string} key
 * @param {string} value
 * @returns {Promise<Result>}
 */
async function send(base, operation, key, value) {
  if (!key) throw new Error("give a key");
  // The browser would resolve them as a part of the path.
  if (key === "." || key === "..") throw new Error("open this key under Keys");
  const [path, session] = [`/kv/${encodeURIComponent(key)}`, state.session];
  if (operation === "set") await call(base, "/kv", { json: { key, value }, session, isWrite: true });
  if (operation === "del") await call(base, path, { method: "DELETE", session, isWrite: true });
  if (operation !== "get") return { tone: "good", text: operation === "set" ? "set" : "deleted" };
  try {
    const bytes = fromText((await call(base, path, { session })).value);
    return { tone: "good", text: "found", value: toPlainText(bytes) ?? toEscaped(bytes, "\n\t") };
  } catch (error) {
    if (failureOf(error) !== "missing") throw error;
    return { tone: "", text: "not found" };
  }
}

/** @extends {Component<{ name: string, base: string }, { result?: Result, isBusy?: boolean }>} */
class Request extends Component {
  /**
   * @param {string} operation
   * @param {HTMLFormElement} form
   */
  async run(operation, form) {
    this.setState({ isBusy: true, result: undefined });
    const start = performance.now();
    let result;
    try {
      result = await send(this.props.base, operation, form.key.value, form.value?.value ?? "");
      result.text += ` · ${(performance.now() - start).toFixed(1)} ms`;
    } catch (error) {
      const doubt = error instanceof CallError && error.isUncertain ? "; the write may have been applied" : "";
      result = { tone: "bad", text: `${operation}: ${messageOf(error)}${doubt}` };
      if (failureOf(error) === "login") update({ isLoginWanted: true });
    }
    this.setState({ isBusy: false, result });
  }

  render() {
    const { result, isBusy } = this.state;
    const button = (/** @type {string} */ label) => html`
      <button type="button" disabled=${isBusy}
        onClick=${(/** @type {any} */ event) => this.run(label.toLowerCase(), event.currentTarget.form)}>
          ${label}</button>`;
    return html`
      <details>
        <summary>Send a request to ${this.props.name}</summary>
        <form onSubmit=${submitted((_, form) => this.run("get", form))}>
          <div class="bar">${field("Key", { name: "key" })}
            ${mayWriteSomewhere() && field("Value", { name: "value" })}</div>
          <div class="bar"><button type="submit" disabled=${isBusy}>Get</button>${mayWriteSomewhere() &&
            [button("Set"), button("Del")]}</div>
          <output class=${result?.tone}>
            ${result?.text}${result?.value !== undefined && html`<pre class="code" tabindex="0">${result.value}</pre>`}
          </output>
        </form>
      </details>`;
  }
}

/** @param {{ member: Member, all: Member[] }} props */
export function MemberCard({ member, all }) {
  const { name, address, base, metrics } = member;
  const done = state.demo.get(name) ?? "running";
  const trouble = done === "running" && troubleOf(member);
  return html`
    <article class="card member" data-member=${name}>
      <header><h2>${name}</h2>${roleBadge(member)}${done !== "running" && badge("bad", done.replace("-", " "))}
        <span class="note">${address}</span></header>
      ${facts([
        ["term", metrics?.term ?? "–"], ["commit index", metrics?.commit ?? "–"],
          ["last applied", metrics?.applied ?? "–"],
        ["last log term", metrics?.lastTerm ?? "–"], ["last log index", metrics?.lastIndex ?? "–"],
          ["lag", lagOf(member, all)],
      ])}
      ${trouble && html`<p class="trouble">${trouble}</p>`}
      ${demoButtons(name)}
      ${base !== null && html`<${Request} name=${name} base=${base} />`}
    </article>`;
}
