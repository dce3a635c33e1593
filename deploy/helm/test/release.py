"""An installation of the chart in a namespace of its own, and what an administrator does with it."""

import base64
import json
import os
import subprocess
from pathlib import Path

from common import CHART, Json, attempt, expect, output, until
from control_plane import Api
from kubelet import Kubelet
from pod import Pod

NAME = "kvorum"
METRICS_PORT = 2381
MEMBERS = "app.kubernetes.io/component=member"


def helm(api: Api, *arguments: str | Path, values: Json | None = None) -> subprocess.CompletedProcess[str]:
    given = ["--values=-"] if values else []
    program = os.environ.get("HELM", "helm")
    return attempt(program, "--kubeconfig", api.kubeconfig, *arguments, *given, stdin=json.dumps(values))


def kubectl(api: Api, *arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
    return attempt(
        "kubectl", "--kubeconfig", api.kubeconfig, "--cache-dir", api.home / "cache", *arguments, stdin=stdin
    )


class Release:
    def __init__(self, kubelet: Kubelet, namespace: str) -> None:
        self.kubelet, self.api, self.network = kubelet, kubelet.api, kubelet.network
        self.namespace = namespace
        # The steps in which a writer has waited too long.
        self.long_pauses: list[str] = []
        self.core = f"/api/v1/namespaces/{namespace}"
        self.stateful_set = f"/apis/apps/v1/namespaces/{namespace}/statefulsets/{NAME}"
        self.home = kubelet.home / "files" / namespace
        self.home.mkdir(parents=True)
        # Options of client commands, such as --user.
        self.login: list[str] = []
        kubelet.namespaces.add(namespace)
        self.api.create_namespace(namespace)

    def helm(self, *arguments: str | Path, values: Json | None = None) -> subprocess.CompletedProcess[str]:
        return helm(self.api, "--namespace", self.namespace, *arguments, values=values)

    def install(self, values: Json | None = None, wait: bool = True, chart: Path = CHART, hooks: bool = True) -> str:
        """Returns the notes."""
        options = (["--wait", "--timeout=2m"] if wait else []) + ([] if hooks else ["--no-hooks"])
        return output(self.helm("install", NAME, chart, *options, values=values))

    def upgrade(self, values: Json, wait: bool = True) -> str:
        waiting = ["--wait"] if wait else []
        return output(self.helm("upgrade", NAME, CHART, "--reuse-values", "--timeout=3m", *waiting, values=values))

    def scale(self, replicas: int) -> None:
        self.upgrade({"replicas": replicas})
        self.settle(replicas)

    def uninstall(self) -> None:
        output(self.helm("uninstall", NAME))
        until("the members are gone", lambda: not self.api.items(f"{self.core}/pods?labelSelector={MEMBERS}"))

    def pod(self, ordinal: int) -> Pod:
        """Waits for a pod of the member that runs and is not being deleted."""

        def running() -> Pod | None:
            pods = (pod for pod in self.members() if pod.name == f"{NAME}-{ordinal}" and pod.process)
            return next(pods, None)

        return until(f"member {ordinal} runs", running)

    def members(self) -> list[Pod]:
        pods = self.kubelet.pods_in(self.namespace)
        return [pod for pod in pods if "subdomain" in pod.spec and not pod.deleted.is_set()]

    def kvorum(self, *arguments: str, ordinal: int = 0) -> str:
        return output(self.pod(ordinal).execute("kvorum", *arguments, *self.login))

    def settle(self, replicas: int) -> None:
        """Waits until the pods are up to date and ready, and checks that they are exactly the voters."""

        def is_rolled_out() -> bool:
            found = self.api.call("GET", self.stateful_set)
            status: Json = found["status"]
            counts = [status.get(field) for field in ("replicas", "readyReplicas", "updatedReplicas")]
            is_current = status.get("observedGeneration") == found["metadata"]["generation"]
            is_ready = [pod.is_ready for pod in self.members()] == [True] * replicas
            return is_current and is_ready and counts == [replicas] * 3

        until(f"{replicas} members are ready", is_rolled_out)
        members: list[Json] = json.loads(self.kvorum("member", "list", "--output=json"))["members"]
        voters = sorted(member["name"] for member in members if member["suffrage"] == "voter")
        wanted = [f"{NAME}-{ordinal}" for ordinal in range(replicas)]
        expect(voters == wanted and len(members) == replicas, f"wanted the voters {wanted}, found {members}")
        crashed = [pod.name for pod in self.members() if pod.restarts]
        expect(not crashed, f"these members have exited or failed a probe: {crashed}")

    def leader(self) -> str | None:
        leaders = (pod for pod in self.members() if "\netcd_server_is_leader 1" in pod.get(METRICS_PORT, "/metrics")[1])
        return next((pod.name for pod in leaders), None)

    def waits(self, ordinal: int, *words: str) -> str:
        """Waits until the member is alive but not ready, for a reason with all `words`. Returns the reason."""

        def reason() -> str | None:
            status, text = self.pod(ordinal).get(METRICS_PORT, "/readyz", 10)
            return text if status == 503 and all(word in text for word in words) else None

        found = until(f"member {ordinal} waits because of {words}", reason)
        expect(self.pod(ordinal).get(METRICS_PORT, "/livez")[0] == 200, f"member {ordinal} waits, but is not alive")
        return found.strip()

    def delete_pods(self, *ordinals: int, volumes: bool = False, abruptly: bool = False) -> None:
        """All of the pods are gone before the first one starts again."""
        pods = [self.pod(ordinal) for ordinal in ordinals]
        for ordinal, pod in zip(ordinals, pods, strict=True):
            self.kubelet.gate(self.namespace, pod.name).clear()
            if volumes:
                self.delete_claim(ordinal)
        for pod in pods:
            if abruptly:
                pod.kill()
            else:
                self.api.call("DELETE", pod.path)
        until("the pods have stopped", lambda: all(pod.process and pod.process.poll() is not None for pod in pods))
        for pod in pods:
            self.kubelet.gate(self.namespace, pod.name).set()

    def delete_claim(self, ordinal: int) -> None:
        self.api.call("DELETE", f"{self.core}/persistentvolumeclaims/store-{NAME}-{ordinal}")

    def create_claim(self, name: str) -> Path:
        """Returns the directory of its volume."""
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        claim = self.api.call("POST", f"{self.core}/persistentvolumeclaims", {"metadata": {"name": name}, "spec": spec})
        directory = self.kubelet.home / "volumes" / claim["metadata"]["uid"]
        directory.mkdir(parents=True)
        return directory

    def create_secret(self, name: str, files: dict[str, str]) -> None:
        self.api.call("POST", f"{self.core}/secrets", {"metadata": {"name": name}, "stringData": files})

    def secret(self, name: str, key: str) -> str:
        return base64.b64decode(self.api.call("GET", f"{self.core}/secrets/{name}")["data"][key]).decode()

    def token(self) -> str:
        return self.api.call("GET", f"{self.core}/configmaps/{NAME}-cluster")["data"]["token"]

    def close(self) -> None:
        """Stops all pods at once, to leave the processors to the next test."""
        self.kubelet.namespaces.discard(self.namespace)
        self.network.dns_lag, self.network.dns_is_empty = 0, False
        for pod in self.kubelet.pods_in(self.namespace):
            pod.deleted.set()
            if pod.process:
                pod.process.kill()
