"""`kvorum demo`, whose members a test disturbs, and what a page should then show."""

import contextlib
import json
import os
import subprocess
import time
import urllib.request

from page import PATIENCE
from processes import clean_environment
from store import KVORUM, Store, free_ports, get, served
from waiting import until

# A page agrees with its cluster within five seconds. A busy machine gets more, but less than any timeout of a call.
AGREEMENT_S = float(os.environ.get("KVORUM_CONSOLE_SECONDS", "10"))
CURES = {"killed": "restart", "paused": "resume", "cut-off": "reconnect"}


class Playground:
    def __init__(self, url, base_port, size):
        self.url = url
        self.ports = {f"node-{n}": base_port + n for n in range(1, size + 1)}

    def ask(self, path, request=None):
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(self.url + path, request and json.dumps(request).encode(), 3 * PATIENCE) as response:
            return json.load(response)

    def states(self):
        return {member["name"]: member["state"] for member in self.ask("demo/members")["members"]}

    def act(self, action, *names):
        for name in names or [None]:
            self.ask("demo/action", {"action": action, "member": name})

    def console(self, name):
        return f"http://127.0.0.1:{self.ports[name]}/console/"

    def client(self, name):
        """A client of one member."""
        store = Store(KVORUM)
        store.client_ports, store.processes = [self.ports[name]], {0: None}
        return store

    def run(self, *words, names=None):
        endpoints = ",".join(f"127.0.0.1:{self.ports[name]}" for name in names or self.ports)
        command = [KVORUM, *words, "--context=none", "--endpoints", endpoints]
        return subprocess.run(command, capture_output=True, text=True, env=clean_environment(), check=False).stdout

    def settled(self):
        """Waits until the members have reacted to what was done to them. Returns what each should be shown as."""
        states = self.states()
        has_quorum = 2 * list(states.values()).count("running") > len(states)

        def shown_as(name):
            if states[name] in ("killed", "paused"):
                return "silent"
            code, text = get(self.ports[name], "/status")
            if states[name] == "empty":
                return code == 503 and "waiting"
            status = json.loads(text) if code == 200 else None
            if status and has_quorum and states[name] == "running":
                return states.get(status["leader_id"]) == "running" and status["state"]
            return status and not status["leader_id"] and "has no leader"

        shown = {}

        def has_settled():
            with contextlib.suppress(OSError):
                shown.update({name: shown_as(name) for name in states})
                return all(shown.values()) and list(shown.values()).count("leader") == has_quorum

        until("the members settle", has_settled, PATIENCE, 0.1)
        return shown

    def heal(self):
        for name, state in self.states().items():
            if state in CURES:
                self.act(CURES[state], name)
        return self.settled()

    def fill(self):
        """Stores more than a mebibyte, and makes that the quota."""
        client = self.client(self.serving()[0])
        for number in range(2):
            client.put({f"ballast/{number}": os.urandom(700_000)})
        self.run("settings", "set", "quota", "1MiB", "--yes", names=self.serving())

    def make_room(self):
        self.run("settings", "unset", "quota", names=self.serving())

    def serving(self):
        return [name for name, state in self.states().items() if state == "running"]

    def recover(self):
        command = self.ask("demo/members")["recover"] + " --yes"
        done = subprocess.run(command, shell=True, capture_output=True, text=True, env=clean_environment(), check=False)
        assert done.returncode == 0, done
        until("the recovery", lambda: set(self.states().values()) == {"running"}, PATIENCE, 0.1)


@contextlib.contextmanager
def playground(size=3):
    # Two demos may run at once, and each takes several ports.
    port = free_ports(10)[0] + 300
    with served("demo", "--no-prompt", "--base-port", str(port), "--members", str(size)) as url:
        yield Playground(url, port, size)


def members_on(page):
    """What the overview shows of each member, in the words of `Playground.settled`."""
    rows = page.rows("Members")
    return {name.split()[0]: "has no leader" if "has no leader" in name else role for name, role, *_ in rows}


def tone_of(page):
    return page.run("return document.querySelector('.summary')?.classList[1] ?? ''")


def agrees(page, what, condition, since=None):
    """Waits until the page shows what is true. Returns how long that took."""
    since = since or time.monotonic()
    page.wait(what, condition, since + AGREEMENT_S - time.monotonic())
    return time.monotonic() - since
