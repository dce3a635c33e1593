"""The two sites of a run, and what can go wrong with them."""

import random
import time
from collections import Counter
from pathlib import Path

from processes import append
from relay import Cut
from sites import Site, connect_regions


class World:
    def __init__(self, program: Path, root: Path, seed: int) -> None:
        self.root = root
        self.seed = seed
        self.random = random.Random(seed)
        self.counts: Counter[str] = Counter()
        self.link = connect_regions()
        self.writer = Site(str(program), str(root), "east", self.link)
        self.writer.wait_until_serving()
        self.standby = Site(str(program), str(root), "west", self.link, self.writer)
        self.sites = [self.writer, self.standby]
        self.wait_for_roles()

    def note(self, text: str) -> None:
        append(self.root / "steps.log", text)

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def linger(self, seconds_max: float) -> None:
        """Chooses the moment of the next act, and waits for nothing."""
        time.sleep(self.random.uniform(0.0, seconds_max))

    def swap_roles(self) -> None:
        self.writer, self.standby = self.standby, self.writer

    def wait_for_roles(self) -> None:
        self.standby.wait_for_role("standby")
        self.writer.wait_for_role("writer")

    def cut(self) -> None:
        cut = self.random.choice(list(Cut))
        self.note(f"  the link {cut.value}")
        self.link.cut(cut)
        self.counts["cuts"] += 1

    def kill_site(self, site: Site) -> None:
        self.note(f"  kill all of {site.name}")
        site.kill_all()
        self.counts["kills of a site"] += 1

    def kill_member(self, site: Site) -> None:
        """Prefers the leader, which does a site's part in a switch."""
        anyone = self.random.randrange(site.size)
        leader = site.leading() if self.chance(0.6) else None
        n = anyone if leader is None else leader
        if n in site.processes:
            self.note(f"  kill {site.member_name(n)} of {site.name}{', its leader' if n == leader else ''}")
            site.kill(n)
            self.counts["kills of a member"] += 1

    def disturb(self) -> None:
        site = self.random.choice(self.sites)
        self.random.choice([self.cut, lambda: self.kill_member(site), lambda: self.kill_site(site)])()

    def mend(self) -> None:
        self.note("  mend the link, and start all members")
        self.link.mend()
        for site in self.sites:
            site.start_all()
