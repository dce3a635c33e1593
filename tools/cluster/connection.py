"""A lasting connection to the JSON gateway of one member. Each failure is a `NotYet`."""

import base64
import http.client
import json
from collections.abc import Iterator
from typing import Any

from waiting import NotYet

Json = dict[str, Any]

FAILED_PRECONDITION = 9


class Refused(NotYet):
    """The member has answered that it is in no state for the request, so the request has no effect."""


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def decode(text: str) -> str:
    return base64.b64decode(text).decode()


ALL_KEYS = {"key": encode("\0"), "range_end": encode("\0")}


class Connection:
    def __init__(self, address: str, timeout_s: float = 10.0) -> None:
        self.address = address
        self._http = http.client.HTTPConnection(address, timeout=timeout_s)

    def close(self) -> None:
        """The next request connects again."""
        self._http.close()

    def call(self, method: str, request: Json) -> Json:
        try:
            self._http.request("POST", f"/v3/{method}", json.dumps(request).encode())
            answer = json.loads(self._http.getresponse().read())
        except (OSError, http.client.HTTPException, ValueError) as error:
            self.close()
            raise NotYet(f"{method} at {self.address}: {error}") from None
        return self._result(method, answer)

    def watch(self, request: Json) -> Iterator[Json]:
        """The responses of a watch, until it fails or is silent for the connection's timeout."""
        try:
            self._http.request("POST", "/v3/watch", json.dumps({"create_request": request}).encode())
            for line in self._http.getresponse():
                if line.strip():
                    yield self._result("watch", json.loads(line))
        except (OSError, http.client.HTTPException, ValueError) as error:
            raise NotYet(f"watch at {self.address}: {error}") from None
        finally:
            self.close()

    def _result(self, method: str, answer: Json) -> Json:
        """A stream wraps its messages and its errors."""
        if "code" in answer or "error" in answer:
            kind = Refused if answer.get("code") == FAILED_PRECONDITION else NotYet
            raise kind(f"{method} at {self.address}: {answer}")
        return answer.get("result", answer)
