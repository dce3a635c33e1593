// The last elections, with their votes.

import { nameOf } from "../../api/cluster.js";
import { allEvents } from "../../api/timeline.js";
import { listed, time } from "../../lib/format.js";
import { html } from "../../ui/html.js";
import { Card, badge, empty, table } from "../../ui/parts.js";

/**
 * @typedef {{ term: number, time_ms: number, winner: string, votes: Map<string,
 *   string> }} Election `votes`: voter to candidate
 */

const SHOWN = 10;

function elections() {
  /** @type {Map<number, Election>} */
  const byTerm = new Map();
  for (const { kind, term, time_ms, member, member_id } of allEvents()) {
    if (kind !== "VOTED" && kind !== "LEADER_ELECTED") continue;
    const election = byTerm.get(term) ?? { term, time_ms, winner: "", votes: new Map() };
    const chosen = nameOf(member_id) || "a removed member";
    if (kind === "VOTED") election.votes.set(member, chosen);
    else election.winner = chosen;
    byTerm.set(term, election);
  }
  return [...byTerm.values()].sort((a, b) => b.term - a.term).slice(0, SHOWN);
}

/**
 * @param {Election} election
 * @param {boolean} isNewest
 */
function explain({ winner, votes }, isNewest) {
  const candidates = listed([...new Set(votes.values())]);
  if (!winner)
    return isNewest
      ? `The election of ${candidates} has no majority yet.`
      : `No member reports a winner; ${candidates} asked for votes.`;
  // A candidate votes for itself. Members forget their events when they restart, so other votes may be missing.
  const voters = [...votes]
    .filter(([voter, candidate]) => candidate === winner && voter !== winner)
    .map(([voter]) => voter)
    .sort();
  return voters.length
    ? `${winner} won with its own vote and ${voters.length > 1 ? "those" : "that"} of ${listed(voters)}.`
    : `${winner} won.`;
}

export function Elections() {
  const rows = elections().map((election, at) => [
    election.term,
    time(election.time_ms),
    html`<div class="bar">${[...election.votes].sort().map(([voter, candidate]) =>
      badge(candidate === election.winner ? "info" : "", `${voter} for ${candidate}`))}</div>`,
    explain(election, at === 0),
  ]);
  return html`
    <${Card} title="Elections"
      note="A follower that misses the leader's heartbeats starts a new term and asks for votes.">
      ${rows.length ? table("Votes by term", ["#Term", "Time", "Votes", "Result"], rows)
        : empty("raft", "No election since the members started")}
    <//>`;
}
