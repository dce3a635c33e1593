// Preact with tagged templates. Strings in a template become text nodes, never markup.

import htm from "../vendor/htm.mjs";
import { h } from "../vendor/preact.mjs";

export { Component, createRef, h, render } from "../vendor/preact.mjs";

/** @typedef {import("../vendor/preact.mjs").ComponentChildren} Content */

/**
 * @this {number[]}
 * @param {any} type
 * @param {Record<string, any>} props
 * @param {Content[]} children
 */
function uncached(type, props, ...children) {
  // Tells htm not to cache the element. A cached one keeps the whole view in memory that it was last drawn in.
  this[0] = 3;
  return h(type, props, ...children);
}

export const html = htm.bind(uncached);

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
