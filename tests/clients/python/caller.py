"""Puts keys with aetcd until it is killed: `caller.py ENDPOINTS TIMEOUT_MS INTERVAL_MS`. See bench/callers.py."""

import asyncio
import importlib
import sys
import time

# The type checker does not have this package.
aetcd = importlib.import_module("aetcd")


async def call(endpoints: str, timeout_ms: str, interval_ms: str) -> None:
    # aetcd joins host and port to gRPC's target, which can be a list.
    host, _, port = f"ipv4:{endpoints}".rpartition(":")
    # By default, gRPC uses one address. kvorum 0.3.0 refuses a list as the authority.
    options = {"grpc.lb_policy_name": "round_robin", "grpc.default_authority": "etcd"}
    async with aetcd.Client(host, int(port), timeout=int(timeout_ms) / 1000, options=options) as client:
        while True:
            start = time.time_ns() // 1000
            outcome = "ok"
            try:
                await client.put(b"python", str(start).encode())
            except aetcd.ClientError as error:
                outcome = repr(error).replace("\n", " ")
            print(0, start, time.time_ns() // 1000, outcome, flush=True)
            await asyncio.sleep(int(interval_ms) / 1000)


if __name__ == "__main__":
    asyncio.run(call(*sys.argv[1:]))
