// Numbers, sizes and times as the page writes them.

const NUMBER = new Intl.NumberFormat("en");

/** @param {number} number */
export const count = (number) => NUMBER.format(number);

/**
 * @param {number} number
 * @param {string} noun
 */
export const plural = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;

/**
 * Two or three significant digits.
 * @param {number} number
 */
export const rounded = (number) => count(Number(number.toFixed(number >= 100 ? 0 : number >= 1 ? 1 : 2)));

/** @param {number} bytes */
export function size(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const power = Math.min(units.length - 1, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  return `${rounded(bytes / 1024 ** power)} ${units[power]}`;
}

/** @param {number} us */
export const latency = (us) => (us >= 1e6 ? `${rounded(us / 1e6)} s` : `${rounded(us / 1000)} ms`);

/** @param {number} ms */
export function duration(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  const [minutes, hours, days] = [60, 3600, 86400].map((unit) => Math.floor(seconds / unit));
  const rest = (/** @type {number} */ number, /** @type {string} */ unit) => (number ? ` ${number} ${unit}` : "");
  if (days) return `${count(days)} d${rest(hours % 24, "h")}`;
  if (hours) return `${hours} h${rest(minutes % 60, "min")}`;
  return minutes ? `${minutes} min${rest(seconds % 60, "s")}` : `${seconds} s`;
}

const CLOCK = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const DAY = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium" });

/** @param {number} ms */
export const clock = (ms) => CLOCK.format(ms);

/**
 * Local time, with the date unless it is today.
 * @param {number} ms Unix time; 0 is unknown
 */
export function time(ms) {
  if (!ms) return "unknown time";
  return DAY.format(ms) === DAY.format(Date.now()) ? clock(ms) : `${DAY.format(ms)}, ${clock(ms)}`;
}

const LIST = new Intl.ListFormat("en-GB");
/** @param {string[]} names */
export const listed = (names) => LIST.format(names);

/**
 * A lease's ID in hexadecimal, as the command line prints it.
 * @param {string} id
 */
export const leaseName = (id) => BigInt(id).toString(16).padStart(16, "0");

/**
 * An error message as a sentence.
 * @param {string} text
 * @param {boolean} [isCapitalized] not for a message that may begin with a name
 */
export const sentence = (text, isCapitalized = true) =>
  (isCapitalized ? text.charAt(0).toUpperCase() + text.slice(1) : text) + (/[.?]$/.test(text) ? "" : ".");
