"""Sends the workload to the guest's member until the power fails. Usage: writers.py MEMBER-PID CANARY COUNTER...

It prints `acknowledged WRITER NUMBER` after each transaction, and `merging` while the store's merge thread writes.
For each transaction it also appends a byte to the file CANARY, which it never syncs.
"""

import itertools
import json
import os
import sys
import threading
import time
from base64 import b64encode
from http.client import HTTPConnection
from pathlib import Path

from workload import transaction


def report(line: str) -> None:
    # A single system call keeps the lines of different threads apart.
    os.write(sys.stdout.fileno(), f"{line}\n".encode())


def operation(key: bytes, value: bytes | None) -> object:
    if value is None:
        return {"request_delete_range": {"key": b64encode(key).decode()}}
    return {"request_put": {"key": b64encode(key).decode(), "value": b64encode(value).decode()}}


def write(writer: int, counter: int, canary: int) -> None:
    connection = HTTPConnection("127.0.0.1", 2379, timeout=60)
    for number in itertools.count(counter + 1):
        operations = [operation(key, value) for key, value in transaction(writer, number).items()]
        connection.request("POST", "/v3/kv/txn", json.dumps({"success": operations}).encode())
        response = connection.getresponse()
        body = response.read()
        if response.status != 200:
            raise RuntimeError(f"transaction {number} of writer {writer} failed: {body!r}")
        os.write(canary, b".")
        report(f"acknowledged {writer} {number}")


def written_bytes(thread: Path) -> int:
    return int((thread / "io").read_text().partition("wchar:")[2].split()[0])


def is_sleeping(thread: Path) -> bool:
    """A thread that waits for the disk or the CPU does not count as sleeping."""
    return (thread / "stat").read_text().split()[2] == "S"


def main() -> None:
    pid, canary_path, *counters = sys.argv[1:]
    canary = os.open(canary_path, os.O_WRONLY | os.O_APPEND)
    writers = [
        threading.Thread(target=write, args=(writer, int(counter), canary), daemon=True)
        for writer, counter in enumerate(counters)
    ]
    for writer in writers:
        writer.start()

    names = Path(f"/proc/{pid}/task").glob("*/comm")
    merge_thread = next(name.parent for name in names if name.read_text() == "store-compact\n")
    while all(writer.is_alive() for writer in writers):
        before = written_bytes(merge_thread)
        time.sleep(0.005)
        if written_bytes(merge_thread) > before and not is_sleeping(merge_thread):
            report("merging")
    sys.exit("a writer has failed")


if __name__ == "__main__":
    main()
