// Guesses which values a folder should not show to somebody who only looks at the screen. Permissions protect them.

import { mayBeSecret } from "./kubernetes.js";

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
