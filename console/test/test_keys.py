"""Browsing, searching and reading keys."""

import json
import re

from selenium.webdriver.common.keys import Keys
from store import encoded

VALUE = ".detail .value .code"


def test_tree_opens_lazily_with_counts_and_sizes(page, store):
    store.put({f"tree/many/{n:03}": "x" * 87 for n in range(130)} | {"tree/one": "1", "tree/": "itself"})
    # A folder without siblings opens by itself.
    store.put({"trunk": "1"})
    page.go("keys")
    page.sees("tree/", ".tree")
    assert "many/" not in page.text(".tree")
    page.element(".tree a[title='tree/']").send_keys(Keys.ARROW_RIGHT)
    page.wait("the folder", lambda: re.search(r"many/\s+130\s+12\.7 KiB", page.text(".tree")))
    page.press(Keys.ARROW_DOWN)
    page.press(Keys.ENTER)
    page.sees("itself", VALUE)
    assert re.match(r"Last change\n.*\d\d:\d\d:\d\d\n", page.text(".detail .facts"))

    def focus_after(*keys):
        for key in keys:
            page.press(key)
        return page.run("return document.activeElement.title || document.activeElement.innerText")

    assert focus_after(Keys.ARROW_DOWN, Keys.ARROW_RIGHT) == "tree/many/"
    page.sees("099", ".tree")
    assert focus_after(Keys.ARROW_RIGHT) == "tree/many/000"
    assert focus_after(Keys.TAB, Keys.TAB) == "Edit"
    page.press("/")
    page.press("a/b")
    assert page.element("[name=text]").get_attribute("value") == "a/b"
    page.fill(text="")
    page.element(".tree a[title='tree/many/050']").send_keys(Keys.ARROW_LEFT)
    assert focus_after(Keys.ARROW_LEFT, Keys.ARROW_DOWN) == "tree/one"
    page.go("keys", path="tree/")
    page.lists("Contents", ["tree/", "many/", "one"])
    page.audit("keys")
    page.click("many/", ".detail")
    page.lists("Contents", [f"{n:03}" for n in range(100)])
    page.click("Next page")
    page.driver.refresh()
    page.lists("Contents", [f"{n:03}" for n in range(100, 130)])
    page.click("Next 100")
    page.sees("129", ".tree")
    store.put({"tree/" + "long-" * 20 + "0001": "1"})
    page.sees("long-0001", ".tree")
    is_inside = """const right = element => element.getBoundingClientRect().right;
        return right(arguments[0]) <= right(arguments[0].parentNode)"""
    assert page.run(is_inside, page.element(".tree a[title$='long-0001'] .end"))


def test_folder_shows_the_beginnings_of_values_except_for_secrets(page, store):
    shown = {
        "a": ("<b>80", "<b>80"),
        "b": ("one:\n  two", "one: two"),
        "c/inner": ("1", ""),
        "data": ("\0\1", "(binary)"),
        "db-password": ("hunter2", "(hidden)"),
        "json": ('{"apiKey":"hunter2"}', "(hidden)"),
        "large": ("x" * 100000, "x" * 120 + "…"),
        "pem": ("-----BEGIN PRIVATE KEY-----\nhunter2", "(hidden)"),
        "url": ("postgres://shop:hunter2@db/shop", "(hidden)"),
    }
    store.put({f"begin/{name}": value for name, (value, _) in shown.items()})
    page.go("keys", path="begin/")
    page.wait("the values", lambda: page.column("Contents", 1) == [text for _, text in shown.values()])
    assert "hunter2" not in page.driver.page_source
    page.audit("folder")
    store.put({"begin/a": "81"})
    page.wait("the new value", lambda: page.column("Contents", 1)[0] == "81")


def test_search_finds_keys_and_values_and_resumes(page, store):
    store.put({f"find/{n:03}": f"a Needle {n}" for n in range(120)} | {"find/needle": "hay", "finder": "needle"})
    page.go("keys", path="find/")
    page.sees("find/", "h2.path")
    page.fill(text="needle")
    page.click("Search")
    page.lists("Matches", [f"find/{n:03}" for n in range(100)])
    page.click("Next matches")
    page.lists("Matches", [*(f"find/{n:03}" for n in range(100, 120)), "find/needle"])
    assert page.texts("mark")[0] == "Needle"
    page.click("Match case")
    page.lists("Matches", ["find/needle"])
    page.audit("search")
    page.click("values")
    page.sees("No matches")


def test_search_can_be_stopped_and_continued(page, store):
    store.put({"stop/a": "pin"})
    page.hold("/kvorum/search")
    page.go("keys", path="stop/", q="pin")
    page.is_held()
    page.click("Stop")
    page.release()
    page.click("Continue")
    page.lists("Matches", ["stop/a"])


def test_delete_beside_a_search_takes_only_the_shown_matches_that_have_not_changed(page, store):
    store.put({f"weed/{n:03}": "weed" for n in range(102)} | {"weed/rose": "rose"})
    page.go("keys", path="weed/", q="weed", **{"in": "values"})
    page.click("Delete 100 keys")
    assert page.texts(".detail header button") == []
    assert page.texts("dialog li") == [f"weed/{n:03}" for n in range(100)]
    store.put({"weed/007": "rose now", "weed/000-new": "weed"})
    page.click("Delete matches")
    page.sees("Deleted 99 keys. Kept 1 that changed after the search.", ".toast")
    page.lists("Matches", ["weed/000-new", "weed/100", "weed/101"])
    assert list(store.values("weed/")) == [b"weed/000-new", b"weed/007", b"weed/100", b"weed/101", b"weed/rose"]
    page.click("Undo", ".toast")
    page.sees("99 keys to revert (99 will be restored)")


def test_value_is_shown_as_text_json_yaml_and_hex(page, store, tmp_path):
    text = '{"id":12345678901234567890,"2":["true",{}]}'
    store.put({"forms/json": text, "forms/yaml": "a:\n  - 1\n"})
    page.go("keys", key="forms/json")
    page.sees('{\n  "id": 12345678901234567890,\n  "2": [\n    "true",\n    {}\n  ]\n}', VALUE)
    page.audit("value")
    page.click("YAML")
    page.sees("id: 12345678901234567890\n'2':\n  - 'true'\n  - {}", VALUE)
    page.click("Hex")
    page.sees("000000  7b 22 69 64", VALUE)
    page.click("Text")
    page.sees(text, VALUE)
    page.go("keys", key="forms/yaml")
    page.sees("YAML · 9 B", ".value .note")
    assert page.copied() == "a:\n  - 1\n"
    store.put({"forms/a:b.bin": bytes(range(256))})
    page.go("keys", key="forms/a:b.bin")
    page.sees("binary · 256 B", ".value .note")
    assert bytes.fromhex(page.copied()) == bytes(range(256))
    page.devtools("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
    page.click("Download")
    file = tmp_path / "a_b.bin"
    page.wait("the file", lambda: file.exists() and file.read_bytes() == bytes(range(256)))


def message(*fields):
    """Protobuf from (number, value), with numbers and lengths below 128."""
    encoding = b""
    for number, value in fields:
        tag = number << 3 if isinstance(value, int) else number << 3 | 2
        encoding += bytes([tag] if tag < 128 else [tag % 128 + 128, tag // 128])
        encoding += bytes([value]) if isinstance(value, int) else bytes([len(value)]) + value
    return encoding


def kubernetes(kind, *fields):
    return b"k8s\0" + message((1, message((1, b"v1"), (2, kind))), (2, message(*fields)))


def test_kubernetes_object_is_readable(page, store):
    metadata = message((1, b"web"), (2, b""), (3, b"shop"), (11, message((1, b"app"), (2, b"<b>"))))
    body = message((1, metadata), (2, message((1, 3), (9, message((1, b"nested"))))))
    value = b"k8s\0" + message((1, message((1, b"apps/v1"), (2, b"Deployment"))), (2, body))
    store.put({"k8s/whole": value, "k8s/cut": value[:-3], "k8s/compressed": b"\0k8s\x01\x00\x03\x00"})
    page.go("keys", key="k8s/whole")
    page.sees(
        "apiVersion: apps/v1\nkind: Deployment\nmetadata:\n  name: web\n  namespace: shop\n  labels:\n    app: <b>\n"
        "spec:\n  replicas: 3\n  field 9:\n    field 1: nested",
        VALUE,
    )
    page.go("keys", key="k8s/cut")
    page.sees("000000  6b 38 73 00", VALUE)
    page.go("keys", key="k8s/compressed")
    page.sees("compressed by Kubernetes", ".detail")

    manager = message((1, b"kubectl"), (7, message((1, b'{"f:spec":{}}'))))
    probe = message((1, message((3, message((1, message((1, 0), (2, 80))))))))
    resources = message((1, message((1, b"cpu"), (2, message((1, b"500m"))))))
    spec = message((2, message((8, resources), (10, probe))), (11, 0), (22, message((1, b"gpu"))))
    custom = {"apiVersion": "a.b/v1", "kind": "Own", "metadata": {"name": "x", "managedFields": [{}]}, "id": 2**63 - 1}
    store.put({"k8s/pod": kubernetes(b"Pod", (1, message((17, manager))), (2, spec)), "k8s/own": json.dumps(custom)})
    page.go("keys", key="k8s/pod")
    page.sees(
        "metadata: {}\nspec:\n  containers:\n    - resources:\n        limits:\n          cpu: 500m\n"
        "      livenessProbe:\n        tcpSocket:\n          port: 80\n  tolerations:\n    - key: gpu",
        VALUE,
    )
    page.click("Show managedFields")
    page.sees("- manager: kubectl\n      fieldsV1:\n        f:spec: {}", VALUE)
    page.go("keys", key="k8s/own")
    page.sees('"metadata": {\n    "name": "x"\n  },\n  "id": 9223372036854775807', VALUE)


def test_kubernetes_secret_is_hidden_until_asked_for(page, store):
    folder = "/registry/secrets/shop/"
    for password in (b"hunter1", b"hunter2"):
        applied = message((12, message((1, b"last-applied"), (2, password))))
        store.put({folder + "db": kubernetes(b"Secret", (1, applied), (2, message((1, b"password"), (2, password))))})
    store.put({folder + "json": '{"data":{"token":"hunter3"},"apiVersion":"v1","kind":"Secret"}'})
    for view in (
        {"path": folder},
        {"path": folder, "tab": "changes"},
        {"path": folder, "q": "unter"},
        {"key": folder + "json"},
        {"key": folder + "db", "tab": "history"},
    ):
        page.go("keys", **view)
        page.sees("(hidden)", ".detail")
        assert "hunter" not in page.text("main") and "Hex" not in page.texts("button"), view
    page.click("Show the difference of the secret")
    page.sees("password: hunter1", ".difference del")
    page.click("Show secret")
    page.sees("password: hunter2", VALUE)


def test_lock_shows_its_holder_and_its_waiters_in_order(page, store):
    # The order of the keys is the opposite of their age.
    leases = [store.call("lease/grant", TTL=600, ID=0xFF - n)["ID"] for n in range(12)]
    store.call("election/campaign", name=encoded("vote"), lease=leases[0], value=encoded("<b>"))
    for lease in leases[1:]:
        store.put({f"vote/{int(lease):x}": ""}, lease)
    page.go("keys", path="vote/")
    page.sees("1 holds, 11 wait", ".lock")
    assert [row[:3] for row in page.rows("Holder and waiters")[:2]] == [["holds", "ff", "<b>"], ["waits #1", "fe", ""]]
    page.sees("And 2 more waiters.", ".lock")
    page.click("fe", ".lock")
    page.sees("waits\n12 callers", ".facts")
    store.call("lease/revoke", ID=leases[0])
    page.sees("holds\n11 callers", ".facts")
    for lease in leases[1:]:
        store.call("lease/revoke", ID=lease)


def test_any_key_stays_text_and_can_be_read_and_deleted(page, store):
    shown = {
        b"<img src=x onerror=alert(1)>": "<img src=x onerror=alert(1)>",
        b"..": "..",
        b"?a=1&b=%41#+\\x41": "?a=1&b=%41#+\\\\x41",
        b"\x00\x1b[31m\n\xe2\x80\xae": "\\x00\\x1b[31m\\x0a\\xe2\\x80\\xae",
        b"\xff\xc3\xa4\xc3": "\\xffä\\xc3",
    }
    store.put({b"odd/" + key: f"<script>{n}</script>\x1b" for n, key in enumerate(shown)})
    for n, name in enumerate(shown.values()):
        page.go("keys", path="odd/")
        page.click(name, ".detail")
        page.sees(f"<script>{n}</script>\\x1b", VALUE)
        assert page.texts("main img, main script") == []
        page.click("Delete")
        page.click("Delete key")
        page.sees("This key does not exist")
    assert store.values("odd/") == {}


def test_value_of_a_megabyte_can_be_read_and_renamed(page, store):
    values = {f"large/{n}".encode(): b"x" * (2**20 - 3) + b"end" for n in range(2)}
    for key, value in values.items():
        store.put({key: value})
    page.go("keys", key="large/0")
    page.click("Show all")
    page.wait("the whole value", lambda: page.text(VALUE).encode() == values[b"large/0"])
    page.go("keys", path="large/")
    page.lists("Contents", ["0", "1"])
    page.click("Rename")
    page.fill(to="huge/")
    page.click("Rename")
    page.sees("Renamed 2 keys.")
    assert list(store.values("huge/").values()) == list(values.values())


def test_map_shows_what_fills_a_folder(page, store):
    store.put({"map/big/a": "x" * 6000, "map/big/b": "x" * 3000, "map/small": "x" * 3000})
    page.go("keys", path="map/", tab="map")
    page.lists("Sizes", ["big/", "small"])
    big, small = page.run(
        "return [...document.querySelectorAll('.treemap a')].map(a => a.offsetWidth * a.offsetHeight)"
    )
    assert 2.9 < big / small < 3.1
    assert page.column("Largest keys")[0] == "map/big/a"
    page.audit("map")
    page.element(".treemap a").click()
    page.lists("Sizes", ["a", "b"])
    store.put({"thin/wide": "x" * 6000, "thin/narrow-tile": "x" * 300})
    page.go("keys", path="thin/", tab="map")
    page.lists("Sizes", ["wide", "narrow-tile"])
    page.sees("narrow-tile", ".treemap")
    clipped = """return [...document.querySelectorAll('.treemap a > :not(i)')]
        .filter(e => e.scrollWidth > e.clientWidth || e.scrollHeight > e.clientHeight).map(e => e.innerText)"""
    assert page.run(clipped) == []
    assert "~" not in page.text(".detail")
    # A member estimates only in a large store.
    page.run(
        """const send = window.exact = fetch;
        window.fetch = async (url, options) => !url.endsWith('/kvorum/usage') ? send(url, options)
          : Response.json({ ...await (await send(url, options)).json(), is_history_estimated: true });"""
    )
    try:
        page.go("keys", path="map/", tab="map")
        page.sees("~ estimated from a sample")
        assert page.column("Sizes", 3) == ["~0 B", "~0 B"] and page.text(".treemap small").startswith("~")
    finally:
        page.run("window.fetch = exact")


def test_lease_counts_down(page, store):
    page.go("keys")
    page.click("New key")
    page.fill(key="leased", value="1", seconds="50")
    page.click("Save")
    first = page.wait("the countdown", lambda: re.fullmatch(r"(\d+) s left", page.text(".countdown")))
    page.click("Leases")
    name = f"{int(store.records('leased')[b'leased']['lease']):016x}"
    page.wait("the lease", lambda: name in page.column("Leases"))
    page.audit("leases")

    def row():
        return next(row for row in page.rows("Leases") if row[0] == name)

    assert row()[2:] == ["50 s", "leased"]
    page.wait("less time", lambda: int(row()[1].split()[0]) < int(first[1]))


def test_same_search_runs_again_and_ignores_the_case_of_all_letters(page, store):
    page.go("keys", path="again/", q="ÜBER")
    page.sees("No matches")
    store.put({"again/text": "ä" * 30 + " über " + "ä" * 30})
    page.click("Search")
    page.lists("Matches", ["again/text"])
    assert page.texts("mark") == ["über"] and "\\x" not in page.text(".detail")


def test_change_leads_to_its_own_version_however_old(page, store):
    first = store.put({"aged/key": "the first"})
    for number in range(35):
        store.put({"aged/key": str(number)})
    page.go("keys", path="aged/", tab="changes")
    page.element(f".change a[href$='revision={first}']").click()
    page.sees("the first", VALUE)
    assert page.text(".history h3") == f"Revision {first}"


def test_each_preview_hides_the_same_values(page, store):
    before = store.put({"hide/plain": "hunter0"})
    store.put({"hide/password": "hunter2", "hide/config": '{"token":"' + "x" * 200 + 'hunter2"}', "hide/plain": "open"})
    for view in ({}, {"tab": "changes"}, {"tab": "undo", "to": before}, {"q": "unter2"}):
        page.go("keys", path="hide/", **view)
        page.sees("config", ".detail")
        page.sees("password", ".detail")
        page.wait(f"two hidden values in {view}", lambda: page.texts(".detail .preview").count("(hidden)") == 2)
        assert "hunter2" not in page.text(".detail") and "xxx" not in page.text(".detail")


def test_tree_shows_a_selection_beyond_its_page_with_the_size_of_the_key(page, store):
    store.put({f"far/{n:03}": "x" * 10 for n in range(150)})
    page.go("keys", key="far/149")
    page.sees("17 B", ".tree [aria-current]")
    page.sees("17 B", ".detail .facts")
