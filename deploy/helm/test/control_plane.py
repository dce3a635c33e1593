"""The real API server and controllers of Kubernetes, on loopback, with a member of kvorum as their store."""

import json
from collections.abc import Callable
from pathlib import Path

from common import KVORUM, Failure, Json, background, until
from kube_api import KubeApi

CONTROLLERS = (
    "statefulset,deployment,replicaset,job,endpointslice,garbagecollector,pvc-protection,serviceaccount,disruption"
)


class Api(KubeApi):
    """Starts the control plane, and is its client. The processes end with the test's PID namespace."""

    def __init__(self, home: Path) -> None:
        super().__init__(KVORUM, home)

    def start_controllers(self) -> None:
        until("the API server is ready", self.is_ready)
        self.start_controller_manager(CONTROLLERS)

    def create_namespace(self, name: str) -> None:
        labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
        self.call("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})
        until("the controllers run", lambda: self.try_call("GET", f"/api/v1/namespaces/{name}/serviceaccounts/default"))

    def watch(self, path: str, changed: Callable[[Json, bool], None]) -> None:
        """Calls `changed` in the background with each new state of an object, and whether the object still exists."""

        def follow() -> None:
            with self.open("GET", f"{path}?watch=true&timeoutSeconds=86400") as response:
                for line in response:
                    event = json.loads(line)
                    if event["type"] == "ERROR":
                        break
                    changed(event["object"], event["type"] != "DELETED")
            raise Failure(f"the watch of {path} has ended")

        background(follow)
