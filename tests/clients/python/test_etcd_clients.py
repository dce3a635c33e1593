"""aetcd and etcd3gw, unmodified, against three members of the program KVORUM. tests/clients/python/run runs this.

Neither resumes a watch by itself: an application watches again, from the revision after its last event.
"""

import contextlib
import itertools
import os
import time
import unittest

import aetcd
import etcd3gw
from members import Kvorum

PATIENCE = 60
# Together beyond gRPC's default limit of 4 MiB.
LARGE_VALUES = [str(n).encode() * 1_000_000 for n in range(5)]

cluster = Kvorum(os.environ["KVORUM"])


def setUpModule():
    unittest.enterModuleContext(cluster)
    cluster.wait_until_serving()


def follower():
    return next(n for n in range(cluster.size) if cluster.client(n) != cluster.leader())


@contextlib.contextmanager
def killed(n):
    cluster.kill(n)
    try:
        yield
    finally:
        cluster.start(n)
        cluster.wait_until_serving()


class Aetcd(unittest.IsolatedAsyncioTestCase):
    async def connect(self, endpoints):
        # aetcd joins host and port to gRPC's target, which can be a list. gRPC sends that list as :authority.
        host, _, port = f"ipv4:{endpoints}".rpartition(":")
        options = {"grpc.lb_policy_name": "round_robin", "grpc.max_receive_message_length": -1}
        return await self.enterAsyncContext(aetcd.Client(host, int(port), timeout=PATIENCE, options=options))

    async def test_every_endpoint_answers(self):
        client = await self.connect(cluster.endpoints())
        answered = set()
        deadline = time.monotonic() + PATIENCE
        while len(answered) < cluster.size:
            self.assertLess(time.monotonic(), deadline, f"only {answered} answer")
            answered.add((await client.put(b"aetcd/key", b"value")).header.member_id)
        async with client.lock(b"aetcd/lock") as lock:
            self.assertTrue(await lock.is_acquired())

    async def test_large_answer_arrives_whole(self):
        client = await self.connect(cluster.endpoints())
        for n, value in enumerate(LARGE_VALUES):
            await client.put(b"aetcd/large/%d" % n, value)
        found = await client.get_prefix(b"aetcd/large/")
        self.assertTrue([pair.value for pair in found] == LARGE_VALUES)

    async def test_watch_resumes_on_another_member(self):
        victim = follower()
        client = await self.connect(cluster.client(victim))
        events = aiter(await client.watch(b"aetcd/watched"))
        await client.put(b"aetcd/watched", b"first")
        first = await anext(events)
        with killed(victim):
            with self.assertRaises(aetcd.ClientError):
                await anext(events)
            client = await self.connect(cluster.endpoints())
            await client.put(b"aetcd/watched", LARGE_VALUES[0])
            events = aiter(await client.watch(b"aetcd/watched", start_revision=first.kv.mod_revision + 1))
            await client.put(b"aetcd/watched", b"last")
            self.assertTrue([(await anext(events)).kv.value for _ in range(2)] == [LARGE_VALUES[0], b"last"])


class Etcd3gw(unittest.TestCase):
    """A client of the JSON gateway. It takes one endpoint."""

    def connect(self, n):
        client = etcd3gw.client(cluster.host(n), cluster.client_ports[n], timeout=PATIENCE)
        self.addCleanup(client.session.close)
        return client

    def watch(self, client, **options):
        events, cancel = client.watch("gw/watched", **options)
        self.addCleanup(cancel)
        return events

    def test_every_member_answers(self):
        for n in range(cluster.size):
            client = self.connect(n)
            self.assertEqual(client.create("gw/key", str(n)), n == 0)
            self.assertEqual(client.get("gw/key"), [b"0"])
            with client.lock("gw/lock") as lock:
                self.assertGreater(lock.refresh(), 0)
                self.assertTrue(lock.is_acquired())

    def test_large_answer_arrives_whole(self):
        client = self.connect(0)
        for n, value in enumerate(LARGE_VALUES):
            client.put(f"gw/large/{n}", value)
        self.assertTrue([value for value, _ in client.get_prefix("gw/large/")] == LARGE_VALUES)

    def test_watch_resumes_on_another_member(self):
        victim = follower()
        events = self.watch(self.connect(victim), start_revision=1)
        client = self.connect((victim + 1) % cluster.size)
        client.put("gw/watched", "first")
        first = next(events)
        with killed(victim):
            # The client parses each HTTP chunk by itself, so a large event must be one chunk.
            client.put("gw/watched", LARGE_VALUES[0])
            events = self.watch(client, start_revision=int(first["kv"]["mod_revision"]) + 1)
            client.put("gw/watched", "last")
            values = [event["kv"]["value"] for event in itertools.islice(events, 2)]
            self.assertTrue(values == [LARGE_VALUES[0], b"last"])


if __name__ == "__main__":
    unittest.main(verbosity=2)
