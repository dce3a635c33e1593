// The findings of `kvorum doctor`.

import { html } from "../../ui/html.js";
import { Card, badge, notice, withCode } from "../../ui/parts.js";

const WHERE_TO_RUN =
  "Give each kvorum command this cluster's `--context` or `--endpoints`, " +
  "except those that use a machine's own files: `recover`, `restore`, `serve` and `cert`.";

/** @param {{ checkup: typeof import("../../api/messages.js").Checkup }} props */
export function Findings({ checkup }) {
  const { findings } = checkup;
  if (!findings.length)
    return notice(
      "good",
      html`<strong>No problems found</strong> in disks, network, clocks, certificates, quota and access.`,
    );

  const viewer = checkup.members.find(({ member }) => member.id === checkup.member_id)?.member.name ?? "one member";
  return html`
    <${Card} title="Findings" note=${html`<code>kvorum doctor</code>`}>
      <ul class="findings">
        ${findings.map(({ severity, problem, cause, advice, command }) => html`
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
        This is the view of ${viewer}. ${withCode(WHERE_TO_RUN)}
      </p>
    <//>`;
}
