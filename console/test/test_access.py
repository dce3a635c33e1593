"""Logins, permissions, and the view Access."""

import json
import re

import pytest
from gateway import call
from store import KVORUM, ME, ROOT, Store, prefix_range, served
from test_cluster import send
from waiting import NotYet


@pytest.fixture(scope="module")
def guarded(tmp_path_factory):
    with Store(KVORUM, str(tmp_path_factory.mktemp("guarded"))) as store:
        store.put({"own/a": "1", "secret/a": "classified"})
        store.add_users()
        store.enable_auth()
        yield store


def test_login_survives_a_reload_and_shows_only_permitted_keys(blank, guarded):
    blank.open(guarded.url(), "#/keys")
    blank.sees("Log in to see this cluster", ".summary")
    assert blank.driver.switch_to.active_element.get_attribute("name") == "user"
    blank.log_in(ME[0], "wrong")
    blank.sees("Wrong user or password.", "[role=alert]")
    assert blank.element("[name=password]").get_attribute("value") == ""
    blank.audit("login")
    blank.log_in(*ME)
    blank.lists("Contents", ["own/"])
    blank.driver.refresh()
    blank.lists("Contents", ["own/"])
    assert blank.text(".user strong") == "me" and "secret" not in blank.text("body")
    lasting, of_tab = blank.run("return [{ ...localStorage }, { ...sessionStorage }].map(s => JSON.stringify(s))")
    assert "token" not in lasting and ME[1] not in lasting + of_tab and blank.driver.get_cookies() == []

    blank.go("keys", key="secret/a")
    blank.sees("No permission to see this key")
    blank.go("keys", path="own/")
    blank.sees("Delete", ".detail header")
    blank.go("keys", path="secret/")
    blank.sees("No permission to see these keys")
    assert "Delete" not in blank.text(".detail header")
    blank.go("overview")
    blank.sees("No permission to see")
    blank.sees("Keys\n1\nthat you may read", ".tiles")
    assert "The store is empty" not in blank.text("main")
    blank.audit("no-permission")
    blank.go("access")
    blank.lists("All users", ["me"])
    blank.go("raft")
    assert send(blank, "n2", "Set", key="own/b", value="1").startswith("set · ")
    assert send(blank, "n1", "Set", key="other", value="1") == "set: me has no permission for this"
    blank.click("Log out")
    blank.sees("Log in to see this cluster", ".summary")
    assert "token" not in blank.run("return JSON.stringify({ ...sessionStorage })")

    guarded.call("auth/user/add", name="roleless", password=ME[1])
    try:
        blank.go("overview")
        blank.log_in("roleless", ME[1])
        blank.sees("Keys\n–\nthat you may read", ".tiles")
        assert "The store is empty" not in blank.text("main")
    finally:
        guarded.call("auth/user/delete", name="roleless")


def test_user_is_offered_only_the_writes_that_its_roles_allow(blank, guarded):
    guarded.put({"shared/fixed": "text", "shared/open/a": "text"})
    guarded.call("auth/role/add", name="guest")
    guarded.call("auth/role/grant", name="guest", perm={"permType": "READ", **prefix_range("shared/")})
    guarded.call("auth/role/grant", name="guest", perm={"permType": "WRITE", **prefix_range("shared/open/")})
    guarded.call("auth/user/grant", user=ME[0], role="guest")

    def offers(buttons, **view):
        blank.go("keys", **view)
        blank.wait(f"{buttons} at {view}", lambda: blank.texts(".detail header button") == buttons)

    try:
        blank.open(guarded.url(), "#/keys")
        blank.log_in(*ME)
        offers(["Edit", "Copy", "Rename", "Delete"], key="shared/open/a")
        offers(["Copy"], key="shared/fixed")
        offers(["Copy", "Rename", "Delete"], path="shared/open/")
        offers(["Copy"], path="shared/")
        blank.go("keys", q="text")
        blank.click("Delete 1 key")
        blank.sees("You may not delete 1 of the matches.", "dialog")
        blank.click("Delete matches")
        blank.lists("Matches", ["shared/fixed"])
    finally:
        guarded.call("auth/role/delete", role="guest")


def test_ended_login_shows_nothing_and_keeps_the_edit_out_of_sight(blank, guarded):
    blank.open(guarded.url(), "#/keys?key=own/a")
    blank.log_in(*ME)
    blank.click("Edit")
    blank.fill(value="typed with care")
    # A new password ends all logins of a user, even if it is the same.
    guarded.call("auth/user/changepw", name=ME[0], password=ME[1])
    blank.sees("The login of me has ended.")
    assert "own/" not in blank.driver.page_source and not blank.texts("textarea")
    assert blank.asks_before_leaving()
    blank.log_in(*ME)
    blank.lacks(".login")
    blank.click("Save")
    blank.sees("typed with care", ".detail .code")


def test_unsaved_edit_does_not_return_to_a_user_without_the_permission(blank, guarded):
    guarded.call("auth/disable")
    try:
        blank.open(guarded.url(), "#/keys?key=secret/a")
        blank.click("Edit")
        blank.press("!")
    finally:
        guarded.enable_auth()
    blank.log_in(*ME)
    blank.sees("New key")
    assert not blank.texts("textarea")
    blank.sees("Your unsaved edit was discarded", ".toast")
    assert not blank.asks_before_leaving()


def test_page_of_a_deleted_user_shows_nothing(blank, guarded):
    guarded.call("auth/user/add", name="leaver", password=ME[1])
    guarded.call("auth/user/grant", user="leaver", role="own")
    try:
        blank.open(guarded.url(), "#/keys?key=own/a")
        blank.log_in("leaver", ME[1])
        blank.sees("Version", ".detail")
    finally:
        guarded.call("auth/user/delete", name="leaver")
    blank.sees("The login of leaver has ended.")
    assert "own/" not in blank.driver.page_source


def test_access_lists_users_and_roles_and_checks_a_key_through_kvorum_ui(blank, guarded):
    with served("ui", "--listen", "127.0.0.1:0", "--endpoints", guarded.endpoints()) as url:
        blank.open(url, "#/access")
        blank.log_in(*ROOT)
        blank.wait("the users", lambda: blank.rows("All users") == [["me", "own"], ["root", "root"]])
        blank.wait("the role", lambda: ["own", "read, write keys that begin with own/"] in blank.rows("All roles"))
        blank.fill(user="me", key="secret/a")
        blank.click("Check")
        blank.sees("me may not read secret/a", ".verdict")
        blank.fill(key="own/a")
        blank.click("Check")
        blank.sees("me may read own/a through the role own.", ".verdict")
        blank.audit("access")


def test_page_stops_asking_when_authentication_is_disabled(blank, guarded):
    blank.open(guarded.url(), "#/access")
    blank.element(".login")
    guarded.call("auth/disable")
    try:
        blank.sees("Authentication is off")
        blank.is_healthy()
    finally:
        guarded.enable_auth()


def test_rows_go_with_the_rights_that_loaded_them(blank, guarded):
    guarded.put({"own/seen": "1", "lent/seen": "borrowed", "secret/seen": "classified"})
    guarded.call("auth/role/add", name="lent")
    guarded.call("auth/role/grant", name="lent", perm={"permType": "READ", **prefix_range("lent/")})
    guarded.call("auth/user/grant", user=ME[0], role="lent")
    guarded.call("auth/disable")
    try:
        blank.open(guarded.url(), "#/keys?tab=changes")
        blank.sees("secret/seen", ".detail")
    finally:
        guarded.enable_auth()
    blank.log_in(*ME)
    blank.lacks(".login")
    blank.sees("borrowed", ".detail")
    blank.sees("New key")
    assert "secret/" not in blank.text("body")

    guarded.call("auth/role/delete", role="lent")
    blank.wait("the rest", lambda: "own/seen" in (text := blank.text("main")) and "lent/" not in text)


def test_logout_reaches_each_tab_and_ends_the_token(blank, guarded):
    blank.open(guarded.url(), "#/keys?key=own/a")
    blank.log_in(*ME)
    blank.sees("Version", ".detail")
    login = blank.run("return sessionStorage.getItem('kvorum-console')")
    with blank.windows(1) as (first, second):
        blank.driver.get(guarded.url() + "icon.svg")
        blank.run("sessionStorage.setItem('kvorum-console', arguments[0])", login)
        blank.driver.get(guarded.url() + "#/keys?key=own/a")
        blank.sees("Version", ".detail")
        blank.driver.switch_to.window(first)
        blank.click("Log out")
        blank.driver.switch_to.window(second)
        blank.sees("This cluster needs a")
        assert "own/" not in blank.text("body")

    def is_refused():
        try:
            call(guarded.client(1), "kv/range", prefix_range("own/"), headers={"Authorization": token})
        except NotYet as error:
            return "invalid auth token" in str(error)

    token = json.loads(login)["session"]["token"]
    blank.wait("the end of the token", is_refused)


def test_api_token_logs_in_is_listed_with_its_expiry_and_outlasts_a_logout(blank, guarded):
    token = guarded.call("kvorum/token/create", user=ROOT[0], name="console", valid_ms=3 * 86_400_000)["token"]
    blank.open(guarded.url(), "#/access")

    def log_in_with(text):
        blank.click("API token")
        blank.fill(".login", token=text)
        blank.click("Log in", ".login")

    log_in_with(token[:-4])
    blank.sees("The cluster does not know this token", "[role=alert]")
    log_in_with(token)
    blank.sees("root", ".user strong")
    [[user, name, _, expiry]] = blank.wait("the token", lambda: blank.rows("All API tokens"))
    assert (user, name) == ("root", "console") and re.search(r"in (2 d 23 h|3 d)$", expiry)
    assert token not in blank.driver.page_source
    blank.audit("tokens")

    blank.click("Log out")
    log_in_with(token)
    blank.sees("console", "table[aria-label='All API tokens']")
    guarded.call("kvorum/token/revoke", user=ROOT[0], name="console")
    blank.sees("The login of root has ended.")
