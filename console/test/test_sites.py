"""Two sites of one member each, before and after a switch."""

import subprocess

import pytest
from store import KVORUM, Store


class Standby(Store):
    def __init__(self, source, directory):
        super().__init__(KVORUM, str(directory), size=1)
        self.source = source

    def command(self, n):
        return [*super().command(n), "--standby-of", self.source.client(0)]


@pytest.fixture
def writer(tmp_path):
    with Store(KVORUM, str(tmp_path), size=1) as writer:
        writer.put({"greeting": "hello"})
        yield writer


@pytest.fixture
def standby(writer, tmp_path):
    with Standby(writer, tmp_path) as standby:
        yield standby


def promote(site, *options):
    subprocess.run([KVORUM, "promote", "--context=none", "--endpoints", site.client(0), *options], check=True)


def has_roles(page, *roles):
    page.wait(f"the roles {roles}", lambda: page.column("Sites", 1) == list(roles))


def test_standby_offers_no_writes_until_it_is_promoted(blank, writer, standby):
    blank.open(standby.url())
    has_roles(blank, "standby", "primary")
    assert "behind" in blank.column("Sites", 3)[0]
    blank.audit("standby")

    blank.go("keys", key="greeting")
    blank.sees("hello", "main")
    blank.sees("This cluster is a standby, and takes no writes.")
    blank.sees(f"at http://{writer.client(0)}")
    assert not {"Edit", "Delete", "New key"} & {text.strip() for text in blank.texts("button")}

    promote(standby)
    blank.wait("the buttons", lambda: {"Edit", "Delete"} <= {text.strip() for text in blank.texts("button")})
    assert "takes no writes" not in blank.text("main")


def test_overview_shows_trouble_rivals_and_the_fence(blank, writer, standby, tmp_path):
    with Standby(writer, tmp_path) as second:
        blank.open(standby.url())
        blank.wait("the other standby", lambda: len(blank.rows("Sites")) == 3)
        writer.kill(0)
        blank.sees("It cannot copy:")

        promote(standby, "--force", "--yes")
        promote(second, "--force", "--yes")
        blank.wait("a rival", lambda: sorted(blank.column("Sites", 1)) == ["not fenced yet", "primary", "split brain"])
        blank.audit("rival")

    writer.start(0)
    writer.wait_until_ready()
    blank.open(writer.url())
    blank.sees("This cluster is fenced, and takes no writes.")
    blank.sees("The primary lacks its changes after revision 2.")
