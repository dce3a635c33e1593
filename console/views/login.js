// Asks for user and password, or for an API token.

import { isStatusToken, messageOf } from "../api/member.js";
import { logIn, logInWithToken, logOut, unsaved, useCertificate } from "../api/session.js";
import { state } from "../api/state.js";
import { sentence } from "../lib/format.js";
import { toast } from "../ui/dialog.js";
import { Component, createRef, html, submitted } from "../ui/html.js";
import { choice, field, notice } from "../ui/parts.js";

async function logOutAndTell() {
  if (await logOut()) return;
  toast("This browser has forgotten the login, but no member could end it. It lasts until it expires.");
}

export const logOutButton = () => html`<button type="button" onClick=${logOutAndTell}>Log out</button>`;

function reason() {
  if (!state.session) return "This cluster needs a login.";
  const { user, token } = state.session;
  return isStatusToken(token)
    ? `The login of ${user} has ended: it was good only while the cluster had no leader. Log in again.`
    : `The login of ${user} has ended. Log in again to go on where you were.`;
}

/** @extends {Component<{}, { means?: "Password" | "API token", isBusy?: boolean, error?: string }>} */
export class Login extends Component {
  /** @type {import("../vendor/preact.mjs").RefObject<HTMLFormElement | null>} */
  form = createRef();

  componentDidMount() {
    this.form.current?.[state.session ? "password" : "user"].focus();
  }

  logIn = submitted(async ({ user, password, token }, form) => {
    const secret = form.token ?? form.password;
    this.setState({ isBusy: true, error: "" });
    try {
      await (form.token ? logInWithToken(token.trim()) : logIn(user, password));
    } catch (error) {
      secret.focus();
      this.setState({ error: sentence(messageOf(error)) });
    }
    secret.value = "";
    this.setState({ isBusy: false });
  });

  render() {
    const { means = "Password" } = this.state;
    const user = state.session?.user;
    const certified = !state.settings.members && state.config?.certificate_user;
    return html`
      <form class="login" ref=${this.form} onSubmit=${this.logIn}>
        <p>${reason()}${unsaved.kept && " Your unsaved edit is kept."}</p>
        ${choice("Log in with", ["Password", "API token"], means, (chosen) =>
          this.setState({ means: chosen, error: "" }))}
        ${means === "Password" && html`
          ${field("User", { name: "user", autocomplete: "username", required: true, defaultValue: user })}
          ${field("Password", { name: "password", type: "password", autocomplete: "current-password" })}`}
        ${means === "API token" && field("API token", { name: "token", type: "password", required: true })}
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
