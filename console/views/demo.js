// The buttons that only `kvorum demo` offers: they disturb its members and load sample data.

import { leadership, members } from "../api/cluster.js";
import { call, messageOf } from "../api/member.js";
import { isReadOnly, refreshes, state } from "../api/state.js";
import { sentence } from "../lib/format.js";
import { toast } from "../ui/dialog.js";
import { Component, html } from "../ui/html.js";
import { Card } from "../ui/parts.js";

/** @type {Record<string, Record<string, string>>} The actions in each state of a member, with their labels. */
const ACTIONS = {
  running: { kill: "Kill", pause: "Pause", "cut-off": "Partition", restart: "Restart" },
  killed: { restart: "Restart" },
  paused: { resume: "Resume", kill: "Kill" },
  "cut-off": { reconnect: "Reconnect", kill: "Kill" },
};
/** @type {Record<string, string>} How the overview describes a member that it offers. */
const CONDITIONS = { running: "the leader", killed: "down", "cut-off": "partitioned" };
const TIMEOUT_MS = 60000;

export const isDemo = () => Boolean(state.config?.demo) && !isReadOnly();

/** @extends {Component<{ actions: Record<string, string>, member?: string, done?: string }, { isBusy?: boolean }>} */
class Buttons extends Component {
  /** @param {string} action */
  async act(action) {
    this.setState({ isBusy: true });
    try {
      await call("", "demo/action", { json: { action, member: this.props.member }, timeout: TIMEOUT_MS });
      if (this.props.done) toast(this.props.done);
    } catch (error) {
      toast(sentence(messageOf(error)));
    }
    this.setState({ isBusy: false });
    refreshes.send("now");
  }

  render() {
    const { actions, member } = this.props;
    return Object.entries(actions).map(
      ([action, label]) => html`
      <button type="button" disabled=${this.state.isBusy} aria-label=${member && `${label} ${member}`}
        onClick=${() => this.act(action)}>${label}</button>`,
    );
  }
}

/** @param {string} member */
export const demoButtons = (member) =>
  isDemo() &&
  html`<div class="bar"><${Buttons} member=${member} actions=${ACTIONS[state.demo.get(member) ?? ""] ?? {}} /></div>
    ${state.demoPause?.member === member && html`<p class="pause" role="status">${sentence(state.demoPause.message)}</p>`}`;

export const sampleButton = () =>
  isDemo() && html`<${Buttons} actions=${{ sample: "Load sample data" }} done="Loaded the sample data." />`;

/** Offers to erase the disks of a majority, and then shows the command that restores the cluster. */
function lostDisks() {
  if ([...state.demo.values()].includes("empty"))
    return html`<p role="status">Restore the cluster in a terminal: <code class="command">${state.demoRecover}</code></p>`;
  return html`
    <div class="bar"><${Buttons} actions=${{ "lose-disks": "Lose disks" }} />
      <span>Erases the data of a majority, so that you can try <code>kvorum recover</code>.</span></div>`;
}

/** What to try first. It offers the failures of the leader, and the way back for each member that is disturbed. */
export function DemoCard() {
  const { leader } = leadership(members());
  const offered = [...state.demo].filter(([name, condition]) => name === leader || condition !== "running");
  return html`
    <${Card} title="Try it" note=${html`<a href="#/raft">Disturb any member, and watch Raft</a>`}>
      <div class="bar">${sampleButton()}<span>Adds the keys of a web shop, with a history and some traffic.</span></div>
      ${offered.map(([name, condition]) => html`
        <div class="bar" key=${name}>
          <span><strong>${name}</strong> is ${CONDITIONS[condition] ?? condition}.</span>${demoButtons(name)}
        </div>`)}
      ${lostDisks()}
    <//>`;
}
