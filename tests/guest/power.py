"""Cuts the power of a member during writes and merges, and compares all values after each boot.

The member is alone, so no replica can make up for a lost write. It runs from the .deb, and its data directory is the
mount point of the file system under test.
"""

import json
import random
from base64 import b64decode

import artifacts
import host
from agent import Disconnected
from inside import workload
from part import Part, require
from vm import SPARE_DISK, Guest
from waiting import Violation

FILE_SYSTEMS = {"ext4": "mkfs.ext4 -qF", "xfs": "mkfs.xfs -qf"}
CUTS = 3
TRANSACTIONS_BEFORE_CUT = range(500, 1000)
CANARY = "/root/canary"


def test(part: Part) -> None:
    part.add(artifacts.deb(part.binaries.kvorum), "kvorum.deb")
    part.add(host.HERE / "inside", "inside")
    guest = part.boot(memory_mib=1024)
    part.report_versions("linux-image-cloud-amd64")
    guest.run("dpkg --install /payload/kvorum.deb")
    # A small memtable makes flushes and merges frequent.
    guest.write("/etc/kvorum.env", "KVORUM_MEMTABLE_BYTES=128KiB")

    for file_system, make in FILE_SYSTEMS.items():
        guest.run(f"{make} {SPARE_DISK}; sync")
        survive_cuts(part, file_system)
        guest.run("systemctl stop kvorum; umount /var/lib/kvorum")


def survive_cuts(part: Part, file_system: str) -> None:
    guest = part.guest
    start = f"mount -t {file_system} {SPARE_DISK} /var/lib/kvorum; systemctl start kvorum"
    guest.run(start)
    counters = [0] * workload.WRITERS
    lost_canary_bytes = 0

    for cut in range(1, CUTS + 1):
        guest.run(f": >{CANARY}; sync --file-system {CANARY}")
        acknowledged = write_until_cut(guest, counters)
        guest.boot()
        guest.run(start)
        lost_canary_bytes += sum(acknowledged) - sum(counters) - int(guest.run(f"stat --format=%s {CANARY}"))

        counters = compare_contents(guest, acknowledged)
        guest.expect("systemctl show --property=NRestarts --value kvorum", "0")
        guest.run("kvorum doctor")
        part.report(f"{file_system}, cut {cut}: {sum(acknowledged)} transactions acknowledged, {sum(counters)} intact")

        # From now on, the store also has garbage to remove.
        guest.run(f"kvorum compact {sum(counters)}")

    require(lost_canary_bytes > 0, "the power cuts prove nothing, because a file without fsync has survived them")


def write_until_cut(guest: Guest, counters: list[int]) -> list[int]:
    """Returns the number of each writer's last acknowledged transaction."""
    acknowledged = counters.copy()
    enough = sum(counters) + random.choice(TRANSACTIONS_BEFORE_CUT)
    is_cut = False

    def observe(line: str) -> None:
        nonlocal is_cut
        if line != "merging":
            _, writer, number = line.split()
            acknowledged[int(writer)] = int(number)
        elif sum(acknowledged) >= enough:
            guest.cut_power()
            is_cut = True

    script = f"python3 /payload/inside/writers.py $(pidof kvorum) {CANARY} {' '.join(map(str, counters))}"
    try:
        outcome = guest.attempt(script, on_line=observe)
    except Disconnected:
        require(is_cut, "the guest ended before the power cut")
        return acknowledged
    raise Violation(f"the writers ended before the power cut:\n{outcome.stderr}")


def compare_contents(guest: Guest, acknowledged: list[int]) -> list[int]:
    """Returns the stored counters. They may be ahead, because the cut also loses responses."""
    all_keys = json.dumps({"key": "AA==", "range_end": "AA=="})
    read = guest.attempt(f"curl -sSf 127.0.0.1:2379/v3/kv/range --data '{all_keys}'", on_line=lambda _: None)
    require(read.succeeded, f"cannot read the store: {read.stderr}")
    response = json.loads(read.stdout)
    stored = {b64decode(record["key"]): b64decode(record.get("value", "")) for record in response.get("kvs", [])}

    counters = [int(stored.get(workload.counter_key(writer), 0)) for writer in range(workload.WRITERS)]
    for writer, (counter, last) in enumerate(zip(counters, acknowledged, strict=True)):
        require(counter >= last, f"transaction {last} of writer {writer} was acknowledged, but only {counter} remain")

    expected = workload.contents(counters)
    wrong = sorted(key for key in stored.keys() | expected.keys() if stored.get(key) != expected.get(key))
    require(not wrong, f"{len(wrong)} keys differ from the state after the transactions {counters}: {wrong[:10]}")

    # A transaction that recovery has applied twice shows only in the revision.
    revision = int(response["header"]["revision"])
    require(revision == 1 + sum(counters), f"the store has revision {revision} after {sum(counters)} transactions")
    return counters
