// The settings that this browser keeps: theme, read-only mode, and which members the page calls.

import { messageOf, parseEndpoints } from "../api/member.js";
import { chooseMembers } from "../api/session.js";
import { changeSettings, endpoints, isReadOnly, state } from "../api/state.js";
import { sentence } from "../lib/format.js";
import { Dialog, closeDialog } from "../ui/dialog.js";
import { Component, changed, html, submitted } from "../ui/html.js";
import { choice, notice } from "../ui/parts.js";

/** @extends {Component<{}, { error?: string }>} */
export class Settings extends Component {
  list = endpoints().map(({ name, base, address }) => `${name}=${base.includes("://") ? base : address}`);

  /** @param {Partial<typeof state.settings>} changes */
  change(changes) {
    changeSettings(changes);
    this.forceUpdate();
  }

  choose = submitted(({ list }) => {
    try {
      chooseMembers(parseEndpoints(list));
    } catch (error) {
      this.setState({ error: sentence(messageOf(error)) });
    }
  });

  render() {
    return html`
      <${Dialog} title="Settings">
        <div class="field"><span>Theme</span>
          ${choice("Theme", ["system", "light", "dark"], state.settings.theme, (theme) => this.change({ theme }))}
        </div>
        <label class="check">
          <input type="checkbox" name="read-only" checked=${isReadOnly()} disabled=${state.config?.read_only}
            onChange=${changed(({ checked }) => this.change({ readOnly: checked }))} />
          Read-only: hide everything that writes
        </label>
        <form onSubmit=${this.choose}>
          <label class="field"><span>Members to call, one a line: NAME=URL</span>
            <textarea name="list" rows=${Math.max(3, this.list.length)} spellcheck=${false}
              defaultValue=${this.list.join("\n")} />
          </label>
          <p class="note">Members of another cluster must allow this page with <code>--cors</code>.</p>
          ${this.state.error && notice("bad", this.state.error)}
          <footer>
            <button type="button" disabled=${!state.settings.members} onClick=${() =>
              chooseMembers(null)}>Use the cluster's list</button>
            <button type="submit">Use these members</button>
            <button type="button" class="primary" onClick=${closeDialog}>Close</button>
          </footer>
        </form>
      <//>`;
  }
}
