// What the browser keeps between page loads. Storage may be switched off; a choice then lasts as long as the page.

const NAME = "kvorum-console";

/** @param {() => Storage} storage */
function kept(storage) {
  /** @returns {Record<string, any>} */
  const read = () => {
    try {
      return JSON.parse(storage().getItem(NAME) ?? "") || {};
    } catch {
      return {};
    }
  };
  /** @param {Record<string, unknown>} changes */
  const write = (changes) => {
    try {
      storage().setItem(NAME, JSON.stringify({ ...read(), ...changes }));
    } catch {
      // See above.
    }
  };
  return { read, write };
}

/** Settings, for all tabs. */
export const keptSettings = kept(() => localStorage);
/** The user and the token, for this tab only. */
export const keptLogin = kept(() => sessionStorage);
