"""A member tells a client that has vanished from one that only does not read."""

import contextlib
import json
import os
import socket
import time

import gateway
import pytest
from guide import wait_for
from members import Kvorum
from namespaces import run
from store import request

GONE = "127.0.2.1"
CREATE = json.dumps({"create_request": {"key": gateway.encode("a")}})
REQUESTS = [
    "GET /v1/watch?key=a HTTP/1.1\r\nHost: localhost\r\n\r\n",
    f"POST /v3/watch HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(CREATE)}\r\n\r\n{CREATE}",
]


@contextlib.contextmanager
def unreachable(address):
    run(f"ip route add blackhole {address} table local")
    try:
        yield
    finally:
        run(f"ip route del blackhole {address} table local")


@pytest.mark.full
def test_vanished_clients_are_dropped_and_paused_ones_stay(tmp_path):
    with Kvorum(os.environ["KVORUM"], str(tmp_path), size=1) as cluster, contextlib.ExitStack() as stack:
        cluster.wait_until_serving()
        url, port = f"http://{cluster.client(0)}", cluster.client_ports[0]

        def open_stream(source, text):
            client = stack.enter_context(socket.create_connection(("127.0.0.1", port), 60, (source, 0)))
            client.sendall(text.encode())
            return client

        def watchers():
            return gateway.metrics(port)["etcd_debugging_mvcc_watcher_total"]

        paused = [open_stream("127.0.0.1", text) for text in REQUESTS]
        for text in REQUESTS:
            open_stream(GONE, text)
        wait_for("all streams are open", lambda: watchers() == 4)

        with unreachable(GONE):
            request("PUT", f"{url}/v1/keys/a", content="x" * 1_000_000)
            time.sleep(45)
            assert watchers() == 4
            time.sleep(35)
            assert watchers() == 2

        for client in paused:
            received = 0
            while received < 1_000_000:
                piece = client.recv(1 << 20)
                assert piece, "a paused client was dropped"
                received += len(piece)
