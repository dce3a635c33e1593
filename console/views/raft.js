// Raft at work: the members, their logs side by side, and their elections.

import { hasNoLeader, members } from "../api/cluster.js";
import { state } from "../api/state.js";
import { html } from "../ui/html.js";
import { Card, skeleton, unavailable } from "../ui/parts.js";
import { isDemo } from "./demo.js";
import { Elections } from "./raft/elections.js";
import { Logs } from "./raft/logs.js";
import { MemberCard } from "./raft/member.js";

const WITH_LEADER =
  "The leader appends each write to its log and sends it to the followers. Once a majority has it on disk, it is " +
  "committed, and every member applies it.";
const INVITATION = " Kill the leader, and watch the others elect a new one.";
const WITHOUT_LEADER =
  "There is no leader, so nothing can be committed. A candidate becomes the leader once a majority of the voters " +
  "vote for it.";

export function Raft() {
  const all = members();
  const missing = state.checkupError ? unavailable(state.checkupError, "logs and elections") : skeleton();
  return html`
    <p class="lead">${hasNoLeader() ? WITHOUT_LEADER : WITH_LEADER + (isDemo() ? INVITATION : "")}</p>
    <div class="members">
      ${all.map((member) =>
        html`<${MemberCard} key=${member.base ?? member.name} member=${member} all=${all} />`)}</div>
    ${state.checkup ? html`<${Logs} reports=${state.checkup.members} all=${all} /><${Elections} />`
      : html`<${Card} title="Logs">${missing}<//>`}`;
}
