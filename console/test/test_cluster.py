"""Overview and Raft, and the page while members fail."""

import base64
import http.client
import json
import os
import re
import subprocess

import pytest
from playground import tone_of
from processes import clean_environment
from selenium.webdriver.support.ui import Select
from store import KVORUM, Store, free_ports, get, served


@pytest.fixture
def console(store):
    return store.url()


def roles(page):
    return page.run(
        "return Object.fromEntries([...document.querySelectorAll('article')]"
        ".map(card => [card.dataset.member, card.querySelector('.role').textContent]))"
    )


def metrics(page, name):
    card = f"[data-member={name}]"
    return dict(zip(page.texts(f"{card} dt"), page.texts(f"{card} dd"), strict=True))


def send(page, name, button, **fields):
    card = f"[data-member={name}]"
    if not page.texts(f"{card} details[open]"):
        page.click(f"Send a request to {name}")
    page.fill(card, **fields)
    page.click(button, card)
    return page.wait("an answer", lambda: page.text(f"{card} output"))


def test_raft_shows_what_each_member_says(blank, store, ui):
    blank.open(ui, "#/raft")
    blank.is_healthy()
    names = {
        "term": "term",
        "commit index": "commitIndex",
        "last applied": "lastApplied",
        "last log index": "lastLogIndex",
        "last log term": "lastLogTerm",
    }

    def agrees(n):
        info = json.loads(get(store.client_ports[n], "/raft/info")[1])
        expected = {label: info[field] for label, field in names.items()} | {"lag": "in sync"}
        return metrics(blank, f"n{n}") == expected and roles(blank)[f"n{n}"] == info["state"]

    blank.wait("the metrics of all members", lambda: all(agrees(n) for n in range(3)))
    summary = re.compile(r"3 of 3 members up · n\d leads in term \d+")
    blank.wait("the summary", lambda: summary.fullmatch(blank.text(".summary")))
    blank.wait("an applied entry", lambda: "Every member has applied it." in blank.column("Log entries", 4))
    assert re.match(r"n\d won with its own vote and", blank.column("Votes by term", 3)[0])
    assert "Kill" not in blank.text("main")
    assert blank.driver.get_log("browser") == []

    key, value = "a key/with ünicode & <b>", "<script>alert(1)</script> 你好"
    assert send(blank, "n0", "Set", key=key, value=value).startswith("set · ")
    for name in ("n1", "n2"):
        answer = send(blank, name, "Get", key=key)
        assert answer.startswith("found · ") and answer.endswith(value)
    blank.audit("raft")
    assert send(blank, "n2", "Del").startswith("deleted · ")
    assert send(blank, "n1", "Get").startswith("not found · ")
    assert send(blank, "n1", "Set", key="") == "set: give a key"
    assert re.match("set: .*key", send(blank, "n1", "Set", key="k" * 5000))


def test_refresh_interval_is_kept_and_pauses(blank, store):
    blank.open(store.url(), "#/raft")
    Select(blank.element("select")).select_by_visible_text("paused")
    blank.driver.refresh()
    blank.is_healthy()
    interval = Select(blank.element("select"))
    assert interval.first_selected_option.text == "paused"
    blank.lacks(".skeleton")
    before = metrics(blank, "n0")["commit index"]
    send(blank, "n0", "Set", key="while paused", value="1")
    assert metrics(blank, "n0")["commit index"] == before
    interval.select_by_visible_text("0.5 s")
    blank.wait("newer metrics", lambda: int(metrics(blank, "n0")["commit index"]) > int(before))


def test_members_and_theme_can_be_chosen(blank, store):
    blank.open(store.url(), "#/raft")
    blank.is_healthy()
    blank.click("Settings")
    blank.fill(list="127.0.0.1:bad")
    blank.click("Use these members")
    blank.sees("127.0.0.1:bad", "[role=alert]")
    blank.audit("settings")
    blank.click("dark")
    # A peer port belongs to this test, and answers no client.
    blank.fill(list=f"first=http://127.0.0.1:{store.client_ports[0]}\nnobody=127.0.0.1:{store.peer_ports[0]}")
    blank.click("Use these members")
    for _ in ("at once", "after a reload"):
        blank.sees(f"127.0.0.1:{store.peer_ports[0]} leads to no member of this cluster.", ".heading")
        blank.is_healthy()
        assert blank.texts("summary") == ["Send a request to n0"]
        blank.driver.refresh()
    blank.is_healthy()
    assert blank.run("return getComputedStyle(document.body).colorScheme") == "dark"
    blank.click("Settings")
    blank.click("Use the cluster's list")
    blank.wait("the cluster's list", lambda: len(blank.texts("summary")) == 3)
    assert all("CORS" in error for error in blank.errors())


def test_page_outlives_its_member_and_explains_a_lost_majority(blank, store):
    store.put({"outage/key": "before"})
    leader = store.client_ports.index(int(store.leader().rsplit(":", 1)[1]))
    second, third = (n for n in range(3) if n != leader)
    blank.open(store.url(leader), "#/raft")
    blank.is_healthy()
    blank.lacks(".skeleton")
    try:
        store.kill(leader)
        blank.wait("the next leader", lambda: sorted(roles(blank).values()) == ["follower", "leader", "silent"])
        blank.sees("2 of 3 members up · n", ".summary")
        blank.wait("two elections", lambda: len(blank.rows("Votes by term")) >= 2)
        blank.go("keys", key="outage/key")
        blank.click("Edit")
        blank.fill(value="after")
        blank.click("Save")
        blank.sees("after", ".detail .code")
        blank.go("overview")
        blank.sees(f"n{leader} does not answer.", ".findings")
        assert "kvorum " in blank.text(".findings .command")
        blank.sees("This is the view of n")
        blank.sees("became the leader in term", ".events")
        blank.sees("on 2 of 3 members", ".tiles")
        blank.audit("member-down")

        store.kill(second)
        blank.sees("1 of 3 members up · no leader", ".summary")
        blank.go("keys", key="outage/key")
        blank.sees("after", ".detail .code")
        blank.sees("The cluster has no leader.")
        blank.go("raft")
        blank.audit("no-leader")
    finally:
        for n in {leader, second} - set(store.processes):
            store.start(n)
        store.wait_until_ready()
    blank.is_healthy()
    assert send(blank, f"n{leader}", "Get", key="outage/key").endswith("after")
    blank.wait("the survivor's role", lambda: roles(blank)[f"n{third}"] in ("leader", "follower"))


def test_overview_shows_the_age_of_the_backup(blank, tmp_path):
    class Backed(Store):
        def command(self, n):
            return [*super().command(n), "--backup-to", str(tmp_path / "backup")]

    with Backed(KVORUM, str(tmp_path), 1) as store:
        blank.open(store.url(), "#/overview")
        blank.wait("the tile", lambda: re.search(r"Age of the backup\n\d+ s\nnever verified", blank.text("main")))
        (tmp_path / "backup").rename(tmp_path / "away")
        blank.wait("the failure", lambda: "Age of the backup\nfails" in blank.text("main"))
        blank.go("keys")
        blank.sees("backup", ".heading")
        assert tone_of(blank) in ("warn", "bad")
        blank.driver.get("about:blank")


@pytest.mark.parametrize(
    ("key", "culprit", "form"),
    [("/apps/buggy/{}", "/apps/buggy/", "live keys"), ("/apps/state", "/apps/state", "history")],
)
def test_overview_names_the_prefix_that_fills_the_store(blank, tmp_path, key, culprit, form):
    class Limited(Store):
        def command(self, n):
            return [*super().command(n), "--quota-bytes=2MiB"]

    with Limited(KVORUM, str(tmp_path), 1) as store:
        store.put({"/apps/quiet": "1"})
        blank.open(store.url(), "#/overview")
        blank.sees("Watchers", ".tiles")
        assert "Space is low." not in blank.text("main")

        for number in range(18):
            store.put({key.format(number): os.urandom(100_000)})
        blank.sees("Space is low.", ".notice")
        notices = [" ".join(text.split()) for text in blank.texts(".notice")]
        assert f"Space is low. {culprit} holds 99% of the store, mostly as {form}." in notices
        blank.driver.get("about:blank")


def test_full_store_says_that_it_refuses_puts(blank, tmp_path):
    with Store(KVORUM, str(tmp_path), 1) as store:
        store.put({f"ballast/{number}": os.urandom(100_000) for number in range(12)})
        command = [KVORUM, "settings", "set", "quota", "1MiB", "--yes", "--endpoints", store.endpoints()]
        subprocess.run(command, env=clean_environment(), check=True)
        blank.open(store.url(), "#/overview")
        blank.sees("The store is full, so puts are refused.", ".notice.bad")
        assert "Space is low." not in blank.text("main")

        blank.go("keys")
        blank.click("New key")
        blank.fill(key="more", value="1")
        blank.click("Save")
        blank.sees("The store is full (the overview says what to do). Nothing was changed.", "[role=alert]")
        blank.click("Discard")
        blank.driver.get("about:blank")


def test_emptied_store_offers_its_history(blank, tmp_path):
    with Store(KVORUM, str(tmp_path), 1) as store:
        store.put({"app/port": "80"})
        store.delete("app/")
        blank.open(store.url(), "#/keys")
        blank.sees("Were they deleted?")
        blank.click("Changes")
        blank.sees("app/port")
        blank.driver.get("about:blank")


def test_demo_buttons_disturb_members_and_load_data(blank):
    with served("demo", "--no-prompt", "--base-port", str(free_ports(1)[0] + 300)) as url:
        blank.open(url, "#/keys")
        blank.sees("No keys yet")
        blank.audit("empty")
        blank.click("New key")
        blank.fill(key="greeting", value="hello")
        blank.click("Save")
        blank.sees("hello", ".detail .code")

        # The first screen keeps its offers when the store has keys.
        blank.open(url)
        leader = blank.wait("the leader", lambda: re.search(r"(\S+) is the leader\.", blank.text("main")))[1]
        blank.click(f"Kill {leader}")
        blank.sees(f"{leader} is down.")
        blank.sees("is the leader.")
        blank.audit("first-screen")
        blank.click(f"Restart {leader}")
        blank.is_healthy()
        blank.click("Load sample data")
        blank.sees("Loaded the sample data.")
        blank.go("keys")
        blank.lists("Contents", ["/", "greeting"])
        blank.go("raft")
        blank.is_healthy()
        name = next(name for name, role in roles(blank).items() if role == "follower")
        blank.click(f"Partition {name}")
        blank.sees(f"committed without {name}", ".logs")
        for explained in ("A “session” entry", "A “clock” entry", "the demo's own client deletes"):
            assert explained in blank.text("main")
        blank.sees("saw a pause of", f"[data-member={name}]")
        blank.audit("demo")
        blank.click(f"Reconnect {name}")
        blank.click(f"Pause {name}")
        blank.click(f"Resume {name}")
        blank.click(f"Kill {name}")
        blank.wait("its death", lambda: roles(blank)[name] == "silent")
        blank.click(f"Restart {name}")
        blank.wait("its return", lambda: roles(blank)[name] == "follower")
        blank.driver.get("about:blank")


def test_overview_shows_members_charts_and_the_busiest(page, store):
    page.go("overview")
    page.wait("all members", lambda: sorted(page.column("Members", 1)) == ["follower", "follower", "leader"])
    for _ in range(20):
        store.put({"noisy/client/key": "x" * 10000})
    version = json.loads(get(store.client_ports[0], "/version")[1])["kvorum"]
    page.wait("the reports", lambda: all(row[3] == version and "–" not in row for row in page.rows("Members")))
    page.click("prefixes")
    page.wait("the noisy prefix", lambda: "noisy/client/" in page.column("Busiest prefixes"))
    page.sees("See their Raft logs")
    page.click("clients")
    page.wait("the client", lambda: any(name.startswith("127.0.0.1") for name in page.column("Busiest clients")))
    page.wait("a sample", lambda: re.search(r"n0 [\d.]+ \w?i?B", page.text(".legend")))
    assert len(page.texts(".chart")) == 4
    page.sees("n0 started.", ".events")
    page.audit("overview")


def test_rates_are_exact_for_a_burst_and_for_many_slow_clients(blank, tmp_path):
    with Store(KVORUM, str(tmp_path), 1) as store:
        clients = [http.client.HTTPConnection(store.client(0)) for _ in range(31)]
        for number in [*range(30)] * 32 + [30] * 40:
            clients[number].request("GET", "/v1/keys/counted", headers={"User-Agent": f"client-{number}"})
            clients[number].getresponse().read()
        for client in clients:
            client.close()

        top = store.call("kvorum/top", limit=40)
        calls = [(base64.b64decode(load["name"]).split()[-1], int(load["calls"])) for load in top["clients"]]
        calls = [row for row in calls if row[0].startswith(b"client-")]
        assert calls[0] == (b"client-30", 40) and [count for _, count in calls[1:]] == [32] * 30

        def reads():
            samples = store.call("kvorum/checkup", samples_after_ms=1)["members"][0].get("samples", [])
            return [int(sample.get("reads", 0)) for sample in samples]

        blank.wait("1,000 reads in the samples", lambda: sum(reads()) == 1000)
        # The burst may lie in two samples of ten seconds.
        peak = max(reads()) / 10
        blank.open(store.url())
        assert blank.element(".chart svg").get_attribute("aria-label") == f"Requests per second, at most {peak:g}"
        blank.driver.get("about:blank")


def test_raft_claims_a_majority_only_for_one_and_the_same_entry(page):
    page.go("raft")
    page.is_healthy()
    # The logs end with an entry of another term each, and with one that only n0 shows as committed.
    page.run(
        """const real = fetch;
        window.fetch = async (url, options) => {
          const response = await real(url, options);
          if (!url.endsWith('/checkup')) return response;
          const checkup = await response.json();
          checkup.members.forEach((report, at) => {
            const [term, last] = [900 + at, at === 0 && window.isAhead ? 9002 : 9001];
            const commit = window.isAhead ? last : 9000;
            Object.assign(report.status, { last_term: term, last_index: last, commit_index: commit, applied_index: commit });
            report.log = [{ index: last, term, kind: 'put' }];
          });
          return Response.json(checkup);
        }"""
    )
    try:
        page.wait("the three entries", lambda: page.column("Log entries")[:1] == ["9,001"])
        assert (
            page.column("Log entries", 4)[0] == "It is being replicated: it is on 1 of 3 voters, and a commit needs 2."
        )
        page.run("window.isAhead = true")
        page.wait("the entry of n0", lambda: page.column("Log entries")[:1] == ["9,002"])
        assert page.column("Log entries", 4)[0] == "It is committed, and applied on n0."
    finally:
        page.driver.refresh()
