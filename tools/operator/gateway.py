"""Requests to the JSON gateway, which kvorum and etcd both have. Each failure is a `NotYet`."""

import base64
import http.client
import json
from dataclasses import dataclass
from typing import Any

from waiting import NotYet

TIMEOUT_S = 3.0


@dataclass(frozen=True)
class Write:
    """The only version of a key."""

    revision: int
    key: str
    value: bytes


@dataclass(frozen=True)
class View:
    """The answer to a linearizable read of all keys."""

    member_id: int
    term: int
    revision: int
    writes: frozenset[Write]


@dataclass(frozen=True)
class Listed:
    """A row of the list of members."""

    member_id: int
    peer_port: int
    is_learner: bool


def request(port: int, path: str, body: str | None, timeout_s: float) -> bytes:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=timeout_s)
    try:
        connection.request("GET" if body is None else "POST", path, body and body.encode())
        response = connection.getresponse()
        content = response.read()
    except (OSError, http.client.HTTPException) as error:
        raise NotYet(f"{path} at port {port}: {error}") from None
    finally:
        connection.close()
    if response.status != 200:
        raise NotYet(f"{path} at port {port}: {content.decode(errors='replace')[:500]}")
    return content


def call(port: int, method: str, body: dict[str, object], timeout_s: float = TIMEOUT_S) -> Any:
    return json.loads(request(port, f"/v3/{method}", json.dumps(body), timeout_s))


def encode(content: bytes) -> str:
    return base64.b64encode(content).decode()


def is_live(port: int) -> bool:
    try:
        request(port, "/livez", None, 1.0)
    except NotYet:
        return False
    return True


def put(port: int, key: str, value: bytes, timeout_s: float) -> Write:
    answer = call(port, "kv/put", {"key": encode(key.encode()), "value": encode(value)}, timeout_s)
    return Write(int(answer["header"]["revision"]), key, value)


def read(port: int, timeout_s: float = TIMEOUT_S) -> View:
    answer = call(port, "kv/range", {"key": encode(b"\0"), "range_end": encode(b"\0")}, timeout_s)
    writes = frozenset(
        Write(int(row["mod_revision"]), base64.b64decode(row["key"]).decode(), base64.b64decode(row.get("value", "")))
        for row in answer.get("kvs", [])
    )
    header = answer["header"]
    return View(int(header["member_id"]), int(header["raft_term"]), int(header["revision"]), writes)


def members(port: int) -> list[Listed]:
    return [
        Listed(int(row["ID"]), int(row.get("peerURLs", [":0"])[0].rpartition(":")[2]), row.get("isLearner", False))
        for row in call(port, "cluster/member/list", {"linearizable": True})["members"]
    ]


def leader(port: int) -> int:
    return int(call(port, "maintenance/status", {}).get("leader", 0))
