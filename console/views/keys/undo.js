// Takes the keys below a prefix back to an earlier moment: first the plan, then the writes.

import { actionOf, describeMoment, isLeased, momentOf, undo } from "../../api/history.js";
import { isReadOnly, refreshes, writesGoElsewhere } from "../../api/state.js";
import { fromText, toText } from "../../lib/bytes.js";
import { count, plural } from "../../lib/format.js";
import { go, link } from "../../lib/route.js";
import { toast } from "../../ui/dialog.js";
import { AskBeforeLeaving } from "../../ui/guards.js";
import { Component, changed, html, submitted } from "../../ui/html.js";
import { loaded } from "../../ui/load.js";
import { authorNote, badge, empty, field, keyText, notice, table, writeFailure } from "../../ui/parts.js";
import { preview } from "../../ui/preview.js";
import { outsideNotice } from "./outside.js";

const mayApply = () => !isReadOnly() && !writesGoElsewhere();

/**
 * @typedef {import("../../api/history.js").UndoResult} UndoResult
 * @typedef {import("../../api/history.js").UndoJob} UndoJob
 * @typedef {{ force?: boolean, progress?: number, result?: UndoResult }} PlanState
 * @typedef {{ error: unknown, done: number, wanted: number }} Stop
 * @typedef {{ round?: number, found?: number, includeLeased?: boolean }} UndoState
 */

/** @type {Record<string, string>} Why a key is left as it is. */
const VERDICTS = {
  CHANGED_MORE_THAN_ONCE: "it changed more than once",
  CHANGED_AFTER_UNTIL: "it changed again later",
  CHANGED_MEANWHILE: "it changed meanwhile",
  LEASED: "it has a live lease",
  LEASE_ENDED: "its lease has ended",
  NOT_PERMITTED: "you may not write it",
};

/** @type {Record<string, string>} */
const ACTIONS = { restore: "restored", revert: "changed back", delete: "deleted" };
const TONES = { restore: "good", revert: "info", delete: "bad" };

/** @param {Record<string, number>} counts */
const sum = (counts) => Object.values(counts).reduce((a, b) => a + b, 0);

/** @param {UndoResult} result */
const totalOf = ({ counts }) => sum(counts);

/**
 * How many keys an undo writes.
 * @param {Record<string, number>} counts by verdict
 * @param {boolean} [force]
 */
const wantedOf = ({ REVERT = 0, CHANGED_MORE_THAN_ONCE = 0, CHANGED_AFTER_UNTIL = 0 }, force) =>
  REVERT + (force ? CHANGED_MORE_THAN_ONCE + CHANGED_AFTER_UNTIL : 0);

/**
 * Such as `2 restored, 1 deleted`.
 * @param {(action: string) => number} keysOf
 * @param {string} [verb]
 */
const byAction = (keysOf, verb = "") =>
  Object.keys(ACTIONS)
    .filter((action) => keysOf(action) > 0)
    .map((action) => `${count(keysOf(action))} ${verb}${ACTIONS[action]}`)
    .join(", ");

/**
 * @param {UndoResult} plan
 * @param {UndoResult} result
 */
function outcome(plan, result) {
  const keptOf = (/** @type {Record<string, number>} */ counts) => sum(counts) - wantedOf(counts);
  // The answer to a repeated page leaves out what its first attempt reverted.
  const reverted = (/** @type {Record<string, number>} */ planned, /** @type {Record<string, number>} */ answered) =>
    result.isRepeated ? sum(planned) - keptOf(answered) : wantedOf(answered);
  const kept = keptOf(result.counts);
  const parts = byAction((action) => reverted(plan.actions[action], result.actions[action]));
  const text = `Reverted ${plural(reverted(plan.counts, result.counts), "key")}${parts && `: ${parts}`}.`;
  return html`${notice(kept ? "warn" : "good", kept ? `${text} Kept ${count(kept)}:` : text)}
    ${stepTable(result.others, kept)}`;
}

/** @param {import("../../api/history.js").UndoStep} step */
function row(step) {
  const { difference: { key, before, after }, verdict } = step;
  const [old, now] = [before, after].map((version) => (version && !version.deleted ? version : null));
  const action = badge(TONES[actionOf(step)], actionOf(step));
  const shown = (/** @type {typeof old} */ version) =>
    version
      ? html`${preview(key, version)}${isLeased(version) && badge("", "lease")}`
      : html`<span class="note">absent</span>`;
  return [
    html`<a href=${link("keys", { key, tab: "history" })}>${keyText(key)}</a>`,
    shown(old),
    html`${shown(now)}${authorNote(after)}`,
    verdict === "REVERT" ? action : html`${badge("warn", "keep")} <span class="note">${VERDICTS[verdict]}</span>`,
  ];
}

/**
 * @param {import("../../api/history.js").UndoStep[]} steps
 * @param {number} total
 */
const stepTable = (steps, total) => html`
  ${steps.length > 0 && table("Keys to undo", ["Key", "Then", "Now", "Action"], steps.map(row))}
  ${total > steps.length && html`<p class="note">and ${count(total - steps.length)} more</p>`}`;

/** @extends {Component<{ job: UndoJob, plan: UndoResult, onStart: () => void, onStop: (stop: Stop) => void },
 *   PlanState>} */
class Plan extends Component {
  controller = new AbortController();

  componentWillUnmount() {
    this.controller.abort();
    if (this.state.progress !== undefined) toast("The undo stopped before its end. Run it again to finish it.");
  }

  apply = async () => {
    this.controller = new AbortController();
    this.setState({ progress: 0 });
    this.props.onStart();
    let done = 0;
    const job = { ...this.props.job, revision: this.props.plan.revision, force: this.state.force };
    try {
      const result = await undo("apply", job, this.controller.signal, (sofar) => {
        done = wantedOf(sofar.counts);
        this.setState({ progress: totalOf(sofar) });
      });
      this.setState({ result, progress: undefined });
    } catch (error) {
      const stop = { error, done, wanted: wantedOf(this.props.plan.counts, job.force) };
      this.setState({ progress: undefined }, () => this.props.onStop(stop));
    }
    refreshes.send("now");
  };

  render() {
    const { plan } = this.props;
    const { force, progress, result } = this.state;
    if (result) return outcome(plan, result);
    if (!totalOf(plan)) return empty("good", "Nothing to undo", "The keys have the values of that point in time.");
    const conflicts = wantedOf(plan.counts, true) - wantedOf(plan.counts);
    const wanted = wantedOf(plan.counts, force);
    const parts = byAction((action) => wantedOf(plan.actions[action], force), "will be ");
    return html`
      ${plan.expiring > 0 && notice("warn", `${plural(plan.expiring, "key")} had a lease then. ` +
        "A key that is reverted gets its lease back, and is deleted when that ends.")}
      <div class="bar spread plan">
        <p><strong>${plural(wanted, "key")} to revert</strong>${parts && ` (${parts})`},
          ${" "}${count(totalOf(plan) - wanted)} to keep</p>
        ${conflicts > 0 && mayApply() && html`
          <label class="check"><input type="checkbox" name="force" checked=${force} disabled=${progress !== undefined}
            onChange=${changed(({ checked }) => this.setState({ force: checked }))} />
              Also overwrite ${plural(conflicts, "conflict")}</label>`}
        ${progress !== undefined
          ? html`<progress aria-label="Progress" max=${totalOf(plan)} value=${progress} />
              <button type="button" onClick=${() => this.controller.abort()}>Stop</button><${AskBeforeLeaving} />`
          : mayApply() && html`<button type="button" class="danger" disabled=${!wanted} onClick=${this.apply}>
            Revert ${plural(wanted, "key")}</button>`}
      </div>
      ${stepTable([...plan.others, ...plan.reverts].map((step) =>
        force && /MORE_THAN_ONCE|AFTER_UNTIL/.test(step.verdict) ? { ...step, verdict: "REVERT" } : step),
          totalOf(plan))}`;
  }
}

/**
 * A plan, and after a stop what is left of it. The revisions stay the same, although `10 minutes ago` moves on.
 * @extends {Component<{ job: UndoJob, plan: UndoResult }, { stops?: number, stop?: Stop }>}
 */
class Attempts extends Component {
  render() {
    const { job, plan } = this.props;
    const { stops = 0, stop } = this.state;
    const show = (/** @type {UndoResult} */ left) => html`
      <${Plan} job=${job} plan=${left} onStart=${() => this.setState({ stop: undefined })}
        onStop=${(/** @type {Stop} */ next) => this.setState({ stop: next, stops: stops + 1 })} />`;
    const load = (/** @type {AbortSignal} */ signal) => undo("plan", { ...job, revision: plan.revision }, signal);
    return html`
      ${stop && notice("bad", `The undo stopped after ${count(stop.done)} of ${plural(stop.wanted, "key")}. ${
        writeFailure(stop.error, "More keys may be reverted already.")} It is safe to run it again.`)}
      ${stops ? loaded({ id: [stops], what: "the rest of the plan", every: 0, load }, show) : show(plan)}`;
  }
}

/** @extends {Component<{ path: string, params: import("../../lib/route.js").Params }, UndoState>} */
export class Undo extends Component {
  preview = submitted(({ to, until }) => {
    const href = link("keys", {
      path: this.props.path,
      tab: "undo",
      to: fromText(to.trim()),
      until: fromText(until.trim()),
    });
    if (href === location.hash) this.setState({ round: (this.state.round ?? 0) + 1 });
    else go(href);
  });

  render() {
    const { path, params } = this.props;
    const { round, includeLeased = false } = this.state;
    const [to, until] = [params.to, params.until].map((bytes) => toText(bytes ?? "") ?? "");
    const load = async (/** @type {AbortSignal} */ signal) => {
      const [first, last] = [await momentOf(to, signal), until ? await momentOf(until, signal) : null];
      const job = { prefix: path, to: first.revision, until: last?.revision ?? 0, includeLeased };
      const planning = undo("plan", job, signal, (sofar) => this.setState({ found: totalOf(sofar) }));
      const plan = await planning.finally(() => this.setState({ found: 0 }));
      return { first, last, job, plan, outside: await outsideNotice(job, plan, signal) };
    };
    return html`
      <form class="bar fields" onSubmit=${this.preview}>
        ${field("Back to (time or revision)", { name: "to", required: true, placeholder: "10 minutes ago",
          defaultValue: to })}
        ${field("End of the mistake (optional)", { name: "until", placeholder: "now", defaultValue: until })}
        <button type="submit" class=${to ? "" : "primary"}>Preview</button>
      </form>
      ${this.state.found ? html`<p class="note">Found ${plural(this.state.found, "changed key")} so far …</p>` : null}
      ${to
        ? loaded({ id: [round, includeLeased], what: "the plan", every: 0, load },
          ({ first, last, job, plan, outside }) => html`
            <p class="note">
              Back to ${describeMoment(first)}${last && `, undoing the changes up to ${describeMoment(last)}`}.</p>
            ${(plan.hasLeased || includeLeased) && mayApply() && html`
              <label class="check"><input type="checkbox" name="leased" checked=${includeLeased}
                onChange=${changed(({ checked }) => this.setState({ includeLeased: checked }))} />
                  Include keys with a live lease, such as held locks</label>`}
            ${outside}
            <${Attempts} job=${job} plan=${plan} />`)
        : empty("clock", "Roll back to an earlier point in time",
          html`The preview compares that point in time with now, and writes nothing.
            ${" "}<a href=${link("keys", { path, tab: "changes" })}>Changes</a> helps to find the time.`)}`;
  }
}
