"""The real API server and controllers of Kubernetes, on loopback, with a member of kvorum as their store."""

import json
from collections.abc import Callable
from pathlib import Path

from common import KVORUM, Failure, Json, background, until
from kube_api import PORT, KubeApi

CONTROLLERS = (
    "statefulset,deployment,replicaset,job,endpointslice,garbagecollector,pvc-protection,serviceaccount,disruption"
)


class Api(KubeApi):
    """Starts the control plane, and is its client. The processes end with the test's PID namespace."""

    def __init__(self, home: Path) -> None:
        super().__init__(KVORUM, home)
        self.kubeconfig = home / "kubeconfig"
        self._write_kubeconfig()

    def start_controllers(self) -> None:
        until("the API server is ready", self._is_ready)
        self._start(
            "kube-controller-manager",
            f"--kubeconfig={self.kubeconfig}",
            f"--controllers={CONTROLLERS}",
            "--leader-elect=false",
            "--secure-port=0",
            "--kube-api-qps=200",
        )

    def _write_kubeconfig(self) -> None:
        cluster = {"server": f"https://127.0.0.1:{PORT}", "certificate-authority": str(self.home / "ca.crt")}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(json.dumps(config))

    def _is_ready(self) -> bool:
        try:
            with self.open("GET", "/readyz") as response:
                return response.status == 200
        except OSError:
            return False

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
