"""README, the tutorial and the page on Raft in their printed order, with the console in place of the demo's prompt."""

import contextlib
import os
import re

import pytest
from pages import CHECKOUT
from store import KVORUM, free_ports
from transcript import Block, Terminal, blocks
from tutorial import Demo, follow, readme_and_tutorial


class Newcomer:
    """A browser and a terminal. The demo gets other ports than the pages show, because a real one may have those."""

    def __init__(self, page, terminal, base_port):
        self.page, self.terminal, self.base_port = page, terminal, base_port

    def follow(self, steps):
        def moved(port):
            return f":{self.base_port + int(port[1])}"

        steps = [Block(step.language, re.sub(r":740(\d)", moved, step.text)) for step in steps]
        follow(steps, self.terminal, self.click)

    def click(self, line):
        """Does in the console what this line does at the prompt."""
        action, *number = line.split()
        if action == "lose-disks":
            self.page.go("overview")
            self.page.click("Lose disks")
            self.page.sees("Restore the cluster in a terminal")
            self.page.audit("lost-disks")
            return self.page.text("[role=status] .command")
        self.page.go("raft")
        self.act(action.title(), f"node-{number[0]}")
        return ""

    def act(self, label, name):
        self.page.click(f"{label} {name}")
        self.page.lacks(f"[data-member={name}] button:disabled")


@pytest.fixture
def newcomer(blank, tmp_path):
    (tmp_path / "kvorum").symlink_to(KVORUM)
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "HOME": str(tmp_path), "TMPDIR": str(tmp_path)}
    port = free_ports(1)[0] + 300
    with (
        contextlib.closing(Demo(f"kvorum demo --base-port {port}", environment)),
        contextlib.closing(Terminal(tmp_path, environment)) as terminal,
    ):
        blank.open(f"http://127.0.0.1:{port}/")
        yield Newcomer(blank, terminal, port)
        blank.driver.get("about:blank")


def test_readme_and_tutorial_end_with_a_recovered_cluster(newcomer):
    page = newcomer.page
    _, readme, *steps = readme_and_tutorial()
    newcomer.follow([readme])
    page.sees("Load sample data")
    page.wait("a verified backup", lambda: re.search(r"verified .* ago", page.text(".tiles")))
    page.sees("No problems found")

    newcomer.follow(steps)
    page.is_healthy()
    page.sees("Lose disks")
    page.go("keys", key="greeting")
    page.sees("hello", ".detail .code")


def test_console_shows_what_the_page_on_raft_says(newcomer):
    page = newcomer.page
    start, lead, write, lost_write, read = blocks(CHECKOUT / "docs/guide/learn-raft.md")
    page.go("raft")
    newcomer.follow([start])

    newcomer.act("Kill", "node-1")
    won = re.compile(r"node-[23] won with its own vote and that of node-[23]\.")
    page.wait("the election", lambda: any(map(won.fullmatch, page.column("Votes by term", 3)[:1])))
    newcomer.act("Restart", "node-1")
    page.sees("follower", "[data-member=node-1] .role")

    newcomer.follow([lead])
    newcomer.act("Partition", "node-3")
    newcomer.follow([write])
    page.sees("committed without node-3", ".logs")
    newcomer.act("Reconnect", "node-3")
    page.wait("equal logs", lambda: set(page.column("Log entries", 4)) == {"Every member has applied it."})

    newcomer.follow([lost_write])
    page.sees("The entry on node-1 is from a deposed leader and will be replaced.", ".logs")
    assert any(entry.startswith("put") for entry in page.texts(".entry.stale"))
    page.audit("replaced-entry")
    newcomer.act("Reconnect", "node-1")
    page.wait("equal logs", lambda: set(page.column("Log entries", 4)) == {"Every member has applied it."})
    newcomer.follow([read])
