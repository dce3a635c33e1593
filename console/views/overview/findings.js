// The findings of `kvorum doctor`, and those of the page itself.

import { currentCheckup, nameOf } from "../../api/cluster.js";
import { findings, isHealthy } from "../../api/findings.js";
import { state } from "../../api/state.js";
import { html } from "../../ui/html.js";
import { Card, badge, notice, withCode } from "../../ui/parts.js";

const WHERE_TO_RUN =
  "Give each kvorum command this cluster's `--context` or `--endpoints`, " +
  "except those that use a machine's own files: `recover`, `restore`, `serve` and `cert`.";

export function Findings() {
  const found = findings();
  if (!found.length) {
    const text = html`<strong>No problems found</strong> in disks, network, clocks, certificates, quota and access.`;
    return isHealthy() && notice(state.settings.interval ? "good" : "info", text);
  }
  const viewer = nameOf(currentCheckup()?.member_id ?? "");
  return html`
    <${Card} title="Findings" note=${html`<code>kvorum doctor</code>`}>
      <ul class="findings">
        ${found.map(({ severity, problem, cause, advice, command }) => html`
          <li>
            ${severity === "CRITICAL" ? badge("bad", "critical") : badge("warn", "warning")}
            <div>
              <p><strong>${withCode(problem)}</strong></p>
              <p class="note">${withCode(`${cause} ${advice}`)}</p>
              ${command && html`<code class="command">${command}</code>`}
            </div>
          </li>`)}
      </ul>
      <p class="note">
        ${viewer && `This is the view of ${viewer}. `}${withCode(WHERE_TO_RUN)}
      </p>
    <//>`;
}
