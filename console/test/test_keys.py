"""Browsing, searching and reading keys."""

import re

from selenium.webdriver.common.keys import Keys

VALUE = ".detail .value .code"


def test_tree_opens_lazily_with_counts_and_sizes(page, store):
    store.put({f"tree/many/{n:03}": "x" * 87 for n in range(130)} | {"tree/one": "1", "tree/": "itself"})
    page.go("keys")
    page.sees("tree/", ".tree")
    assert "many/" not in page.text(".tree")
    page.element(".tree a[title='tree/']").send_keys(Keys.ARROW_RIGHT)
    page.wait("the folder", lambda: re.search(r"many/\s+130\s+12\.7 KiB", page.text(".tree")))
    page.press(Keys.ARROW_DOWN)
    page.press(Keys.ENTER)
    page.sees("itself", VALUE)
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


def test_value_is_shown_as_text_json_yaml_and_hex(page, store):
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


def message(*fields):
    """Protobuf from (number, value), with numbers and lengths below 128."""
    parts = [bytes([n << 3, v]) if isinstance(v, int) else bytes([n << 3 | 2, len(v)]) + v for n, v in fields]
    return b"".join(parts)


def test_kubernetes_object_is_readable(page, store):
    metadata = message((1, b"web"), (2, b""), (3, b"shop"), (11, message((1, b"app"), (2, b"<b>"))))
    body = message((1, metadata), (2, message((1, 3), (9, message((1, b"nested"))))))
    value = b"k8s\0" + message((1, message((1, b"apps/v1"), (2, b"Deployment"))), (2, body))
    store.put({"k8s/whole": value, "k8s/cut": value[:-3]})
    page.go("keys", key="k8s/whole")
    page.sees(
        "apiVersion: apps/v1\nkind: Deployment\nmetadata:\n  name: web\n  namespace: shop\n  labels:\n    app: <b>\n"
        "spec:\n  replicas: 3\n  field 9:\n    field 1: nested",
        VALUE,
    )
    page.go("keys", key="k8s/cut")
    page.sees("000000  6b 38 73 00", VALUE)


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
