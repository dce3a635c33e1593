"""Lost volumes, late pods, bad DNS, and volumes from the past."""

import time

from common import CHART, Json, expect, until
from lives import QUICK, lose_volume, restart_in_order, scale, start_from
from release import METRICS_PORT, NAME, Release
from writers import Writers

# How long a test watches members that must do nothing.
WATCH_SECONDS = 10


def install_and_write(release: Release, values: Json | None = None) -> Writers:
    release.install(QUICK | (values or {}))
    writers = Writers(release)
    with writers.during("first writes"):
        release.settle(len(release.members()))
    return writers


def keep_waiting(release: Release, ordinals: list[int], *words: str) -> None:
    reasons = [release.waits(ordinal, *words) for ordinal in ordinals]
    print(f"    member {ordinals[0]} says: {reasons[0]}")
    end = time.monotonic() + WATCH_SECONDS

    def has_waited() -> bool:
        for ordinal in ordinals:
            pod = release.pod(ordinal)
            expect(pod.get(METRICS_PORT, "/readyz")[0] != 200 and not pod.restarts, f"{pod.name} has not waited")
        return time.monotonic() > end

    until("the members have waited", has_waited)


def majority_of_volumes_lost(release: Release) -> None:
    writers = install_and_write(release)
    release.delete_pods(0, 1, volumes=True, abruptly=True)
    keep_waiting(release, [0, 1], "majority")
    # A new release can start from the surviving volume.
    release.uninstall()
    start_from(release, f"store-{NAME}-2", "kvorum", {"storage": {"name": "restored"}})
    writers.verify()


def all_volumes_lost(release: Release) -> None:
    install_and_write(release, {"jobs": {"wait": "5s"}})
    release.delete_pods(0, 1, 2, volumes=True, abruptly=True)
    release.waits(0, "cluster bootstrap")
    # Neither an upgrade nor the way back to the revision that founded may found again.
    release.upgrade({"service": {"annotations": {"changed": "true"}}}, wait=False)
    expect(release.helm("rollback", NAME, "1").returncode != 0, "a rollback has succeeded without a cluster")
    keep_waiting(release, [0, 1, 2])
    release.kvorum("cluster", "found")
    release.settle(3)
    expect(not release.kvorum("ls").strip(), "the new cluster is not empty")


def pods_far_apart(release: Release) -> None:
    gates = [release.kubelet.gate(release.namespace, f"{NAME}-{ordinal}") for ordinal in range(3)]
    gates[0].clear()
    gates[1].clear()
    release.install(QUICK, wait=False)
    keep_waiting(release, [2])
    gates[0].set()
    keep_waiting(release, [0, 2], f"{NAME}-1")
    # An upgrade replaces the Job that has not founded yet.
    release.upgrade({"service": {"annotations": {"changed": "true"}}}, wait=False)
    release.delete_pods(0)
    gates[1].set()
    release.settle(3)


def empty_dns(release: Release) -> None:
    release.network.dns_is_empty = True
    release.install(QUICK, wait=False)
    keep_waiting(release, [0, 1, 2])
    release.network.dns_is_empty = False
    release.settle(3)
    with Writers(release).during("member 0 loses its volume while DNS is empty"):
        release.network.dns_is_empty = True
        release.delete_pods(0, volumes=True)
        keep_waiting(release, [0])
        release.network.dns_is_empty = False
        release.settle(3)


def late_and_stale_dns(release: Release) -> None:
    release.network.dns_lag = 10
    writers = install_and_write(release)
    restart_in_order(release, writers)
    lose_volume(release, writers, 0)
    scale(release, writers, 5)
    scale(release, writers, 3)


def shrinking_without_majority(release: Release) -> None:
    """No pod stops unless its member has left, and the next upgrade settles the size."""
    writers = install_and_write(release, {"jobs": {"wait": "5s"}})
    gates = [release.kubelet.gate(release.namespace, f"{NAME}-{ordinal}") for ordinal in (1, 2)]
    for ordinal, gate in enumerate(gates, 1):
        gate.clear()
        release.pod(ordinal).kill()
    failed = release.helm("upgrade", NAME, CHART, "--reuse-values", "--set=replicas=1")
    expect("pre-upgrade" in failed.stderr, f"shrinking without a majority gave {failed}")
    expect(release.api.call("GET", release.stateful_set)["spec"]["replicas"] == 3, "the StatefulSet has shrunk")
    for gate in gates:
        gate.set()
    release.upgrade({"replicas": 3, "jobs": {"wait": "1m"}})
    release.settle(3)
    writers.verify()


def update_while_unready(release: Release) -> None:
    """Kubernetes would stop member 2 while member 0 is down."""
    writers = install_and_write(release)
    gate = release.kubelet.gate(release.namespace, f"{NAME}-0")
    gate.clear()
    release.pod(0).kill()
    until("member 0 is missed", lambda: release.api.call("GET", release.stateful_set)["status"]["readyReplicas"] == 2)
    with writers.during("a refused update"):
        refused = release.helm("upgrade", NAME, CHART, "--reuse-values", "--set=settings.log-level=debug")
        expect("only 2 of 3 members are ready" in refused.stderr, f"an update beside a lost member gave {refused}")
        release.upgrade({"service": {"annotations": {"changed": "true"}}}, wait=False)
    gate.set()
    release.settle(3)
    restart_in_order(release, writers)


def installed_again(release: Release) -> None:
    """With its claims, an installation goes on with the data, also at another size."""
    writers = install_and_write(release)
    release.uninstall()
    release.install(QUICK | {"replicas": 5})
    release.settle(5)
    lose_volume(release, writers, 1)


def volumes_of_earlier_installation(release: Release) -> None:
    """The old volumes 1 and 2 are a majority of their cluster, and must not bring it back."""
    install_and_write(release)
    old_token = release.token()
    release.uninstall()
    release.delete_claim(0)
    release.install(QUICK | {"replicas": 1})
    expect(release.token() != old_token, "the new installation has the old token")
    expect(not release.kvorum("ls").strip(), "the new cluster is not empty")
    with Writers(release).during("grow onto old volumes, then delete them"):
        release.upgrade({"replicas": 3}, wait=False)
        keep_waiting(release, [1, 2], old_token)
        release.delete_pods(1, 2, volumes=True)
        release.settle(3)


def volumes_taken_over(release: Release) -> None:
    """Only the volumes are left, as after the restore of a namespace."""
    writers = install_and_write(release)
    old_token = release.token()
    release.uninstall()
    release.api.call("DELETE", f"{release.core}/configmaps/{NAME}-cluster")
    release.install(QUICK, wait=False)
    keep_waiting(release, [0, 1, 2], old_token)
    release.uninstall()
    release.install(QUICK | {"clusterToken": old_token})
    release.settle(3)
    writers.verify()


SCENARIOS = (
    majority_of_volumes_lost,
    all_volumes_lost,
    pods_far_apart,
    empty_dns,
    late_and_stale_dns,
    shrinking_without_majority,
    update_while_unready,
    installed_again,
    volumes_of_earlier_installation,
    volumes_taken_over,
)
