"""What `bench/compare` measures: clusters, the data in them, and the load of each row."""

from typing import NamedTuple


class Row(NamedTuple):
    """One load."""

    name: str
    # Arguments of `kvorum bench`.
    arguments: str
    # The operation whose latency is shown.
    kind: str
    # Whether the ratio compares median latencies. Otherwise it compares rates.
    by_latency: bool = False
    # Calls in flight. `None`: as `--in-flight` says.
    in_flight: int | None = None
    # Whether its keys are one byte longer than those of the suite, so that they do not exist yet.
    has_new_keys: bool = False
    # Minimum warm-up, in seconds. The first reads need that long to fill the caches of all members.
    warmup_min: int = 0


class Suite(NamedTuple):
    """Rows that run on the same clusters."""

    name: str
    members: int
    rows: list[Row]
    # Number of keys. `None`: as `--key-space` says.
    keys: int | None = None
    key_bytes: int = 32
    value_bytes: int = 256
    # How often each key is written before the first pair. With 0, each pair gets new, empty clusters.
    versions: int = 0
    # Whether the restart of a killed member is measured, too.
    restarts: bool = False
    # The other side: "etcd", or any other name for a new kvorum cluster in each pair.
    against: str = "etcd"
    # Whether each fsync of the first side takes 10 ms longer.
    has_slow_disks: bool = False


SUITES = [
    Suite(
        "calls",
        members=3,
        rows=[
            Row("a single put, to the leader", "put", "put", by_latency=True, in_flight=1),
            Row("puts", "put", "put"),
            Row("puts, 1,000 in flight", "put", "put", in_flight=1000),
            Row("linearizable gets", "get", "get", warmup_min=10),
            Row("serializable gets", "get --serializable", "get"),
            Row("mixed, half gets and half puts", "mixed --reads 50", "put"),
            Row("puts with `prev_kv`", "swap", "put"),
            Row("puts in transactions of 10", "txn --txn-puts 10", "txn"),
            Row("keys in linearizable ranges of 100", "range --range-keys 100", "range"),
            Row("leases: grants", "lease --reads 0", "lease_grant"),
            Row("leases: nine keep-alives per grant", "lease --reads 90", "lease_keep_alive"),
            Row(
                "10,000 watchers of one key, 2 puts/s",
                "watch --watchers 10000 --connections 10 --rate 2",
                "event",
                by_latency=True,
            ),
            Row(
                "1,000 watchers of a prefix each, one more that never reads, 1,000 puts/s",
                "watch --watchers 1000 --connections 10 --rate 1000 --distinct --stalled 1",
                "event",
                by_latency=True,
            ),
        ],
    ),
    Suite(
        "slow-disk",
        members=3,
        keys=10_000,
        has_slow_disks=True,
        against="fast disk",
        rows=[
            Row("linearizable gets", "get", "get"),
            Row("gets beside a tenth of puts", "mixed --reads 90", "get", by_latency=True),
            Row("a single put, to the leader", "put", "put", by_latency=True, in_flight=1),
            Row("puts, 4,000 in flight", "put", "put", in_flight=4000),
        ],
    ),
    Suite(
        "versions",
        members=3,
        keys=10_000,
        versions=30,
        rows=[Row("keys with many versions in ranges of 100", "range --range-keys 100", "range")],
    ),
    Suite(
        "objects",
        members=3,
        keys=30_000,
        value_bytes=10_000,
        versions=1,
        rows=[
            Row("first page of 500, 8 callers", "page --range-keys 500", "page", by_latency=True, in_flight=8),
            Row("count", "count", "count", by_latency=True, in_flight=1),
            Row("list of 10,000", "range --range-keys 10000", "range", by_latency=True, in_flight=1),
            Row("whole list", "range --range-keys 30000", "range", by_latency=True, in_flight=1),
            Row("whole list in pages of 10,000", "list --range-keys 10000", "list", by_latency=True, in_flight=1),
            Row("whole list with RangeStream", "stream", "stream", by_latency=True, in_flight=1),
            Row("whole list, keys only", "list --range-keys 30000 --keys-only", "list", by_latency=True, in_flight=1),
        ],
    ),
    Suite(
        "million",
        members=1,
        keys=1_000_000,
        key_bytes=40,
        value_bytes=200,
        versions=1,
        restarts=True,
        rows=[
            Row("100 keys from anywhere", "range --range-keys 100", "range", by_latency=True, in_flight=1),
            Row("first page of 500", "page --range-keys 500", "page", by_latency=True, in_flight=1),
            Row("count", "count", "count", by_latency=True, in_flight=1),
        ],
    ),
    Suite(
        "gigabyte",
        members=3,
        keys=1_000_000,
        key_bytes=40,
        value_bytes=1000,
        versions=1,
        restarts=True,
        against="empty",
        rows=[Row("puts", "put", "put")],
    ),
    # Not against etcd, whose three members would need about ten times the memory that they need for a million keys.
    Suite(
        "ten-million",
        members=3,
        keys=10_000_000,
        key_bytes=40,
        value_bytes=200,
        versions=1,
        restarts=True,
        against="empty",
        rows=[
            Row("puts of new keys", "put", "put", has_new_keys=True),
            Row("a single put right after them", "put", "put", by_latency=True, in_flight=1),
            Row("puts of existing keys", "put", "put"),
        ],
    ),
]

# The suites that have scripts of their own.
SCRIPTS = {"kubernetes": "kubernetes", "large-store": "large-store", "failover": "recovery"}
