"""A program that leaks until it is killed: `leaker.py DIRECTORY ADDRESS`. It prints a line after each round."""

import os
import sys
import time
from pathlib import Path

from history import UNANNOUNCED
from holders import LOCK
from rpc import Channel, Stream, below, load_protocol
from waiting import NotYet
from writers import HOT

ABANDONED = f"{UNANNOUNCED}abandoned/"
ROUNDS = 10
ROUND_S = 1.0
WATCHERS_PER_ROUND = 40
# Longer than a token lasts, so the tokens of those who wait for the lock expire.
LEASE_TTL_S = 6


def leak_watchers(channel: Channel, count: int, key_bytes: int = 80) -> Stream:
    """Watches keys and prefixes that never change, on a stream that is half-closed and then never read again."""
    stream = channel.stream("Watch.Watch")
    for n in range(count):
        name = f"app/idle/{os.urandom(key_bytes // 2).hex()}"
        stream.send({"create_request": below(name) if n % 2 else {"key": name.encode()}})
    stream.half_close()
    for _ in range(count):
        next(stream)
    return stream


def leak_empty_stream(channel: Channel) -> Stream:
    """Closes a watch as etcd's Java client does: it cancels the watcher, and only half-closes the stream."""
    stream = channel.stream("Watch.Watch")
    stream.send({"create_request": {"key": b"app/idle"}})
    stream.send({"cancel_request": {"watch_id": next(stream).watch_id}})
    stream.half_close()
    return stream


def leak(directory: Path, address: str) -> None:
    # Python would close what nothing refers to.
    leaked: list[Channel | Stream] = []
    began = time.monotonic()
    for number in range(1, ROUNDS + 1):
        channel = Channel(directory, address, "careless")
        channel.log_in()
        leaked += [channel, leak_watchers(channel, WATCHERS_PER_ROUND), leak_empty_stream(channel)]

        lease = channel.call("Lease.LeaseGrant", {"TTL": LEASE_TTL_S}).ID
        channel.call("KV.Put", {"key": f"{ABANDONED}{lease:x}".encode(), "lease": lease})
        if number == 1:
            unread = channel.stream("Watch.Watch")
            unread.send({"create_request": below(HOT)})
            leaked.append(unread)
        if number == ROUNDS:
            channel.call("Lock.Lock", {"name": LOCK.encode(), "lease": lease})

        print(number, flush=True)
        time.sleep(max(0, began + number * ROUND_S - time.monotonic()))
    sys.stdin.read()


if __name__ == "__main__":
    load_protocol(Path(sys.argv[1]))
    try:
        leak(Path(sys.argv[1]), sys.argv[2])
    except NotYet as failure:
        print(failure, flush=True)
        os._exit(1)
