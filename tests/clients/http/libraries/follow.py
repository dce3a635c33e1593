"""Prints the events of a stream, one to a line: `follow.py URL`."""

import contextlib
import sys
import time

import httpx
from httpx_sse import connect_sse

client = httpx.Client(timeout=12)
last_id = ""
while True:
    with (
        contextlib.suppress(httpx.TransportError),
        connect_sse(client, "GET", sys.argv[1], headers={"Last-Event-ID": last_id}) as source,
    ):
        for event in source.iter_sse():
            print(event.event, event.data, flush=True)
            last_id = event.id or last_id
    time.sleep(1)
