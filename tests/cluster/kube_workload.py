"""Clients of a Kubernetes API server, and the check that they see what its store has."""

import http.client
import itertools
import json
import threading
import time
from collections.abc import Callable
from contextlib import suppress

from gateway import Json, decode, encode
from kube_api import ApiError, KubeApi
from waiting import NotYet, Violation, eventually

OBJECTS = "/api/v1/namespaces/default/configmaps"
KEYS = "/registry/configmaps/default/"
START_S = 600
PAUSE_S = 0.05
FAILURES = (ApiError, OSError, http.client.HTTPException)

# The resource version of each object, by name.
Versions = dict[str, int]


class ApiServer(KubeApi):
    def ask(self, method: str, path: str, body: Json | None = None) -> Json:
        try:
            return self.call(method, path, body)
        except FAILURES as error:
            raise NotYet(str(error)) from None


def version(item: Json) -> int:
    return int(item["metadata"]["resourceVersion"])


def versions(listed: Json) -> Versions:
    return {item["metadata"]["name"]: version(item) for item in listed["items"]}


class Informer:
    """Mirrors the objects as a controller does. It lists again only when the API server ends a watch with an error."""

    def __init__(self, api: ApiServer) -> None:
        self._api = api
        self.objects: Versions = {}
        self.lists = 0
        self.repeated: list[Json] = []
        self._version = 0
        threading.Thread(target=self._run, daemon=True).start()

    def _run(self) -> None:
        while True:
            with suppress(*FAILURES):
                self._follow()
            time.sleep(PAUSE_S)

    def _follow(self) -> None:
        if not self._version:
            listed = self._api.call("GET", OBJECTS)
            self.objects, self._version = versions(listed), version(listed)
            self.lists += 1
        with self._api.open("GET", f"{OBJECTS}?watch=true&resourceVersion={self._version}") as response:
            if response.status != 200:
                raise ApiError(response.status, "the watch is refused")
            for line in response:
                event = json.loads(line)
                if event["type"] == "ERROR":
                    self._version = 0
                    return
                if version(event["object"]) <= self._version:
                    self.repeated.append(event)
                self._version = version(event["object"])
                name = event["object"]["metadata"]["name"]
                others = {other: found for other, found in self.objects.items() if other != name}
                self.objects = others if event["type"] == "DELETED" else others | {name: self._version}


class Creator:
    """Creates objects all the time, except while a caller holds `pause`."""

    def __init__(self, api: ApiServer) -> None:
        self._api = api
        self.pause = threading.Lock()
        self.created: Versions = {}
        self.acknowledged: dict[str, float] = {}
        threading.Thread(target=self._run, daemon=True).start()

    def _run(self) -> None:
        for number in itertools.count():
            with self.pause, suppress(*FAILURES):
                name = f"object-{number}"
                self.created[name] = version(self._api.call("POST", OBJECTS, {"metadata": {"name": name}}))
                self.acknowledged[name] = time.time()
            time.sleep(PAUSE_S)

    def wait_for_more(self) -> None:
        goal = len(self.created) + 20

        def has_more() -> None:
            if len(self.created) < goal:
                raise NotYet(f"{goal - len(self.created)} are missing")

        eventually("the API server creates objects", has_more)


class Workload:
    """An informer and a creator. `read_range` sends a range request to the store itself."""

    def __init__(self, api: ApiServer, read_range: Callable[[Json], Json]) -> None:
        self.api = api
        self._read_range = read_range
        namespace = "/api/v1/namespaces/default"
        eventually("the API server starts", lambda: self.api.ask("GET", namespace), patience_s=START_S)
        self.informer = Informer(self.api)
        self.creator = Creator(self.api)
        # The objects that the test has deleted, or that a failover or recovery has lost.
        self.gone: set[str] = set()

    def stored(self) -> Versions:
        request = {"key": encode(KEYS), "range_end": encode(KEYS + "~"), "keys_only": True}
        rows = self._read_range(request).get("kvs", [])
        return {decode(row["key"]).removeprefix(KEYS): int(row["mod_revision"]) for row in rows}

    def check(self) -> None:
        """The store has what was acknowledged, and each kind of list and the informer agree with the store."""
        self.creator.wait_for_more()
        with self.creator.pause:
            stored = eventually("the store serves", self.stored)
            for name, created in self.creator.created.items():
                if stored.get(name) != (None if name in self.gone else created):
                    raise Violation(f"{name} was created at {created}, and the store has {stored.get(name)}")
            order = list(self.creator.created.values())
            if order != sorted(set(order)):
                raise Violation(f"the resource versions do not grow: {order}")
            listed = versions(eventually("the API server lists", lambda: self.api.ask("GET", OBJECTS)))
            if listed != stored:
                raise Violation(f"a consistent list differs from the store in {listed.items() ^ stored.items()}")

            def caches_agree() -> None:
                cached = versions(self.api.ask("GET", f"{OBJECTS}?resourceVersion=0"))
                for name, found in (("the watch cache", cached), ("the informer", self.informer.objects)):
                    if found != stored:
                        raise NotYet(f"{name} differs in {found.items() ^ stored.items()}")

            eventually("the caches agree with the store", caches_agree)
        if self.informer.repeated:
            raise Violation(f"a watch goes back: {self.informer.repeated[0]}")

    def check_update(self, name: str) -> None:
        """An object that the store has got back takes an update at its resource version, and only one."""
        item = self.api.call("GET", f"{OBJECTS}/{name}")
        self.api.call("PUT", f"{OBJECTS}/{name}", item | {"data": {"update": "first"}})
        if self.api.try_call("PUT", f"{OBJECTS}/{name}", item | {"data": {"update": "second"}}):
            raise Violation(f"{name} takes an update at an old resource version")
        self.api.call("DELETE", f"{OBJECTS}/{name}")
        self.gone.add(name)
