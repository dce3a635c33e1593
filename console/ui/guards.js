// Keeps a click or a reload from doing what the user did not mean.

import { Component } from "./html.js";

/** A button that has appeared under the pointer takes no click until the user can have seen it, in ms. */
const SETTLE_MS = 600;
/** All buttons but those that only show or copy something. */
const GUARDED = "button:not(.quiet, [aria-pressed], [aria-expanded], .value *)";

/**
 * What a button offers. Preact reuses an element for the next button in its place.
 * @param {Element | null | undefined} button
 */
const offerOf = (button) => (button?.matches(":enabled") ? `${button.ariaLabel} ${button.textContent}` : "");

/** Drops the second click of a double click, and a click on a button that has just appeared under the pointer. */
export function guardClicks() {
  /** `changedAt` is when the page, and not the user, has last changed what is under the pointer. */
  const pointer = { x: -1, y: -1, offer: "", changedAt: -Infinity };
  const offerAtPointer = () => offerOf(document.elementFromPoint(pointer.x, pointer.y)?.closest(GUARDED));

  const follow = (/** @type {PointerEvent} */ { clientX: x, clientY: y, target }) => {
    const offer = offerOf(target instanceof Element ? target.closest(GUARDED) : null);
    Object.assign(pointer, { x, y }, offer !== pointer.offer && { offer, changedAt: -Infinity });
  };
  addEventListener("pointermove", follow, true);
  addEventListener("pointerdown", follow, true);

  new MutationObserver(() => {
    const offer = pointer.x < 0 ? "" : offerAtPointer();
    if (offer !== pointer.offer) Object.assign(pointer, { offer, changedAt: performance.now() });
  }).observe(document.body, { subtree: true, childList: true, characterData: true, attributes: true });

  const check = (/** @type {MouseEvent} */ event) => {
    // The keyboard clicks without a count.
    if (event.detail === 0 || !(event.target instanceof Element) || !event.target.closest(GUARDED)) return;
    if (event.detail === 1 && event.timeStamp - pointer.changedAt >= SETTLE_MS) return;
    event.preventDefault();
    event.stopPropagation();
  };
  addEventListener("click", check, true);
}

/** While it is part of the page, the browser asks before it reloads or closes the page. */
export class AskBeforeLeaving extends Component {
  ask = (/** @type {Event} */ event) => event.preventDefault();

  componentDidMount() {
    addEventListener("beforeunload", this.ask);
  }

  componentWillUnmount() {
    removeEventListener("beforeunload", this.ask);
  }

  render() {
    return null;
  }
}
