"""Writes numbered keys to the HOST:PORT in its argument, until the guest ends. The value of a key is its name.

For each acknowledged write, it prints the key, the revision and the guest's time in seconds.
"""

import itertools
import sys
import time

from gateway import Connection, encode
from waiting import NotYet

INTERVAL_S = 0.25
# After this time the writer connects again, and the Service chooses another member.
REQUEST_TIMEOUT_S = 2


def main() -> None:
    connection = Connection(sys.argv[1], REQUEST_TIMEOUT_S)
    for number in itertools.count():
        # A failed write may have been applied, so no key is written twice.
        key = f"app/{number}"
        try:
            response = connection.call("kv/put", {"key": encode(key), "value": encode(key)})
            print(key, response["header"]["revision"], time.monotonic(), flush=True)
        except NotYet as failure:
            print(failure, file=sys.stderr)
            connection.close()
        time.sleep(INTERVAL_S)


if __name__ == "__main__":
    main()
