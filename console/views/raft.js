// Raft at work: the members, their logs side by side, and their elections.

import { members } from "../api/cluster.js";
import { state } from "../api/state.js";
import { html } from "../ui/html.js";
import { Card, skeleton, unavailable } from "../ui/parts.js";
import { isDemo } from "./demo.js";
import { Elections } from "./raft/elections.js";
import { Logs } from "./raft/logs.js";
import { MemberCard } from "./raft/member.js";

export function Raft() {
  const all = members();
  const missing = state.checkupError ? unavailable(state.checkupError, "logs and elections") : skeleton();
  return html`
    <p class="lead">
      The leader appends each write to its log and sends it to the followers. Once a majority has it on disk,
      it is committed, and every member applies it.
      ${isDemo() && " Kill the leader, and watch the others elect a new one."}
    </p>
    <div class="members">
      ${all.map((member) =>
        html`<${MemberCard} key=${member.base ?? member.name} member=${member} all=${all} />`)}</div>
    ${state.checkup ? html`<${Logs} reports=${state.checkup.members} all=${all} /><${Elections} />`
      : html`<${Card} title="Logs">${missing}<//>`}`;
}
