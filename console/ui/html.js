// Preact with tagged templates. Strings in a template become text nodes, never markup.

import htm from "../vendor/htm.mjs";
import { h } from "../vendor/preact.mjs";

export { Component, createRef, h, render } from "../vendor/preact.mjs";

/** @typedef {import("../vendor/preact.mjs").ComponentChildren} Content */

export const html = htm.bind(h);

/**
 * A handler for a form's `submit` that gets the form's fields by name.
 * @param {(fields: Record<string, string>, form: HTMLFormElement) => unknown} handler
 */
export const submitted = (handler) => (/** @type {SubmitEvent} */ event) => {
  event.preventDefault();
  const form = /** @type {HTMLFormElement} */ (event.currentTarget);
  handler(Object.fromEntries([...new FormData(form)].map(([name, value]) => [name, String(value)])), form);
};

/**
 * A handler for a field's `input` or `change` that gets the field.
 * @param {(field: HTMLInputElement) => unknown} handler
 */
export const changed = (handler) => (/** @type {Event} */ event) =>
  handler(/** @type {HTMLInputElement} */ (event.currentTarget));
