"""The writes of the part `power`. The guest sends them, and the host derives from them what the store must contain.

Each writer has its own keys and a fixed sequence of transactions. Each transaction also stores its number, so the
writer's counter determines all of its other keys.
"""

import random

WRITERS = 4
KEYS_PER_WRITER = 400
KEYS_PER_TRANSACTION = 8
# The largest size goes into the store's value files, and the others into its tables. None deletes the key.
VALUE_BYTES = [None, 10, 100, 300, 1000, 1000, 1500, 4000]


def counter_key(writer: int) -> bytes:
    return f"counter/{writer}".encode()


def transaction(writer: int, number: int) -> dict[bytes, bytes | None]:
    """Returns the new value of each key, or None for a deletion. Numbers begin at 1."""
    generator = random.Random(number * WRITERS + writer)
    changes: dict[bytes, bytes | None] = {counter_key(writer): str(number).encode()}
    for slot in generator.sample(range(KEYS_PER_WRITER), KEYS_PER_TRANSACTION):
        size = generator.choice(VALUE_BYTES)
        changes[f"data/{slot:03}/{writer}".encode()] = generator.randbytes(size) if size else None
    return changes


def contents(counters: list[int]) -> dict[bytes, bytes]:
    """Returns all keys and values after each writer has committed this many transactions."""
    values: dict[bytes, bytes | None] = {}
    for writer, counter in enumerate(counters):
        for number in range(1, counter + 1):
            values |= transaction(writer, number)
    return {key: value for key, value in values.items() if value is not None}
