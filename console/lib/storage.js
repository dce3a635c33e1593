// What the browser keeps between page loads. Storage may be switched off; a choice then lasts as long as the page.

/** @param {() => Storage} storage */
function kept(storage, name = "kvorum-console") {
  /** @returns {Record<string, any>} */
  const read = () => {
    try {
      return JSON.parse(storage().getItem(name) ?? "") || {};
    } catch {
      return {};
    }
  };
  /** @param {Record<string, unknown>} changes */
  const write = (changes) => {
    try {
      storage().setItem(name, JSON.stringify({ ...read(), ...changes }));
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
/** The secret of `kvorum ui`, for all tabs. It is worthless once that process has ended. */
export const keptSecret = kept(() => localStorage, "kvorum-secret");
