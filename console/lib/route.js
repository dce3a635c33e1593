// The URL of a view: `#/VIEW?NAME=VALUE&…`. Values are bytes. They are in the fragment, so that the browser neither
// resolves a `..` in a key nor sends the key to a server.

import { hexOf } from "./bytes.js";

/** @typedef {Record<string, string | undefined>} Params */

/**
 * @param {string} view
 * @param {Record<string, string | number | undefined>} [params] empty ones are left out
 */
export function link(view, params = {}) {
  const encode = (/** @type {unknown} */ bytes) => String(bytes).replace(/[^\w/.:~-]/g, (byte) => `%${hexOf(byte)}`);
  const query = Object.entries(params).flatMap(([name, value]) => (value ? [`${name}=${encode(value)}`] : []));
  return `#/${view}${query.length ? "?" : ""}${query.join("&")}`;
}

/** @param {string} href */
export function go(href) {
  location.hash = href;
}

/** @returns {{ view: string, params: Params }} */
export function currentRoute() {
  const [, view, query] = /^#?\/?([^?]*)\??(.*)$/.exec(location.hash) ?? ["", "", ""];
  const decode = (/** @type {string} */ text) =>
    text.replace(/%([0-9a-f]{2})/gi, (_, digits) => String.fromCharCode(parseInt(digits, 16)));
  const pairs = [...query.matchAll(/([^&=]+)=([^&]*)/g)].map(([, name, value]) => [name, decode(value)]);
  return { view: view || "overview", params: Object.fromEntries(pairs) };
}

/**
 * @param {string} path
 * @param {boolean} isFolder
 */
export const pathLink = (path, isFolder) => link("keys", isFolder ? { path } : { key: path });
