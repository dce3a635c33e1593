"""Editing, copying, renaming and undoing, while another client writes."""

from selenium.webdriver.common.keys import Keys


def edit(page, key, value):
    page.go("keys", key=key)
    page.sees(key, "h2.path")
    page.click("Edit")
    page.fill(value=value)


def transfer(page, verb, source, target):
    page.go("keys", path=source)
    page.sees(source, "h2.path")
    page.click(verb)
    page.fill(to=target)
    page.click(verb)


def test_edit_shows_both_versions_on_a_conflict_and_keeps_the_lease(page, store):
    lease = store.grant(600)
    store.put({"edit/a": "first"}, lease)
    edit(page, "edit/a", "mine")
    page.press(Keys.ESCAPE)
    store.put({"edit/a": "theirs"}, lease)
    page.click("Save")
    page.sees("theirs", ".theirs")
    assert page.text(".mine .code") == "mine"
    assert store.values("edit/a") == {b"edit/a": b"theirs"}
    page.audit("conflict")
    store.put({"edit/a": "third"}, lease)
    page.click("Overwrite")
    page.sees("third", ".theirs")
    page.click("Overwrite")
    page.sees("mine", ".detail .code")
    assert store.records("edit/a")[b"edit/a"]["lease"] == lease


def test_edit_keeps_bytes_that_a_text_field_would_change(page, store):
    for key, value in (("bytes/crlf", b"\xef\xbb\xbfa\r\n\\x41"), ("bytes/binary", b"\xff\x00")):
        store.put({key: value})
        page.go("keys", key=key)
        page.sees(key, "h2.path")
        page.click("Edit")
        page.click("Text")
        page.sees("not plain text", "[role=alert]")
        page.click("Save")
        page.lacks("dialog")
        assert store.records(key)[key.encode()]["version"] == "2"
        assert store.values(key) == {key.encode(): value}


def test_new_key_does_not_overwrite_and_a_failed_write_tells_its_outcome(page, store):
    store.put({"new/taken": "old"})
    page.go("keys")
    page.click("New key")
    page.fill(key="new/taken", value="1")
    page.audit("editor")
    page.click("Save")
    page.sees("old", ".theirs")
    page.sees("This key already exists.", "[role=alert]")
    page.click("Back to editing")
    page.fill(key="k" * 5000)
    page.click("Save")
    page.sees("Nothing was changed.", "[role=alert]")
    page.fill(key="new/\\xff")
    page.lose_answer("/kv/txn")
    page.click("Save")
    page.sees("The write may have been applied.", "[role=alert]")
    page.click("Save")
    page.lacks("dialog")
    assert store.values("new/") == {b"new/taken": b"old", b"new/\xff": b"1"}
    assert store.records("new/")[b"new/\xff"]["version"] == "1"


def test_delete_spares_a_key_that_changed_meanwhile(page, store):
    store.put({"spared": "1"})
    page.go("keys", key="spared")
    page.sees("spared", "h2.path")
    page.click("Delete")
    store.put({"spared": "2"})
    page.click("Delete key")
    page.sees("has changed meanwhile", "[role=alert]")
    page.click("Cancel")
    assert store.values("spared") == {b"spared": b"2"}


def test_rename_neither_loses_nor_overwrites_keys_that_change_meanwhile(page, store):
    lease = store.grant(600)
    store.put({f"from/{name}": name for name in "abcd"})
    store.put({"from/leased": "1"}, lease)
    page.hold("/kv/txn")
    transfer(page, "Rename", "from/", "to")
    page.is_held()
    store.put({"from/a": "newer", "to/b": "taken", "from/0": "late"})
    store.delete("from/c")
    page.release()
    page.sees("Renamed 3 keys. The old folder still has 2 keys.")
    assert page.column("Skipped keys") == ["from/b", "from/c"]
    page.audit("rename")
    page.click("Close")
    assert store.values("from/") == {b"from/0": b"late", b"from/b": b"b"}
    assert store.values("to/") == {b"to/a": b"newer", b"to/b": b"taken", b"to/d": b"d", b"to/leased": b"1"}
    assert store.records("to/")[b"to/leased"]["lease"] == lease


def test_copy_can_be_run_again_after_an_interruption(page, store):
    store.put({f"source/{n:03}": str(n) for n in range(300)})
    transfer(page, "Copy", "source/", "source/inside/")
    page.sees("must not contain the other", "[role=alert]")
    page.fill(to="copy/")
    page.lose_answer("/kv/txn", skip=2)
    page.click("Copy")
    page.sees("It is safe to run it again.", "[role=alert]")
    assert 0 < len(store.values("copy/")) < 300
    page.click("Copy")
    page.sees("Copied 300 keys.")
    assert list(store.values("copy/").values()) == list(store.values("source/").values())
    assert {record["version"] for record in store.records("copy/").values()} == {"1"}


def test_history_shows_differences_and_restores_a_version(page, store):
    first = store.put({"past": '{"a":1,"b":2}'})
    store.put({"past": '{"a":1,"b":3}'})
    page.go("keys", key="past", tab="history")
    page.sees('+   "b": 3', ".difference ins")
    assert page.texts(".difference del") == ['-   "b": 2']
    page.audit("history")
    store.delete("past")
    page.click("Undo this deletion")
    page.click("Restore")
    page.wait("the key", lambda: store.values("past") == {b"past": b'{"a":1,"b":3}'})
    page.wait("four versions", lambda: len(page.texts(".history nav a")) == 4)
    page.go("keys", key="past", tab="history", revision=first)
    page.click("Restore this version")
    page.click("Restore")
    page.wait("the first value", lambda: store.values("past") == {b"past": b'{"a":1,"b":2}'})


def test_deleted_folder_comes_back_after_an_interrupted_undo(page, store):
    store.put({f"oops/{n:04}": str(n) for n in range(1200)})
    before = store.values("oops/")
    page.go("keys", path="oops/", tab="changes")
    page.sees("oops/", "h2.path")
    page.click("Delete")
    page.sees("This deletes 1,200 keys", "dialog")
    store.put({"oops/unseen": "1"})
    page.click("Delete all")
    page.sees("has written to this folder meanwhile", "[role=alert]")
    page.sees("This deletes 1,201 keys", "dialog")
    assert store.values("oops/unseen") == {b"oops/unseen": b"1"}
    store.delete("oops/unseen")
    page.click("Delete all")
    page.sees("1,200 keys deleted", ".detail")
    assert store.values("oops/") == {}
    page.click("Undo", ".toast")
    page.sees("1,200 keys to revert (1,200 will be restored)")
    page.intercept("/kvorum/undo", "return new Response('refused', { status: 400 });", skip=1)
    page.click("Revert 1,200 keys")
    page.sees("The undo stopped after 1,000 of 1,200 keys.", "[role=alert]")
    page.lose_answer("/kvorum/undo", skip=1)
    page.click("Revert 200 keys")
    page.sees("Reverted 200 keys: 200 restored.")
    assert store.values("oops/") == before


def test_live_change_is_undone_without_overwriting_conflicts(page, store):
    lease = store.grant(600)
    store.put({"live/a": "good", "live/b": "good"})
    store.put({"live/leased": "good"}, lease)
    page.go("keys", path="live/", tab="changes")
    page.wait("the earlier changes", lambda: len(page.rows("Changes")) == 2)
    mistake = store.put({"live/a": "bad", "live/b": "bad", "live/leased": "bad", "live/new": "bad"})
    store.put({"live/b": "later"})
    store.call("lease/revoke", ID=lease)
    page.sees("later", ".detail")
    page.audit("changes")
    page.click(f"Undo revision {mistake}")
    page.sees("2 keys to revert (1 will be changed back, 1 will be deleted), 2 to keep")
    kept = ["keep it changed again later", "keep its lease has ended"]
    assert page.column("Keys to undo", 3) == [*kept, "revert", "delete"]
    page.audit("undo")
    page.click("Revert 2 keys")
    page.sees("Reverted 2 keys: 1 changed back, 1 deleted. Kept 2")
    assert store.values("live/") == {b"live/a": b"good", b"live/b": b"later", b"live/leased": b"bad"}
    page.click("Preview")
    page.click("Also overwrite 1 conflict")
    page.click("Revert 1 key")
    page.wait("the overwritten conflict", lambda: store.values("live/")[b"live/b"] == b"good")


def test_undo_reverts_a_leased_key_only_on_request(page, store):
    good = store.put({"held/config": "good"})
    store.put({"held/config": "bad"})
    store.put({"held/lock": "mine"}, store.grant(600))
    page.go("keys", path="held/", tab="undo", to=str(good))
    page.sees("it has a live lease")
    page.click("Revert 1 key")
    page.sees("Reverted 1 key: 1 changed back. Kept 1")
    assert store.values("held/") == {b"held/config": b"good", b"held/lock": b"mine"}
    page.click("Include keys with a live lease, such as held locks")
    page.click("Revert 1 key")
    page.sees("Reverted 1 key: 1 deleted.")
    assert store.values("held/") == {b"held/config": b"good"}


def test_undo_before_the_kept_history_says_how_far_it_reaches(page, store):
    store.put({"compacted": "1"})
    revision = store.put({"compacted": "2"})
    store.call("kv/compaction", revision=revision)
    page.go("keys", path="compacted", tab="undo")
    for moment, answer in (("soon", "is not a revision or a time"), ("2 days ago", f"revision {revision}")):
        page.fill(to=moment)
        page.click("Preview")
        page.sees(answer, ".detail .empty")


def test_time_of_day_that_is_still_to_come_means_yesterday(page):
    page.go("keys", path="clock/", tab="undo")
    page.intercept("/kvorum/moment", "window.asked = JSON.parse(options.body).time_ms; return send();")
    late = "const at = new Date(Date.now() + 300000); return [at.toTimeString().slice(0, 8), at.getTime()]"
    text, meant_ms = page.run(late)
    page.fill(to=text)
    page.click("Preview")
    asked_ms = page.wait("the request", lambda: page.run("return window.asked"))
    # A day has 23 to 25 hours.
    assert 23 <= round((meant_ms - asked_ms) / 3_600_000) <= 25


def test_button_that_appears_under_the_pointer_does_not_take_the_next_click(page, store):
    store.put({"twice": "one\ntwo"})
    edit(page, "twice", "mine\ntwo")
    store.put({"twice": "theirs\ntwo"})
    # With this, each button appears where the last one was.
    page.run(
        "Object.assign(document.querySelector('dialog footer').style, { position: 'fixed', top: '0', right: '0' })"
    )
    page.point_at("Save")
    page.run(
        """window.clicked = [];
        document.addEventListener('click', event => clicked.push(event.target.innerText));
        new MutationObserver((_, observer) => {
          const button = document.querySelector('dialog .danger');
          if (!button) return;
          observer.disconnect();
          queueMicrotask(() => button.dispatchEvent(new MouseEvent('click', { bubbles: true, cancelable: true, detail: 1 })));
        }).observe(document.body, { subtree: true, childList: true })"""
    )
    page.press_mouse(1)
    page.sees("theirs", ".theirs")
    page.press_mouse(2)
    assert page.run("return clicked") == ["Save"]
    assert store.values("twice") == {b"twice": b"theirs\ntwo"}
    page.wait("a click on purpose", lambda: page.press_mouse(1) or store.values("twice") == {b"twice": b"mine\ntwo"})
    page.lacks("dialog")


def test_user_decides_whether_a_restored_or_overwritten_key_expires(page, store):
    lease = store.grant(600)
    leased = store.put({"expiry/restored": "old"}, lease)
    store.put({"expiry/restored": "new"})
    page.go("keys", key="expiry/restored", tab="history", revision=leased)
    page.click("Restore this version")
    page.sees("left", "dialog .countdown")
    page.audit("restore")
    page.click("Restore")
    assert store.values("expiry/") == {b"expiry/restored": b"new"}
    page.click("Keep the key for good")
    page.click("Restore")
    page.lacks("dialog")
    assert store.values("expiry/") == {b"expiry/restored": b"old"}
    assert "lease" not in store.records("expiry/")[b"expiry/restored"]

    store.put({"expiry/taken": "theirs"}, lease)
    page.click("New key")
    page.fill(key="expiry/taken", value="mine")
    page.click("Save")
    page.sees("left", "dialog .countdown")
    page.click("Overwrite")
    page.click("Delete the key when its lease ends")
    assert store.values("expiry/taken") == {b"expiry/taken": b"theirs"}
    page.click("Overwrite")
    page.lacks("dialog")
    assert store.records("expiry/")[b"expiry/taken"]["lease"] == lease


def test_undo_of_a_rename_says_what_lies_outside_its_folder(page, store):
    store.put({"moved/old/a": "1", "moved/old/b": "2"})
    before = store.values("moved/")
    transfer(page, "Rename", "moved/old/", "moved/new/")
    page.sees("Renamed 2 keys.")
    page.go("keys", path="moved/new/", tab="changes")
    page.click(f"Undo revision {store.records('moved/')[b'moved/new/a']['mod_revision']}")
    page.sees("2 keys outside this folder, which would stay as they are: moved/old/a, moved/old/b.", ".notice")
    page.audit("undo-outside")
    page.click("Preview the undo in moved/")
    page.click("Revert 4 keys")
    page.sees("Reverted 4 keys")
    assert store.values("moved/") == before


def test_undo_of_a_rename_says_what_lies_outside_after_a_later_edit(page, store):
    before = store.put({"edited/old/a": "1"})
    transfer(page, "Rename", "edited/old/", "edited/new/")
    page.sees("Renamed 1 key.")
    store.put({"edited/new/a": "2"})
    page.go("keys", path="edited/new/", tab="undo", to=before)
    page.sees("Also overwrite 1 conflict")
    assert "edited/old/a" in page.text(".detail .notice")


def test_restore_says_that_it_removes_the_present_expiry(page, store):
    lasting = store.put({"unleased": "same"})
    store.put({"unleased": "same"}, store.grant(600))
    page.go("keys", key="unleased", tab="history", revision=lasting)
    page.click("Restore this version")
    page.sees("The key has this value already.", "dialog")
    assert "The key loses its present lease, and will not expire." in page.text("dialog")
    page.click("Overwrite it although it has a live lease, and may be a held lock")
    page.click("Restore")
    page.lacks("dialog")
    assert "lease" not in store.records("unleased")[b"unleased"]


def test_restore_shows_what_it_changes_in_the_present_value(page, store):
    store.put({"shown": "x" * 3000 + "first"})
    second = store.put({"shown": "x" * 3000 + "second"})
    store.put({"shown": "x" * 3000 + "third"})
    page.go("keys", key="shown", tab="history", revision=second)
    page.click("Restore this version")
    page.sees("third", "dialog del")
    page.sees("second", "dialog ins")
    store.put({"shown": "x" * 3000 + "fourth"})
    page.click("Restore")
    page.sees("fourth", "dialog del")
    assert store.values("shown")[b"shown"].endswith(b"fourth")
    page.click("Restore")
    page.lacks("dialog")
    assert store.values("shown")[b"shown"].endswith(b"second")


def test_rename_asks_before_the_page_is_left_and_names_a_key_that_does_not_fit(page, store):
    store.put({"half/a": "1", "half/z": "1"})
    store.put({"half/large": "x" * (3 * 2**19 - 200)})
    page.hold("/kv/txn")
    transfer(page, "Rename", "half/", "whole" * 100)
    page.is_held()
    asks = page.asks_before_leaving()
    page.release()
    assert asks
    page.sees("Renamed 2 keys. The old folder still has 1 key.")
    assert page.column("Skipped keys") == ["half/large"]
    assert not page.asks_before_leaving()
    page.click("Close")
    store.delete("half/")


def test_folder_that_is_deleted_without_a_response_is_gone_and_can_be_undone(page, store):
    store.put({"lost/a": "1", "lost/b": "2"})
    page.go("keys", path="lost/")
    page.sees("lost/", "h2.path")
    page.click("Delete")
    page.sees("This deletes 2 keys", "dialog")
    page.lose_answer("/kv/txn")
    page.click("Delete all")
    page.sees("The folder is gone.", ".toast")
    page.click("Undo", ".toast")
    page.click("Revert 2 keys")
    page.sees("Reverted 2 keys")
    assert store.values("lost/") == {b"lost/a": b"1", b"lost/b": b"2"}
