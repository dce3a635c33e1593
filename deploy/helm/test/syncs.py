"""The life of an installation under GitOps: `helm template | kubectl apply`, without hooks, lookups or pruning."""

from pathlib import Path

from accidents import keep_waiting
from common import CHART, KVORUM, Json, expect, output, released_chart, run, until
from lives import QUICK, create_tls_secret, lose_volume
from release import NAME, Release, kubectl
from rendering import USERS
from writers import Writers

PEER: Json = {"tls": {"peer": {"existingSecret": "peers"}}}


class Repository:
    """The values in Git. Each commit is synced at once."""

    def __init__(self, release: Release, values: Json) -> None:
        self.release = release
        self.values = QUICK | PEER | values
        # The manual's certificate.
        home, hosts = release.home, f"*.{NAME}-headless.{release.namespace}.svc.cluster.local"
        run(KVORUM, "cert", "member", "peers", "--host", hosts, "--dir", home)
        files = {"ca.crt": "ca.crt", "tls.crt": "peers.crt", "tls.key": "peers.key"}
        release.create_secret("peers", {key: (home / name).read_text() for key, name in files.items()})

    def sync(self, changes: Json | None = None, chart: Path = CHART) -> str:
        """Returns what kubectl says."""
        self.values |= changes or {}
        rendered = output(self.release.helm("template", NAME, chart, values=self.values))
        return output(kubectl(self.release.api, "apply", "--filename=-", stdin=rendered))

    def await_rollout(self) -> None:
        """The manual's way to see that users and size are applied."""
        command = ("--namespace", self.release.namespace, "rollout", "status", f"deployment/{NAME}-sync")
        output(kubectl(self.release.api, *command, "--timeout=3m"))

    def grow(self, replicas: int) -> None:
        self.sync({"replicas": replicas})
        self.release.settle(replicas)

    def shrink(self, replicas: int) -> None:
        """The manual's two syncs."""
        self.sync({"clusterSize": replicas})
        self.await_rollout()
        self.sync({"replicas": replicas, "clusterSize": None})
        self.release.settle(replicas)


def found(release: Release, values: Json | None = None) -> Repository:
    repository = Repository(release, values or {})
    repository.sync()
    release.settle(repository.values.get("replicas", 3))
    return repository


def synced_life(release: Release) -> None:
    repository = found(release, {"replicas": 1, "storage": {"whenScaled": "Delete"}})
    first = release.pod(0)
    writers = Writers(release)
    with writers.during("grow to 3 before newCluster is false"):
        repository.grow(3)
    repository.sync({"newCluster": False})
    with writers.during("lower size and pods at once, and bring the pods back", may_pause=True):
        lower_both(repository)
    with writers.during("grow to 3 on the old volumes"):
        repository.grow(3)
    with writers.during("shrink to 1 in two syncs"):
        repository.shrink(1)
    expect(not first.deleted.is_set(), "a sync has restarted a member")


def lower_both(repository: Repository) -> None:
    """Goes from 3 to 1 in the wrong way. Ends with one member."""
    release = repository.release
    claims = f"{release.core}/persistentvolumeclaims"
    volumes = {claim["metadata"]["uid"] for claim in release.api.items(claims)}
    leaving = [release.pod(1), release.pod(2)]
    # The pods stop before the size is set.
    gate = release.kubelet.gate(release.namespace, "sync")
    gate.clear()
    repository.sync({"replicas": 1})
    until("two pods are gone", lambda: not any(release.api.try_call("GET", pod.path) for pod in leaving))
    gate.set()
    until("the cluster is down", lambda: not release.pod(0).is_ready)
    repository.sync({"replicas": 3, "clusterSize": 1})
    repository.await_rollout()
    kept = {claim["metadata"]["uid"] for claim in release.api.items(claims)}
    expect(kept == volumes, "the removed pods have not kept their volumes")
    repository.sync({"replicas": 1, "clusterSize": None})
    release.settle(1)


def synced_changes(release: Release) -> None:
    repository = found(release)
    repository.sync({"newCluster": False})
    repository.await_rollout()
    before = release.kubelet.pods_in(release.namespace)
    repository.sync()
    writers = Writers(release)
    lose_volume(release, writers, 0)
    names = [pod.name for pod in release.kubelet.pods_in(release.namespace) if pod not in before]
    expect(set(names) == {f"{NAME}-0"}, f"the same sync has started the pods {names}")
    with writers.during("rolling restart"):
        repository.sync({"podLabels": {"changed": "true"}})
        release.settle(3)
    with writers.during("grow to 5, and return to 3"):
        repository.grow(5)
        repository.shrink(3)


def synced_mistake_reverted(release: Release) -> None:
    """A size that has waited for the cluster must not be set after the commit that takes it back."""
    repository = found(release)
    repository.sync({"newCluster": False})
    with Writers(release).during("lower size and pods at once, and revert", may_pause=True):
        gate = release.kubelet.gate(release.namespace, "sync")
        gate.clear()
        repository.sync({"replicas": 1})
        until("the cluster is down", lambda: not release.pod(0).is_ready)
        gate.set()
        repository.sync({"replicas": 3})
        repository.await_rollout()
        until("three members vote", lambda: release.kvorum("member", "list", "--output=json").count('"voter"') == 3)
        release.settle(3)


def synced_users_and_client_tls(release: Release) -> None:
    """One sync turns both on, although the running members speak neither."""
    repository = found(release)
    context = create_tls_secret(release)
    release.create_secret("root", {"password": "secret"})
    release.create_secret("app", {"password": "word"})
    auth: Json = {"enabled": True, "rootPasswordSecret": {"name": "root", "key": "password"}} | USERS
    tls = PEER["tls"] | {"client": {"existingSecret": "tls"}}
    repository.sync({"newCluster": False, "auth": auth, "tls": tls})
    repository.await_rollout()
    release.login = ["--user=root:secret"]
    release.settle(3)
    with Writers(release, context, {"name": "app", "password": "word"}).during("add a role, and shrink"):
        repository.sync({"auth": auth | {"roles": auth["roles"] | {"second": {}}}})
        repository.await_rollout()
        expect("second" in release.kvorum("role", "list"), "a sync has not added the role")
        repository.shrink(1)


def synced_all_volumes_lost(release: Release) -> None:
    """No sync founds again, not even if newCluster was forgotten."""
    repository = found(release)
    job = f"/apis/batch/v1/namespaces/{release.namespace}/jobs/{NAME}-found-1"
    until("the founding has ended", lambda: release.api.call("GET", job)["status"].get("succeeded"))
    release.delete_pods(0, 1, 2, volumes=True, abruptly=True)
    repository.sync({"replicas": 5})
    keep_waiting(release, [0, 1, 2, 3, 4])
    repository.sync({"newCluster": False, "jobs": {"podAnnotations": {"changed": "true"}}})
    keep_waiting(release, [0, 1, 2, 3, 4])


def synced_upgrade_of_released_chart(release: Release) -> None:
    repository = Repository(release, {})
    repository.sync(chart=released_chart(release.home))
    release.settle(3)
    with Writers(release).during("upgrade, and shrink"):
        repository.sync({"newCluster": False})
        release.settle(3)
        repository.shrink(1)


SCENARIOS = (
    synced_life,
    synced_changes,
    synced_mistake_reverted,
    synced_users_and_client_tls,
    synced_all_volumes_lost,
    synced_upgrade_of_released_chart,
)
