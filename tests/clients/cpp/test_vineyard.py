"""etcd-cpp-apiv3 inside the program VINEYARDD, against three members of the program KVORUM. tests/clients/cpp/run runs this.

Vineyard's servers share the metadata of objects through etcd. A server lists all keys at its start, then watches them,
and writes with a transaction under a lock.

A server replaces its client when it sees another server join. If its heartbeat is waiting for the lock at that moment,
it dies of SIGTRAP. So each server has a prefix of its own, and the test copies the objects to the reader's prefix.
"""

import json
import os
import socket
import struct
import subprocess
import unittest

import gateway
from members import Kvorum
from waiting import until

PATIENCE = 60
LENGTH = struct.Struct("=Q")


class Server:
    """A running vineyardd, and a connection to it. A message is JSON after its length."""

    def __init__(self, test, cluster, name):
        self.name = name
        self.member = cluster.client(0)
        path = f"{cluster.directory}/{name}.sock"
        endpoints = ",".join(f"http://{cluster.client(n)}" for n in range(cluster.size))
        flags = [f"--socket={path}", f"--etcd_endpoint={endpoints}", f"--etcd_prefix={name}", "--norpc", "--size=16Mi"]
        self.process = test.enterContext(subprocess.Popen([os.environ["VINEYARDD"], *flags]))
        test.addCleanup(self.process.kill)
        self.socket = test.enterContext(socket.socket(socket.AF_UNIX))
        self.socket.settimeout(PATIENCE)
        until("vineyardd starts", lambda: self.process.poll() is not None or not self.socket.connect_ex(path), PATIENCE)
        assert self.process.poll() is None, "vineyardd does not start"
        self.answers = test.enterContext(self.socket.makefile("rb"))
        self.instance = self.ask("register", version="0.24.2", store_type="Normal")["instance_id"]

    def ask(self, kind, **fields):
        request = json.dumps({"type": f"{kind}_request", **fields}).encode()
        self.socket.sendall(LENGTH.pack(len(request)) + request)
        (length,) = LENGTH.unpack(self.answers.read(LENGTH.size))
        answer = json.loads(self.answers.read(length))
        assert answer.get("type") == f"{kind}_reply", answer
        return answer

    def share(self, text):
        content = {"typename": "text", "instance_id": self.instance, "transient": True, "nbytes": 0, "text": text}
        object_id = self.ask("create_data", content=content)["id"]
        self.ask("persist", id=object_id)
        self.copy_to_reader(object_id)
        return object_id

    def copy_to_reader(self, object_id):
        def call(method, request):
            return gateway.call(self.member, method, request, PATIENCE)

        listed = call("kv/range", gateway.prefix_range(f"{self.name}/") | {"keys_only": True})["kvs"]
        (key,) = (kv["key"] for kv in listed if gateway.decode(kv["key"]).endswith(f"/data/o{object_id:016x}"))
        (stored,) = call("kv/range", {"key": key})["kvs"]
        copy = "reader" + gateway.decode(key).removeprefix(self.name)
        call("kv/put", {"key": gateway.encode(copy), "value": stored["value"]})

    def read(self, object_id):
        """Waits until the object has arrived, with the first list or through the watch."""
        (found,) = self.ask("get_data", id=[object_id], sync_remote=False, wait=True)["content"].values()
        return found["text"]


class Vineyard(unittest.TestCase):
    def test_servers_list_watch_and_resume_through_several_endpoints(self):
        cluster = self.enterContext(Kvorum(os.environ["KVORUM"]))
        cluster.wait_until_serving()
        writer = Server(self, cluster, "writer")
        # Together beyond gRPC's default limit of 4 MiB.
        texts = [str(n) * 1_000_000 for n in range(5)]
        objects = [writer.share(text) for text in texts]
        reader = Server(self, cluster, "reader")
        self.assertTrue([reader.read(object_id) for object_id in objects] == texts)
        self.assertEqual(reader.read(writer.share("watched")), "watched")

        # Any member may serve the watch. The server watches again ten seconds after its end.
        for n in range(cluster.size):
            cluster.kill(n)
        for n in range(cluster.size):
            cluster.start(n)
        cluster.wait_until_serving()
        missed = Server(self, cluster, "late").share("missed")
        self.assertEqual(reader.read(missed), "missed")


if __name__ == "__main__":
    unittest.main()
