"""Well-behaved clients that read and write. Names keep changing, but the amount of live data stays the same."""

import itertools

from client import Client, World
from deployment import STANDBY_MEMBER
from history import UNANNOUNCED

PODS = "registry/pods/"
QUEUE = "app/queue/"
HOT = "app/hot/"


class Controller(Client):
    """Creates, updates and deletes objects as Kubernetes' API server does: each write compares a revision."""

    period_s = 0.3
    user = "kubernetes"
    OBJECTS = 50
    # The store keeps values from 2 KiB on in files of their own, and caches records up to 4 KiB.
    SIZES = (500, 1500, 3500, 15_000, 100_000)

    def __init__(self, world: World, number: int) -> None:
        super().__init__(world, number)
        self._generations = [0] * self.OBJECTS
        # With a random order, the quarters of a run would differ in the bytes that they write.
        self._slots = itertools.cycle(range(self.OBJECTS))

    def act(self) -> None:
        slot = next(self._slots)
        key = f"{PODS}{self.name}/{slot}-{self._generations[slot]}"
        revision = self.revision_of(key)
        if not revision or self.random.random() < 0.9:
            self.write({key: self.random.randbytes(self.SIZES[slot % len(self.SIZES)])}, {key: revision})
        elif self.write({key: None}, {key: revision}):
            self._generations[slot] += 1


class Worker(Client):
    """Fills a queue, and competes for its items.

    A member remembers the last 65,536 creations and deletions. Batches reach that number within ten minutes.
    """

    period_s = 0.6
    BATCH = 45

    def act(self) -> None:
        queue = self.read(QUEUE)
        if len(queue.found) < 2 * self.BATCH:
            keys = [f"{QUEUE}{queue.revision:012}-{self.name}-{n:02}" for n in range(self.BATCH)]
            self.write({key: self.random.randbytes(50) for key in keys}, {})
        else:
            oldest = list(queue.found.values())[: self.BATCH]
            self.write({item.key: None for item in oldest}, {item.key: item.revision for item in oldest})


class Contender(Client):
    """Competes for two hot keys with compare-and-swap."""

    period_s = 0.6

    def act(self) -> None:
        key = f"{HOT}{self.random.randrange(2)}"
        revision = self.revision_of(key)
        self.is_stopped.wait(self.random.uniform(0, self.period_s / 2))
        self.write({key: self.random.randbytes(100)}, {key: revision})


class StandbyReader(Client):
    period_s = 1.0
    members = (STANDBY_MEMBER,)

    def act(self) -> None:
        self.read(self.random.choice([HOT, QUEUE]))


class Script(Client):
    """Writes with kvorum's own client. Unlike etcd's clients, it opens a session."""

    period_s = 5.0

    def act(self) -> None:
        deployment = self.world.deployment
        deployment.run("put", f"{UNANNOUNCED}script", "value", *deployment.client_flags())
        self.referee.count("commands")
