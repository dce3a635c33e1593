"""Requests to the JSON gateway, the probes and the metrics, which kvorum and etcd both have. Each failure is a `NotYet`."""

import base64
import contextlib
import http.client
import json
import select
import ssl
import urllib.parse
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from waiting import NotYet

Json = dict[str, Any]

TIMEOUT_S = 3.0
FAILED_PRECONDITION = 9


class Refused(NotYet):
    """The member has answered that it is in no state for the request, so the request has no effect."""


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


def encode(content: str | bytes) -> str:
    return base64.b64encode(content.encode() if isinstance(content, str) else content).decode()


def decode(text: str) -> str:
    return base64.b64decode(text).decode()


ALL_KEYS = {"key": encode("\0"), "range_end": encode("\0")}


def prefix_range(prefix: str) -> Json:
    return {"key": encode(prefix), "range_end": encode(prefix[:-1] + chr(ord(prefix[-1]) + 1))}


class Connection:
    """A persistent connection to the HOST:PORT of one member."""

    def __init__(
        self,
        address: str,
        timeout_s: float = 10.0,
        headers: dict[str, str] | None = None,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self.address = address
        self._headers = headers or {}
        if tls:
            self._http = http.client.HTTPSConnection(address, timeout=timeout_s, context=tls)
        else:
            self._http = http.client.HTTPConnection(address, timeout=timeout_s)

    def log_in(self, login: Json) -> None:
        """Later requests carry the token of the user with this `name` and `password`."""
        self._headers = self._headers | {"Authorization": self.call("auth/authenticate", login)["token"]}

    def close(self) -> None:
        """The next request connects again."""
        self._http.close()

    def wait_for_close(self, timeout_s: float) -> None:
        """Returns as soon as the member closes this idle connection, or else after the timeout."""
        if self._http.sock and select.select([self._http.sock], [], [], timeout_s)[0]:
            self.close()

    def get(self, path: str) -> tuple[int, str]:
        """Returns the HTTP status and the page. A status other than 200 is no failure here."""
        return self._exchange("GET", path, None)

    def post(self, path: str, request: Json) -> tuple[int, str]:
        """Like `get`, for the routes outside the gateway."""
        return self._exchange("POST", path, json.dumps(request).encode())

    def put(self, key: str, value: bytes) -> Json:
        """Writes through the API below /v1, where a large value costs neither base64 nor JSON."""
        return self._result("put", *self._exchange("PUT", f"/v1/keys/{urllib.parse.quote(key)}", value))

    def call(self, method: str, request: Json) -> Json:
        status, text = self.post(f"/v3/{method}", request)
        return self._result(method, status, text)

    def watch(self, request: Json) -> Iterator[Json]:
        """The responses of a watch, until it fails or is silent for the connection's timeout."""
        try:
            self._http.request("POST", "/v3/watch", json.dumps({"create_request": request}).encode(), self._headers)
            response = self._http.getresponse()
            for line in response:
                if line.strip():
                    yield self._result("watch", response.status, line.decode())
        except (OSError, http.client.HTTPException, ValueError) as error:
            raise NotYet(f"watch at {self.address}: {error}") from None
        finally:
            self.close()

    def _exchange(self, verb: str, path: str, body: bytes | None) -> tuple[int, str]:
        try:
            self._http.request(verb, path, body, self._headers)
            response = self._http.getresponse()
            return response.status, response.read().decode()
        except (OSError, http.client.HTTPException, ValueError) as error:
            self.close()
            raise NotYet(f"{path} at {self.address}: {error}") from None

    def _result(self, method: str, status: int, text: str) -> Json:
        try:
            answer: Json = json.loads(text)
        except ValueError:
            raise NotYet(f"{method} at {self.address}: status {status} without JSON: {text[:500]}") from None

        # A stream has sent its status before it fails, so it wraps its messages and its errors in objects.
        # A string named `error` is an ordinary field, for example in the status of a backup.
        if status != 200 or isinstance(answer.get("error"), dict):
            kind = Refused if answer.get("code") == FAILED_PRECONDITION else NotYet
            raise kind(f"{method} at {self.address}: {text[:500]}")
        return answer.get("result", answer)


def call(
    member: int | str, method: str, request: Json, timeout_s: float = TIMEOUT_S, headers: dict[str, str] | None = None
) -> Json:
    """Sends one request on a new connection. `member` is a HOST:PORT, or a port of 127.0.0.1."""
    address = member if isinstance(member, str) else f"127.0.0.1:{member}"
    with contextlib.closing(Connection(address, timeout_s, headers)) as connection:
        return connection.call(method, request)


def get(port: int, path: str, timeout_s: float = 2.0) -> tuple[int, str]:
    with contextlib.closing(Connection(f"127.0.0.1:{port}", timeout_s)) as connection:
        return connection.get(path)


def metrics(port: int) -> dict[str, float]:
    """The samples without labels of a member's metrics page."""
    _, page = get(port, "/metrics")
    samples: dict[str, float] = {}
    for line in page.splitlines():
        name, _, value = line.rpartition(" ")
        if name and not line.startswith("#") and "{" not in name:
            samples[name] = float(value)
    return samples


def is_live(port: int) -> bool:
    try:
        return get(port, "/livez", 1.0)[0] == 200
    except NotYet:
        return False


def put(port: int, key: str, value: bytes, timeout_s: float) -> Write:
    answer = call(port, "kv/put", {"key": encode(key), "value": encode(value)}, timeout_s)
    return Write(int(answer["header"]["revision"]), key, value)


def read(port: int, timeout_s: float = TIMEOUT_S) -> View:
    answer = call(port, "kv/range", ALL_KEYS, timeout_s)
    writes = frozenset(
        Write(int(row["mod_revision"]), decode(row["key"]), base64.b64decode(row.get("value", "")))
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
