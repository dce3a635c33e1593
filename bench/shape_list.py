"""The data and the requests of bench/shapes. The names of the rows give the sizes at scale 1."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal

Kind = Literal[
    "put", "delete", "get", "pages", "watch", "hash", "snapshot", "compact", "lease", "expiry", "restart", "settle"
]
Option = Literal["prefix", "prev_kv", "first", "last", "oldest", "cold"]
PREFIX: tuple[Option, ...] = ("prefix",)
# A prime, so that successive calls are spread over all keys.
SCATTERED = 104_729


@dataclass(frozen=True)
class Step:
    """Requests of one kind, which tests/clients/go/steps sends. A step without a row only prepares later ones."""

    row: str
    kind: Kind
    # The nth operation has the number n * stride % keys. From that follow {number}, {digit} and {folder} in its key.
    key: str = ""
    keys: int = 1
    stride: int = 1
    calls: int = 1
    callers: int = 1
    # The operations in each write, and the size of their values.
    batch: int = 1
    bytes: int = 0
    # A watch ends after so many events.
    events: int = 0
    limit: int = 0
    revision: int = 0
    options: tuple[Option, ...] = ()


SETTLE = Step("", "settle")
HASH = Step("HashKV", "hash")
SNAPSHOT = Step("snapshot in etcd's format", "snapshot")


def fill(key: str, keys: int, value_bytes: int, versions: int = 1, batch: int = 100) -> Step:
    return Step("", "put", key, keys, calls=keys * versions // batch, callers=4, batch=batch, bytes=value_bytes)


def many(scale: float) -> list[Step]:
    """a million keys of 100 bytes"""
    key, keys = "/objects/{folder}/name-{number}", round(1_000_000 * scale)
    return [
        fill(key, keys, 100),
        SETTLE,
        Step("get", "get", key, keys, stride=SCATTERED, calls=2000),
        Step("page of 500", "get", "/objects/", calls=10, limit=500, options=PREFIX),
        Step("list of 5,000", "get", "/objects/007/", calls=10, options=PREFIX),
        Step("last key of 5,000", "get", "/objects/007/", calls=10, options=("last",)),
        Step("oldest key of 5,000", "get", "/objects/007/", calls=10, options=("oldest",)),
        HASH,
        SNAPSHOT,
        Step("restart, until ready", "restart"),
        Step("16 pages right after that", "get", "/objects/", calls=16, callers=16, limit=500, options=PREFIX),
        SETTLE,
        Step("deletion of 50,000", "delete", "/objects/0{digit}", keys=3, calls=3, options=PREFIX),
    ]


def old(scale: float) -> list[Step]:
    """100,000 keys of 1 KB with three versions each, while other keys come and go"""
    pods = fill("/pods/{number}", round(100_000 * scale), 1000, versions=3)
    events = fill("/events/{number}", round(40_000 * scale), 100)
    listed = 1 + pods.calls
    return [
        pods,
        events,
        SETTLE,
        Step("page of 500, 40,000 changes ago", "get", "/pods/", calls=10, limit=500, revision=listed, options=PREFIX),
        Step("", "delete", events.key, events.keys, calls=events.calls, batch=events.batch),
        SETTLE,
        Step("page of 500, 80,000 changes ago", "get", "/pods/", calls=10, limit=500, revision=listed, options=PREFIX),
        Step("all pages, 80,000 changes ago", "pages", "/pods/", limit=500, revision=listed + 1),
        Step("whole list", "get", "/pods/", calls=2, options=PREFIX),
        Step("head of an emptied queue", "get", "/events/", calls=200, options=("first",)),
    ]


def hot(scale: float) -> list[Step]:
    """1,000 keys of 400 bytes with 500 versions each"""
    versions = round(500 * scale)
    nodes = fill("/nodes/{number}", 1000, 400, versions, batch=50)
    last = 1 + nodes.calls
    replayed = round(200_000 * scale)
    resumed = last + 1 - replayed // nodes.batch
    return [
        nodes,
        Step("", "put", "/quiet/key"),
        SETTLE,
        Step("list", "get", "/nodes/", calls=30, options=PREFIX),
        Step("list, 250 versions ago", "get", "/nodes/", calls=10, revision=last // 2, options=PREFIX),
        Step("get, 250 versions ago", "get", nodes.key, nodes.keys, calls=1000, revision=last // 2),
        Step(
            "watch of a quiet prefix from the start", "watch", "/quiet/", calls=3, events=1, revision=1, options=PREFIX
        ),
        Step("200 such watches", "watch", "/quiet/", calls=200, callers=200, events=1, revision=1, options=PREFIX),
        Step(
            "200 watches of one key each", "watch", nodes.key, 200, calls=200, callers=200, events=versions, revision=1
        ),
        Step("replay of 200,000 events", "watch", "/nodes/", events=replayed, revision=resumed, options=PREFIX),
        Step(
            "the same with `prev_kv`",
            "watch",
            "/nodes/",
            events=replayed,
            revision=resumed,
            options=("prefix", "prev_kv"),
        ),
        SNAPSHOT,
        Step("physical compaction", "compact", revision=last),
    ]


def large(scale: float) -> list[Step]:
    """400 keys of 500 KB"""
    key, keys = "/releases/{number}", round(400 * scale)
    return [
        Step("put", "put", key, keys, calls=keys, bytes=500_000),
        SETTLE,
        Step("get", "get", key, keys, calls=keys),
        Step("whole list", "get", "/releases/", calls=3, options=PREFIX),
        HASH,
        SNAPSHOT,
    ]


def border(scale: float) -> list[Step]:
    """40 MB of values on each side of the limits at 2 KiB and 64 KiB"""
    fills = [
        fill(f"/{size}/{{folder}}/{{number}}", round(keys * scale), size, batch=10)
        for size, keys in ((1900, 20_000), (2200, 20_000), (60_000, 600), (70_000, 600))
    ]
    steps = [*fills, SETTLE]
    for filled in fills:
        size = filled.bytes
        calls = min(2000, filled.keys)
        steps.append(Step(f"get of {size:,} bytes", "get", filled.key, filled.keys, stride=SCATTERED, calls=calls))
        steps.append(Step(f"whole list of {size:,} bytes each", "get", f"/{size}/", calls=3, options=PREFIX))
    return steps


def cold(scale: float) -> list[Step]:
    """20,000 keys of 10 KB that are not in the page cache"""
    objects = fill("/objects/{folder}/{number}", round(20_000 * scale), 10_000, batch=20)
    return [
        objects,
        SETTLE,
        Step("restart, until ready", "restart", options=("cold",)),
        Step("get", "get", objects.key, objects.keys, stride=SCATTERED, calls=200),
        Step("first whole list", "get", "/objects/", options=PREFIX),
    ]


def leases(scale: float) -> list[Step]:
    """5,000 leases of three seconds, with one key each"""
    count = round(5000 * scale)
    return [
        Step("grant and put, 64 callers", "lease", "/leased/{number}", count, calls=count, callers=64),
        Step("from the last grant until all have expired", "expiry", "/leased/", options=PREFIX),
    ]


# The description of a function is the heading of its rows.
SHAPES: dict[str, Callable[[float], list[Step]]] = {
    shape.__name__: shape for shape in (many, old, hot, large, border, cold, leases)
}
