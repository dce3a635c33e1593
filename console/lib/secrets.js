// Guesses which values a list should not show to somebody who only looks at the screen. Permissions protect them.

import { mayBeSecret } from "./kubernetes.js";

/** So much of a value is read for a preview. */
export const BEGINNING_BYTES = 512;

const SECRET_NAME = /secret|passw|passphrase|token|credential|(api|access|private).?key|[._-]key$|(\b|_)(pass|pwd)\b/i;
const URL_WITH_PASSWORD = /:\/\/[^\s/:]*:[^\s/]*@/;

/**
 * @param {string} key
 * @param {string} beginning of its value
 */
export const looksSecret = (key, beginning) =>
  mayBeSecret(key, beginning) ||
  SECRET_NAME.test(key) ||
  SECRET_NAME.test(beginning) ||
  URL_WITH_PASSWORD.test(beginning);
