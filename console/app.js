// The frame of the page: navigation, the state of the cluster, the current view, and dialogs.

import { hasNoLeader, isAllSilent, needsLogin } from "./api/cluster.js";
import { summary } from "./api/findings.js";
import { isStatusToken, useSecret } from "./api/member.js";
import { startPolling } from "./api/poll.js";
import { hasWritePermission } from "./api/rights.js";
import { unsaved, watchLogin } from "./api/session.js";
import { changeSettings, isReadOnly, refreshes, state, update, updates } from "./api/state.js";
import { clock } from "./lib/format.js";
import { currentRoute, link } from "./lib/route.js";
import { openDialog, overlay, toast } from "./ui/dialog.js";
import { AskBeforeLeaving, guardClicks } from "./ui/guards.js";
import { Component, changed, html, render } from "./ui/html.js";
import { icon } from "./ui/icons.js";
import { badge, empty, notice, skeleton, withCode } from "./ui/parts.js";
import { Access } from "./views/access.js";
import { Keys } from "./views/keys.js";
import { Login, logOutButton } from "./views/login.js";
import { Overview } from "./views/overview.js";
import { writerNotice } from "./views/overview/sites.js";
import { Raft } from "./views/raft.js";
import { Settings } from "./views/settings.js";

/** @type {{ name: string, title: string, picture: import("./ui/icons.js").Icon, View: unknown }[]} */
const VIEWS = [
  { name: "overview", title: "Overview", picture: "overview", View: Overview },
  { name: "keys", title: "Keys", picture: "key", View: Keys },
  { name: "raft", title: "Raft", picture: "raft", View: Raft },
  { name: "access", title: "Access", picture: "lock", View: Access },
];
const INTERVALS = Object.entries({ "0.5 s": 500, "1 s": 1000, "2 s": 2000, "5 s": 5000, paused: 0 });

/** @param {Event} event */
function skipToContent(event) {
  event.preventDefault();
  document.querySelector("main")?.focus();
}

/** @param {HTMLInputElement} select */
function chooseInterval({ value }) {
  changeSettings({ interval: Number(value) });
  refreshes.send("now");
}

const Sidebar = () => html`
  <header class="sidebar">
    <a class="skip" href="#/" onClick=${skipToContent}>Skip to content</a>
    <a class="brand" href="#/"><img src="icon.svg" alt="" width="28" height="28" />kvorum</a>
    <nav aria-label="Views">
      ${VIEWS.map(({ name, title, picture }) => html`
        <a href=${link(name)} aria-current=${name === state.view ? "page" : undefined}>${icon(picture)}${title}</a>`)}
    </nav>
    <div class="account">
      ${state.session && html`
        <p class="user"><strong>${state.session.user}</strong>${logOutButton()}</p>`}
      <button type="button" onClick=${() => openDialog(html`<${Settings} />`)}>${icon("settings")}Settings</button>
    </div>
  </header>`;

/** @param {{ title: string }} props */
function Heading({ title }) {
  const { tone, text, worst } = summary();
  const lastAt = Math.max(0, ...[...state.probes.values()].map(({ at }) => at));
  return html`
    <div class="heading">
      <h1>${title}</h1>
      ${state.config?.demo && badge("info", "demo")}${isReadOnly() && badge("", "read-only")}
      <p class="summary ${tone}" role="status">
        ${text}${!state.settings.interval && lastAt > 0 && ` · as of ${clock(lastAt)}`}</p>
      <label class="refresh">Refresh <select onChange=${changed(chooseInterval)}>
        ${INTERVALS.map(([name, ms]) =>
          html`<option value=${ms} selected=${ms === state.settings.interval}>${name}</option>`)}
      </select></label>
      ${worst && html`<a class="worst ${tone}" href="#/">${withCode(worst.problem)}</a>`}
    </div>`;
}

/** @param {{ View: unknown }} props */
function Body({ View }) {
  if (!state.config)
    return state.configError ? empty("bad", "Cannot read the list of members", "The page keeps trying.") : skeleton();
  if (!View) return empty("search", "There is no such page", html`<a href="#/">Go to the overview</a>`);
  if (needsLogin()) return html`<div class="card welcome"><h2>Log in</h2><${Login} /></div>`;
  const limit = isStatusToken(state.session?.token)
    ? "Until then, your login shows the state of the members, but no keys."
    : "Whatever keys this page shows are one member's own, and may be out of date.";
  return html`
    ${hasNoLeader() && View !== Raft &&
      notice("bad", html`<strong>The cluster has no leader.</strong> Writes fail until a majority of the members
      ${" "}can reach each other. ${limit}`)}
    ${isAllSilent() && View !== Overview &&
      notice("bad", html`<strong>No member answers.</strong> This page shows what it has loaded before, which may be
      ${" "}out of date. <a href="#/">The overview</a> says what to do.`)}
    ${writerNotice()}
    <${View} key=${state.epoch} params=${currentRoute().params} />`;
}

class App extends Component {
  epoch = state.epoch;

  componentDidMount() {
    updates.subscribe(() => {
      this.forceUpdate();
      document.documentElement.dataset.theme = state.settings.theme;
      this.followLogin();
    });
    watchLogin();
    guardClicks();
    addEventListener("hashchange", () => this.navigate());
    update({ view: currentRoute().view });
    startPolling();
  }

  /** Dialogs show what the last login has read. An unsaved edit returns if the user's permissions cover its key. */
  followLogin() {
    if (this.epoch !== state.epoch) {
      this.epoch = state.epoch;
      Object.assign(overlay, { dialog: null, toast: null });
    }
    const { kept } = unsaved;
    if (!kept || needsLogin() || (state.session && !state.rights)) return;
    unsaved.kept = null;
    if (!kept.key || hasWritePermission(kept.key)) openDialog(kept.dialog);
    else toast("Your unsaved edit was discarded, because you may not write its key.");
  }

  navigate() {
    // A new secret belongs to a new `kvorum ui`, which may have another user or cluster.
    if (currentRoute().params.secret) return location.reload();
    const [before, { view }] = [state.view, currentRoute()];
    update({ view });
    if (view === before) return;
    scrollTo(0, 0);
    refreshes.send("now");
  }

  render() {
    const { title = "Not found", View } = VIEWS.find(({ name }) => name === currentRoute().view) ?? {};
    if (document.title !== `${title} · kvorum`) document.title = `${title} · kvorum`;
    return html`
      <${Sidebar} />
      <main tabindex="-1">
        <${Heading} title=${title} />
        <${Body} View=${View} />
        <div class="toasts" role="status">${overlay.toast}</div>
      </main>
      <div>${overlay.dialog}</div>
      ${unsaved.kept && html`<${AskBeforeLeaving} />`}`;
  }
}

/** Takes the secret of `kvorum ui` out of the address bar, so that copied links do not contain it. */
function takeSecret() {
  const { view, params } = currentRoute();
  if (!params.secret) return;
  useSecret(params.secret);
  history.replaceState(null, "", link(view, { ...params, secret: undefined }));
}

takeSecret();
render(html`<${App} />`, document.body);
