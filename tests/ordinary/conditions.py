"""The slow disks and links with which kvorum is compared with etcd."""

from dataclasses import dataclass

DATA_BYTES_MIN = 500_000


@dataclass(frozen=True)
class Condition:
    name: str
    # The delays of the first leader, of its two followers, and of the member that joins.
    sync_ms: tuple[int, int, int, int] = (0, 0, 0, 0)
    # What each member can receive from its peers; 0 means no limit.
    link_mbit: int = 0
    # The time that the cluster's data needs on that link.
    transfer_s: int = 0
    # A proxy in front of each peer port adds this round trip, and buffers megabytes. `None` means no proxy.
    proxy_round_trip_ms: int | None = None

    @property
    def link_bytes_per_second(self) -> int:
        return self.link_mbit * 1_000_000 // 8

    @property
    def data_bytes(self) -> int:
        return max(DATA_BYTES_MIN, self.transfer_s * self.link_bytes_per_second)


def slow_syncs(ms: int) -> list[Condition]:
    return [
        Condition(f"sync-{ms}ms-leader", sync_ms=(ms, 0, 0, 0)),
        Condition(f"sync-{ms}ms-one-follower", sync_ms=(0, ms, 0, 0)),
        Condition(f"sync-{ms}ms-two-followers", sync_ms=(0, ms, ms, 0)),
        Condition(f"sync-{ms}ms-all", sync_ms=(ms, ms, ms, ms)),
    ]


CONDITIONS = [
    *(Condition(f"proxy-{mbit}mbit", link_mbit=mbit, transfer_s=80, proxy_round_trip_ms=0) for mbit in (1, 4)),
    *(Condition(f"link-{mbit}mbit", link_mbit=mbit, transfer_s=20) for mbit in (1, 4, 10)),
    *(Condition(f"round-trip-{ms}ms", proxy_round_trip_ms=ms) for ms in (100, 500)),
    # The leader has a reason to hand over, although an election is slow.
    Condition("sync-uneven", sync_ms=(600, 400, 400, 400)),
    *(condition for ms in (700, 400, 200, 50) for condition in slow_syncs(ms)),
]
