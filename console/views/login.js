// Asks for user and password.

import { isStatusToken, messageOf } from "../api/member.js";
import { logIn, logOut, unsaved, useCertificate } from "../api/session.js";
import { state } from "../api/state.js";
import { sentence } from "../lib/format.js";
import { toast } from "../ui/dialog.js";
import { Component, createRef, html, submitted } from "../ui/html.js";
import { field, notice } from "../ui/parts.js";

async function logOutAndTell() {
  if (!(await logOut())) toast("This browser has forgotten the login, but no member could end it. It lasts until it expires.");
}

export const logOutButton = () => html`<button type="button" onClick=${logOutAndTell}>Log out</button>`;

function reason() {
  if (!state.session) return "This cluster needs a user and a password.";
  const { user, token } = state.session;
  return isStatusToken(token)
    ? `The login of ${user} has ended: it was good only while the cluster had no leader. Log in again.`
    : `The login of ${user} has ended. Log in again to go on where you were.`;
}

/** @extends {Component<{}, { isBusy?: boolean, error?: string }>} */
export class Login extends Component {
  /** @type {import("../vendor/preact.mjs").RefObject<HTMLFormElement | null>} */
  form = createRef();

  componentDidMount() {
    this.form.current?.[state.session ? "password" : "user"].focus();
  }

  logIn = submitted(async ({ user, password }, form) => {
    this.setState({ isBusy: true, error: "" });
    try {
      await logIn(user, password);
    } catch (error) {
      form.password.focus();
      this.setState({ error: sentence(messageOf(error)) });
    }
    form.password.value = "";
    this.setState({ isBusy: false });
  });

  render() {
    const user = state.session?.user;
    const certified = !state.settings.members && state.config?.certificate_user;
    return html`
      <form class="login" ref=${this.form} onSubmit=${this.logIn}>
        <p>${reason()}${unsaved.kept && " Your unsaved edit is kept."}</p>
        ${field("User", { name: "user", autocomplete: "username", required: true, defaultValue: user })}
        ${field("Password", { name: "password", type: "password", autocomplete: "current-password" })}
        ${this.state.error && notice("bad", this.state.error)}
        <footer>
          ${user && logOutButton()}
          ${certified && html`
            <button type="button" onClick=${useCertificate}>Use the certificate of ${certified}</button>`}
          <button type="submit" class="primary" disabled=${this.state.isBusy}>Log in</button>
        </footer>
      </form>`;
  }
}
