"""The guest as a Kubernetes cluster of one node, with kubeadm, a kubelet and containerd."""

import json
import shlex
from collections.abc import Callable
from dataclasses import dataclass

import artifacts
import host
import installer
import manual
import node_images
from gateway import Json
from part import Part
from waiting import NotYet, Violation, eventually

VERSION: str = installer.entry("kubernetes")["version"]
PACKAGES: list[str] = [*installer.entry("kubernetes")["conda"], *installer.entry("coredns")["conda"]]
BINARIES = ["kubeadm", "kubelet", "kubectl", "kube-proxy", "helm", *node_images.CONTROL_PLANE]
MEMORY_MIB = 6000
# One step may start several pods, and each takes minutes under emulation on a loaded machine.
STEP_TIMEOUT_S = 1800

# The manual gives kvorum's image this name for kubeadm.
STORE_TAG = "3.6.12-kvorum"
STORE_IMAGE = f"localhost/etcd:{STORE_TAG}"
IMAGES = "ctr --namespace k8s.io images"


@dataclass(frozen=True)
class Pod:
    name: str
    uid: str
    image: str
    address: str | None
    is_ready: bool
    restarts: int

    @staticmethod
    def parse(item: Json) -> Pod:
        metadata, status = item["metadata"], item["status"]
        conditions = {condition["type"]: condition["status"] for condition in status.get("conditions", [])}
        return Pod(
            name=metadata["name"],
            uid=metadata["uid"],
            image=item["spec"]["containers"][0]["image"],
            address=status.get("podIP"),
            is_ready=conditions.get("Ready") == "True" and "deletionTimestamp" not in metadata,
            restarts=sum(container["restartCount"] for container in status.get("containerStatuses", [])),
        )


class RequestFailed(NotYet, Violation):
    """A wait retries the request. Anywhere else, the part fails."""


def wait[T](expectation: str, attempt: Callable[[], T]) -> T:
    """Polls rarely, because each request takes time from the guest's only CPU."""
    return eventually(expectation, attempt, pause_s=3, patience_s=STEP_TIMEOUT_S, pause_s_max=10)


class Node:
    def __init__(self, part: Part) -> None:
        self.part = part
        self.guest = part.guest

    def boot(self) -> None:
        """Completes the payload, and starts containerd. kvorum's images are in /payload/kvorum.tar, not yet imported."""
        part = self.part
        kubernetes, coredns = host.install("kubernetes", "coredns")
        for name in BINARIES:
            part.add(kubernetes / "bin" / name, f"bin/{name}")
        part.add(coredns / "bin/coredns", "bin/coredns")
        part.add(host.HERE / "node", "node")
        part.add(artifacts.images(part.binaries.kvorum), "kvorum.tar")
        node_images.write_kubernetes(part.payload / "kubernetes.tar", VERSION)

        part.boot(MEMORY_MIB)
        part.report(", ".join(PACKAGES).format(version=VERSION).replace("=", " "))
        part.report_versions("containerd", "runc")
        self.guest.run("/payload/node/prepare")

    def init(self, store_tag: str, script: str = "kubeadm init --config kubeadm.yaml") -> None:
        """Writes the manual's kubeadm.yaml with this tag, and creates the cluster with the script."""
        printed = manual.block("docs/migration/kubernetes.md", "kind: ClusterConfiguration").replace(
            STORE_TAG, store_tag
        )
        additions = (host.HERE / "node/kubeadm.yaml").read_text()
        self.guest.write("/root/kubeadm.yaml", f"{printed}\nkubernetesVersion: v{VERSION}\n{additions}")
        self.guest.run(script, STEP_TIMEOUT_S)

        # A request through this proxy costs far less than a start of kubectl.
        self.start_service("api-proxy", "kubectl proxy --kubeconfig /etc/kubernetes/admin.conf")
        self.wait_for_store(store_tag)

    def reset(self) -> None:
        self.guest.run("systemctl stop api-proxy; kubeadm reset --force", STEP_TIMEOUT_S)

    def start_service(self, name: str, command: str) -> None:
        self.guest.run(f"systemd-run --quiet --collect --unit {name} {command}")

    def request(self, url: str, body: Json | None = None) -> Json:
        """Sends a GET from the node, or a POST if there is a body. The response is too long for the log."""
        command = ["curl", "--silent", "--show-error", "--fail-with-body", "--max-time", "20", url]
        if body is not None:
            command += ["--json", json.dumps(body)]
        outcome = self.guest.attempt(shlex.join(command), on_line=lambda _: None)
        if not outcome.succeeded:
            raise RequestFailed(f"{url}: {outcome.output}")
        return json.loads(outcome.stdout)

    def api(self, path: str, body: Json | None = None) -> Json:
        return self.request(f"http://127.0.0.1:8001{path}", body)

    def pods(self, label: str) -> list[Pod]:
        return [Pod.parse(item) for item in self.api(f"/api/v1/pods?labelSelector={label}&pretty=false")["items"]]

    def wait_for_pods(self, label: str, count: int, is_expected: Callable[[Pod], bool] = lambda _: True) -> list[Pod]:
        """Waits until exactly `count` pods have the label, and all of them are ready and as expected."""

        def attempt() -> list[Pod]:
            pods = self.pods(label)
            if len(pods) != count or not all(pod.is_ready and is_expected(pod) for pod in pods):
                raise NotYet(f"the pods are {pods}")
            return pods

        return wait(f"{count} pods with {label} are up to date and ready", attempt)

    def wait_for_store(self, tag: str) -> None:
        self.wait_for_pods("component=etcd", 1, lambda pod: pod.image == f"localhost/etcd:{tag}")
