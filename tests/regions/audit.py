"""Runs the clients, and compares their ledger with what the sites have."""

import json
import time
from functools import partial

import rules
from actors import Client, Keeper, Locker, Roamer, Writer
from gateway import ALL_KEYS, Json, Refused, encode
from ledger import LEASED, Change, Ledger, State, Write, check_lock, check_same, era, state_of
from sites import Site
from waiting import NotYet, Violation, eventually
from watcher import Mirror, Watcher
from world import World

READS_PER_CALL = 100
# This key's lease is never renewed, and outlasts the run.
LASTING = f"{LEASED}lasting"
LASTING_TTL_S = 86_400


def read(site: Site, revision: int = 0) -> State:
    request = ALL_KEYS | {"revision": revision, "serializable": True}
    return state_of(eventually(f"{site.name} has revision {revision}", lambda: site.call(0, "kv/range", request)))


def check_history(site: Site, writes: list[Write]) -> None:
    """The site has each of these writes at its revision."""
    for first in range(0, len(writes), READS_PER_CALL):
        batch = writes[first : first + READS_PER_CALL]
        reads = [
            {"request_range": {"key": encode(change.key), "revision": change.revision, "serializable": True}}
            for change in (write.change for write in batch)
        ]
        answer = eventually(f"{site.name} has its history", partial(site.call, 0, "kv/txn", {"success": reads}))
        for write, response in zip(batch, answer["responses"], strict=True):
            found = state_of(response["response_range"]).get(write.change.key)
            if found != (None if write.change.value is None else write.change):
                raise Violation(f"{site.name} has {found} in the place of {write}")


class Audit:
    def __init__(self, world: World) -> None:
        self.world = world
        self.ledger = Ledger()
        self.lost: set[Write] = set()
        # So many writes of the ledger were found in a history.
        self._checked = 0
        writer = world.writer
        grant = eventually("a lease is granted", lambda: writer.call(0, "lease/grant", {"TTL": LASTING_TTL_S}))
        self._lease = grant["ID"]
        put = {"key": encode(LASTING), "value": encode("there"), "lease": self._lease}
        eventually("a key gets the lease", lambda: writer.call(0, "kv/put", put))
        common = (world.sites, self.ledger, world.seed)
        self.watchers = [Watcher(f"watcher-{n}", *common) for n in range(2)]
        self._clients: list[Client] = [
            *self.watchers,
            *(Writer(f"writer-{n}", *common) for n in range(2)),
            *(Locker(f"locker-{n}", *common) for n in range(2)),
            Roamer("roamer", *common),
            Keeper("keeper", *common),
        ]
        for client in self._clients:
            client.thread.start()

    def check_clients(self) -> None:
        if self.ledger.failures:
            raise Violation("\n".join(self.ledger.failures))

    def wait_for_write(self, *sites: Site) -> Write:
        """A client's next write at one of these sites."""
        since = time.time()
        known = len(self.ledger.writes)
        names = [site.name for site in sites]

        def written() -> Write:
            self.check_clients()
            for write in self.ledger.writes[known:]:
                if write.site in names and write.sent > since:
                    return write
            raise NotYet("all writes fail")

        return eventually(f"a client writes to {' or '.join(names)}", written)

    def check(self) -> None:
        """Both sites are whole and in their roles. The clients may go on, because all reads name one revision."""
        world = self.world
        world.wait_for_roles()
        self.check_refusals(world.standby)
        if not self.ledger.is_closed.is_set():
            self.wait_for_write(world.writer)
        writes = self.ledger.writes[:]
        answer = eventually("the writer serves", lambda: world.writer.call(0, "kv/range", ALL_KEYS))
        revision, state = int(answer["header"]["revision"]), state_of(answer)
        rules.check_one_store([write for write in writes if write not in self.lost])
        check_lock(self.ledger.holds[:])
        fresh = writes[self._checked :]
        self._checked = len(writes)
        if beyond := [write for write in fresh if write.change.revision > revision]:
            raise Violation(f"{world.writer.name} is at revision {revision}, without {beyond[0]}")
        check_history(world.writer, [write for write in fresh if era(write.change.revision) == era(revision)])
        if LASTING not in state:
            raise Violation(f"{LASTING} is gone before the end of its lease")
        self._check_hashes(revision)
        for watcher in self.watchers:
            mirror = eventually(f"{watcher.name} reaches {revision}", partial(self._mirror_at, watcher, revision))
            if mirror and mirror.listed_at <= revision:
                check_same(watcher.name, mirror.state(revision), world.writer.name, state)
            rules.check_events(watcher, fresh, self.ledger)
        self.check_clients()

    def _mirror_at(self, watcher: Watcher, revision: int) -> Mirror | None:
        self.check_clients()
        if watcher.mirrors and watcher.mirrors[-1].revision >= revision:
            return watcher.mirrors[-1]
        if self.ledger.is_closed.is_set():
            return None
        raise NotYet(f"it is at {[mirror.revision for mirror in watcher.mirrors[-1:]]}")

    def _check_hashes(self, revision: int) -> None:
        hashes: dict[str, int] = {}
        for site in self.world.sites:
            for n in range(site.size):
                ask = partial(site.call, n, "maintenance/hashkv", {"revision": revision})
                hashes[f"{site.name} {n}"] = eventually(f"{site.name} has revision {revision}", ask)["hash"]
        if len(set(hashes.values())) > 1:
            raise Violation(f"HashKV differs at revision {revision}: {hashes}")

    def check_refusals(self, site: Site) -> None:
        """No member of a site that is not the writer takes a write or renews a lease, and each names the writer."""
        requests: dict[str, Json] = {"kv/put": {"key": encode("refused")}, "lease/keepalive": {"ID": self._lease}}

        def refuses(n: int, method: str) -> None:
            try:
                answer = site.call(n, method, requests[method])
            except NotYet as failure:
                is_final = isinstance(failure, Refused) or method == "lease/keepalive"
                if is_final and any(url in str(failure) for url in self.world.writer.urls):
                    return
                raise
            raise Violation(f"{site.name} is not the writer, and answers {method} with {answer}")

        for n in range(site.size):
            for method in requests:
                eventually(f"{site.name} refuses {method} and names the writer", partial(refuses, n, method))

    def check_branch(self, old: Site, old_era: int, complete_at: float, branch: int | None) -> None:
        """Judges a forced switch, before the old site rejoins. `branch` is `None` if it has not been fenced."""
        new = self.world.writer
        self._wait_for_answers()
        uncertain = set(self.ledger.uncertain)
        writes = [write for write in self.ledger.writes if era(write.change.revision) <= old_era]
        lost = [write for write in writes if branch is not None and write.change.revision > branch]
        for write in lost:
            if write.acknowledged < complete_at:
                raise Violation(f"the new writer claims all writes before {complete_at}, and lacks {write}")
        rules.check_one_store([write for write in writes if write not in self.lost])
        self.lost.update(lost)
        first = int(new.wait_for_role("writer")["compacted"])
        inherited = read(new, first)
        rules.check_kept(inherited, [write for write in writes if write not in self.lost], uncertain)
        if branch is None:
            return
        at_branch, at_end = read(old, branch), read(old)
        check_same(f"{old.name} at its branch", at_branch, f"{new.name} at first", inherited)
        if (last := int(old.wait_for_role("fenced")["revision"])) >= first:
            raise Violation(f"{old.name} has reached revision {last}, and {new.name} begins at {first}")
        fresh = self.ledger.writes[self._checked :]
        check_history(old, [write for write in fresh if era(write.change.revision) == old_era])
        exported = self._export(old)
        if early := [change for change in exported if change.revision <= branch]:
            raise Violation(f"the export has {early[0]}, from before the branch at {branch}")
        rules.check_export(exported, lost, uncertain)
        rules.check_export_is_whole(at_branch, exported, at_end)
        deletions = sum(change.value is None for change in exported)
        self.world.note(f"  {len(lost)} writes are lost after revision {branch}; the export has {len(exported)} keys")
        self.world.counts.update({"exported puts": len(exported) - deletions, "exported deletions": deletions})

    def _wait_for_answers(self) -> None:
        """Waits until each write that is under way is in the ledger, or has failed."""
        for client in self._clients:
            with client.writing:
                pass

    def _export(self, site: Site) -> list[Change]:
        path = self.world.root / f"export-{time.time_ns()}.jsonl"
        listing = site.insist("standby", "changes", f"--export={path}", "--include-leased", "--output=json").stdout
        rows = [json.loads(line) for line in listing.splitlines()]
        records = [json.loads(line) for line in path.read_text().splitlines()]
        if sorted(row["key"] for row in records) != sorted(row["key"] for row in rows if not row["deleted"]):
            raise Violation(f"{path} differs from the list of changes: {listing}")
        values = {row["key"]: row["value"] for row in records}
        return [Change(row["revision"], row["key"], values.get(row["key"])) for row in rows]

    def finish(self) -> None:
        """Checks once more with the sites at rest."""
        self.ledger.is_closed.set()
        for client in self._clients:
            client.thread.join()
        self.check()
        self.world.counts.update(
            {
                "writes": len(self.ledger.writes),
                "writes lost by force": len(self.lost),
                "holds of the lock": len(self.ledger.holds),
                "renewals": self.ledger.renewals,
                "events": sum(len(mirror.events) for watcher in self.watchers for mirror in watcher.mirrors),
                "watchers started over": sum(len(watcher.mirrors) - 1 for watcher in self.watchers),
            }
        )
